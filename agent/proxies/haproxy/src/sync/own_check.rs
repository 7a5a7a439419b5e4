//! Decides whether the result of HAProxy's own check is fresh.
//!
//! After `enable health`, HAProxy shows its old result until the next probe, and it reports neither
//! the time nor the number of its probes. A result is therefore fresh once it has changed, or once
//! a probe must have run. `enable health` does not wake the check. A disabled check wakes once per
//! `inter`, and first at the time that its last probe had scheduled, which can be `downinter` later.

use watchfire_table::link::ConvertedCheck;

use super::servers::{Check, Health, LastProbe, Server};

/// The observations of a check since it was enabled.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct OwnCheck {
    enabled_ms: Option<u64>,
    /// The last time at which no probe was in progress.
    idle_ms: u64,
    /// Whether the check started without credit, which only a passed probe can add.
    started_at_zero: bool,
    first: Option<LastProbe>,
    has_changed: bool,
}

impl OwnCheck {
    /// Returns the state after Watchfire has enabled the check of `server`.
    pub(super) fn enabled(server: &Server, now_ms: u64) -> Self {
        Self {
            enabled_ms: Some(now_ms),
            started_at_zero: server.health == Health::Down && server.last_probe.credit == 0,
            ..Self::default()
        }
    }

    /// Records that a command has changed the credit, which is then no evidence of a probe.
    pub(super) fn discard_credit(&mut self) {
        self.first = None;
        self.started_at_zero = false;
    }

    pub(super) fn observe(&mut self, server: &Server, now_ms: u64) {
        if server.check != Check::Enabled || server.in_maintenance {
            *self = Self::default();
            return;
        }
        self.enabled_ms.get_or_insert(now_ms);
        self.has_changed |= *self.first.get_or_insert(server.last_probe) != server.last_probe
            || self.started_at_zero && server.last_probe.credit > 0;
        if !server.is_probing {
            self.idle_ms = now_ms;
        }
    }

    /// Returns whether the last probe of `server` passed, or `None` if that result may be old. Without
    /// a converted `check`, the intervals are unknown.
    pub(super) fn fresh_result(
        &self,
        server: &Server,
        check: Option<ConvertedCheck>,
    ) -> Option<bool> {
        let enabled_ms = self.enabled_ms?;
        let interval_ms = check.map_or(0, |check| {
            u64::from(check.interval_ms.max(check.down_interval_ms))
        });
        // `spread-checks` can lengthen an interval by half.
        let has_run = interval_ms > 0 && self.idle_ms > enabled_ms + interval_ms * 3 / 2;
        let (has_passed, _) = server.last_probe.result()?;
        let is_contradicted = has_passed && server.last_probe.credit == 0;
        ((self.has_changed || has_run) && !is_contradicted).then_some(has_passed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_result_is_never_fresh() {
        const PASSED: u16 = 15;
        const FAILED: u16 = 17;
        let check = ConvertedCheck {
            interval_ms: 1_000,
            down_interval_ms: 100,
            ..ConvertedCheck::default()
        };
        for (old, status, credit, now_ms, expected) in [
            (PASSED, PASSED, 0, 9_000, None),
            (PASSED, PASSED, 1, 200, Some(true)),
            (PASSED, FAILED, 0, 200, Some(false)),
            (FAILED, FAILED, 0, 1_400, None),
            (FAILED, FAILED, 0, 1_600, Some(false)),
        ] {
            let mut server = Server::new("shop", "web1");
            server.health = Health::Down;
            server.check = Check::Enabled;
            server.last_probe.status = old;
            let mut own = OwnCheck::enabled(&server, 0);
            own.observe(&server, 100);
            server.last_probe = LastProbe { status, credit };
            own.observe(&server, now_ms);
            assert_eq!(
                own.fresh_result(&server, Some(check)),
                expected,
                "{server:?}"
            );
        }
    }
}
