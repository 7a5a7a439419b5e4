//! When a node that has started begins to take part in probing.
//!
//! As soon as it knows who is there and what they know; or alone, if nobody
//! answers. Who begins alone probes everything, and writes a slot on each check, so
//! nothing is worse for a POP that is short of time than nodes that take late
//! answers for none: they would keep it short. So a node that somebody answers, or
//! that is late itself, waits longer. One that is late also waits for those who are still
//! coming: each check that it began before would have to be handed over. How long they may
//! take it knows from how long it took itself.

use core::time::Duration;

use watchfire_wire::Time;

use crate::limits::{JOIN_CALM_TIMES, JOIN_PATIENCE_TIMES, JOIN_SETUP_MAX, JOIN_SETUP_TIMES, LATE};

/// Lateness counts from a timer, and a node's first is due within this.
const FIRST_TIMER: Duration = Duration::from_secs(1);

/// A node on its way into the POP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Startup {
    started: Time,
    /// No further member came since then.
    calm_since: Time,
    /// When to try again to compare all claims.
    pub(super) next_sync: Time,
    /// When it begins with what it knows.
    begin_at: Time,
    /// It has had a turn, and so has asked to be let in.
    asked: bool,
    /// It was late since its start: the machine is short of time, and others may be too.
    was_late: bool,
    /// How long it was away over its first checks.
    setup: Duration,
}

/// What it knows of the POP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct StartupFacts {
    /// It was let in, and has compared all claims with a member; or it is alone
    /// because that is how it is configured.
    pub(super) all: bool,
    /// A seed has answered. That it does not each time is loss, or its lack of datagrams.
    pub(super) answer_expected: bool,
}

impl Startup {
    pub(super) fn new(now: Time, patience: Duration) -> Self {
        Self {
            started: now,
            calm_since: now,
            next_sync: now,
            begin_at: now + patience,
            asked: false,
            was_late: false,
            setup: Duration::ZERO,
        }
    }

    /// It has a turn. Patience counts from the first one: on a busy machine that comes
    /// seconds after the start, and nobody can have answered what was not asked.
    pub(super) fn turn(&mut self, now: Time, patience: Duration) {
        if !self.asked {
            *self = Self {
                asked: true,
                was_late: self.was_late,
                setup: self.setup,
                ..Self::new(now, patience)
            };
        }
    }

    /// Its own work was late by so much. Nobody was asked or heard meanwhile: taking in thousands
    /// of checks, beside others that do the same, may outlast all patience.
    pub(super) fn was_late(&mut self, now: Time, by: Duration) {
        self.was_late |= by >= LATE;
        // A stall that began later says nothing of how long a start takes.
        if now.since(self.started) <= by + FIRST_TIMER {
            self.setup = self.setup.max(by).min(JOIN_SETUP_MAX);
        }
    }

    /// A further member came.
    pub(super) const fn came(&mut self, now: Time) {
        self.calm_since = now;
    }

    /// It is time to take part. Where it is time to begin alone and an answer is
    /// expected, that is put off by `again`.
    pub(super) fn is_over(
        &mut self,
        now: Time,
        known: StartupFacts,
        calm: Duration,
        patience: Duration,
        again: Duration,
    ) -> bool {
        if known.all && now.since(self.calm_since) >= self.calm(calm) {
            return true;
        }
        if now < self.begin_at {
            return false;
        }
        let last = self.started + patience * JOIN_PATIENCE_TIMES + self.setup * JOIN_SETUP_TIMES;
        let waits = self.was_late || known.answer_expected && !known.all;
        if !waits || now >= last {
            return true;
        }
        self.begin_at = (now + again).min(last);
        false
    }

    /// When to ask again whether it is over.
    pub(super) fn next(&self, admitted: bool, all: bool, calm: Duration) -> Time {
        if all {
            self.begin_at.min(self.calm_since + self.calm(calm))
        } else if admitted {
            self.begin_at.min(self.next_sync)
        } else {
            self.begin_at
        }
    }

    fn calm(&self, usual: Duration) -> Duration {
        if self.was_late {
            usual * JOIN_CALM_TIMES
        } else {
            usual
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CALM: Duration = Duration::from_millis(400);
    const PATIENCE: Duration = Duration::from_secs(3);
    const AGAIN: Duration = Duration::from_millis(200);

    fn is_over(joining: &mut Startup, ms: u64, all: bool, answer_expected: bool) -> bool {
        let known = StartupFacts {
            all,
            answer_expected,
        };
        joining.is_over(Time::from_millis(ms), known, CALM, PATIENCE, AGAIN)
    }

    #[test]
    fn who_knows_all_begins_in_the_calm_and_does_not_wait_for_it_for_ever() {
        let mut joining = Startup::new(Time::ZERO, PATIENCE);
        assert!(!is_over(&mut joining, 399, true, true));
        assert!(is_over(&mut joining, 400, true, true));
        joining.came(Time::from_millis(2_900));
        assert!(!is_over(&mut joining, 2_999, true, true));
        assert!(is_over(&mut joining, 3_000, true, true));
    }

    #[test]
    fn who_was_late_does_not_begin_alone_and_waits_for_those_who_still_come() {
        let mut joining = Startup::new(Time::ZERO, PATIENCE);
        joining.was_late(Time::from_millis(4_000), Duration::from_secs(2));
        assert!(!is_over(&mut joining, 4_000, false, false));
        joining.came(Time::from_millis(6_000));
        assert!(!is_over(&mut joining, 6_900, true, true));
        assert!(is_over(&mut joining, 7_200, true, true));
        joining.came(Time::from_millis(14_900));
        assert!(is_over(&mut joining, 15_000, true, true));
    }

    #[test]
    fn who_took_long_over_its_start_gives_the_others_longer_but_not_for_ever() {
        for (took_s, last_s) in [(1, 18), (30, 105), (100, 135)] {
            let mut joining = Startup::new(Time::ZERO, PATIENCE);
            let took = Duration::from_secs(took_s);
            joining.was_late(Time::ZERO + took, took);
            assert!(!is_over(&mut joining, last_s * 1_000 - 1, false, false));
            assert!(is_over(&mut joining, last_s * 1_000, false, false));
        }
    }

    #[test]
    fn patience_counts_from_the_first_turn() {
        let mut joining = Startup::new(Time::ZERO, PATIENCE);
        joining.turn(Time::from_millis(5_000), PATIENCE);
        assert!(!is_over(&mut joining, 5_000, false, false));
        joining.turn(Time::from_millis(7_999), PATIENCE);
        assert!(!is_over(&mut joining, 7_999, false, false));
        assert!(is_over(&mut joining, 8_000, false, false));
    }

    #[test]
    fn who_hears_nothing_begins_alone_and_who_is_answered_waits_longer_but_not_for_ever() {
        let mut joining = Startup::new(Time::ZERO, PATIENCE);
        assert!(!is_over(&mut joining, 2_999, false, false));
        assert!(is_over(&mut joining, 3_000, false, false));
        assert!(!is_over(&mut joining, 3_000, false, true));
        assert_eq!(joining.next(false, false, CALM), Time::from_millis(3_200));
        assert!(
            is_over(&mut joining, 3_200, false, false),
            "all is silent now"
        );
        let last = 3_000 * u64::from(JOIN_PATIENCE_TIMES);
        assert!(!is_over(&mut joining, last - 1, false, true));
        assert_eq!(joining.next(false, false, CALM), Time::from_millis(last));
        assert!(is_over(&mut joining, last, false, true));
    }
}
