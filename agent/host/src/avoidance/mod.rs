//! Decides when an origin that is still Up is avoided, from this agent's probes, prompt votes and the
//! proxies' failure reports. `docs/proxies/avoidance.md` describes the rules.

pub(crate) mod suspect;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use watchfire_core::rate::TokenBucket;
use watchfire_wire::{CheckId, Time};

use self::suspect::{Scope, Suspect};
use crate::limits::{AVOIDANCE_HISTORY, AVOIDANCE_PROBES_PER_S, AVOIDANCE_RETRIES_PER_S};

/// The interval at which backoffs end, and at which the state of the path applies to avoided origins.
const REVIEW_INTERVAL: Duration = Duration::from_millis(500);

/// The evidence for an early avoidance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum AvoidanceCause {
    /// A probe is still running after its usual time.
    Overdue,
    /// A probe has timed out, or its connection was refused or reset.
    NoResponse,
    /// The origin has given a probe a wrong answer.
    WrongAnswer,
    /// Another member probes the check, and has flagged it for the POP.
    Owner,
}

impl AvoidanceCause {
    /// Returns the cause for people, worded to follow "because".
    #[must_use]
    pub const fn words(self) -> &'static str {
        match self {
            Self::Overdue => "probes were overdue",
            Self::NoResponse => "probes got no response",
            Self::WrongAnswer => "probes got a wrong answer",
            Self::Owner => "the owner's probes were bad",
        }
    }
}

/// A period in which this server's table has flagged a check as avoided.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct AvoidanceRecord {
    /// The avoided check.
    pub check: CheckId,
    /// The evidence at the start.
    pub cause: AvoidanceCause,
    /// Whether proxies had reported failed requests.
    pub is_reported: bool,
    /// Whether only this server began to avoid the origin.
    pub is_local: bool,
    /// The start, in Unix milliseconds.
    pub began_ms: u64,
    /// The end, or `None` while the avoidance lasts.
    pub ended_ms: Option<u64>,
}

/// The suspect checks and their timers.
#[derive(Debug)]
pub(crate) struct Suspects {
    all: BTreeMap<CheckId, Suspect>,
    deadlines: BTreeSet<(Time, CheckId)>,
    review_at: Time,
    /// Whether proxies can report failed requests to this agent.
    pub(crate) has_reports: bool,
    /// The request IDs of the running probes that count towards neither `fall` nor `rise`.
    pub(crate) probes: BTreeSet<u64>,
    /// The state of the agent and its paths at the last review.
    pub(crate) was_sound: [bool; 2],
    pub(crate) confirmation_rate: TokenBucket,
    pub(crate) retry_rate: TokenBucket,
    /// The number of avoidances that this agent has started.
    pub(crate) started: u64,
    /// The last [`AVOIDANCE_HISTORY`] avoidances, oldest first.
    pub(crate) history: VecDeque<AvoidanceRecord>,
}

impl Default for Suspects {
    fn default() -> Self {
        Self {
            all: BTreeMap::new(),
            deadlines: BTreeSet::new(),
            review_at: Time::NEVER,
            has_reports: false,
            probes: BTreeSet::new(),
            was_sound: [true; 2],
            confirmation_rate: TokenBucket::new(AVOIDANCE_PROBES_PER_S, 2 * AVOIDANCE_PROBES_PER_S),
            retry_rate: TokenBucket::new(AVOIDANCE_RETRIES_PER_S, AVOIDANCE_RETRIES_PER_S),
            started: 0,
            history: VecDeque::new(),
        }
    }
}

impl Suspects {
    pub(crate) fn next_timeout(&self) -> Time {
        self.deadlines
            .first()
            .map_or(self.review_at, |&(at, _)| at.min(self.review_at))
    }

    pub(crate) fn get(&self, check: CheckId) -> Option<&Suspect> {
        self.all.get(&check)
    }

    pub(crate) fn ids(&self) -> Vec<CheckId> {
        self.all.keys().copied().collect()
    }

    pub(crate) fn scope(&self, check: CheckId) -> Option<Scope> {
        self.get(check)?.scope()
    }

    /// Adds `suspect` as the entry of `check`, unless it has one or there are `limit` entries.
    pub(crate) fn track(&mut self, now: Time, check: CheckId, suspect: Suspect, limit: usize) {
        if self.all.len() < limit {
            self.all.entry(check).or_insert(suspect);
            self.schedule_review(now);
        }
    }

    /// Applies `change` to the entry of `check`, if there is one, and updates its timer.
    pub(crate) fn update<T>(
        &mut self,
        check: CheckId,
        change: impl FnOnce(&mut Suspect) -> T,
    ) -> Option<T> {
        let suspect = self.all.get_mut(&check)?;
        let deadline = suspect.deadline();
        let was_avoided = suspect.scope().is_some();
        let result = change(suspect);
        if !was_avoided && suspect.scope().is_some() {
            self.started += 1;
        }
        if suspect.deadline() != deadline {
            self.deadlines.remove(&(deadline, check));
            if suspect.deadline() != Time::NEVER {
                self.deadlines.insert((suspect.deadline(), check));
            }
        }
        Some(result)
    }

    /// Returns a check whose timer has expired. The caller must pass that event to its entry.
    pub(crate) fn find_due(&self, now: Time) -> Option<CheckId> {
        let &(at, check) = self.deadlines.first()?;
        (at <= now).then_some(check)
    }

    /// Removes the entries that have had no event for their time of memory.
    pub(crate) fn forget_idle(&mut self, now: Time) {
        self.all.retain(|_, suspect| !suspect.is_forgotten(now));
    }

    /// Returns whether an entry needs further reviews.
    pub(crate) fn has_entries(&self) -> bool {
        !self.all.is_empty()
    }

    pub(crate) fn record_start(&mut self, record: AvoidanceRecord) {
        if self.history.len() == AVOIDANCE_HISTORY {
            self.history.pop_front();
        }
        self.history.push_back(record);
    }

    pub(crate) fn record_end(&mut self, check: CheckId, wall_ms: u64) {
        if let Some(record) = self
            .history
            .iter_mut()
            .rfind(|record| record.check == check)
        {
            record.ended_ms.get_or_insert(wall_ms);
        }
    }

    pub(crate) fn schedule_review(&mut self, now: Time) {
        self.review_at = self.review_at.min(now + REVIEW_INTERVAL);
    }

    /// Returns whether a review is due, and clears its timer if so. A review may be early, so that
    /// it seldom needs a wake-up of its own.
    pub(crate) fn take_review(&mut self, now: Time) -> bool {
        let is_due = self.review_at <= now + REVIEW_INTERVAL / 2;
        if is_due {
            self.review_at = Time::NEVER;
        }
        is_due
    }
}
