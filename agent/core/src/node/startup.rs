//! Decides when a newly started node begins to probe.
//!
//! A node begins as soon as it knows the members and their verdicts, or alone if no seed replies. A
//! node that begins alone probes every check and writes a slot for each. In an overloaded POP,
//! nodes that mistake a late reply for no reply would therefore prolong the overload.
//!
//! For that reason, a node waits longer if a seed has replied or if the node itself runs behind
//! schedule. A node that is behind schedule also waits longer for further members, because it would
//! have to hand over the checks that it began too early. It estimates their startup time from its
//! own.

use core::time::Duration;

use watchfire_wire::Time;

use crate::limits::{
    JOIN_SETTLE_FACTOR, JOIN_SETUP_MAX, JOIN_SETUP_TIMES, JOIN_TIMEOUT_FACTOR, LATE,
};

/// The time after startup within which a node's first timer is due. A stall that began within this
/// time is attributed to loading the initial checks.
const FIRST_TIMER: Duration = Duration::from_secs(1);

/// The state of a node that is joining the POP and does not probe yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Startup {
    started: Time,
    /// The time at which the most recent new member appeared.
    last_join_at: Time,
    /// The time at which to retry the initial synchronization of the store.
    pub(super) next_sync: Time,
    /// The time at which the node begins to probe, even if its state is incomplete.
    begin_at: Time,
    /// Whether the node has handled its first input, and has therefore sent its join requests.
    has_handled_input: bool,
    /// Whether the node has run behind schedule since it started. If so, other starting nodes may
    /// be overloaded too.
    was_late: bool,
    /// The time for which the node was stalled while it loaded its initial checks.
    setup: Duration,
}

/// The progress that a starting node has made in joining the POP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct StartupFacts {
    /// Whether the node has been admitted and has synchronized its store with a peer, or is
    /// configured to run alone.
    pub(super) is_synced: bool,
    /// Whether a seed has replied recently. If so, missing replies indicate packet loss or an
    /// exhausted send budget.
    pub(super) answer_expected: bool,
}

impl Startup {
    pub(super) fn new(now: Time, join_timeout: Duration) -> Self {
        Self {
            started: now,
            last_join_at: now,
            next_sync: now,
            begin_at: now + join_timeout,
            has_handled_input: false,
            was_late: false,
            setup: Duration::ZERO,
        }
    }

    /// Restarts the join timeout on the first call, and has no effect afterwards. On a busy
    /// machine, the node may send its first join request only seconds after it was created.
    pub(super) fn start_timeout_on_first_input(&mut self, now: Time, join_timeout: Duration) {
        if !self.has_handled_input {
            *self = Self {
                has_handled_input: true,
                was_late: self.was_late,
                setup: self.setup,
                ..Self::new(now, join_timeout)
            };
        }
    }

    /// Records that the node's work ran `delay` behind schedule. The node exchanges no messages
    /// during such a stall, and loading thousands of checks on a busy machine can outlast the join
    /// timeout.
    pub(super) fn record_scheduling_delay(&mut self, now: Time, delay: Duration) {
        self.was_late |= delay >= LATE;
        // Only a stall that began at startup indicates how long other nodes need to start.
        if now.saturating_duration_since(self.started) <= delay + FIRST_TIMER {
            self.setup = self.setup.max(delay).min(JOIN_SETUP_MAX);
        }
    }

    /// Records that a new member appeared at `now`, which restarts the quiet period.
    pub(super) const fn on_member_joined(&mut self, now: Time) {
        self.last_join_at = now;
    }

    /// Returns whether the node should begin to probe, because it is synchronized and no member has
    /// appeared for `quiet_period`, or because the timeout `join_timeout` has passed. If the node
    /// is behind schedule or expects a reply, extends the timeout by `extension`, up to a limit.
    pub(super) fn should_start_probing(
        &mut self,
        now: Time,
        known: StartupFacts,
        quiet_period: Duration,
        join_timeout: Duration,
        extension: Duration,
    ) -> bool {
        if known.is_synced
            && now.saturating_duration_since(self.last_join_at)
                >= self.effective_quiet_period(quiet_period)
        {
            return true;
        }
        if now < self.begin_at {
            return false;
        }
        let last =
            self.started + join_timeout * JOIN_TIMEOUT_FACTOR + self.setup * JOIN_SETUP_TIMES;
        let waits = self.was_late || known.answer_expected && !known.is_synced;
        if !waits || now >= last {
            return true;
        }
        self.begin_at = (now + extension).min(last);
        false
    }

    /// Returns the time at which the node must next re-evaluate its startup.
    pub(super) fn next_deadline(
        &self,
        admitted: bool,
        is_synced: bool,
        quiet_period: Duration,
    ) -> Time {
        if is_synced {
            self.begin_at
                .min(self.last_join_at + self.effective_quiet_period(quiet_period))
        } else if admitted {
            self.begin_at.min(self.next_sync)
        } else {
            self.begin_at
        }
    }

    fn effective_quiet_period(&self, usual: Duration) -> Duration {
        if self.was_late {
            // A deadline cannot represent a fraction of a microsecond.
            let half = Duration::from_micros(self.setup.as_micros() as u64 / 2);
            half.clamp(usual * JOIN_SETTLE_FACTOR, usual * JOIN_SETTLE_FACTOR * 3)
        } else {
            usual
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUIET_PERIOD: Duration = Duration::from_millis(400);
    const JOIN_TIMEOUT: Duration = Duration::from_secs(3);
    const EXTENSION: Duration = Duration::from_millis(200);

    fn should_start_probing(
        joining: &mut Startup,
        ms: u64,
        is_synced: bool,
        answer_expected: bool,
    ) -> bool {
        let known = StartupFacts {
            is_synced,
            answer_expected,
        };
        joining.should_start_probing(
            Time::from_millis(ms),
            known,
            QUIET_PERIOD,
            JOIN_TIMEOUT,
            EXTENSION,
        )
    }

    #[test]
    fn synced_node_starts_after_the_quiet_period_or_the_timeout() {
        let mut joining = Startup::new(Time::ZERO, JOIN_TIMEOUT);
        assert!(!should_start_probing(&mut joining, 399, true, true));
        assert!(should_start_probing(&mut joining, 400, true, true));
        joining.on_member_joined(Time::from_millis(2_900));
        assert!(!should_start_probing(&mut joining, 2_999, true, true));
        assert!(should_start_probing(&mut joining, 3_000, true, true));
    }

    #[test]
    fn delayed_node_waits_longer_for_joining_members() {
        let mut joining = Startup::new(Time::ZERO, JOIN_TIMEOUT);
        joining.record_scheduling_delay(Time::from_millis(4_000), Duration::from_secs(2));
        assert!(!should_start_probing(&mut joining, 4_000, false, false));
        joining.on_member_joined(Time::from_millis(6_000));
        assert!(!should_start_probing(&mut joining, 6_900, true, true));
        assert!(should_start_probing(&mut joining, 7_200, true, true));
        joining.on_member_joined(Time::from_millis(14_900));
        assert!(should_start_probing(&mut joining, 15_000, true, true));
    }

    #[test]
    fn slow_startup_lengthens_the_quiet_period_up_to_a_limit() {
        for (took_ms, quiet_ms) in [(500, 1_200), (5_000, 2_500), (30_000, 3_600)] {
            let mut joining = Startup::new(Time::ZERO, JOIN_TIMEOUT);
            let loaded = Time::from_millis(took_ms);
            joining.record_scheduling_delay(loaded, Duration::from_millis(took_ms));
            joining.on_member_joined(loaded);
            let end_ms = took_ms + quiet_ms;
            assert!(!should_start_probing(&mut joining, end_ms - 1, true, true));
            assert!(should_start_probing(&mut joining, end_ms, true, true));
        }
    }

    #[test]
    fn slow_startup_extends_the_join_timeout_up_to_a_limit() {
        for (took_s, last_s) in [(1, 18), (30, 105), (100, 135)] {
            let mut joining = Startup::new(Time::ZERO, JOIN_TIMEOUT);
            let took = Duration::from_secs(took_s);
            joining.record_scheduling_delay(Time::ZERO + took, took);
            assert!(!should_start_probing(
                &mut joining,
                last_s * 1_000 - 1,
                false,
                false
            ));
            assert!(should_start_probing(
                &mut joining,
                last_s * 1_000,
                false,
                false
            ));
        }
    }

    #[test]
    fn join_timeout_starts_at_the_first_input() {
        let mut joining = Startup::new(Time::ZERO, JOIN_TIMEOUT);
        joining.start_timeout_on_first_input(Time::from_millis(5_000), JOIN_TIMEOUT);
        assert!(!should_start_probing(&mut joining, 5_000, false, false));
        joining.start_timeout_on_first_input(Time::from_millis(7_999), JOIN_TIMEOUT);
        assert!(!should_start_probing(&mut joining, 7_999, false, false));
        assert!(should_start_probing(&mut joining, 8_000, false, false));
    }

    #[test]
    fn seed_reply_extends_the_join_timeout_up_to_a_limit() {
        let mut joining = Startup::new(Time::ZERO, JOIN_TIMEOUT);
        assert!(!should_start_probing(&mut joining, 2_999, false, false));
        assert!(should_start_probing(&mut joining, 3_000, false, false));
        assert!(!should_start_probing(&mut joining, 3_000, false, true));
        assert_eq!(
            joining.next_deadline(false, false, QUIET_PERIOD),
            Time::from_millis(3_200)
        );
        assert!(
            should_start_probing(&mut joining, 3_200, false, false),
            "no reply is expected any more"
        );
        let last = 3_000 * u64::from(JOIN_TIMEOUT_FACTOR);
        assert!(!should_start_probing(&mut joining, last - 1, false, true));
        assert_eq!(
            joining.next_deadline(false, false, QUIET_PERIOD),
            Time::from_millis(last)
        );
        assert!(should_start_probing(&mut joining, last, false, true));
    }
}
