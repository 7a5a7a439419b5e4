//! Compares the avoidable failures of one pool on one server with those of its controls.
//!
//! A change of the pool's origins opens an *episode*, which lasts until every proxy has had time to
//! react, and absorbs further changes. In an episode, Watchfire may fail as many requests as the
//! worse of the late and the early control, plus an allowance for each change. Between episodes,
//! it has no allowance.

use std::ops::Range;

use super::server::{CONTROL, DRIVEN, EARLY, LATE};
use super::site::{FALL, Site};
use super::timeline::Timeline;
use crate::clock::SECOND_US;

/// The difference that rounding to steps can cause, in seconds of a pool's traffic.
const ROUNDING_S: f64 = 0.11;

/// The time to notice that an agent has died or hangs.
const DETECTION_US: u64 = 3 * SECOND_US;

/// A period in which Watchfire exceeded the bound. Failures are in seconds of the pool's traffic.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Excess {
    pub(super) during_us: Range<u64>,
    pub(super) failed_s: f64,
    pub(super) control_s: f64,
    pub(super) allowance_s: f64,
    /// One bit for each origin of the pool that Watchfire marked down and the controls kept up.
    pub(super) false_downs: u16,
}

impl Excess {
    /// Returns whether the bound is violated.
    pub(super) fn is_violation(&self) -> bool {
        self.false_downs != 0 || self.failed_s > self.control_s + self.allowance_s + ROUNDING_S
    }
}

/// The account of the current episode, or of the time since the last one.
#[derive(Clone, Debug, Default)]
pub(super) struct Account {
    start_us: u64,
    /// The time and the affected share of the traffic of each change in the episode.
    changes: Vec<(u64, f64)>,
    failed_s: [f64; 4],
    /// For each proxy, one bit per origin that it has marked down.
    pub(super) marked_down: [u16; 4],
}

/// The times of the bound, which follow from the site's settings.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bound {
    /// The allowance of a change: one interval, the connect timeout and 1 s.
    change_us: u64,
    /// The further allowance of a change while an agent is dead or hangs.
    halt_us: u64,
    /// The time after which no proxy may still be reacting to a change.
    pub(super) episode_us: u64,
}

impl Bound {
    /// Returns the bound of the pool of `origins`. If one `hangs`, its checks end only at their overall timeout.
    pub(super) fn new(site: &Site, origins: &Range<usize>, hangs: bool) -> Self {
        let timing = site.timing;
        let hang_us = u64::from(hangs) * timing.converted_timeout_us();
        // A slow origin lengthens the checks of every proxy, and so the episode, but not the allowance.
        let services = site.origins[origins.clone()]
            .iter()
            .map(|origin| origin.service);
        let check_us = services
            .map(|service| service.processing_us + 2 * service.round_trip_us)
            .fold(hang_us, u64::max);
        let change_us = timing.inter_us + timing.timeout_connect_us.max(hang_us) + SECOND_US;
        Self {
            change_us,
            halt_us: DETECTION_US + FALL * timing.inter_us,
            episode_us: FALL * (timing.inter_us + timing.connect_limit_us().max(check_us))
                + change_us,
        }
    }

    /// Returns the allowance for a change at `at_us`, and the end of the reactions to it.
    fn for_change(self, at_us: u64, timeline: &Timeline) -> (u64, u64) {
        let reaction_us = at_us..at_us + self.episode_us;
        let overlaps = |period: &Range<u64>| {
            period.start < reaction_us.end && at_us < period.end + DETECTION_US
        };
        let halts = u64::from(timeline.halted_us.as_ref().is_some_and(overlaps));
        // The start and the end of a gossip loss are changes too.
        let cut_us = timeline
            .cut_us
            .iter()
            .flat_map(|period| [period.start, period.end]);
        let cuts = cut_us.filter(|us| overlaps(&(*us..*us))).count() as u64;
        let extra_us = halts * self.halt_us + cuts * self.change_us;
        (self.change_us + extra_us, reaction_us.end + extra_us)
    }
}

impl Account {
    /// Records a change that affects `share` of the traffic. If it opens an episode, returns any
    /// excess of the time before.
    pub(super) fn record_change(
        &mut self,
        now_us: u64,
        share: f64,
        bound: Bound,
        timeline: &Timeline,
    ) -> Option<Excess> {
        let excess = self
            .changes
            .is_empty()
            .then(|| self.close(now_us, bound, timeline));
        self.changes.push((now_us, share));
        excess.flatten()
    }

    /// Adds the avoidable failures of each proxy in one step. If that ends an episode, returns its
    /// excess.
    pub(super) fn record_step(
        &mut self,
        now_us: u64,
        failed_s: [f64; 4],
        bound: Bound,
        timeline: &Timeline,
    ) -> Option<Excess> {
        for (sum, failed) in self.failed_s.iter_mut().zip(failed_s) {
            *sum += failed;
        }
        let ends_us = self
            .changes
            .iter()
            .map(|&(at_us, _)| bound.for_change(at_us, timeline).1);
        (ends_us.max()? <= now_us).then(|| self.close(now_us, bound, timeline))?
    }

    /// Starts a new account, and returns the excess of this one.
    pub(super) fn close(
        &mut self,
        now_us: u64,
        bound: Bound,
        timeline: &Timeline,
    ) -> Option<Excess> {
        let fresh = Self {
            start_us: now_us,
            ..Self::default()
        };
        let account = std::mem::replace(self, fresh);
        let allowance_us =
            |&(at_us, share): &(u64, f64)| share * bound.for_change(at_us, timeline).0 as f64;
        let marked_down = account.marked_down;
        let excess = Excess {
            during_us: account.start_us..now_us,
            failed_s: account.failed_s[DRIVEN],
            control_s: account.failed_s[LATE].max(account.failed_s[EARLY]),
            allowance_s: account
                .changes
                .iter()
                .map(allowance_us)
                .fold(0.0, |sum, us| sum + us)
                / SECOND_US as f64,
            false_downs: marked_down[DRIVEN]
                & !(marked_down[CONTROL] | marked_down[LATE] | marked_down[EARLY]),
        };
        // The holds under packet loss are deliberate, so only the totals judge them.
        let is_lossy = (timeline.lossy_us.iter()).any(|period| {
            period.start < now_us && account.start_us < period.end + bound.episode_us
        });
        (!is_lossy && excess.is_violation()).then_some(excess)
    }
}
