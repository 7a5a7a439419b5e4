//! Decides when each check is probed next, and stretches all intervals under overload.
//!
//! Due times are kept on the *schedule clock*. A check that is due joins the backlog, from which
//! the dispatcher starts as many probes as the thread can handle. The schedule clock runs with the
//! monotonic clock, but never gets more than [`BACKLOG_MAX`] ahead of the oldest entry of the
//! backlog. Under overload it therefore runs exactly as fast as probes are started, which
//! lengthens every interval by the same factor and needs no estimate of the capacity. When the
//! load falls, it runs at full speed at once, and no probes are made up for.
//!
//! All methods take and return monotonic time. Only [`RunningCheck::due`] is schedule time.

use core::time::Duration;
use std::collections::VecDeque;

use watchfire_wire::{FirstProbe, Time, Verdict};

use super::boundary::{NONE, Pacing};
use super::entry::{CheckFlags, RunningCheck};
use crate::check::CheckSpec;
use crate::limits::{BACKLOG_MAX, SLOT_WAIT_INTERVALS};
use crate::schedule::Schedule;
use crate::wheel::Wheel;

/// Decides when each check is probed next. It holds a timer for each check and a backlog of checks
/// that are due. With [`Pacing::Closed`], it uses a round-robin queue instead.
#[derive(Debug)]
pub(super) struct Timetable {
    pacing: Pacing,
    schedule: Schedule,
    /// The time by which overload has put the schedule clock, on which due times are measured,
    /// behind the monotonic clock.
    pub(super) delay: Duration,
    /// The time at which overload last increased `delay`, on the schedule clock (monotonic time
    /// minus `delay`).
    delayed_at: Option<Time>,
    /// The timers that fire when checks are due. They run on the schedule clock (monotonic time
    /// minus `delay`).
    pub(super) timers: Wheel,
    /// The due checks whose probes have not started yet, oldest first. Each fired timer adds one
    /// entry, so the length is bounded by the number of checks. The entry of a stopped check stays
    /// queued and is skipped later.
    pub(super) backlog: VecDeque<Fired>,
    /// The round-robin queue of all checks, used with [`Pacing::Closed`].
    pub(super) round: VecDeque<u32>,
    /// The total number of probes per 1,000 seconds, at the checks' base intervals.
    per_1000_s: u64,
    /// Whether a check uses its `fast_interval` while its verdict is Unknown or its last outcome
    /// contradicts the verdict.
    pub(super) use_fast_interval: bool,
}

/// A check whose timer has fired and whose probe has not started yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct Fired {
    pub(super) index: u32,
    /// The time at which the thread noticed that the check was due, on the timetable's schedule
    /// clock.
    at: Time,
}

/// The decision on whether to start the probe of a check whose timer has fired.
pub(super) enum Due {
    /// Start the probe. It may wait for a slot until this time.
    Until(Time),
    /// Skip the probe, because the thread noticed it so late that it would run into the next one.
    /// Contains the number of due times that passed without a probe.
    Missed(u64),
    /// Ignore the entry, because its check has stopped.
    Stale,
}

impl Timetable {
    pub(super) fn new(pacing: Pacing, schedule: Schedule, now: Time) -> Self {
        Self {
            pacing,
            schedule,
            delay: Duration::ZERO,
            delayed_at: None,
            timers: Wheel::new(now),
            backlog: VecDeque::new(),
            round: VecDeque::new(),
            per_1000_s: 0,
            use_fast_interval: true,
        }
    }

    /// Returns `true` if checks have due times, and `false` if they are probed round-robin.
    pub(super) const fn is_scheduled(&self) -> bool {
        matches!(self.pacing, Pacing::Scheduled)
    }

    /// Converts the monotonic time `now` to the schedule clock, by subtracting the delay that
    /// overload has caused.
    #[inline]
    fn to_schedule_time(&self, now: Time) -> Time {
        now - self.delay
    }

    /// Returns the time since the check `entry` was due, excluding any delay that overload has
    /// added to the whole schedule.
    #[inline]
    pub(super) fn lateness_us(&self, entry: &RunningCheck, now: Time) -> u64 {
        self.to_schedule_time(now).0.saturating_sub(entry.due.0)
    }

    /// Schedules the first probe of a check.
    pub(super) fn schedule_first_probe(
        &mut self,
        index: u32,
        entry: &mut RunningCheck,
        first: FirstProbe,
        now: Time,
    ) {
        self.per_1000_s += probes_per_1000_s(&entry.spec);
        self.schedule.set_batching_rate(self.per_1000_s);
        if !self.is_scheduled() {
            return self.push_round_robin(index, entry, now);
        }
        let first = match first {
            FirstProbe::At(at) => FirstProbe::At(self.to_schedule_time(at)),
            FirstProbe::Phase { .. } | FirstProbe::AfterPhase(_) => first,
        };
        entry
            .flags
            .set_to(CheckFlags::ON_PHASE, first == FirstProbe::PHASE);
        entry.due = (self.schedule).begin(
            entry.id,
            entry.spec.interval,
            first,
            self.to_schedule_time(now),
        );
        self.timers.arm(index, entry.due);
    }

    /// Subtracts a stopped check from the total probe rate, which determines how probe starts are
    /// batched.
    pub(super) fn remove_check_rate(&mut self, spec: &CheckSpec) {
        self.per_1000_s -= probes_per_1000_s(spec);
        self.schedule.set_batching_rate(self.per_1000_s);
    }

    /// Appends a check to the round-robin queue.
    pub(super) fn push_round_robin(&mut self, index: u32, entry: &mut RunningCheck, due: Time) {
        entry.due = due;
        entry.flags.set(CheckFlags::WAITING);
        self.round.push_back(index);
    }

    /// Moves the checks that have become due to the backlog. If the oldest backlog entry has waited
    /// longer than `BACKLOG_MAX`, first delays the whole schedule by the excess.
    pub(super) fn advance_clock(&mut self, now: Time) {
        if let Some(oldest) = self.backlog.front() {
            let lost = self
                .to_schedule_time(now)
                .saturating_duration_since(oldest.at + BACKLOG_MAX);
            if !lost.is_zero() {
                self.delay += lost;
                self.delayed_at = Some(self.to_schedule_time(now));
                self.schedule.add_clock_delay(lost);
            }
        }
        let at = self.to_schedule_time(now);
        let backlog = &mut self.backlog;
        (self.timers).fire_expired(at, |index| backlog.push_back(Fired { index, at }));
    }

    /// Returns the checks in the backlog, oldest first.
    pub(super) fn iter_backlog(&self) -> impl Iterator<Item = u32> + Clone {
        self.backlog.iter().map(|fired| fired.index)
    }

    /// Returns the time at which the thread must next process due checks. `can_start` is `false`
    /// while due checks are waiting for free concurrency slots.
    pub(super) fn next_wakeup(&self, can_start: bool) -> Option<Time> {
        let next = match self.backlog.front() {
            None => self.timers.next_deadline()?,
            Some(oldest) if can_start => oldest.at,
            // Nothing can start, but the delay must stay up to date.
            Some(oldest) => oldest.at + 2 * BACKLOG_MAX,
        };
        Some(next + self.delay)
    }

    /// Returns whether overload has delayed the schedule within the last `BACKLOG_MAX`.
    pub(super) fn is_schedule_stretched(&self, now: Time) -> bool {
        (self.delayed_at).is_some_and(|at| {
            self.to_schedule_time(now).saturating_duration_since(at) <= BACKLOG_MAX
        })
    }

    /// Makes an idle check due now. The caller must start its probe.
    pub(super) fn make_due_now(&mut self, index: u32, entry: &mut RunningCheck, now: Time) {
        self.timers.disarm(index);
        entry.due = self.to_schedule_time(now);
        entry.flags.clear(CheckFlags::ON_PHASE);
    }

    /// Decides whether to start, skip or ignore the probe of a check whose timer has fired. If the
    /// probe is skipped as too late, schedules the next one.
    #[inline]
    pub(super) fn evaluate_due_check(
        &mut self,
        fired: Fired,
        entry: &mut RunningCheck,
        now: Time,
    ) -> Due {
        // The index may belong to another check by now.
        let not_due = CheckFlags::STOPPED | CheckFlags::SECOND_OPINION | CheckFlags::WAITING;
        if entry.flags.contains(not_due)
            || entry.flight != NONE
            || self.timers.is_armed(fired.index)
        {
            return Due::Stale;
        }
        let (step, _) = entry.next_interval(self.use_fast_interval);
        let late = fired.at.saturating_duration_since(entry.due);
        if late > step / 2 {
            // The probe that fell due is not started either.
            Due::Missed(self.schedule_next_probe(fired.index, entry, now) + 1)
        } else if entry.unmeasured_in_a_row > 0 {
            // Wait longer, because several unmeasured probes in a row would invalidate the verdict.
            Due::Until(now + step * SLOT_WAIT_INTERVALS)
        } else {
            Due::Until(now + (step / 2 - late))
        }
    }

    /// Schedules the next probe of a check. Returns the number of due times that were skipped.
    #[inline]
    pub(super) fn reschedule(&mut self, index: u32, entry: &mut RunningCheck, now: Time) -> u64 {
        if entry
            .flags
            .contains(CheckFlags::STOPPED | CheckFlags::SECOND_OPINION)
        {
            return 0;
        }
        if !self.is_scheduled() {
            self.push_round_robin(index, entry, now);
            return 0;
        }
        self.schedule_next_probe(index, entry, now)
    }

    #[inline]
    fn schedule_next_probe(&mut self, index: u32, entry: &mut RunningCheck, now: Time) -> u64 {
        let (step, align) = entry.next_interval(self.use_fast_interval);
        let now = self.to_schedule_time(now);
        // As in the proxies, the interval counts from the end of a failure. Any earlier probe would
        // shorten the time that `fall` tolerates.
        if entry.health.is_falling() {
            entry.due = now;
        }
        let is_off_phase = entry.flags.contains(CheckFlags::OWN_PHASE)
            || entry.health.verdict() == Verdict::Up
                && entry.health.contradicting_outcomes() > 0
                && !entry.flags.contains(CheckFlags::ON_PHASE);
        let is_ahead = entry.flags.contains(CheckFlags::COUNTED_AHEAD);
        let align = is_ahead || align && !entry.health.is_falling() && !is_off_phase;
        let was_on_phase = align && entry.flags.contains(CheckFlags::ON_PHASE);
        let schedule = &self.schedule;
        let next = match self.delayed_at.filter(|_| was_on_phase) {
            None => schedule.next(entry.id, entry.due, step, align, now),
            // The phases are still shifting, and aligning to them would make the checks cluster.
            Some(at) if now.saturating_duration_since(at) < step => {
                schedule.next(entry.id, entry.due, step, false, now)
            }
            // A delay moves all checks off their phases together. If they all jumped back, the
            // burst could overload the thread again.
            Some(_) => schedule.next_due_slewed(entry.id, entry.due, step, now),
        };
        if is_ahead && next.due.saturating_duration_since(entry.due) >= step {
            // The expedited probe has replaced the scheduled one.
            entry.flags.clear(CheckFlags::COUNTED_AHEAD);
        }
        entry.flags.set_to(CheckFlags::ON_PHASE, align);
        entry.due = next.due;
        self.timers.arm(index, next.due);
        next.skipped
    }

    /// Shifts the next probe of a throttled check by a different offset each time. If the checks
    /// kept fixed offsets within their intervals, a rate limit would always admit the same checks.
    pub(super) fn jitter_due_time(&mut self, index: u32, entry: &mut RunningCheck) {
        if !self.timers.is_armed(index) {
            return;
        }
        let (step, _) = entry.next_interval(self.use_fast_interval);
        let step_us = u64::try_from(step.as_micros()).unwrap_or(u64::MAX).max(1);
        let part = entry.id.prefix().rotate_left(entry.unmeasured_in_a_row) % step_us;
        // The delay is between 0.5 and 1.5 intervals, so the average rate is unchanged.
        entry.due = Time(entry.due.0.saturating_sub(step_us / 2).saturating_add(part));
        entry.flags.clear(CheckFlags::ON_PHASE);
        self.timers.arm(index, entry.due);
    }
}

/// Returns how often a check is due in 1,000 seconds.
fn probes_per_1000_s(spec: &CheckSpec) -> u64 {
    let interval_us = u64::try_from(spec.interval.as_micros()).unwrap_or(u64::MAX);
    1_000_000_000 / interval_us.max(1)
}
