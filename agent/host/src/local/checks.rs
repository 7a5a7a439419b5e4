//! Local checks: origins that the POP considers Up, and that this server probes itself because its
//! proxy reported them or because its own failure was overruled.
//!
//! A check's failures follow each other at the check's own pace. The last of the `fall` probes decides.
//! It ends after a real failure would have produced the shared Down, and after other origins have
//! proved that this server's path works.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use watchfire_core::limits::REPORT_MEMORY;
use watchfire_core::mutations::{Mutation, Mutations};
use watchfire_core::ownership::{Clearance, Failures, Symptom};
use watchfire_core::rate::TokenBucket;
use watchfire_core::reports::Holdoff;
use watchfire_probe_core::check::HealthRule;
use watchfire_probe_core::{CheckSpec, Outcome};
use watchfire_wire::{CheckId, Finding, Reason, Severity, Time};

use crate::limits::{
    LOCAL_BACKOFF_MAX, LOCAL_CHECKS, LOCAL_CHECKS_FAILING, LOCAL_CLEARANCE_WAIT,
    LOCAL_PROBES_PER_S, LOCAL_RESPONSE_PROBES_PER_S, LOCAL_UNMEASURED_MAX,
};

const BACKOFF_FIRST: Duration = Duration::from_secs(1);

/// The time in which the prober replies if a report belongs to the check's background.
const BACKGROUND_REPLY: Duration = Duration::from_millis(50);

/// The finding whose backoff follows failed probes that have not led to a Down.
const DISCARDED: Finding = Finding::of_connections(Severity::Uncounted);

/// The time in which a shared Down reaches this server.
const SPREAD: Duration = Duration::from_secs(1);

/// The time after which a check that could not be probed is considered again.
const RETRY: Duration = Duration::from_millis(250);

/// The settings of a check that determine its local probes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ProbeSettings {
    pub(crate) fall: u8,
    rise: u8,
    pub(crate) fast: Duration,
    down: Duration,
    /// The further time for which the owner may wait before it counts a refused connection.
    refusal_delay: Duration,
}

impl ProbeSettings {
    pub(crate) fn of(spec: &CheckSpec) -> Self {
        let (rise, fall) = match spec.rule {
            HealthRule::RiseFall { rise, fall } => (rise, fall),
            HealthRule::Window {
                window, threshold, ..
            } => (threshold, window - threshold + 1),
        };
        Self {
            fall,
            rise,
            fast: spec.fast_interval.unwrap_or(spec.interval),
            down: spec.down_interval.unwrap_or(spec.interval),
            refusal_delay: spec.interval * u32::from(spec.counts_refusals_on_schedule()),
        }
    }
}

/// The failure on which a deciding probe decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Decision {
    /// The time from which the deciding probe may start.
    pub(crate) at: Time,
    /// The time from which the path may be tested. A shared Down that arrives earlier saves the test.
    tests_at: Time,
    /// The further time for which the deciding probe waits while the POP avoids the origin.
    refusal_delay: Duration,
    /// The last probes, unless the origin has answered the last one.
    pub(crate) failures: Option<Failures>,
}

/// The next step of a check whose timer has expired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// No failure is known, so one of the origin's addresses is probed for this finding.
    First(Finding),
    Probe,
    /// Limits or local problems have prevented the check's probes for too long, so it must end.
    Cancel,
    /// The deciding probe is due, and needs a [`Clearance`].
    Decide(Decision),
    /// The deciding probe is running, and will need a [`Clearance`] soon.
    TestPath(Decision),
}

#[derive(Clone, Copy, Debug)]
enum State {
    /// The last probe passed, or none has finished. A probe follows only a report, such as this one.
    Passing(Finding),
    /// This number of probes has failed, the last ones possibly without a response.
    Failing(u8, Option<Failures>),
    /// Only the deciding probe is missing.
    Deciding(Decision),
    Down {
        passes: u8,
        reason: Reason,
    },
    /// The check was Down here before the shared verdict was, and waits for that to become Up.
    Suspended(Reason),
}

impl State {
    const fn down_reason(self) -> Option<Reason> {
        match self {
            Self::Down { reason, .. } => Some(reason),
            _ => None,
        }
    }
}

/// The delay before a report of one kind may cause another probe.
#[derive(Clone, Copy, Debug, Default)]
struct Backoff {
    holdoff: Holdoff,
    gap: Duration,
}

#[derive(Debug)]
struct LocalCheck {
    state: State,
    pace: ProbeSettings,
    /// The start of the probe that is in flight.
    started_at: Option<Time>,
    due: Time,
    reported_at: Time,
    /// The end of the last probe that passed or failed.
    measured_at: Time,
    /// The time before which no error response causes a probe.
    rests_until: Time,
    /// The backoffs for error responses and for failed connections.
    backoffs: [Backoff; 2],
}

/// The local checks and their timers.
#[derive(Debug)]
pub(crate) struct LocalChecks {
    all: BTreeMap<CheckId, LocalCheck>,
    timers: BTreeSet<(Time, CheckId)>,
    /// The number of checks that are failing or Down.
    failing: usize,
    rate: TokenBucket,
    /// Keeps error responses, which clients can provoke, from using up `rate`.
    response_rate: TokenBucket,
    /// The number of reports and failures that a limit has dropped.
    pub(crate) limited: u64,
    pub(crate) mutations: Mutations,
}

impl Default for LocalChecks {
    fn default() -> Self {
        Self {
            all: BTreeMap::new(),
            timers: BTreeSet::new(),
            failing: 0,
            rate: TokenBucket::new(LOCAL_PROBES_PER_S, LOCAL_PROBES_PER_S),
            response_rate: TokenBucket::new(
                LOCAL_RESPONSE_PROBES_PER_S,
                LOCAL_RESPONSE_PROBES_PER_S,
            ),
            limited: 0,
            mutations: Mutations::NONE,
        }
    }
}

impl LocalChecks {
    pub(crate) fn next_timeout(&self) -> Time {
        self.timers.first().map_or(Time::NEVER, |it| it.0)
    }

    pub(crate) fn ids(&self) -> Vec<CheckId> {
        self.all.keys().copied().collect()
    }

    /// Returns the probes of `id` that got no response, while the check is on its way to a Down.
    pub(crate) fn failures(&self, id: CheckId) -> Option<Failures> {
        match self.all.get(&id)?.state {
            State::Failing(_, failures) | State::Deciding(Decision { failures, .. }) => failures,
            _ => None,
        }
    }

    /// Returns whether `id` has a probe ahead that no report needs to request.
    pub(crate) fn is_active(&self, id: CheckId) -> bool {
        self.all.get(&id).is_some_and(|check| !check.is_idle())
    }

    /// Schedules a probe of `id` for a proxy's report, unless the check is backing off or is being
    /// probed already.
    pub(crate) fn on_report(
        &mut self,
        now: Time,
        id: CheckId,
        mut finding: Finding,
        pace: impl FnOnce() -> Option<ProbeSettings>,
    ) {
        finding.is_connect_failure &= !self.mutations.is_enabled(Mutation::ErrorsDelayLocalProbes);
        // Some entries stay available for failing servers, and some for failed connections.
        let limit = match finding.severity {
            _ if finding.is_connect_failure => LOCAL_CHECKS,
            Severity::Uncounted | Severity::Isolated => LOCAL_CHECKS / 2,
            _ => LOCAL_CHECKS * 3 / 4,
        };
        let backs_off = !self.mutations.is_enabled(Mutation::LocalProbesNeverBackOff);
        let Some(mut check) = self.take_or_create(now, id, limit, pace) else {
            return;
        };
        check.reported_at = now;
        let is_admitted = check.admits(now, finding) || !backs_off;
        match &mut check.state {
            State::Passing(_) if !is_admitted || check.started_at.is_some() => {}
            State::Passing(waiting) if check.due != Time::NEVER => {
                *waiting = std::cmp::max_by_key(*waiting, finding, |finding| finding.severity);
            }
            State::Passing(cause)
                if finding.is_connect_failure || self.response_rate.try_acquire(now) =>
            {
                *cause = finding;
                check.measured_at = now;
                check.due = match finding.severity {
                    Severity::Uncounted | Severity::Outage => now,
                    _ => now + BACKGROUND_REPLY,
                };
            }
            State::Passing(_) => self.limited += 1,
            _ => {}
        }
        self.insert(id, check);
    }

    /// Records that other members reach the origin of `id`, which has failed `fall` times here.
    pub(crate) fn on_overruled(
        &mut self,
        now: Time,
        id: CheckId,
        pace: ProbeSettings,
        symptom: Symptom,
    ) {
        let has_room = self.failing < LOCAL_CHECKS_FAILING;
        self.limited += u64::from(!has_room);
        let Some(mut check) = self.take_or_create(now, id, LOCAL_CHECKS, || Some(pace)) else {
            return;
        };
        if check.is_idle() && has_room {
            let failures = Some(Failures::extend(None, now, symptom));
            check.state = State::Deciding(Decision {
                at: now,
                tests_at: now,
                refusal_delay: Duration::ZERO,
                failures,
            });
            (check.due, check.measured_at) = (now, now);
        }
        self.insert(id, check);
    }

    /// Omits the first probe of `id`, whose report has turned out to be a background.
    pub(crate) fn skip_first_probe(&mut self, id: CheckId) {
        self.update(id, |check| check.due = Time::NEVER);
    }

    /// Repeats the probe of `id` at the check's pace, because this agent's delay may have caused its `outcome`.
    pub(crate) fn repeat_probe(&mut self, now: Time, id: CheckId, outcome: Outcome) {
        self.update(id, |check| {
            if check.started_at.take().is_some() {
                check.due = now + check.pace.fast.max(BACKOFF_FIRST);
            }
            if matches!(outcome, Outcome::Fail(_)) {
                check.measured_at = now;
            }
        });
    }

    /// Returns whether `id` is Down on this server.
    pub(crate) fn is_down(&self, id: CheckId) -> bool {
        self.all
            .get(&id)
            .is_some_and(|check| check.state.down_reason().is_some())
    }

    /// Returns whether the next failure of `id` would make it Down.
    pub(crate) fn is_deciding(&self, id: CheckId) -> bool {
        self.all
            .get(&id)
            .is_some_and(|check| matches!(check.state, State::Deciding(_)))
    }

    /// Stops the local check `id`. Returns whether it was Down.
    pub(crate) fn cancel(&mut self, id: CheckId) -> bool {
        (self.take(id)).is_some_and(|it| it.state.down_reason().is_some())
    }

    /// Handles a shared verdict of `id`, and returns a change like [`on_result`](Self::on_result).
    /// Any verdict but Up stops the local check. A local Down returns with the next Up until one
    /// probe passes, because the origin may still block this server.
    pub(crate) fn on_shared_verdict(
        &mut self,
        now: Time,
        id: CheckId,
        is_up: bool,
    ) -> Option<Option<Reason>> {
        let mut check = self.take(id)?;
        let (before, passes) = (check.state, check.pace.rise.saturating_sub(1));
        (check.state, check.due) = match (before, is_up) {
            (State::Suspended(reason), true) => (State::Down { passes, reason }, now),
            (State::Down { reason, .. }, false) => (State::Suspended(reason), check.expires_at()),
            (State::Suspended(_), false) | (_, true) => (before, check.due),
            (_, false) => return None,
        };
        check.started_at = check.started_at.filter(|_| is_up);
        let change = (check.state.down_reason() != before.down_reason())
            .then_some(check.state.down_reason());
        self.insert(id, check);
        change
    }

    /// Returns the next check whose timer has expired. Unless its probe is running, the caller must call
    /// [`try_start_probe`](Self::try_start_probe), [`defer`](Self::defer) or
    /// [`cancel`](Self::cancel). The POP avoids the checks in `avoided`.
    pub(crate) fn poll_due(
        &mut self,
        now: Time,
        avoided: &BTreeSet<CheckId>,
    ) -> Option<(CheckId, Step)> {
        loop {
            let &(_, id) = self.timers.first().filter(|it| it.0 <= now)?;
            let check = &self.all[&id];
            match check.state {
                _ if check.is_idle() => _ = self.take(id),
                _ if check.expires_at() <= now => return Some((id, Step::Cancel)),
                State::Passing(finding) => return Some((id, Step::First(finding))),
                State::Deciding(decision) if check.started_at.is_some() => {
                    self.update(id, |check| check.due = Time::NEVER);
                    return Some((id, Step::TestPath(decision)));
                }
                // The origin refuses the owner too, so it is probably restarting.
                State::Deciding(decision)
                    if !decision.refusal_delay.is_zero() && avoided.contains(&id) =>
                {
                    self.update(id, |check| check.delay_decision(decision));
                }
                State::Deciding(decision) if decision.tests_at <= now => {
                    return Some((id, Step::Decide(decision)));
                }
                _ => return Some((id, Step::Probe)),
            }
        }
    }

    /// Returns whether the rate limit allows a probe outside a local check.
    pub(crate) fn try_acquire_probe(&mut self, now: Time) -> bool {
        self.rate.try_acquire(now)
    }

    /// Marks the probe of `id` as started, if the rate limit and then `is_allowed` permit it.
    /// Otherwise, the check is considered again later.
    pub(crate) fn try_start_probe(
        &mut self,
        now: Time,
        id: CheckId,
        is_allowed: impl FnOnce() -> bool,
    ) -> bool {
        let starts = self.rate.try_acquire(now) && is_allowed();
        self.limited += u64::from(!starts);
        self.update(id, |check| match check.state {
            State::Deciding(decision) if starts && decision.tests_at > now => {
                (check.started_at, check.due) = (Some(now), decision.tests_at)
            }
            _ if starts => (check.started_at, check.due) = (Some(now), Time::NEVER),
            // The next report repeats the attempt.
            State::Passing(finding)
                if !finding.is_connect_failure && finding.severity <= Severity::Isolated =>
            {
                check.due = Time::NEVER
            }
            _ => check.due = now + 4 * RETRY,
        });
        starts
    }

    /// Postpones the deciding probe of `id`. If the clearance is denied or overdue, the failures so
    /// far are discarded.
    pub(crate) fn defer(&mut self, now: Time, id: CheckId, clearance: Clearance) {
        self.update(id, |check| match check.state {
            State::Deciding(decision)
                if clearance == Clearance::Pending
                    && now.since(decision.at) < LOCAL_CLEARANCE_WAIT =>
            {
                // A reset can fail a probe at once, so the probes need a pause.
                check.due = (now + RETRY / 5).max(check.measured_at + RETRY);
            }
            _ => check.back_off(now, DISCARDED, BACKOFF_FIRST),
        });
    }

    /// Records the result of the probe of `id`. A deciding failure makes the check Down only with a
    /// `clearance`. Returns the new local verdict if it has changed: the reason for a
    /// Down, or `None` for its end.
    pub(crate) fn on_result(
        &mut self,
        now: Time,
        id: CheckId,
        outcome: Outcome,
        clearance: impl FnOnce(Decision) -> Clearance,
    ) -> Option<Option<Reason>> {
        self.all.get(&id)?.started_at?;
        let mut check = self.take(id)?;
        let (started_at, pace) = (check.started_at.take()?, check.pace);
        if !matches!(outcome, Outcome::NotMeasured(_)) {
            check.measured_at = now;
        }
        let mut change = None;
        match (check.state, outcome) {
            (State::Down { passes, .. }, Outcome::Pass) if passes + 1 >= pace.rise => {
                return Some(None);
            }
            (State::Down { passes, reason }, _) => {
                let (passes, gap) = match outcome {
                    Outcome::Pass => (passes + 1, pace.fast),
                    _ => (0, pace.down),
                };
                (check.state, check.due) = (State::Down { passes, reason }, started_at + gap);
            }
            (State::Deciding(decision), Outcome::Fail(reason)) => {
                let failures = Symptom::of(reason)
                    .map(|symptom| Failures::extend(decision.failures, now, symptom));
                let decision = Decision {
                    failures,
                    ..decision
                };
                let clearance = clearance(decision);
                if clearance != Clearance::Granted {
                    check.state = State::Deciding(decision);
                    self.insert(id, check);
                    self.defer(now, id, clearance);
                    return None;
                }
                check.state = State::Down { passes: 0, reason };
                check.due = started_at + pace.down;
                if self.mutations.is_enabled(Mutation::LocalDownNeverEnds) {
                    check.due = Time::NEVER;
                }
                change = Some(Some(reason));
            }
            (_, Outcome::Fail(reason)) if self.failing < LOCAL_CHECKS_FAILING => {
                check.record_failure(started_at, now, reason);
            }
            (state, _) => {
                self.limited += u64::from(matches!(outcome, Outcome::Fail(_)));
                let finding = match state {
                    State::Passing(finding) => finding,
                    _ => DISCARDED,
                };
                let doubled = 2 * check.backoffs[usize::from(finding.is_connect_failure)].gap;
                check.back_off(
                    now,
                    finding,
                    doubled.clamp(BACKOFF_FIRST, LOCAL_BACKOFF_MAX),
                );
            }
        }
        self.insert(id, check);
        change
    }

    /// Removes and returns the entry of `id`, or creates one if there are fewer than `limit`.
    fn take_or_create(
        &mut self,
        now: Time,
        id: CheckId,
        limit: usize,
        pace: impl FnOnce() -> Option<ProbeSettings>,
    ) -> Option<LocalCheck> {
        if let Some(check) = self.take(id) {
            return Some(check);
        }
        if self.all.len() >= limit {
            self.limited += 1;
            return None;
        }
        Some(LocalCheck {
            state: State::Passing(DISCARDED),
            pace: pace()?,
            started_at: None,
            due: Time::NEVER,
            reported_at: now,
            measured_at: now,
            rests_until: Time::ZERO,
            backoffs: [Backoff::default(); 2],
        })
    }

    fn update(&mut self, id: CheckId, change: impl FnOnce(&mut LocalCheck)) {
        if let Some(mut check) = self.take(id) {
            change(&mut check);
            self.insert(id, check);
        }
    }

    fn take(&mut self, id: CheckId) -> Option<LocalCheck> {
        let check = self.all.remove(&id)?;
        self.timers.remove(&(check.wakes_at(), id));
        self.failing -= usize::from(!matches!(check.state, State::Passing(_)));
        Some(check)
    }

    fn insert(&mut self, id: CheckId, check: LocalCheck) {
        self.timers.insert((check.wakes_at(), id));
        self.failing += usize::from(!matches!(check.state, State::Passing(_)));
        self.all.insert(id, check);
    }
}

impl LocalCheck {
    /// Returns whether only a report can cause the next probe.
    fn is_idle(&self) -> bool {
        matches!(self.state, State::Passing(_))
            && self.started_at.is_none()
            && self.due == Time::NEVER
    }

    /// Returns the time at which the check ends unless a probe passes or fails.
    fn expires_at(&self) -> Time {
        self.measured_at + self.pace.down.max(self.pace.fast) + LOCAL_UNMEASURED_MAX
    }

    /// Returns the time of the next probe or, for an idle check, of its removal.
    fn wakes_at(&self) -> Time {
        if !self.is_idle() {
            return self.due;
        }
        let backoffs = self.backoffs.iter().map(|backoff| backoff.holdoff.until());
        backoffs.fold(self.reported_at + REPORT_MEMORY, Time::max)
    }

    /// Returns whether the backoffs allow a probe for `finding`. Error responses never delay the reaction to a
    /// failed connection, but a failed connection delays responses that are no more severe.
    fn admits(&self, now: Time, finding: Finding) -> bool {
        let [responses, connections] = self.backoffs.map(|backoff| backoff.holdoff);
        if finding.is_connect_failure {
            return connections.admits(now, finding.severity);
        }
        // The margin gives the next failed connection precedence.
        let earlier = Time(now.0.saturating_sub(2 * BACKOFF_FIRST.as_micros() as u64));
        self.rests_until <= now
            && responses.admits(now, finding.severity)
            && connections.admits(earlier, finding.severity)
    }

    /// Spends a part of the delay of `decision`, after which the avoidance is examined again.
    fn delay_decision(&mut self, mut decision: Decision) {
        let step = decision.refusal_delay.min(RETRY);
        decision.refusal_delay -= step;
        decision.at += step;
        decision.tests_at += step;
        self.state = State::Deciding(decision);
        self.due = decision.at;
    }

    /// Makes the check idle, and ignores reports like `finding` for at least `gap`.
    fn back_off(&mut self, now: Time, finding: Finding, gap: Duration) {
        self.state = State::Passing(finding);
        self.due = Time::NEVER;
        self.rests_until = now + BACKOFF_FIRST / 2;
        let backoff = &mut self.backoffs[usize::from(finding.is_connect_failure)];
        backoff.gap = backoff.gap.max(gap);
        if finding == DISCARDED {
            backoff.holdoff = Holdoff::default();
        }
        backoff.holdoff.extend(now, finding.severity, gap);
    }

    /// Counts the failure of a probe that ran from `started_at` to `now`, and schedules the next.
    fn record_failure(&mut self, started_at: Time, now: Time, reason: Reason) {
        let (count, earlier) = match self.state {
            State::Failing(count, earlier) => (count + 1, earlier),
            _ => (1, None),
        };
        let failures = Symptom::of(reason).map(|symptom| Failures::extend(earlier, now, symptom));
        (self.state, self.due) = (State::Failing(count, failures), now + self.pace.fast);
        if count + 1 >= self.pace.fall {
            // The owner probes at the same pace. With `fall = 1`, its vote takes the time of another probe.
            let took = now.since(started_at);
            let (gap, refusal_delay) = match reason {
                _ if self.pace.fall == 1 => (Duration::ZERO, Duration::ZERO),
                Reason::ConnectRefused => (self.pace.fast, self.pace.refusal_delay),
                _ => (self.pace.fast, Duration::ZERO),
            };
            let at = now + (gap + SPREAD / 2).max(SPREAD.saturating_sub(took));
            let tests_at = at + took.saturating_sub(RETRY);
            (self.state, self.due) = (
                State::Deciding(Decision {
                    at,
                    tests_at,
                    refusal_delay,
                    failures,
                }),
                at,
            );
        }
    }
}

#[cfg(test)]
mod tests;
