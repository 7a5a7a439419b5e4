//! Decides when an origin that is still Up is avoided, from this agent's probes and prompt votes.
//! `docs/proxies/avoidance.md` describes the rules.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use watchfire_core::rate::TokenBucket;
use watchfire_wire::{CheckId, Time};

use crate::limits::{AVOIDANCE_BACKOFF_INTERVALS, AVOIDANCE_CHECKS, AVOIDANCE_PROBES_PER_S};

/// The interval at which backoffs end, and at which the state of the path applies to avoided origins.
const REVIEW_INTERVAL: Duration = Duration::from_millis(500);

/// The servers that avoid an origin.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Scope {
    Server,
    Pop,
}

/// The evidence that can confirm a bad probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Evidence {
    /// The reply to the request `ask`, from the other member with this `rank`.
    Vote { ask: u64, rank: usize },
    /// A one-off probe from this server.
    Probe,
}

/// A check that has recently had a bad probe.
#[derive(Debug)]
pub(crate) struct Suspect {
    pub(crate) scope: Option<Scope>,
    /// The time after which a confirming probe is overdue.
    pub(crate) limit: Duration,
    /// Whether the scheduled probe was overdue, but has passed since.
    pub(crate) has_passed: bool,
    pending: Option<(Time, Evidence)>,
    interval: Duration,
    /// The number of intervals for which the probes must be timely to end the avoidance.
    backoff: u32,
    /// The end of the avoidance, once the probes are timely.
    ends_at: Option<Time>,
    forgotten_at: Time,
}

impl Suspect {
    pub(crate) fn evidence(&self) -> Option<Evidence> {
        self.pending.map(|(_, evidence)| evidence)
    }

    /// Restarts the time for which the probes must be timely.
    pub(crate) const fn record_bad_probe(&mut self) {
        self.ends_at = None;
        self.has_passed = false;
    }
}

/// The suspect checks and their timers.
#[derive(Debug)]
pub(crate) struct Suspects {
    pub(crate) all: BTreeMap<CheckId, Suspect>,
    deadlines: BTreeSet<(Time, CheckId)>,
    review_at: Time,
    /// The state of the agent and its paths at the last review.
    pub(crate) was_sound: [bool; 2],
    pub(crate) rate: TokenBucket,
    /// The number of avoidances that this agent has started.
    pub(crate) started: u64,
}

impl Default for Suspects {
    fn default() -> Self {
        Self {
            all: BTreeMap::new(),
            deadlines: BTreeSet::new(),
            review_at: Time::NEVER,
            was_sound: [true; 2],
            rate: TokenBucket::new(AVOIDANCE_PROBES_PER_S, 2 * AVOIDANCE_PROBES_PER_S),
            started: 0,
        }
    }
}

impl Suspects {
    pub(crate) fn next_timeout(&self) -> Time {
        self.deadlines
            .first()
            .map_or(self.review_at, |&(at, _)| at.min(self.review_at))
    }

    pub(crate) fn scope(&self, check: CheckId) -> Option<Scope> {
        self.all.get(&check)?.scope
    }

    /// Returns the entry of `check`, and creates it unless the list is full.
    pub(crate) fn track(
        &mut self,
        now: Time,
        check: CheckId,
        interval: Duration,
        limit: Duration,
    ) -> Option<&mut Suspect> {
        (self.all.len() < AVOIDANCE_CHECKS || self.all.contains_key(&check)).then_some(())?;
        self.schedule_review(now);
        let suspect = self.all.entry(check).or_insert(Suspect {
            scope: None,
            limit,
            has_passed: false,
            pending: None,
            interval,
            backoff: 0,
            ends_at: None,
            forgotten_at: now,
        });
        suspect.limit = limit;
        Some(suspect)
    }

    /// Replaces the evidence that `check` awaits, and its deadline.
    pub(crate) fn set_pending(&mut self, check: CheckId, pending: Option<(Time, Evidence)>) {
        if let Some(suspect) = self.all.get_mut(&check) {
            if let Some((at, _)) = std::mem::replace(&mut suspect.pending, pending) {
                self.deadlines.remove(&(at, check));
            }
            self.deadlines.extend(pending.map(|(at, _)| (at, check)));
        }
    }

    /// Removes and returns a piece of evidence that has missed its deadline.
    pub(crate) fn take_overdue(&mut self, now: Time) -> Option<(CheckId, Evidence)> {
        self.deadlines.first().filter(|(at, _)| *at <= now)?;
        let (_, check) = self.deadlines.pop_first()?;
        Some((check, self.all.get_mut(&check)?.pending.take()?.1))
    }

    pub(crate) fn avoid(&mut self, check: CheckId, scope: Scope) {
        if let Some(suspect) = self.all.get_mut(&check) {
            self.started += u64::from(suspect.scope.is_none());
            suspect.scope = suspect.scope.max(Some(scope));
            suspect.ends_at = None;
        }
    }

    /// Starts the backoff after which the avoidance of `check` ends.
    pub(crate) fn record_timely_probe(&mut self, now: Time, check: CheckId) {
        self.set_pending(check, None);
        if let Some(suspect) = self.all.get_mut(&check) {
            suspect
                .ends_at
                .get_or_insert(now + suspect.interval * suspect.backoff);
        }
        self.expire(now, check);
    }

    /// Ends the avoidance of `check` now, and doubles the backoff of the next one.
    pub(crate) fn end(&mut self, now: Time, check: CheckId) {
        self.set_pending(check, None);
        if let Some(suspect) = self.all.get_mut(&check)
            && suspect.scope.take().is_some()
        {
            suspect.backoff = (2 * suspect.backoff).clamp(1, AVOIDANCE_BACKOFF_INTERVALS);
            suspect.forgotten_at = now + suspect.interval * AVOIDANCE_BACKOFF_INTERVALS;
        }
    }

    /// Ends the avoidance of `check` after its backoff, and later removes the entry.
    pub(crate) fn expire(&mut self, now: Time, check: CheckId) {
        let Some(suspect) = self
            .all
            .get(&check)
            .filter(|suspect| suspect.pending.is_none())
        else {
            return;
        };
        match suspect.scope {
            Some(_) if suspect.ends_at.is_some_and(|at| at <= now) => self.end(now, check),
            None if suspect.forgotten_at <= now => _ = self.all.remove(&check),
            _ => {}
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

#[cfg(test)]
mod tests {
    use super::*;

    const ID: CheckId = CheckId([1; 16]);
    const SECOND: Duration = Duration::from_secs(1);

    /// Avoids the origin, and returns the number of timely probes that end the avoidance.
    fn flap(suspects: &mut Suspects, now: &mut Time) -> Option<u32> {
        suspects.track(*now, ID, SECOND, SECOND)?.record_bad_probe();
        suspects.avoid(ID, Scope::Pop);
        (1..100).find(|_| {
            *now += SECOND;
            suspects.record_timely_probe(*now, ID);
            suspects.scope(ID).is_none()
        })
    }

    #[test]
    fn the_backoff_doubles_while_an_origin_flaps_and_is_then_forgotten() {
        let mut suspects = Suspects::default();
        let mut now = Time::ZERO;
        for probes in [1, 2, 3, 5, 9, 17, 17] {
            assert_eq!(flap(&mut suspects, &mut now), Some(probes));
        }
        now += SECOND * AVOIDANCE_BACKOFF_INTERVALS;
        suspects.expire(now, ID);
        assert!(suspects.all.is_empty());
        assert_eq!(flap(&mut suspects, &mut now), Some(1));
    }
}
