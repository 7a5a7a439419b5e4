//! The TLS state that a check keeps between probes: its last session, and the expiry time of the
//! last certificate.
//!
//! A resumed session presents no certificate. A check therefore performs a full handshake
//! periodically, when the certificate has expired, and after a failed probe.

use core::time::Duration;
use std::sync::Arc;

use watchfire_wire::{CheckId, Reason, Time};

use super::cache::TlsLibrary;
use super::profile::Profile;
use super::{openssl_backend, rustls_backend};
use crate::limits::{TLS_FULL_EVERY, TLS_FULL_SPREAD, TLS_OPENSSL_FALLBACK_PERIOD};
use crate::outcome::Outcome;

/// The TLS state that one check keeps between probes.
#[derive(Debug)]
pub(crate) struct TlsMemory {
    pub(super) profile: Option<Arc<Profile>>,
    pub(super) rustls: Option<Arc<rustls_backend::SessionStore>>,
    pub(super) openssl: Option<openssl_backend::OpensslState>,
    /// The fraction of [`TLS_FULL_SPREAD`] by which this check shortens its interval between full
    /// handshakes, in units of 1/65,536.
    jitter: u16,
    /// Whether the check stores its session for resumption.
    pub(super) stores_sessions: bool,
    /// Whether to capture a chain that fails verification, for display.
    pub(crate) captures_chain: bool,
    /// The time until which the check uses OpenSSL, because a rustls handshake failed.
    openssl_until: Time,
    /// The time until which the check lists the hybrid group, because the origin refused the others.
    hybrid_until: Time,
    /// The time of the last full handshake, or `None` if the next handshake must be a full one.
    last_full: Option<Time>,
    /// The expiry time of the last certificate, in seconds since the Unix epoch.
    not_after_s: Option<u64>,
}

impl TlsMemory {
    /// Creates the state of the check `id`, which stores sessions only if `stores_sessions` is set.
    pub(crate) const fn new(stores_sessions: bool, id: CheckId) -> Self {
        Self {
            jitter: u16::from_le_bytes([id.0[14], id.0[15]]),
            profile: None,
            rustls: None,
            openssl: None,
            stores_sessions,
            captures_chain: false,
            openssl_until: Time::ZERO,
            hybrid_until: Time::ZERO,
            last_full: None,
            not_after_s: None,
        }
    }

    /// Prevents the next handshake from resuming the stored session.
    pub(crate) const fn require_full_handshake(&mut self) {
        self.last_full = None;
    }

    /// Switches the check to OpenSSL for [`TLS_OPENSSL_FALLBACK_PERIOD`], after a rustls handshake has failed.
    pub(crate) fn fall_back_to_openssl(&mut self, now: Time) {
        self.openssl_until = now + TLS_OPENSSL_FALLBACK_PERIOD;
    }

    /// Switches the check back to rustls, which then lists the hybrid group for
    /// [`TLS_OPENSSL_FALLBACK_PERIOD`]. Returns `false` if the origin has already been offered it.
    pub(crate) fn fall_back_to_hybrid(&mut self, now: Time) -> bool {
        let is_first = self.profile.as_ref().is_some_and(|it| it.is_hybrid_first);
        if is_first || self.lists_hybrid(now) {
            return false;
        }
        self.hybrid_until = now + TLS_OPENSSL_FALLBACK_PERIOD;
        self.openssl_until = Time::ZERO;
        true
    }

    pub(super) fn lists_hybrid(&self, now: Time) -> bool {
        now < self.hybrid_until
    }

    /// Records the `outcome` of the probe that began at `started`. The check returns to rustls
    /// unless the probe passed or received a response.
    pub(crate) fn record_outcome(&mut self, outcome: Outcome, has_response: bool, started: Time) {
        if matches!(outcome, Outcome::Fail(_)) {
            // Discard the session, so that a bad cached session cannot cause a second failure.
            self.require_full_handshake();
        }
        let keeps_library = match outcome {
            Outcome::Pass => true,
            // If this probe fell back, rustls has used a part of its timeout. The next probe then
            // gives OpenSSL the whole timeout.
            Outcome::NotMeasured(_)
            | Outcome::Fail(
                Reason::ConnectTimeout | Reason::TlsTimeout | Reason::FirstByteTimeout,
            ) => self.openssl_until >= started + TLS_OPENSSL_FALLBACK_PERIOD,
            Outcome::Fail(_) => false,
        };
        if !keeps_library && !has_response {
            self.openssl_until = Time::ZERO;
        }
    }

    /// Returns `true` if a full handshake is due, so that the certificate is verified again.
    pub(crate) fn needs_full_handshake(&self, now: Time, wall_s: u64) -> bool {
        self.last_full
            .is_none_or(|at| now.saturating_duration_since(at) >= self.full_handshake_interval())
            || self.not_after_s.is_some_and(|end_s| end_s <= wall_s)
    }

    /// Returns the interval between full handshakes. It differs between checks, so that checks
    /// that start together do not repeat their full handshakes together.
    fn full_handshake_interval(&self) -> Duration {
        TLS_FULL_EVERY - TLS_FULL_SPREAD * u32::from(self.jitter) / (1 << 16)
    }

    /// Records a full handshake whose certificate expires at `not_after_s`. Returns `true` if that
    /// time differs from the previous one.
    pub(crate) fn record_full_handshake(&mut self, now: Time, not_after_s: Option<u64>) -> bool {
        self.last_full = Some(now);
        let has_changed = not_after_s.is_some() && not_after_s != self.not_after_s;
        self.not_after_s = not_after_s.or(self.not_after_s);
        has_changed
    }

    /// Returns the expiry time of the last certificate, in seconds since the Unix epoch.
    pub(crate) const fn not_after_s(&self) -> Option<u64> {
        self.not_after_s
    }

    pub(super) fn library_in_use(&self, now: Time) -> TlsLibrary {
        if now < self.openssl_until {
            TlsLibrary::Openssl
        } else {
            TlsLibrary::Rustls
        }
    }

    pub(super) fn may_resume(&self, now: Time, wall_s: u64) -> bool {
        self.stores_sessions && !self.needs_full_handshake(now, wall_s)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_handshake_is_due_periodically_at_expiry_and_after_a_failure() {
        let at = |s: u64| Time::from_millis(s * 1_000);
        let mut memory = TlsMemory::new(true, CheckId([0; 16]));
        assert!(!memory.may_resume(at(1), 100), "no full handshake yet");
        assert!(memory.record_full_handshake(at(1), Some(2_000)));
        assert!(
            !memory.record_full_handshake(at(1), Some(2_000)),
            "the expiry time is unchanged"
        );
        let rows = [
            ("at once", at(2), 101, true),
            ("just before the bound", at(600), 700, true),
            ("at the bound", at(601), 701, false),
            ("just before it ends", at(2), 1_999, true),
            ("when it has ended", at(2), 2_000, false),
        ];
        for (name, now, wall_s, may) in rows {
            assert_eq!(memory.may_resume(now, wall_s), may, "{name}");
        }
        memory.require_full_handshake();
        assert!(!memory.may_resume(at(2), 101), "after a failure");
        assert_eq!(
            memory.not_after_s(),
            Some(2_000),
            "the expiry time is preserved"
        );
        assert!(!TlsMemory::new(false, CheckId([0; 16])).may_resume(at(2), 101));
    }

    #[test]
    fn checks_that_start_together_spread_their_next_full_handshakes() {
        let mut per_second = std::collections::BTreeMap::<u64, u32>::new();
        for number in 0..30_000_u32 {
            let mut memory =
                TlsMemory::new(true, CheckId::from_canonical_bytes(&number.to_le_bytes()));
            memory.record_full_handshake(Time::ZERO, None);
            let is_due = |s: &u64| memory.needs_full_handshake(Time::from_millis(s * 1_000), 0);
            assert!(!is_due(&450));
            let due_s = (451..=600).find(is_due).expect("at most ten minutes");
            *per_second.entry(due_s).or_default() += 1;
        }
        // An even spread is 200 per second.
        assert!(per_second.values().all(|&count| count < 300));
    }

    #[test]
    fn a_fallback_that_was_cut_short_gets_one_more_probe() {
        let at = Time::from_millis;
        let full = Outcome::NotMeasured(watchfire_wire::Unmeasured::InFlightFull);
        for outcome in [Outcome::Fail(Reason::TlsTimeout), full] {
            let mut memory = TlsMemory::new(true, CheckId([0; 16]));
            memory.fall_back_to_openssl(at(1_000));
            memory.record_outcome(outcome, false, at(1_000));
            assert_eq!(memory.library_in_use(at(2_000)), TlsLibrary::Openssl);
            memory.record_outcome(outcome, false, at(2_000));
            assert_eq!(memory.library_in_use(at(3_000)), TlsLibrary::Rustls);
        }
    }

    #[test]
    fn the_openssl_fallback_expires() {
        let mut memory = TlsMemory::new(true, CheckId([0; 16]));
        assert_eq!(memory.library_in_use(Time::ZERO), TlsLibrary::Rustls);
        memory.fall_back_to_openssl(Time::ZERO);
        assert_eq!(memory.library_in_use(Time::ZERO), TlsLibrary::Openssl);
        assert_eq!(
            memory.library_in_use(Time::ZERO + TLS_OPENSSL_FALLBACK_PERIOD),
            TlsLibrary::Rustls
        );
    }
}
