//! One test of the path. It probes a panel until enough networks have responded. If a timeout is to
//! be judged, it then probes the responding origins again, because packet loss fails some repeats.

use core::time::Duration;

use watchfire_wire::{Time, Vote};

use super::panel::{Panel, Walk, Witness};
use crate::limits::{
    PATH_FIRST_PROBES, PATH_INSIDE_PERCENT, PATH_REPEATS, PATH_REPEATS_PER_ORIGIN, PATH_STEP,
};
use crate::mutations::{Mutation, Mutations};

/// The time beyond two timeouts after which a probe's result counts as lost.
const RESULT_SLACK: Duration = Duration::from_secs(2);

/// The result of a test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Finding {
    /// Enough networks or reference addresses have responded.
    Reached,
    Silent,
    /// Limits or local problems have prevented most probes.
    Skipped,
}

/// The probes of one witness.
#[derive(Clone, Copy, Debug, Default)]
struct Progress {
    /// [`Vote::Pass`] for a response, [`Vote::Fail`] for none, and otherwise not measured.
    result: Option<Vote>,
    /// The time at which the running probe is given up.
    deadline: Option<Time>,
    repeats: u8,
}

/// A running or finished test.
#[derive(Clone, Debug)]
pub(super) struct Test {
    pub(super) started_at: Time,
    pub(super) panel: Panel,
    pub(super) has_repeats: bool,
    pub(super) finding: Option<Finding>,
    /// The numbers of all probes, and of the repeats among them that have started and failed.
    pub(super) sent: u32,
    pub(super) repeats: u8,
    pub(super) lost: u8,
    /// The network of each failed repeat, including those that do not count as lost yet.
    lossy_networks: Vec<u64>,
    /// The numbers of networks that other members have probed and reached during this hold.
    pub(super) pooled: (usize, usize),
    progress: Vec<Progress>,
    walk: Walk,
    /// The number of witnesses that may be probed so far, and the time at which it next grows.
    open: usize,
    grows_at: Time,
    /// Whether the finding waits for all running probes, so that the failure ratio is known.
    awaits_all: bool,
    mutations: Mutations,
}

impl Test {
    /// Creates a test of `panel`. A test during a hold `awaits_all` probes.
    pub(super) fn new(
        now: Time,
        (panel, walk): (Panel, Walk),
        (has_repeats, awaits_all): (bool, bool),
        mutations: Mutations,
    ) -> Self {
        // An origin that is failing needs no further probe, unless the path may have recovered.
        let progress = panel.witnesses.iter().map(|witness| Progress {
            result: (witness.is_failing && !awaits_all).then_some(Vote::Fail),
            ..Progress::default()
        });
        // If some networks have responded before, the first few could suggest a recovery by chance.
        let first = PATH_FIRST_PROBES * if walk.responded > 0 { 3 } else { 1 };
        Self {
            started_at: now,
            has_repeats,
            finding: None,
            sent: 0,
            repeats: 0,
            lost: 0,
            lossy_networks: Vec::new(),
            pooled: (0, 0),
            progress: progress.collect(),
            open: (panel.references + first).min(panel.witnesses.len()),
            grows_at: now + PATH_STEP,
            panel,
            walk,
            awaits_all,
            mutations,
        }
    }

    pub(super) fn next_timeout(&self) -> Time {
        let deadlines = self.progress.iter().filter_map(|probe| probe.deadline);
        let grows_at = self.finding.is_none().then_some(self.grows_at);
        deadlines.chain(grows_at).min().unwrap_or(Time::NEVER)
    }

    /// Handles expired deadlines. Returns the index of a witness to probe now, or else sets the
    /// finding if it is known.
    pub(super) fn poll_probe(&mut self, now: Time) -> Option<usize> {
        for index in 0..self.progress.len() {
            if self.progress[index].deadline.is_some_and(|at| at <= now) {
                self.record_result(index, Vote::Abstain);
            }
        }
        while self.finding.is_none() {
            let idle = || (0..self.open).filter(|&index| self.progress[index].deadline.is_none());
            if let Some(index) = idle().find(|&index| self.progress[index].result.is_none()) {
                return Some(self.start_probe(now, index));
            }
            let is_reached = self.is_reached();
            let lacks_repeats = is_reached && self.has_repeats && self.repeats < PATH_REPEATS;
            let can_repeat = |&index: &usize| {
                let probe = self.progress[index];
                probe.result == Some(Vote::Pass)
                    && probe.repeats < PATH_REPEATS_PER_ORIGIN
                    && !self.panel.witnesses[index].is_unreliable
            };
            let next = idle()
                .filter(can_repeat)
                .min_by_key(|&index| self.progress[index].repeats);
            if let Some(index) = next.filter(|_| lacks_repeats) {
                self.repeats += 1;
                self.progress[index].repeats += 1;
                return Some(self.start_probe(now, index));
            }
            let running = || {
                self.progress
                    .iter()
                    .filter(|probe| probe.deadline.is_some())
            };
            let (is_idle, is_repeating) = (
                running().count() == 0,
                running().any(|probe| probe.repeats > 0),
            );
            let is_due = is_idle || self.grows_at <= now;
            let needs_witnesses = !is_reached || self.lost > 0 || lacks_repeats && !is_repeating;
            if is_due && needs_witnesses && self.open < self.progress.len() {
                self.open = (3 * self.open).min(self.progress.len());
                self.grows_at = now + PATH_STEP;
                continue;
            }
            // Witnesses that have not responded within a step are not awaited for the repeats.
            let is_settled = is_due || self.grows_at == Time::NEVER || !lacks_repeats;
            let may_end =
                is_idle || !is_repeating && is_settled && !self.awaits_all && self.lost == 0;
            if is_reached && may_end {
                self.finding = Some(Finding::Reached);
            } else if is_idle && 2 * self.count_results(Vote::Abstain) > self.open {
                self.finding = Some(Finding::Skipped);
            } else if is_idle {
                self.finding = Some(Finding::Silent);
            } else if self.grows_at <= now {
                let can_grow = self.open < self.progress.len();
                self.grows_at = if can_grow {
                    now + PATH_STEP
                } else {
                    Time::NEVER
                };
            }
            break;
        }
        None
    }

    /// Marks a probe of the witness at `index` as running, and returns `index`.
    pub(super) fn start_probe(&mut self, now: Time, index: usize) -> usize {
        let wait = 2 * self.panel.witnesses[index].timeout + RESULT_SLACK;
        self.progress[index].deadline = Some(now + wait);
        self.sent += 1;
        index
    }

    /// Records the `result` of the running probe of the witness at `index`. Returns `false` if no
    /// probe is running.
    pub(super) fn record_result(&mut self, index: usize, result: Vote) -> bool {
        let Some(probe) = self
            .progress
            .get_mut(index)
            .filter(|probe| probe.deadline.is_some())
        else {
            return false;
        };
        probe.deadline = None;
        if probe.repeats == 0 {
            probe.result = Some(result);
        } else if result != Vote::Pass {
            // One unreliable origin counts only once.
            probe.repeats = PATH_REPEATS_PER_ORIGIN;
            let is_ignored = self.mutations.is_enabled(Mutation::LossEndsTheHold);
            if result == Vote::Fail && !is_ignored {
                self.record_lost_repeat(index);
            }
        }
        true
    }

    /// Counts the failed repeats as lost, unless they are in one network and others were repeated too.
    fn record_lost_repeat(&mut self, index: usize) {
        let network = self.panel.witnesses[index].network;
        self.lossy_networks.push(network);
        let mut others = self
            .panel
            .witnesses
            .iter()
            .zip(&self.progress)
            .filter(|(witness, _)| witness.network != network);
        if self.lossy_networks.iter().any(|&other| other != network)
            || others.all(|(_, probe)| probe.repeats == 0)
        {
            self.lost = self.lossy_networks.len() as u8;
        }
    }

    pub(super) fn is_repeat(&self, index: usize) -> bool {
        self.progress[index].repeats > 0
    }

    /// Returns the first witness from `start` on that has not responded and is not being probed.
    pub(super) fn find_silent(&self, start: usize) -> Option<usize> {
        let count = self.progress.len();
        (start..start + count)
            .map(|index| index % count)
            .find(|&index| {
                let probe = self.progress[index];
                probe.deadline.is_none() && probe.result != Some(Vote::Pass)
            })
    }

    /// Returns each probed witness, and whether it has responded.
    pub(super) fn results(&self) -> impl Iterator<Item = (&Witness, bool)> {
        let all = self
            .panel
            .witnesses
            .iter()
            .zip(&self.progress)
            .take(self.open);
        let measured = all.filter(|(_, probe)| probe.result != Some(Vote::Abstain));
        measured.map(|(witness, probe)| (witness, probe.result == Some(Vote::Pass)))
    }

    /// Returns the numbers of silent and of all probed witnesses.
    pub(super) fn failure_counts(&self) -> (u64, u64) {
        let failed = self
            .results()
            .filter(|(_, has_responded)| !has_responded)
            .count();
        (failed as u64, self.results().count() as u64)
    }

    /// Returns the walk, including the networks of this test.
    pub(super) fn walk(&self) -> Walk {
        let count_networks = |is_counted: fn(Option<Vote>) -> bool| {
            let origins = self.panel.references..self.open;
            let counted = origins.filter(|&index| is_counted(self.progress[index].result));
            let mut networks: Vec<_> = counted
                .map(|index| self.panel.witnesses[index].network)
                .collect();
            networks.sort_unstable();
            networks.dedup();
            networks.len()
        };
        Walk {
            seed: self.walk.seed,
            probed: self.walk.probed + count_networks(|_| true),
            responded: self.walk.responded + count_networks(|result| result == Some(Vote::Pass)),
        }
    }

    /// Returns whether more networks respond than may be inside the POP. That must be certain, or
    /// else more than four standard deviations from the sample's expected value.
    pub(super) fn reaches_origins(&self) -> bool {
        let Walk {
            probed, responded, ..
        } = self.walk();
        if self.mutations.is_enabled(Mutation::BrakeHidesAThird) {
            return 4 * responded > 3 * self.progress.len();
        }
        let is_any_enough = self.mutations.is_enabled(Mutation::AnyPassEndsTheHold);
        let inside = |networks| networks * PATH_INSIDE_PERCENT / 100 * usize::from(!is_any_enough);
        let is_significant = |probed: usize, responded| {
            responded >= PATH_FIRST_PROBES.max(inside(probed) + probed.isqrt() + 1)
        };
        responded > inside(self.panel.own.networks)
            || is_significant(probed, responded)
            || responded > 0 && is_significant(probed + self.pooled.0, responded + self.pooled.1)
    }

    pub(super) fn count_responding_references(&self) -> usize {
        let references = self.progress[..self.panel.references].iter();
        references
            .filter(|probe| probe.result == Some(Vote::Pass))
            .count()
    }

    pub(super) fn is_reached(&self) -> bool {
        let (all, responding) = (self.panel.references, self.count_responding_references());
        2 * responding > all || (all == 0 || responding > 0) && self.reaches_origins()
    }

    fn count_results(&self, result: Vote) -> usize {
        self.progress
            .iter()
            .filter(|probe| probe.result == Some(result))
            .count()
    }
}
