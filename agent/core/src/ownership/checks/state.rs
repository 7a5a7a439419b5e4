//! The state of one check on this node: the node's role, the last results and the backoff.

use core::ops::Deref;
use core::time::Duration;
use std::sync::Arc;

use watchfire_wire::message::replica::Hold;
use watchfire_wire::{Actor, CheckId, NodeId, Reason, Time, Verdict, timing};

use super::{Measured, Probing, Streak};
use crate::compact::Interner;
use crate::io::{Carried, CheckMeta, Published};
use crate::limits::PATH_UNRELIABLE_FOR;
use crate::replica::AuthoredSlot;

/// The local index of a configured check. Indices are small and dense.
pub type CheckIx = u32;

/// This node's state for one configured check. Every node stores one for each check in the POP, so
/// the struct must stay small.
#[derive(Clone, Debug)]
pub struct Check {
    pub(crate) id: CheckId,
    pub(crate) ix: CheckIx,
    /// `false` if the check was removed and this entry's index is free.
    pub(crate) configured: bool,
    pub(crate) presence: Presence,
    pub(crate) meta: Meta,
    /// The time at which the check was added on this node.
    pub(crate) added_at: Time,
    pub(crate) role: Role,
    /// A counter that increases whenever probing starts. Results with another value are stale.
    pub(crate) generation: u32,
    /// Whether this agent instance has ever measured the check.
    pub(crate) measured_before: bool,
    /// Whether the published verdict has ever been Up, and Down.
    pub(crate) was_up: bool,
    pub(crate) was_down: bool,
    /// Whether the table's verdict is current. See [`Output::Current`](crate::io::Output::Current).
    pub(crate) is_current: bool,
    /// The verdict that was last published to the table.
    pub(crate) published: Option<Published>,
    /// The rarely used state, or `None` while it equals [`RareState::NONE`].
    rare: Option<Box<RareState>>,
}

/// The knowledge about which members have a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Presence {
    /// The check is part of the set that each member advertises.
    Listed,
    /// The local proxy has announced the check's address. Any other member may lack it.
    Announced,
    /// The check is announced, and its first probe is due at once.
    Urgent,
}

/// The per-check part of a [`CheckMeta`]. Dereferences to the part that checks share.
#[derive(Clone, Debug)]
pub(crate) struct Meta {
    pub(crate) network: u64,
    shared: Arc<SharedMeta>,
}

/// The fields of [`CheckMeta`] that many checks have in common.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct SharedMeta {
    pub(crate) interval: Duration,
    pub(crate) timeout: Duration,
    pub(crate) reference: bool,
    pub(crate) able: bool,
    pub(crate) unresolved: bool,
}

impl Meta {
    pub(crate) fn new(meta: CheckMeta, interner: &mut Interner<SharedMeta>) -> Self {
        let CheckMeta {
            interval,
            timeout,
            carried: _,
            network,
            reference,
            able,
            unresolved,
        } = meta;
        let shared = interner.intern(SharedMeta {
            interval,
            timeout,
            reference,
            able,
            unresolved,
        });
        Self { network, shared }
    }
}

impl Deref for Meta {
    type Target = SharedMeta;

    fn deref(&self) -> &SharedMeta {
        &self.shared
    }
}

/// The per-check state that is usually empty, and is therefore allocated separately on demand.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RareState {
    pub(crate) backoff: Backoff,
    /// The verdict carried over from the origin's previous check. See [`CheckMeta::carried`].
    pub(crate) carried: Option<Carried>,
    /// The author and term of a verdict record that was already marked as declined when the check
    /// was added. No member was probing the check then, so that verdict is out of date.
    pub(crate) outdated: Option<(Actor, u64)>,
    /// The time since which no member has probed the check, if this node is unable to probe it.
    abandoned_at: Option<Time>,
    /// The time since which no member has measured the check, while its verdict is still current.
    pub(crate) ownerless_at: Option<Time>,
    /// The time at which the table stops showing a verdict that the winning slot lacks.
    pub(crate) retained_until: Option<Time>,
    /// The author and sequence number of a winning slot that contradicts the table's verdict, and
    /// that may date from a partition.
    pub(crate) disputed: Option<(NodeId, u64)>,
    /// The time at which the origin was found to hang on a working path.
    pub(crate) hung_at: Option<Time>,
}

impl RareState {
    const NONE: Self = Self {
        backoff: Backoff {
            until: None,
            times: 0,
            was_late: false,
            was_overruled: false,
        },
        carried: None,
        outdated: None,
        abandoned_at: None,
        ownerless_at: None,
        retained_until: None,
        disputed: None,
        hung_at: None,
    };
}

/// Whether this node probes a check or is on standby for it, with the state of that role.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// This node does not probe the check.
    Standby(Standby),
    /// This node probes the check. The state is boxed, because few checks have it.
    Probing(Box<Probing>),
}

/// The state of a check that this node does not probe but may have to take over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Standby {
    /// Another member probes the check, and nothing is pending.
    Idle,
    /// No member has been known to measure the check since this time.
    LostAt(Time),
    /// Another member probes the check, but this node has ranked first for it since this time.
    FirstSince(Time),
}

/// The exponential backoff before this node retries a check that it gave up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Backoff {
    pub(crate) until: Option<Time>,
    times: u8,
    /// Whether the check was given up only because of a brief overload.
    was_late: bool,
    /// Whether peers reached the origin while it failed here, and no probe has passed here since.
    pub(crate) was_overruled: bool,
}

impl Backoff {
    pub(crate) fn is_active(&self, now: Time) -> bool {
        self.until.is_some_and(|until| until > now)
    }

    /// Extends an expired backoff to `now + wait` if overload caused it. Call it while this node is
    /// still overloaded.
    pub(crate) fn extend_if_late(&mut self, now: Time, wait: Duration) {
        if self.was_late && self.until.is_some_and(|until| until <= now) {
            self.until = Some(now + wait);
        }
    }

    /// Ends the backoff because this node probes the check again. A backoff that is cut short, for
    /// lack of another candidate, does not double the next one.
    pub(crate) fn end(&mut self, now: Time) {
        self.times = self.times.saturating_sub(self.is_active(now).into());
        self.until = None;
    }

    /// Starts a backoff of `first`, doubled for each consecutive backoff and capped at `most`.
    pub(crate) fn start(&mut self, now: Time, first: Duration, most: Duration, was_late: bool) {
        self.was_late = was_late;
        let wait = timing::Backoff::new(first, most).delay(self.times.min(8).into());
        self.until = Some(now + wait);
        self.times = self.times.saturating_add(1);
    }
}

const _: () = assert!(size_of::<Check>() <= 104);

impl Check {
    /// Returns whether this node probes the check at its regular interval and knows of no failure.
    pub(crate) fn is_passing(&self) -> bool {
        let passes = |it: Measured| it.verdict == Verdict::Up && it.contrary == 0;
        self.is_probed() && self.measured().is_none_or(passes) && !self.is_down()
    }

    pub(crate) fn is_announced(&self) -> bool {
        self.presence != Presence::Listed
    }

    /// Returns the last measured result, if this node probes the check.
    pub(crate) fn measured(&self) -> Option<Measured> {
        self.probing()?.last.measured()
    }

    pub(crate) fn streak(&self) -> Option<Streak> {
        self.probing()?.streak
    }

    /// Returns whether the check is not Down, and this node's last probe of it got no response.
    pub(crate) fn is_failing_silently(&self) -> bool {
        self.streak().is_some() && !self.is_down()
    }

    /// Returns whether the last probe passed without a response, and so did not test the path.
    pub(crate) fn is_silent_pass(&self) -> bool {
        self.measured()
            .is_some_and(|it| it.reason == Reason::Silent.cause())
    }

    /// Returns whether the last probe got a response or a connection refusal. Unlike a timeout,
    /// neither can result from a delay on this node.
    pub(crate) fn has_definite_failure(&self) -> bool {
        let reason = self.measured().and_then(|it| it.reason.reason());
        reason.is_some_and(|it| it.proves_reachability() || it == Reason::ConnectRefused)
    }

    /// Returns whether the last probe got an error response, which proves that the path works.
    pub(crate) fn has_error_response(&self) -> bool {
        let reason = self.measured().and_then(|it| it.reason.reason());
        reason.is_some_and(|it| it.proves_reachability() && !it.depends_on_verifier())
    }

    pub(crate) fn new(id: CheckId, ix: CheckIx, meta: Meta, now: Time) -> Self {
        Self {
            id,
            ix,
            configured: true,
            presence: Presence::Listed,
            meta,
            added_at: now,
            role: Role::Standby(Standby::Idle),
            generation: 0,
            measured_before: false,
            was_up: false,
            was_down: false,
            is_current: true,
            published: None,
            rare: None,
        }
    }

    pub(crate) fn to_meta(&self) -> CheckMeta {
        CheckMeta {
            interval: self.meta.interval,
            timeout: self.meta.timeout,
            carried: self.rare_state().carried,
            network: self.meta.network,
            reference: self.meta.reference,
            able: self.meta.able,
            unresolved: self.meta.unresolved,
        }
    }

    pub(crate) fn rare_state(&self) -> &RareState {
        self.rare.as_deref().unwrap_or(&RareState::NONE)
    }

    pub(crate) fn update_rare_state<R>(&mut self, change: impl FnOnce(&mut RareState) -> R) -> R {
        let mut rare = *self.rare_state();
        let result = change(&mut rare);
        match &mut self.rare {
            stored if rare == RareState::NONE => *stored = None,
            Some(stored) => **stored = rare,
            None => self.rare = Some(Box::new(rare)),
        }
        result
    }

    /// Returns whether the verdict record `authored` is out of date, because its author had already
    /// declined this check when the check was added on this node.
    pub(crate) fn is_outdated(&self, authored: &AuthoredSlot) -> bool {
        authored.slot.hold == Hold::Declined
            && self.rare_state().outdated == Some((authored.actor, authored.slot.term))
    }

    pub(crate) const fn is_probed(&self) -> bool {
        matches!(self.role, Role::Probing(_))
    }

    /// Returns whether the published verdict is Down.
    pub(crate) fn is_down(&self) -> bool {
        self.published
            .is_some_and(|published| published.verdict == Verdict::Down)
    }

    pub(crate) fn probing(&self) -> Option<&Probing> {
        match &self.role {
            Role::Probing(probing) => Some(probing),
            _ => None,
        }
    }

    pub(crate) fn probing_mut(&mut self) -> Option<&mut Probing> {
        match &mut self.role {
            Role::Probing(probing) => Some(probing),
            _ => None,
        }
    }

    /// Returns when the verdict expires if no member probes this check, which is `after` from the
    /// time that this was first noticed. Returns `None` if this node is able to probe the check, or
    /// if a live member probes it (`held`).
    pub(crate) fn update_expiry(&mut self, now: Time, held: bool, after: Duration) -> Option<Time> {
        if self.meta.able || held {
            self.update_rare_state(|rare| rare.abandoned_at = None);
            return None;
        }
        Some(self.update_rare_state(|rare| *rare.abandoned_at.get_or_insert(now)) + after)
    }

    /// Returns whether the origin has been Up, possibly before a restart or under an earlier check.
    pub(crate) fn has_passed(&self) -> bool {
        self.was_up
            || self
                .rare_state()
                .carried
                .is_some_and(|carried| carried.verdict == Verdict::Up)
    }

    /// Returns whether the origin has recently left requests unanswered while the path worked.
    pub(crate) fn is_known_to_hang(&self, now: Time) -> bool {
        self.rare_state()
            .hung_at
            .is_some_and(|at| now.saturating_duration_since(at) < PATH_UNRELIABLE_FOR)
    }

    pub(crate) fn is_probeable(&self) -> bool {
        self.configured && self.meta.able && !self.meta.unresolved
    }

    /// Returns whether the origin is expected to respond.
    pub(crate) fn is_expected_to_respond(&self) -> bool {
        let should_respond = self.published.is_none_or(|shown| match shown.verdict {
            Verdict::Up => shown.reason != Reason::Silent.cause(),
            verdict => verdict != Verdict::Down && shown.is_undecided(),
        });
        should_respond && self.is_probeable() && !self.meta.reference
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_backoff_that_has_run_out_doubles_the_next_one() {
        let (first, at) = (Duration::from_secs(30), |s: u64| {
            Time::from_millis(s * 1_000)
        });
        let mut backoff = Backoff::default();
        for (restart_s, until_s) in [(0, 30), (2, 32), (4, 34), (40, 100)] {
            backoff.end(at(restart_s));
            backoff.start(at(restart_s), first, first * 20, false);
            assert_eq!(backoff.until, Some(at(until_s)));
        }
    }
}
