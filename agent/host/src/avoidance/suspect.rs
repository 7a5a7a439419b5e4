//! The state machine of early avoidance for one check.
//!
//! A bad probe starts an *episode*. If requests would suffer, a second probe confirms it, and the
//! origin is avoided. The first pass ends the episode.

use std::time::Duration;

use watchfire_wire::{Time, Vote};

use super::AvoidanceCause;
use super::reports::{self, Reports};
use crate::limits::{
    AVOIDANCE_BACKOFF_INTERVALS, AVOIDANCE_BACKOFF_MAX, AVOIDANCE_RETRIES, AVOIDANCE_VOTERS,
};

/// The gap before the first retry, which doubles with each further one.
const FIRST_RETRY_GAP: Duration = Duration::from_millis(250);

/// The time for which a wrong answer keeps an origin avoided after its reports have stopped. Only
/// requests can show that requests still fail, so the origin must then receive some.
const ANSWER_HOLD: Duration = Duration::from_secs(2);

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
    /// A proxy has reported a failed request.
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

/// The event that a suspect awaits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pending {
    Nothing,
    /// The vote of the member with this rank.
    Vote(usize),
    /// The result of a probe, which is overdue at the deadline.
    Probe(Source),
    /// The end of the grace period, or the time of the next retry.
    Pause,
}

/// The time from a bad probe to the next pass.
#[derive(Clone, Copy, Debug)]
struct Episode {
    began_at: Time,
    /// The result of the last bad probe, and its time.
    cause: AvoidanceCause,
    probed_at: Time,
    /// Whether an extra probe from this server was bad too.
    is_repeated: bool,
    /// Whether the vote has not confirmed the episode.
    is_unconfirmed: bool,
    is_reported: bool,
    avoidance: Option<Avoidance>,
}

#[derive(Clone, Copy, Debug)]
struct Avoidance {
    scope: Scope,
    since: Time,
    /// The minimum duration, which is zero unless reported avoidances follow each other.
    backoff: Duration,
    retries: u32,
    /// Whether the last probe has passed, so that only the backoff keeps the origin avoided.
    has_passed: bool,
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
    episode: Option<Episode>,
    pending: Pending,
    deadline: Time,
    reports: Reports,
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
            episode: None,
            pending: Pending::Nothing,
            deadline: Time::NEVER,
            reports: Reports::default(),
            history: History::None,
            probed_while_failing: None,
            forgotten_at: now + reports::MEMORY,
        }
    }

    pub(crate) const fn deadline(&self) -> Time {
        self.deadline
    }

    pub(crate) fn scope(&self) -> Option<Scope> {
        Some(self.episode?.avoidance?.scope)
    }

    /// Returns the result of the last bad probe, and whether requests have failed too.
    pub(crate) fn evidence(&self) -> Option<(AvoidanceCause, bool)> {
        self.episode
            .map(|episode| (episode.cause, episode.is_reported))
    }

    pub(crate) fn is_forgotten(&self, now: Time) -> bool {
        self.scope().is_none() && self.deadline == Time::NEVER && self.forgotten_at <= now
    }

    pub(crate) fn handle(&mut self, now: Time, event: Event, role: Role) -> Option<Action> {
        match (event, self.pending) {
            (Event::Bad(source, cause), _) => return self.on_bad_probe(now, source, cause, role),
            (Event::Pass(source), _) => self.on_pass(now, source),
            (Event::Report, _) => return self.on_report(now, role),
            (Event::LocalProbeStarted, Pending::Nothing) if self.scope().is_none() => {
                self.wait_for(Pending::Probe(Source::Regular), now + self.limit);
            }
            (Event::Vote(vote), Pending::Vote(rank)) => return self.on_vote(now, vote, rank, role),
            (Event::Timer, Pending::Vote(rank)) => {
                return self.on_vote(now, Some(Vote::Silent), rank, role);
            }
            (Event::Timer, Pending::Probe(source)) => {
                self.clear_pending();
                return self.on_bad_probe(now, source, AvoidanceCause::Overdue, role);
            }
            (Event::Timer, _) => {
                self.clear_pending();
                return self.on_pause_end(now, role);
            }
            (Event::Unmeasured, Pending::Nothing | Pending::Probe(_)) => {
                self.clear_pending();
                self.schedule_retry(now);
            }
            (Event::Review, _) => self.review(now, role),
            (Event::Cancel, _) => {
                self.clear_pending();
                self.probed_while_failing = None;
                if self.episode.take().is_some() {
                    self.history = History::None;
                    self.reports = Reports::default();
                }
            }
            (Event::LocalProbeStarted | Event::Vote(_) | Event::Unmeasured, _) => {}
        }
        None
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
        if self.pending == Pending::Probe(source) {
            self.clear_pending();
        }
        let episode = self.episode.get_or_insert(Episode {
            began_at: now,
            cause,
            probed_at: now,
            is_repeated: false,
            is_unconfirmed: false,
            is_reported: false,
            avoidance: None,
        });
        episode.cause = cause;
        episode.probed_at = now;
        episode.is_repeated |= source == Source::Extra;
        let Some(avoidance) = &mut episode.avoidance else {
            return match self.pending {
                Pending::Nothing | Pending::Pause => self.evaluate(now, role),
                Pending::Vote(_) | Pending::Probe(_) => None,
            };
        };
        avoidance.has_passed = false;
        // The fault may have spread to the other servers since the last vote.
        if role.is_owner && avoidance.scope == Scope::Server && source == Source::Regular {
            return Some(self.request_vote(now, 0));
        }
        if self.pending == Pending::Nothing {
            self.schedule_retry(now);
        }
        None
    }

    /// Begins to confirm the episode if requests would suffer.
    fn evaluate(&mut self, now: Time, role: Role) -> Option<Action> {
        self.clear_pending();
        let episode = self.episode?;
        if !self.reports.show_fault(now) {
            if episode.cause == AvoidanceCause::WrongAnswer && role.has_reports {
                return None;
            }
            if let History::Flaky(grace) = self.history
                && now < episode.began_at + grace
            {
                self.wait_for(Pending::Pause, episode.began_at + grace);
                return None;
            }
        }
        // The owner acts alone after a vote and two of its own probes. Any other server probes only
        // after its proxy's report, which was the first evidence.
        if role.is_owner && !(episode.is_unconfirmed && episode.is_repeated) {
            return Some(self.request_vote(now, 0));
        }
        self.avoid(now, Scope::Server);
        None
    }

    fn on_vote(
        &mut self,
        now: Time,
        vote: Option<Vote>,
        rank: usize,
        role: Role,
    ) -> Option<Action> {
        self.clear_pending();
        let episode = self.episode?;
        match vote {
            Some(Vote::Fail) => self.avoid(now, Scope::Pop),
            Some(Vote::Silent) if rank + 1 < AVOIDANCE_VOTERS => {
                return Some(self.request_vote(now, rank + 1));
            }
            _ if episode.avoidance.is_some() => self.schedule_retry(now),
            _ if !role.may_act_alone => {}
            _ if episode.is_repeated => self.avoid(now, Scope::Server),
            _ => {
                self.episode = Some(Episode {
                    is_unconfirmed: true,
                    ..episode
                });
                return Some(self.confirm(now));
            }
        }
        None
    }

    fn on_pause_end(&mut self, now: Time, role: Role) -> Option<Action> {
        let episode = self.episode?;
        if episode.avoidance.is_some() {
            Some(Action::Retry)
        } else if episode.cause == AvoidanceCause::Overdue {
            // The overdue probe is still running, so it needs no successor.
            self.evaluate(now, role)
        } else {
            Some(self.confirm(now))
        }
    }

    fn on_report(&mut self, now: Time, role: Role) -> Option<Action> {
        self.reports.record(now);
        self.forgotten_at = self.forgotten_at.max(now + reports::MEMORY);
        if !self.reports.show_fault(now) {
            return None;
        }
        if let Some(episode) = &mut self.episode
            && episode.avoidance.is_some()
        {
            episode.is_reported = true;
            self.reports.confirm();
            return None;
        }
        if matches!(self.pending, Pending::Vote(_) | Pending::Probe(_)) {
            return None;
        }
        let is_fresh = |probed_at| now.since(probed_at) <= PROBE_FRESHNESS;
        match (self.episode, self.probed_while_failing) {
            (Some(episode), _)
                if episode.cause == AvoidanceCause::Overdue || is_fresh(episode.probed_at) =>
            {
                self.evaluate(now, role)
            }
            (Some(_), _) => Some(self.confirm(now)),
            (None, Some(probed_at)) if !is_fresh(probed_at) => Some(self.confirm(now)),
            (None, _) => None,
        }
    }

    fn on_pass(&mut self, now: Time, source: Source) {
        self.clear_pending();
        self.probed_while_failing = match source {
            Source::Regular => None,
            Source::Extra => self.probed_while_failing.map(|_| now),
        };
        // An overdue probe that passes shows a pause. A backoff would keep a working origin out, and
        // could overload the rest of its pool.
        if let Some(episode) = &mut self.episode
            && episode.cause != AvoidanceCause::Overdue
            && let Some(avoidance) = &mut episode.avoidance
            && now < avoidance.since + avoidance.backoff
        {
            avoidance.has_passed = true;
        } else {
            self.end_avoidance(now);
            self.episode = None;
        }
    }

    fn review(&mut self, now: Time, role: Role) {
        let Some(episode) = self.episode else {
            return;
        };
        let Some(avoidance) = episode
            .avoidance
            .filter(|avoidance| now >= avoidance.since + avoidance.backoff)
        else {
            return;
        };
        if avoidance.has_passed {
            self.end_avoidance(now);
            self.episode = None;
        } else if episode.cause == AvoidanceCause::WrongAnswer
            && role.has_reports
            && now >= avoidance.since + ANSWER_HOLD
            && !self.reports.show_fault(now)
        {
            self.end_avoidance(now);
        }
    }

    fn avoid(&mut self, now: Time, scope: Scope) {
        let Some(episode) = &mut self.episode else {
            return;
        };
        episode.is_reported |= self.reports.show_fault(now);
        if episode.is_reported {
            self.reports.confirm();
        }
        let backoff = match self.history {
            History::Reported(backoff, until) if episode.is_reported && now <= until => backoff,
            _ => Duration::ZERO,
        };
        let avoidance = episode.avoidance.get_or_insert(Avoidance {
            scope,
            since: now,
            backoff,
            retries: 0,
            has_passed: false,
        });
        avoidance.scope = avoidance.scope.max(scope);
        self.schedule_retry(now);
    }

    /// Ends the avoidance, if there is one, and records its experience.
    fn end_avoidance(&mut self, now: Time) {
        let Some(episode) = &mut self.episode else {
            return;
        };
        let Some(avoidance) = episode.avoidance.take() else {
            return;
        };
        let lasted = now.since(episode.began_at);
        let is_reported = std::mem::take(&mut episode.is_reported);
        episode.is_repeated = false;
        episode.is_unconfirmed = false;
        self.history = match self.history {
            _ if is_reported => {
                let backoff = (2 * avoidance.backoff).clamp(2 * ANSWER_HOLD, AVOIDANCE_BACKOFF_MAX);
                History::Reported(backoff, now + BACKOFF_MEMORY)
            }
            History::None | History::Reported(..) => History::Harmless(lasted),
            History::Harmless(before) | History::Flaky(before) => {
                History::Flaky((before.max(lasted) * 3 / 2).min(self.interval.max(GRACE_MAX)))
            }
        };
        self.clear_pending();
    }

    /// Schedules the next probe of an avoided origin, unless an overdue one will notice its recovery.
    fn schedule_retry(&mut self, now: Time) {
        if let Some(episode) = &mut self.episode
            && let Some(avoidance) = &mut episode.avoidance
            && episode.cause != AvoidanceCause::Overdue
            && avoidance.retries < AVOIDANCE_RETRIES
        {
            let gap = FIRST_RETRY_GAP * (1 << avoidance.retries);
            avoidance.retries += 1;
            self.wait_for(Pending::Pause, now + gap);
        }
    }

    fn request_vote(&mut self, now: Time, rank: usize) -> Action {
        self.wait_for(Pending::Vote(rank), now + self.limit + VOTE_SLACK);
        Action::RequestVote(rank)
    }

    fn confirm(&mut self, now: Time) -> Action {
        self.wait_for(Pending::Probe(Source::Extra), now + self.limit);
        Action::Confirm
    }

    const fn wait_for(&mut self, pending: Pending, deadline: Time) {
        self.pending = pending;
        self.deadline = deadline;
    }

    const fn clear_pending(&mut self) {
        self.wait_for(Pending::Nothing, Time::NEVER);
    }
}
