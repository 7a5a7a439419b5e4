//! The state machine of a local check: an origin that the POP considers Up, and that this server probes
//! itself because its proxy reported it or because its own failure was overruled.
//!
//! A check's failures follow each other at the check's own pace. The last of the `fall` probes decides.
//! It ends after a real failure would have produced the shared Down, and after other origins have
//! proved that this server's path works. A degraded pass needs no such wait, because the origin has answered.

use std::time::Duration;

use watchfire_core::limits::REPORT_MEMORY;
use watchfire_core::mutations::{Mutation, Mutations};
use watchfire_core::ownership::{Clearance, Failures, Symptom};
use watchfire_core::reports::Holdoff;
use watchfire_probe_core::check::HealthRule;
use watchfire_probe_core::{CheckSpec, Outcome};
use watchfire_wire::timing::Backoff;
use watchfire_wire::{Finding, Reason, Severity, Time, Unmeasured};

use crate::limits::{LOCAL_BACKOFF_MAX, LOCAL_CHECKS, LOCAL_CLEARANCE_WAIT, LOCAL_UNMEASURED_MAX};

const BACKOFF_FIRST: Duration = Duration::from_secs(1);

/// The gaps between the probes of an origin that is reported continuously and keeps passing.
const BACKOFF: Backoff = Backoff::new(BACKOFF_FIRST, LOCAL_BACKOFF_MAX);

/// The time in which the prober replies if a report belongs to the check's background.
const BACKGROUND_REPLY: Duration = Duration::from_millis(50);

/// The finding whose backoff follows failed probes that have not led to a Down.
const DISCARDED: Finding = Finding::of_connections(Severity::Uncounted);

/// The time in which a shared Down reaches this server.
const SPREAD: Duration = Duration::from_secs(1);

/// The time that the owner's Down gains on a local one, because the deciding probe waits for half of
/// [`SPREAD`], and because the sync process finds a failed connection only at its next poll.
const OWNER_LEAD: Duration = Duration::from_millis(750);

/// The time after which requests test a degraded origin once, because it may reject only the probes.
const DEGRADED_HOLD: Duration = Duration::from_secs(60);

/// The time after which a check that could not be probed is considered again.
const RETRY: Duration = Duration::from_millis(250);

/// The settings of a check that determine its local probes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ProbeSettings {
    pub(crate) fall: u8,
    rise: u8,
    interval: Duration,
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
            interval: spec.interval,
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
    /// The check has only moved its timer.
    Wait,
    /// The reports have stopped, or limits or local problems have prevented the probes for too long.
    End,
    /// The deciding probe is due, and needs a [`Clearance`].
    Decide(Decision),
    /// The deciding probe is running, and will need a [`Clearance`] soon.
    TestPath(Decision),
}

#[derive(Clone, Copy, Debug)]
enum State {
    /// The last probe passed, or none has finished. A probe follows only a report, such as this one.
    Passing(Finding),
    /// The probes are not measured, or their missing route may not become a Down. They continue without reports.
    Unmeasured,
    /// This number of probes has failed, the last ones possibly without a response.
    Failing(u8, Option<Failures>),
    /// Only the deciding probe is missing.
    Deciding(Decision),
    Down {
        passes: u8,
        reason: Reason,
    },
    /// The probes are degraded, although the owner's are not. This number of plain passes has followed.
    Degraded(u8),
    /// The local verdict with this reason predates a shared Down or this run of the agent, and waits for
    /// the shared verdict to become Up.
    Suspended(Reason),
}

/// The delay before a report of one kind may cause another probe.
#[derive(Clone, Copy, Debug, Default)]
struct ReportDelay {
    holdoff: Holdoff,
    gap: Duration,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct LocalCheck {
    state: State,
    pace: ProbeSettings,
    /// The start of the probe that is in flight.
    started_at: Option<Time>,
    due: Time,
    reported_at: Time,
    /// The time by which the gaps between probes that time out may still be shortened.
    head_start: Duration,
    /// The end of the last probe that passed or failed, or that keeps the check [unmeasured](State::Unmeasured).
    measured_at: Time,
    /// The time before which no error response causes a probe.
    backoff_until: Time,
    /// The delays for error responses and for failed connections.
    delays: [ReportDelay; 2],
    /// Whether a limit or this agent's delay has denied the check a result since it was last idle.
    pub(crate) is_throttled: bool,
    streak: Option<Streak>,
    /// The cause of the probe that has decided the last Down, if it had no route.
    deciding_route: Option<Unmeasured>,
    /// Whether the local verdict is from the agent's previous run, and no probe has confirmed it yet.
    pub(crate) is_adopted: bool,
    /// The end of the last degradation's [hold](DEGRADED_HOLD).
    degraded_until: Option<Time>,
    mutations: Mutations,
}

/// Returns the number of local checks from which `finding` starts no further one. Some stay available for
/// failing servers, and some for failed connections.
pub(crate) const fn capacity_for(finding: Finding) -> usize {
    match finding.severity {
        _ if finding.is_connect_failure => LOCAL_CHECKS,
        Severity::Uncounted | Severity::Isolated => LOCAL_CHECKS / 2,
        _ => LOCAL_CHECKS * 3 / 4,
    }
}

/// Consecutive probes that were not measured.
#[derive(Clone, Copy, Debug)]
struct Streak {
    /// The cause of the last probe.
    cause: Unmeasured,
    since: Time,
    is_repeated: bool,
}

impl LocalCheck {
    /// Creates an idle check.
    pub(crate) fn new(now: Time, pace: ProbeSettings, mutations: Mutations) -> Self {
        Self {
            state: State::Passing(DISCARDED),
            pace,
            started_at: None,
            due: Time::NEVER,
            reported_at: now,
            head_start: Duration::ZERO,
            measured_at: now,
            backoff_until: Time::ZERO,
            delays: [ReportDelay::default(); 2],
            is_throttled: false,
            streak: None,
            deciding_route: None,
            is_adopted: false,
            degraded_until: None,
            mutations,
        }
    }

    /// Resumes the local verdict with `reason` from the agent's previous run. One pass ends it.
    pub(crate) fn adopt(&mut self, reason: Reason) {
        (self.state, self.due) = (State::Suspended(reason), self.expires_at());
        self.is_adopted = true;
    }

    /// Returns the probes that got no response, while the check is on its way to a Down.
    pub(crate) const fn failures(&self) -> Option<Failures> {
        match self.state {
            State::Failing(_, failures) | State::Deciding(Decision { failures, .. }) => failures,
            _ => None,
        }
    }

    /// Returns the reason why the check is Down on this server, if it is.
    pub(crate) const fn down_reason(&self) -> Option<Reason> {
        match self.state {
            State::Down { reason, .. } => Some(reason),
            _ => None,
        }
    }

    /// Returns the reason of this server's own verdict, if it has one. That is Down, or Up and degraded.
    pub(crate) const fn verdict_reason(&self) -> Option<Reason> {
        match self.state {
            State::Degraded(_) => Some(Reason::Degraded),
            _ => self.down_reason(),
        }
    }

    pub(crate) const fn is_failing(&self) -> bool {
        !matches!(self.state, State::Passing(_) | State::Unmeasured)
    }

    /// Returns whether the next failure would make the check Down.
    pub(crate) const fn is_deciding(&self) -> bool {
        matches!(self.state, State::Deciding(_))
    }

    /// Schedules a probe for a proxy's report, unless the check is backing off or is being probed already.
    /// An error response also needs `is_admitted`. A failed connection may have waited for `connect_timeout`.
    pub(crate) fn on_report(
        &mut self,
        now: Time,
        finding: Finding,
        connect_timeout: Duration,
        is_admitted: impl FnOnce() -> bool,
    ) {
        self.reported_at = now;
        let is_delayed = self.is_delayed(now, finding)
            && !self.mutations.is_enabled(Mutation::LocalProbesNeverBackOff);
        let State::Passing(cause) = &mut self.state else {
            return;
        };
        if is_delayed || self.started_at.is_some() {
            return;
        }
        if self.due != Time::NEVER {
            *cause = std::cmp::max_by_key(*cause, finding, |finding| finding.severity);
        } else if finding.is_connect_failure || is_admitted() {
            *cause = finding;
            // The fault began with that request, but the owner's first probe may have followed an interval later.
            let waited = connect_timeout * u32::from(finding.is_connect_failure);
            self.head_start = (waited + OWNER_LEAD)
                .saturating_sub(self.pace.interval)
                .min(waited);
            self.measured_at = now;
            self.due = match finding.severity {
                Severity::Uncounted | Severity::Outage => now,
                _ => now + BACKGROUND_REPLY,
            };
        }
    }

    /// Records that other members reach the origin, which has failed `fall` times here.
    pub(crate) fn on_overruled(&mut self, now: Time, symptom: Symptom) {
        if self.is_idle() {
            self.decide_now(now, Some(Failures::extend(None, now, symptom)));
            self.measured_at = now;
        }
    }

    /// Makes the deciding probe due at once, after these `failures`.
    fn decide_now(&mut self, now: Time, failures: Option<Failures>) {
        self.state = State::Deciding(Decision {
            at: now,
            tests_at: now,
            refusal_delay: Duration::ZERO,
            failures,
        });
        self.due = now;
    }

    /// Returns the check after a shared verdict. Any verdict but Up ends it. A local Down returns with the
    /// next Up until one probe passes, because the origin may still block this server.
    pub(crate) fn on_shared_verdict(mut self, now: Time, is_up: bool) -> Option<Self> {
        let passes = self.pace.rise.saturating_sub(1);
        (self.state, self.due) = match (self.state, is_up) {
            (State::Suspended(Reason::Degraded), true) => (State::Degraded(passes), now),
            (State::Suspended(reason), true) => (State::Down { passes, reason }, now),
            (State::Down { reason, .. }, false) => (State::Suspended(reason), self.expires_at()),
            (State::Suspended(_), false) | (_, true) => (self.state, self.due),
            (_, false) => return None,
        };
        if !is_up {
            self.started_at = None;
            self.streak = None;
            self.is_throttled = false;
        }
        Some(self)
    }

    /// Handles the expiry of the [timer](Self::wakes_at). A step that needs a probe must be followed by
    /// [`start_probe`](Self::start_probe), [`deny_probe`](Self::deny_probe), [`defer`](Self::defer) or
    /// [`rest`](Self::rest).
    pub(crate) fn on_timer(&mut self, now: Time, is_avoided_by_pop: bool) -> Step {
        match self.state {
            _ if self.is_idle() || self.expires_at() <= now => Step::End,
            State::Passing(finding) => Step::First(finding),
            State::Deciding(decision) if self.started_at.is_some() => {
                self.due = Time::NEVER;
                Step::TestPath(decision)
            }
            // The origin refuses the owner too, so it is probably restarting.
            State::Deciding(decision) if !decision.refusal_delay.is_zero() && is_avoided_by_pop => {
                self.delay_decision(decision);
                Step::Wait
            }
            State::Deciding(decision) if decision.tests_at <= now => Step::Decide(decision),
            _ => Step::Probe,
        }
    }

    pub(crate) fn start_probe(&mut self, now: Time) {
        self.started_at = Some(now);
        self.due = match self.state {
            State::Deciding(decision) if decision.tests_at > now => decision.tests_at,
            _ => Time::NEVER,
        };
    }

    /// Records that a quota has rejected the probe that is due.
    pub(crate) fn deny_probe(&mut self, now: Time) {
        match self.state {
            // The next report repeats the attempt.
            State::Passing(finding)
                if !finding.is_connect_failure && finding.severity <= Severity::Isolated =>
            {
                self.rest();
            }
            _ => (self.due, self.is_throttled) = (now + 4 * RETRY, true),
        }
    }

    /// Omits the first probe, so that the check waits for the next report.
    pub(crate) const fn rest(&mut self) {
        self.due = Time::NEVER;
        self.is_throttled = false;
    }

    /// Repeats the probe at the check's pace, because this agent's delay may have caused its `outcome`.
    pub(crate) fn repeat_probe(&mut self, now: Time, outcome: Outcome) {
        if self.started_at.take().is_some() {
            self.due = now + self.pace.fast.max(BACKOFF_FIRST);
        }
        if matches!(outcome, Outcome::Fail(_)) {
            self.measured_at = now;
        }
        self.is_throttled = !self.is_idle();
    }

    /// Postpones the deciding probe. If the clearance is denied or overdue, the failures so far are discarded.
    pub(crate) fn defer(&mut self, now: Time, clearance: Clearance) {
        match self.state {
            State::Deciding(decision)
                if clearance == Clearance::Pending
                    && now.saturating_duration_since(decision.at) < LOCAL_CLEARANCE_WAIT =>
            {
                // A reset can fail a probe at once, so the probes need a pause.
                self.due = (now + RETRY / 5).max(self.measured_at + RETRY);
            }
            _ => {
                if !self.retry_unmeasured(now) {
                    self.back_off(now, DISCARDED, BACKOFF_FIRST);
                }
            }
        }
    }

    /// Applies a degraded pass beside a plain shared one, and returns whether it has. Otherwise, the result
    /// counts as a plain pass. The origin may reject only the probes, so all recent requests must have had errors.
    pub(crate) fn degrade(&mut self, now: Time, has_room: impl FnOnce() -> bool) -> bool {
        let was_degraded = matches!(self.state, State::Degraded(_));
        let applies = match self.state {
            State::Passing(finding) => {
                !finding.is_connect_failure && finding.severity >= Severity::Sustained
            }
            _ => was_degraded,
        };
        let Some(started_at) = self.started_at.take_if(|_| applies && has_room()) else {
            return false;
        };
        (self.state, self.due) = (State::Degraded(0), started_at + self.pace.down);
        (self.measured_at, self.streak) = (now, None);
        (self.is_throttled, self.is_adopted) = (false, false);
        match self.degraded_until {
            Some(until) if was_degraded && until <= now => {
                self.back_off(now, DISCARDED, Duration::ZERO);
                self.reported_at = now;
            }
            Some(_) if was_degraded => {}
            // The requests have failed again, so only the probes end this degradation.
            Some(until)
                if now.saturating_duration_since(until) < self.pace.down + DEGRADED_HOLD =>
            {
                self.degraded_until = Some(Time::NEVER);
            }
            _ => self.degraded_until = Some(now + DEGRADED_HOLD),
        }
        true
    }

    /// Returns the check after the result of its probe, or `None` if that ends a local verdict. A first
    /// failure counts only if it `has_room`, and a deciding one only with a `clearance`.
    pub(crate) fn on_result(
        mut self,
        now: Time,
        outcome: Outcome,
        has_room: impl FnOnce() -> bool,
        clearance: impl FnOnce(Decision) -> Clearance,
    ) -> Option<Self> {
        let Some(started_at) = self.started_at.take() else {
            return Some(self);
        };
        self.streak = match outcome {
            Outcome::NotMeasured(cause) => Some(Streak {
                cause,
                since: self.streak.map_or(now, |before| before.since),
                is_repeated: self.streak.is_some(),
            }),
            _ => None,
        };
        let failure = classify_failure(outcome);
        if failure.is_some() || outcome == Outcome::Pass {
            self.measured_at = now;
            self.is_adopted = false;
        }
        match (self.state, failure) {
            (State::Down { passes, .. } | State::Degraded(passes), _)
                if outcome == Outcome::Pass && passes + 1 >= self.pace.rise =>
            {
                return None;
            }
            (State::Down { passes, reason }, _) => {
                let (passes, gap) = match outcome {
                    Outcome::Pass => (passes + 1, self.pace.fast),
                    _ if self.is_adopted => (passes, self.pace.down),
                    _ => (0, self.pace.down),
                };
                (self.state, self.due) = (State::Down { passes, reason }, started_at + gap);
                if reason == Reason::HostUnreachable {
                    self.deciding_route = self.deciding_route.or(self.missing_route());
                }
            }
            (State::Degraded(passes), None) => {
                let passes = passes + u8::from(outcome == Outcome::Pass);
                (self.state, self.due) = (State::Degraded(passes), started_at + self.pace.fast);
            }
            (State::Deciding(mut decision), Some((reason, symptom))) => {
                decision.failures =
                    symptom.map(|symptom| Failures::extend(decision.failures, now, symptom));
                self.state = State::Deciding(decision);
                match clearance(decision) {
                    Clearance::Granted => {
                        self.state = State::Down { passes: 0, reason };
                        self.deciding_route = self.missing_route();
                        self.due = started_at + self.pace.down;
                        if self.mutations.is_enabled(Mutation::LocalDownNeverEnds) {
                            self.due = Time::NEVER;
                        }
                    }
                    clearance => {
                        self.defer(now, clearance);
                        // A probe that has timed out needs no further pause.
                        if self.is_deciding() {
                            self.due = now.max(started_at + RETRY);
                        }
                    }
                }
            }
            (_, Some(failure)) if has_room() => {
                self.record_failure(started_at, now, failure);
            }
            (state, _) => {
                let finding = match state {
                    State::Passing(finding) => finding,
                    _ => DISCARDED,
                };
                let gap = self.delays[usize::from(finding.is_connect_failure)].gap;
                if !self.retry_unmeasured(now) {
                    self.back_off(now, finding, BACKOFF.after(gap));
                }
            }
        }
        Some(self)
    }

    /// Returns whether only a report can cause the next probe.
    pub(crate) fn is_idle(&self) -> bool {
        !self.is_failing() && self.started_at.is_none() && self.due == Time::NEVER
    }

    /// Returns the time at which the check ends unless a probe passes or fails.
    fn expires_at(&self) -> Time {
        self.measured_at + self.pace.down.max(self.pace.fast) + LOCAL_UNMEASURED_MAX
    }

    /// Returns the time of the next probe or, for an idle check, of its removal.
    pub(crate) fn wakes_at(&self) -> Time {
        if !self.is_idle() {
            return self.due;
        }
        let delays = self.delays.iter().map(|delay| delay.holdoff.until());
        delays.fold(self.reported_at + REPORT_MEMORY, Time::max)
    }

    /// Returns whether a backoff prevents a probe for `finding`. Error responses never delay the reaction to a
    /// failed connection, but a failed connection delays responses that are no more severe.
    fn is_delayed(&self, now: Time, finding: Finding) -> bool {
        let [responses, connections] = self.delays.map(|delay| delay.holdoff);
        if finding.is_connect_failure {
            return !connections.admits(now, finding.severity);
        }
        // The margin gives the next failed connection precedence.
        let earlier = Time(now.0.saturating_sub(2 * BACKOFF_FIRST.as_micros() as u64));
        now < self.backoff_until
            || !responses.admits(now, finding.severity)
            || !connections.admits(earlier, finding.severity)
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
        self.head_start = Duration::ZERO;
        self.rest();
        self.backoff_until = now + BACKOFF_FIRST / 2;
        let delay = &mut self.delays[usize::from(finding.is_connect_failure)];
        delay.gap = delay.gap.max(gap);
        if finding == DISCARDED {
            delay.holdoff = Holdoff::default();
        }
        delay.holdoff.extend(now, finding.severity, gap);
    }

    /// Counts the failure of a probe that ran from `started_at` to `now`, and schedules the next.
    fn record_failure(
        &mut self,
        started_at: Time,
        now: Time,
        (reason, symptom): (Reason, Option<Symptom>),
    ) {
        let (count, earlier) = match self.state {
            State::Failing(count, earlier) => (count + 1, earlier),
            _ => (1, None),
        };
        let failures = symptom.map(|symptom| Failures::extend(earlier, now, symptom));
        let saved = match reason {
            Reason::ConnectTimeout => self.head_start.min(self.pace.fast),
            _ => Duration::ZERO,
        };
        self.head_start -= saved;
        let gap = self.pace.fast - saved;
        (self.state, self.due) = (State::Failing(count, failures), now + gap);
        if count + 1 >= self.pace.fall {
            // The owner probes at the same pace. With `fall = 1`, its vote takes the time of another probe.
            let took = now.saturating_duration_since(started_at);
            let (gap, refusal_delay) = match reason {
                _ if self.pace.fall == 1 => (Duration::ZERO, Duration::ZERO),
                Reason::ConnectRefused => (gap, self.pace.refusal_delay),
                _ => (gap, Duration::ZERO),
            };
            let at = now + (gap + SPREAD / 2).max(SPREAD.saturating_sub(took));
            let tests_at = at + took.saturating_sub(RETRY);
            self.state = State::Deciding(Decision {
                at,
                tests_at,
                refusal_delay,
                failures,
            });
            self.due = at;
        }
    }
}

/// Tracks the probes of a local check that were not measured.
///
/// The shared Up is not current on a server that cannot verify it after a report. The check therefore
/// continues without further reports, which stop once the proxy's own check has marked the server down.
impl LocalCheck {
    /// Returns the cause for which this server cannot verify the origin's state, if there is one. A Down
    /// needs no further verification while the route is missing.
    pub(crate) fn unmeasured_cause(&self) -> Option<Unmeasured> {
        let streak = self.streak?;
        let is_unverifiable = match is_missing_route(streak.cause) {
            true => self.down_reason().is_none(),
            false => streak.is_repeated,
        };
        is_unverifiable.then_some(streak.cause)
    }

    /// Returns the cause of the last probe, if that had no route.
    pub(crate) fn missing_route(&self) -> Option<Unmeasured> {
        let cause = self.streak.map(|streak| streak.cause);
        cause.filter(|cause| is_missing_route(*cause))
    }

    /// Returns the cause of the deciding probe, if the check is Down because that had no route.
    pub(crate) fn route_of_down(&self) -> Option<Unmeasured> {
        self.down_reason().and(self.deciding_route)
    }

    /// Returns whether a missing route has caused the local Down. The table has no precise cause for an adopted one.
    pub(crate) fn is_down_without_route(&self) -> bool {
        match self.state {
            State::Suspended(reason) | State::Down { reason, .. } if self.is_adopted => {
                reason == Reason::HostUnreachable
            }
            _ => self.route_of_down().is_some(),
        }
    }

    /// Omits the rest of `fall` if the first probe had no route, and the shared Up has lasted only `up_for`. The
    /// route may have been lost during the shared Down, so that the proxy alone would have kept the server down.
    pub(crate) fn decide_after_recovery(&mut self, now: Time, up_for: Duration) {
        let is_first = self.streak.is_some_and(|streak| !streak.is_repeated);
        if is_first
            && self.missing_route().is_some()
            && matches!(self.state, State::Failing(1, _) | State::Deciding(_))
            && up_for <= self.pace.down.max(SPREAD)
        {
            self.decide_now(now, self.failures());
        }
    }

    /// Schedules another probe if the origin's state cannot be verified, and returns whether it has. The
    /// gap is a quarter of the streak's duration.
    fn retry_unmeasured(&mut self, now: Time) -> bool {
        let Some(streak) = self.streak.filter(|_| self.unmeasured_cause().is_some()) else {
            return false;
        };
        let gap = (now.saturating_duration_since(streak.since) / 4).max(self.pace.fast);
        self.state = State::Unmeasured;
        self.due = now + gap.clamp(BACKOFF_FIRST, LOCAL_BACKOFF_MAX);
        self.measured_at = now;
        true
    }
}

#[cfg(test)]
mod tests;

/// Returns whether `cause` shows that this server has no route to the origin.
pub(crate) const fn is_missing_route(cause: Unmeasured) -> bool {
    matches!(cause, Unmeasured::NetUnreachable | Unmeasured::NetDown)
}

/// Returns the reason and the symptom with which `outcome` counts towards `fall`, if it does.
const fn classify_failure(outcome: Outcome) -> Option<(Reason, Option<Symptom>)> {
    match outcome {
        Outcome::Fail(reason) => Some((reason, Symptom::of(reason))),
        // The proxy uses the same routes. Packet loss cannot explain this failure.
        Outcome::NotMeasured(cause) if is_missing_route(cause) => {
            Some((Reason::HostUnreachable, Some(Symptom::Refusal)))
        }
        _ => None,
    }
}
