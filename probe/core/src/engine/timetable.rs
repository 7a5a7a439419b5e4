//! When each check is probed next.

use std::collections::VecDeque;

use watchfire_wire::{First, Time};

use super::boundary::Pacing;
use super::entry::{CheckFlags, RunningCheck};
use crate::check::CheckSpec;
use crate::schedule::Schedule;
use crate::wheel::Wheel;

/// The timers of all checks, or the round in which they have their turns.
#[derive(Debug)]
pub(super) struct Timetable {
    pacing: Pacing,
    schedule: Schedule,
    /// Fires when a check is due, and when one that waits for a place gives up.
    timers: Wheel,
    /// All checks in turn, where that is the pacing.
    round: VecDeque<u32>,
    /// How often all checks are due in 1,000 seconds, at their base intervals.
    per_1000_s: u64,
    /// What is in doubt is probed at its fast interval.
    hurry: bool,
}

/// What is to be done with a check whose time has come.
pub(super) enum Due {
    /// It is probed, and may wait for a place until then.
    Until(Time),
    /// We were so late that starting it now would only pile it onto what is due next. So
    /// many due times went by without a probe.
    Missed(u64),
}

impl Timetable {
    pub(super) fn new(pacing: Pacing, schedule: Schedule, now: Time) -> Self {
        Self {
            pacing,
            schedule,
            timers: Wheel::new(now),
            round: VecDeque::new(),
            per_1000_s: 0,
            hurry: true,
        }
    }

    pub(super) const fn set_hurry(&mut self, hurry: bool) {
        self.hurry = hurry;
    }

    /// Whether checks have due times; otherwise they have turns.
    pub(super) const fn is_scheduled(&self) -> bool {
        matches!(self.pacing, Pacing::Scheduled)
    }

    /// A check is probed from now on.
    pub(super) fn enter(&mut self, index: u32, entry: &mut RunningCheck, first: First, now: Time) {
        self.per_1000_s += per_1000_s(&entry.spec);
        self.schedule.gather(self.per_1000_s);
        if self.is_scheduled() {
            entry.due = (self.schedule).begin(entry.id, entry.spec.interval, first, now);
            self.timers.arm(index, entry.due);
        } else {
            self.line_up(index, entry, now);
        }
    }

    /// A check is probed no more: others may be due at its times.
    pub(super) fn leave(&mut self, spec: &CheckSpec) {
        self.per_1000_s -= per_1000_s(spec);
        self.schedule.gather(self.per_1000_s);
    }

    /// Queues a check for its next turn, where all have theirs in a round.
    pub(super) fn line_up(&mut self, index: u32, entry: &mut RunningCheck, due: Time) {
        entry.due = due;
        entry.flags.set(CheckFlags::WAITING);
        self.round.push_back(index);
    }

    /// Checks that stand in the round.
    pub(super) fn in_line(&self) -> usize {
        self.round.len()
    }

    /// The check whose turn is next.
    pub(super) fn first_in_line(&self) -> Option<u32> {
        self.round.front().copied()
    }

    /// It has its turn.
    pub(super) fn take_first(&mut self) {
        self.round.pop_front();
    }

    /// Calls `fire` with each check whose time has come.
    pub(super) fn expire(&mut self, now: Time, fire: impl FnMut(u32)) {
        self.timers.expire(now, fire);
    }

    /// When a check's time may come next.
    pub(super) fn next(&self) -> Option<Time> {
        self.timers.next()
    }

    /// A check's time comes then.
    pub(super) fn arm(&mut self, index: u32, at: Time) {
        self.timers.arm(index, at);
    }

    /// A check's time does not come.
    pub(super) fn disarm(&mut self, index: u32) {
        self.timers.disarm(index);
    }

    /// A check's time has come; one that was missed has its next one.
    #[inline]
    pub(super) fn fall_due(&mut self, index: u32, entry: &mut RunningCheck, now: Time) -> Due {
        let (step, _) = entry.step(self.hurry);
        if now.since(entry.due) > step / 2 {
            // The one that fell due was not started either.
            Due::Missed(self.set_next(index, entry, now) + 1)
        } else {
            Due::Until(entry.due + step / 2)
        }
    }

    /// Sets the time of a check's next probe. Gives how many due times went by without one.
    #[inline]
    pub(super) fn reschedule(&mut self, index: u32, entry: &mut RunningCheck, now: Time) -> u64 {
        if entry.flags.any(CheckFlags::STOPPED | CheckFlags::ONCE) {
            return 0;
        }
        if !self.is_scheduled() {
            self.line_up(index, entry, now);
            return 0;
        }
        self.set_next(index, entry, now)
    }

    #[inline]
    fn set_next(&mut self, index: u32, entry: &mut RunningCheck, now: Time) -> u64 {
        let (step, align) = entry.step(self.hurry);
        let next = (self.schedule).next(entry.id, entry.due, step, align, now);
        entry.due = next.due;
        self.timers.arm(index, next.due);
        next.skipped
    }

    /// Moves a capped check's next probe off its phase, by another part of its
    /// step each time: the cap has a phase of its own, and would let the same
    /// checks pass for ever.
    pub(super) fn shift(&mut self, index: u32, entry: &mut RunningCheck) {
        if !self.timers.is_armed(index) {
            return;
        }
        let (step, _) = entry.step(self.hurry);
        let step_us = u64::try_from(step.as_micros()).unwrap_or(u64::MAX).max(1);
        let part = entry.id.prefix().rotate_left(entry.unmeasured_in_a_row) % step_us;
        // Between half a step and one and a half from now: a step on average.
        entry.due = Time(entry.due.0.saturating_sub(step_us / 2).saturating_add(part));
        self.timers.arm(index, entry.due);
    }
}

/// How often a check is due in 1,000 seconds.
fn per_1000_s(spec: &CheckSpec) -> u64 {
    let interval_us = u64::try_from(spec.interval.as_micros()).unwrap_or(u64::MAX);
    1_000_000_000 / interval_us.max(1)
}
