//! The state machine of early avoidance for one check.
//!
//! A bad probe starts an *episode*. If requests would suffer, a second probe confirms it, and the
//! origin is avoided. The first pass ends the episode.

use std::time::Duration;

use watchfire_probe_core::Outcome;
use watchfire_wire::timing::Backoff;
use watchfire_wire::{Time, Vote};

use crate::limits::{
    AVOIDANCE_BACKOFF_INTERVALS, AVOIDANCE_BACKOFF_MAX, AVOIDANCE_RETRIES, AVOIDANCE_VOTERS,
};
use crate::output::AvoidanceCause;

/// The time for which a report shows that requests fail.
const REPORT_FRESHNESS: Duration = Duration::from_secs(2);

/// The gaps between the retries, whose number is limited.
const RETRY_GAP: Backoff = Backoff::new(Duration::from_millis(250), Duration::MAX);

/// The time for which wrong answers keep an origin avoided without further reports. Only requests can
/// show that requests still fail, so the origin must then receive some.
const ANSWER_HOLD: Duration = Duration::from_secs(10);

/// The minimum durations of reported avoidances that follow each other.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(4), AVOIDANCE_BACKOFF_MAX);

/// The time after a reported avoidance in which the next one has a longer backoff.
const BACKOFF_MEMORY: Duration = Duration::from_secs(10);

/// The age up to which a bad probe describes the origin when a report arrives.
const PROBE_FRESHNESS: Duration = Duration::from_secs(1);

/// The longest grace period of a check with a shorter interval.
const GRACE_MAX: Duration = Duration::from_secs(4);

/// The time for a request and its vote to travel, after which the next member is asked.
const VOTE_SLACK: Duration = Duration::from_millis(200);

/// The servers that avoid an origin.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Scope {
    Server,
    Pop,
}

/// The kind of a probe from this server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// The owner's scheduled probe or the probe of a local check, which counts towards `fall`.
    Regular,
    /// The probe for an [`Action`].
    Extra,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    Bad(Source, AvoidanceCause),
    Pass(Source),
    /// A local check has started a probe, which has no deadline of its own.
    LocalProbeStarted,
    /// A proxy has reported failed requests beyond the check's background.
    Report,
    /// The request for a vote has this result. `None` means that no member could be asked.
    Vote(Option<Vote>),
    /// An extra probe could not start, or has measured nothing.
    Unmeasured,
    /// The [deadline](Suspect::deadline) has passed.
    Timer,
    /// The periodic review, which ends a backoff.
    Review,
    /// The check is not Up, or this agent can no longer observe it.
    Cancel,
}

impl Event {
    /// Returns the event for a probe that has ended with `outcome`.
    pub(crate) const fn of_outcome(source: Source, outcome: Outcome) -> Self {
        match outcome {
            Outcome::Pass => Self::Pass(source),
            Outcome::Fail(reason) if reason.proves_reachability() => {
                Self::Bad(source, AvoidanceCause::WrongAnswer)
            }
            Outcome::Fail(_) => Self::Bad(source, AvoidanceCause::NoResponse),
            Outcome::NotMeasured(_) => Self::Unmeasured,
        }
    }
}

/// The work that an event requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Request a prompt vote from the other member with this rank.
    RequestVote(usize),
    /// Probe the origin to confirm a suspicion.
    Confirm,
    /// Probe an avoided origin to notice its recovery.
    Retry,
}

/// The role of this agent for the check.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Role {
    pub(crate) is_owner: bool,
    /// Whether proxies can report failed requests. Otherwise, a wrong answer is the only evidence.
    pub(crate) has_reports: bool,
    /// Whether this server may avoid an origin for itself.
    pub(crate) may_act_alone: bool,
}

/// The state of a suspect. The states that have a deadline say what happens then.
#[derive(Clone, Copy, Debug)]
enum State {
    /// No bad probe is known.
    Passing,
    /// No bad probe is known, and a probe is running, which is overdue at the deadline.
    Probing(Source),
    /// A probe was bad, and only a report or another probe can change that.
    Unconfirmed(Episode),
    /// A flaky origin is in its grace period, which ends at the deadline.
    Tolerated(Episode),
    /// The bad probe is too old, and a new one is running, which is overdue at the deadline.
    Refreshing(Episode, Source),
    /// The member with this rank is voting, and counts as silent at the deadline.
    Voting(Episode, usize),
    /// The vote has not confirmed the bad probe. The owner's second one is overdue at the deadline.
    Repeating(Episode),
    /// The origin is avoided. The next retry starts at the deadline, if there is one.
    Avoided(Avoidance),
    /// Only this server avoids the origin, and the member with this rank is voting for the POP.
    Widening(Avoidance, usize),
    /// The last probe has passed, and only the backoff keeps the origin avoided.
    BackingOff(Avoidance),
}

impl State {
    const fn avoidance(self) -> Option<Avoidance> {
        match self {
            Self::Avoided(avoidance)
            | Self::Widening(avoidance, _)
            | Self::BackingOff(avoidance) => Some(avoidance),
            _ => None,
        }
    }

    const fn episode_mut(&mut self) -> Option<&mut Episode> {
        match self {
            Self::Passing | Self::Probing(_) => None,
            Self::Unconfirmed(episode)
            | Self::Tolerated(episode)
            | Self::Refreshing(episode, _)
            | Self::Voting(episode, _)
            | Self::Repeating(episode) => Some(episode),
            Self::Avoided(avoidance)
            | Self::Widening(avoidance, _)
            | Self::BackingOff(avoidance) => Some(&mut avoidance.episode),
        }
    }
}

/// The time from a bad probe to the next pass.
#[derive(Clone, Copy, Debug)]
struct Episode {
    began_at: Time,
    /// The result of the last bad probe, its kind and its time.
    cause: AvoidanceCause,
    source: Source,
    probed_at: Time,
}

#[derive(Clone, Copy, Debug)]
struct Avoidance {
    episode: Episode,
    scope: Scope,
    since: Time,
    /// The minimum duration, which is zero unless reported avoidances follow each other.
    backoff: Duration,
    retries: u32,
}

/// The experience from the last avoidance.
#[derive(Clone, Copy, Debug)]
enum History {
    None,
    /// Requests failed. If they fail again by the given time, the next avoidance has this backoff.
    Reported(Duration, Time),
    /// The origin recovered after this time, and no request failed.
    Harmless(Duration),
    /// That has happened again, so the next episode must outlast this grace period.
    Flaky(Duration),
}

/// A check that has recently had a bad probe or a report.
#[derive(Debug)]
pub(crate) struct Suspect {
    /// The time after which a confirming probe is overdue.
    pub(crate) limit: Duration,
    /// The number of the last request for a vote.
    pub(crate) vote_request: u64,
    interval: Duration,
    state: State,
    pub(crate) deadline: Time,
    /// The time until which the last report shows that requests fail.
    reported_until: Time,
    history: History,
    /// The time of the last probe, if the last regular one has failed. Reports trigger no regular
    /// probe in that state.
    probed_while_failing: Option<Time>,
    forgotten_at: Time,
}

impl Suspect {
    pub(crate) fn new(now: Time, interval: Duration, limit: Duration) -> Self {
        Self {
            limit,
            vote_request: 0,
            interval,
            state: State::Passing,
            deadline: Time::NEVER,
            reported_until: Time::ZERO,
            history: History::None,
            probed_while_failing: None,
            forgotten_at: now + REPORT_FRESHNESS,
        }
    }

    pub(crate) fn scope(&self) -> Option<Scope> {
        Some(self.state.avoidance()?.scope)
    }

    /// Returns the result of an avoided origin's last bad probe, and whether requests have failed too.
    pub(crate) fn evidence(&self) -> Option<(AvoidanceCause, bool)> {
        let avoidance = self.state.avoidance()?;
        let is_reported = self.is_reported_from(avoidance.since);
        Some((avoidance.episode.cause, is_reported))
    }

    pub(crate) fn is_forgotten(&self, now: Time) -> bool {
        self.scope().is_none() && self.deadline == Time::NEVER && self.forgotten_at <= now
    }

    pub(crate) fn handle(&mut self, now: Time, event: Event, role: Role) -> Option<Action> {
        use AvoidanceCause::Overdue;
        match (event, self.state) {
            (Event::Bad(source, cause), _) => return self.on_bad_probe(now, source, cause, role),
            (Event::Pass(source), _) => self.on_pass(now, source),
            (Event::Report, _) => return self.on_report(now, role),
            (Event::Vote(vote), _) => return self.on_vote(now, vote, role),
            (Event::Review, _) => self.review(now, role),

            (Event::LocalProbeStarted, State::Passing) => {
                self.wait_in(State::Probing(Source::Regular), now + self.limit);
            }
            (Event::LocalProbeStarted, State::Unconfirmed(episode)) => {
                let state = State::Refreshing(episode, Source::Regular);
                self.wait_in(state, now + self.limit);
            }

            (Event::Timer, State::Voting(..) | State::Widening(..)) => {
                return self.on_vote(now, Some(Vote::Abstain), role);
            }
            (Event::Timer, State::Probing(source) | State::Refreshing(_, source)) => {
                return self.on_bad_probe(now, source, Overdue, role);
            }
            (Event::Timer, State::Repeating(_)) => {
                return self.on_bad_probe(now, Source::Extra, Overdue, role);
            }
            // The overdue probe is still running, so it needs no successor.
            (Event::Timer, State::Tolerated(episode)) if episode.cause == Overdue => {
                return self.evaluate(now, episode, role);
            }
            (Event::Timer, State::Tolerated(episode)) => {
                return Some(self.confirm(now, State::Refreshing(episode, Source::Extra)));
            }
            (Event::Timer, State::Avoided(_)) => {
                self.deadline = Time::NEVER;
                return Some(Action::Retry);
            }

            (Event::Unmeasured, State::Probing(_)) => self.enter(State::Passing),
            (Event::Unmeasured, State::Refreshing(episode, _) | State::Repeating(episode)) => {
                self.enter(State::Unconfirmed(episode))
            }
            (Event::Unmeasured, State::Avoided(avoidance)) if self.deadline == Time::NEVER => {
                self.schedule_retry(now, avoidance)
            }

            (Event::Cancel, state) => {
                if !matches!(state, State::Passing | State::Probing(_)) {
                    self.history = History::None;
                    self.reported_until = Time::ZERO;
                }
                self.probed_while_failing = None;
                self.enter(State::Passing);
            }
            (Event::LocalProbeStarted | Event::Timer | Event::Unmeasured, _) => {}
        }
        None
    }

    /// Returns whether requests have failed shortly before `time`, or since then.
    fn is_reported_from(&self, time: Time) -> bool {
        time < self.reported_until
    }

    fn on_bad_probe(
        &mut self,
        now: Time,
        source: Source,
        cause: AvoidanceCause,
        role: Role,
    ) -> Option<Action> {
        self.forgotten_at = self
            .forgotten_at
            .max(now + self.interval * AVOIDANCE_BACKOFF_INTERVALS);
        let has_ended = cause != AvoidanceCause::Overdue;
        if has_ended && (source == Source::Regular || self.probed_while_failing.is_some()) {
            self.probed_while_failing = Some(now);
        }
        let mut episode = Episode {
            began_at: now,
            cause,
            source,
            probed_at: now,
        };
        if let Some(earlier) = self.state.episode_mut() {
            episode.began_at = earlier.began_at;
            *earlier = episode;
        }
        match self.state {
            State::Probing(awaited) | State::Refreshing(_, awaited) if awaited != source => {
                self.state = State::Refreshing(episode, awaited);
            }
            State::Voting(..) => {}
            State::Repeating(_) if source == Source::Regular => {}
            State::Avoided(avoidance)
            | State::Widening(avoidance, _)
            | State::BackingOff(avoidance) => {
                // The fault may have spread to the other servers since the last vote.
                if role.is_owner && avoidance.scope == Scope::Server && source == Source::Regular {
                    return Some(self.request_vote(now, episode, 0));
                }
                if self.deadline == Time::NEVER {
                    self.schedule_retry(now, avoidance);
                }
            }
            _ => return self.evaluate(now, episode, role),
        }
        None
    }

    /// Begins to confirm `episode` if requests would suffer.
    fn evaluate(&mut self, now: Time, episode: Episode, role: Role) -> Option<Action> {
        if !self.is_reported_from(now) {
            if episode.cause == AvoidanceCause::WrongAnswer && role.has_reports {
                self.enter(State::Unconfirmed(episode));
                return None;
            }
            if let History::Flaky(grace) = self.history
                && now < episode.began_at + grace
            {
                self.wait_in(State::Tolerated(episode), episode.began_at + grace);
                return None;
            }
        }
        // The owner acts alone after a vote and two of its own probes. Any other server probes only
        // after its proxy's report, which was the first evidence.
        if role.is_owner && !matches!(self.state, State::Repeating(_)) {
            return Some(self.request_vote(now, episode, 0));
        }
        self.avoid(now, episode, Scope::Server);
        None
    }

    fn on_vote(&mut self, now: Time, vote: Option<Vote>, role: Role) -> Option<Action> {
        let (State::Voting(episode, rank) | State::Widening(Avoidance { episode, .. }, rank)) =
            self.state
        else {
            return None;
        };
        match (vote, self.state) {
            (Some(Vote::Fail), _) => self.avoid(now, episode, Scope::Pop),
            (Some(Vote::Abstain), _) if rank + 1 < AVOIDANCE_VOTERS => {
                return Some(self.request_vote(now, episode, rank + 1));
            }
            (_, State::Widening(avoidance, _)) => self.schedule_retry(now, avoidance),
            _ if !role.may_act_alone => self.enter(State::Unconfirmed(episode)),
            _ if episode.source == Source::Extra => self.avoid(now, episode, Scope::Server),
            _ => return Some(self.confirm(now, State::Repeating(episode))),
        }
        None
    }

    fn on_report(&mut self, now: Time, role: Role) -> Option<Action> {
        self.reported_until = now + REPORT_FRESHNESS;
        self.forgotten_at = self.forgotten_at.max(self.reported_until);
        let is_fresh = |probed_at| now.saturating_duration_since(probed_at) <= PROBE_FRESHNESS;
        match self.state {
            State::Unconfirmed(episode) | State::Tolerated(episode) => {
                if episode.cause == AvoidanceCause::Overdue || is_fresh(episode.probed_at) {
                    self.evaluate(now, episode, role)
                } else {
                    Some(self.confirm(now, State::Refreshing(episode, Source::Extra)))
                }
            }
            State::Passing if !self.probed_while_failing.is_none_or(is_fresh) => {
                Some(self.confirm(now, State::Probing(Source::Extra)))
            }
            _ => None,
        }
    }

    fn on_pass(&mut self, now: Time, source: Source) {
        self.probed_while_failing = match source {
            Source::Regular => None,
            Source::Extra => self.probed_while_failing.map(|_| now),
        };
        match self.state.avoidance() {
            // An overdue probe that passes shows a pause. A backoff would keep a working origin out, and
            // could overload the rest of its pool.
            Some(avoidance)
                if avoidance.episode.cause != AvoidanceCause::Overdue
                    && now < avoidance.since + avoidance.backoff =>
            {
                self.enter(State::BackingOff(avoidance));
            }
            Some(avoidance) => self.end_avoidance(now, avoidance, State::Passing),
            None => self.enter(State::Passing),
        }
    }

    fn review(&mut self, now: Time, role: Role) {
        match self.state {
            State::BackingOff(avoidance) if now >= avoidance.since + avoidance.backoff => {
                self.end_avoidance(now, avoidance, State::Passing);
            }
            State::Avoided(avoidance) | State::Widening(avoidance, _)
                if avoidance.episode.cause == AvoidanceCause::WrongAnswer
                    && role.has_reports
                    && now >= avoidance.since + avoidance.backoff.max(ANSWER_HOLD)
                    && !self.is_reported_from(now) =>
            {
                self.end_avoidance(now, avoidance, State::Unconfirmed(avoidance.episode));
            }
            _ => {}
        }
    }

    fn avoid(&mut self, now: Time, episode: Episode, scope: Scope) {
        let backoff = match self.history {
            History::Reported(backoff, until) if self.is_reported_from(now) && now <= until => {
                backoff
            }
            _ => Duration::ZERO,
        };
        let avoidance = self.state.avoidance().unwrap_or(Avoidance {
            episode,
            scope,
            since: now,
            backoff,
            retries: 0,
        });
        self.schedule_retry(now, Avoidance { scope, ..avoidance });
    }

    /// Records the experience from `avoidance`, and enters `next`.
    fn end_avoidance(&mut self, now: Time, avoidance: Avoidance, next: State) {
        let lasted = now.saturating_duration_since(avoidance.episode.began_at);
        self.history = match self.history {
            _ if self.is_reported_from(avoidance.since) => {
                self.forgotten_at = self.forgotten_at.max(now + BACKOFF_MEMORY);
                History::Reported(BACKOFF.after(avoidance.backoff), now + BACKOFF_MEMORY)
            }
            History::None | History::Reported(..) => History::Harmless(lasted),
            History::Harmless(before) | History::Flaky(before) => {
                History::Flaky((before.max(lasted) * 3 / 2).min(self.interval.max(GRACE_MAX)))
            }
        };
        self.enter(next);
    }

    /// Schedules the next probe of an avoided origin, unless an overdue one will notice its recovery.
    fn schedule_retry(&mut self, now: Time, mut avoidance: Avoidance) {
        if avoidance.episode.cause == AvoidanceCause::Overdue
            || avoidance.retries >= AVOIDANCE_RETRIES
        {
            return self.enter(State::Avoided(avoidance));
        }
        let gap = RETRY_GAP.delay(avoidance.retries);
        avoidance.retries += 1;
        self.wait_in(State::Avoided(avoidance), now + gap);
    }

    fn request_vote(&mut self, now: Time, episode: Episode, rank: usize) -> Action {
        let state = match self.state.avoidance() {
            Some(avoidance) => State::Widening(avoidance, rank),
            None => State::Voting(episode, rank),
        };
        self.wait_in(state, now + self.limit + VOTE_SLACK);
        Action::RequestVote(rank)
    }

    fn confirm(&mut self, now: Time, state: State) -> Action {
        self.wait_in(state, now + self.limit);
        Action::Confirm
    }

    const fn wait_in(&mut self, state: State, deadline: Time) {
        self.state = state;
        self.deadline = deadline;
    }

    const fn enter(&mut self, state: State) {
        self.wait_in(state, Time::NEVER);
    }
}

#[cfg(test)]
mod tests;
