//! Detects transitions and takeovers in the updates to the table, and measures propagation delay
//! and takeover time for the metrics.

use std::collections::HashMap;
use std::hash::BuildHasherDefault;
use std::time::Duration;

use prometheus_client::metrics::histogram::Histogram;
use watchfire_core::io::{Event, Published};
use watchfire_core::replica::CheckHasher;
use watchfire_wire::{CheckId, NodeId, Time, Verdict};

/// The upper bounds, in seconds, of the buckets for propagation delay and takeover time.
const BUCKETS: [f64; 13] = [
    0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0,
];

/// The upper bounds, in seconds, of the buckets for the duration of a gossip loop iteration.
const TURN_BUCKETS: [f64; 10] = [
    0.0001, 0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.5,
];

/// The maximum age of a received verdict that is recorded in the propagation delay histogram. An
/// older verdict arrives because of a join or a healed partition, and not because gossip was slow.
const PROPAGATION_AGE_MAX: Duration = Duration::from_secs(60);

/// The latency histograms of the gossip thread. Clones share the same histograms.
#[derive(Clone, Debug)]
pub(crate) struct Timings {
    /// The delay between a transition, as timestamped by the check's owner, and the update of the
    /// local table.
    pub(crate) transition_to_table: Histogram,
    /// The delay between a member becoming suspect and this agent's first verdict for a check that
    /// it took over from that member.
    pub(crate) takeover_gap: Histogram,
    /// The duration of one gossip loop iteration, during which no new message is answered.
    pub(crate) loop_iteration: Histogram,
}

impl Timings {
    pub(crate) fn new() -> Self {
        Self {
            transition_to_table: Histogram::new(BUCKETS),
            takeover_gap: Histogram::new(BUCKETS),
            loop_iteration: Histogram::new(TURN_BUCKETS),
        }
    }
}

/// Detects transitions and takeovers by tracking each check's last verdict and owner.
pub(super) struct Observer {
    local_id: NodeId,
    timings: Timings,
    /// The last published state of each check. There is at most one entry per configured check.
    last: HashMap<Key, LastPublished, BuildHasherDefault<CheckHasher>>,
    /// The time at which each member became suspect. An entry is removed when the member refutes
    /// the suspicion, rejoins or leaves.
    suspected: HashMap<NodeId, Time>,
}

/// The first eight bytes of a check's ID. Gossip about configurations identifies checks by the same
/// prefix.
type Key = [u8; 8];

fn check_key(check: CheckId) -> Key {
    check.prefix().to_ne_bytes()
}

#[derive(Clone, Copy)]
struct LastPublished {
    verdict: Verdict,
    /// The ID of the check's owner. Storing it as bytes avoids seven bytes of padding per check.
    owner: [u8; 8],
}

/// A notable change in the published state of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TableChange {
    /// The check's verdict changed in the local table.
    Transition {
        /// The previous verdict, or `None` if this is the first verdict seen for the check.
        from: Option<Verdict>,
        published: Published,
    },
    /// This agent took over the check from a suspect or dead member.
    TookOver,
}

impl Observer {
    pub(super) fn new(me: NodeId, timings: Timings) -> Self {
        Self {
            local_id: me,
            timings,
            last: HashMap::default(),
            suspected: HashMap::new(),
        }
    }

    /// Records the duration `took` of one gossip loop iteration.
    pub(super) fn record_iteration_time(&self, took: Duration) {
        self.timings.loop_iteration.observe(took.as_secs_f64());
    }

    /// Records that `published` was written to the table for `check`. Returns the transition or takeover
    /// that the update represents, if any.
    pub(super) fn on_published(
        &mut self,
        now: Time,
        wall_ms: u64,
        check: CheckId,
        published: Option<Published>,
    ) -> Option<TableChange> {
        let Some(published) = published else {
            self.last.remove(&check_key(check));
            return None;
        };
        // The table keeps its previous verdict until a restarted check has reached one.
        let shown = self
            .last
            .get(&check_key(check))
            .filter(|_| published.is_undecided());
        let (verdict, owner) = (
            shown.map_or(published.verdict, |it| it.verdict),
            published.owner,
        );
        let last = LastPublished {
            verdict,
            owner: owner.0.to_ne_bytes(),
        };
        let before = self.last.insert(check_key(check), last);
        let mut took_over = false;
        if let Some(before) = before
            && owner == self.local_id
            && let previous = NodeId(u64::from_ne_bytes(before.owner))
            && previous != self.local_id
            && let Some(since) = self.suspected.get(&previous)
        {
            let gap = now.saturating_duration_since(*since);
            self.timings.takeover_gap.observe(gap.as_secs_f64());
            took_over = true;
        }
        let from = before.map(|before| before.verdict);
        if from.unwrap_or(Verdict::Unknown) == verdict {
            return took_over.then_some(TableChange::TookOver);
        }
        let age = Duration::from_millis(wall_ms.saturating_sub(published.since_ms));
        if before.is_some() && age < PROPAGATION_AGE_MAX {
            let timing = &self.timings.transition_to_table;
            timing.observe(age.as_secs_f64());
        }
        Some(TableChange::Transition { from, published })
    }

    /// Forgets `checks`, which are no longer configured. A check that is added again counts as new.
    pub(super) fn forget_checks(&mut self, checks: &[CheckId]) {
        for check in checks {
            self.last.remove(&check_key(*check));
        }
    }

    /// Updates the set of suspect members from a membership `event`.
    pub(super) fn on_event(&mut self, now: Time, event: &Event) {
        match event {
            Event::Suspected(actor) => {
                self.suspected.entry(actor.node).or_insert(now);
            }
            Event::Joined(actor, _) | Event::Refuted(actor) | Event::Left(actor) => {
                self.suspected.remove(&actor.node);
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use watchfire_wire::{Actor, Cause};

    use super::*;

    const ME: NodeId = NodeId(1);
    const OTHER: NodeId = NodeId(2);
    const CHECK: CheckId = CheckId([7; 16]);

    fn published_verdict(verdict: Verdict, owner: NodeId, since_ms: u64) -> Option<Published> {
        Some(Published {
            verdict,
            reason: Cause::PASSED,
            since_ms,
            latency_us: 1,
            owner,
            frozen: false,
        })
    }

    fn encoded_count_line(histogram: &Histogram) -> String {
        let mut registry = prometheus_client::registry::Registry::default();
        registry.register("h", "H", histogram.clone());
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
        let count = text.lines().find(|line| line.starts_with("h_count"));
        count.unwrap().to_owned()
    }

    #[test]
    fn only_transitions_are_reported_and_only_recent_ones_are_timed() {
        let timings = Timings::new();
        let mut observer = Observer::new(ME, timings.clone());
        let mut see =
            |wall_ms, published| observer.on_published(Time::ZERO, wall_ms, CHECK, published);
        let first = see(1_000_000, published_verdict(Verdict::Up, OTHER, 500));
        std::assert_matches!(first, Some(TableChange::Transition { from: None, .. }));
        assert_eq!(
            see(1_000_000, published_verdict(Verdict::Up, ME, 500)),
            None
        );
        assert!(
            see(
                1_000_010,
                published_verdict(Verdict::Down, OTHER, 1_000_000)
            )
            .is_some()
        );
        assert_eq!(
            encoded_count_line(&timings.transition_to_table),
            "h_count 1"
        );
        assert_eq!(
            see(
                1_000_020,
                published_verdict(Verdict::Unknown, OTHER, 1_000_020)
            ),
            None
        );
        // After a partition heals, an old verdict arrives. It is a transition but is not timed.
        assert!(see(9_000_000, published_verdict(Verdict::Up, OTHER, 1_100_000)).is_some());
        assert_eq!(
            encoded_count_line(&timings.transition_to_table),
            "h_count 1"
        );
    }

    #[test]
    fn a_takeover_is_timed_from_the_suspicion_of_the_previous_owner() {
        let timings = Timings::new();
        let mut observer = Observer::new(ME, timings.clone());
        let other = Actor {
            node: OTHER,
            epoch: 1,
            boot: 1,
        };
        let at = Time::from_millis;
        observer.on_published(at(0), 0, CHECK, published_verdict(Verdict::Up, OTHER, 0));
        observer.on_event(at(100), &Event::Suspected(other));
        observer.on_event(at(150), &Event::Refuted(other));
        observer.on_published(at(200), 0, CHECK, published_verdict(Verdict::Up, ME, 0));
        assert_eq!(encoded_count_line(&timings.takeover_gap), "h_count 0");
        observer.on_published(at(300), 0, CHECK, published_verdict(Verdict::Up, OTHER, 0));
        observer.on_event(at(400), &Event::Suspected(other));
        observer.on_event(at(900), &Event::Died(other));
        let change =
            observer.on_published(at(950), 0, CHECK, published_verdict(Verdict::Up, ME, 0));
        assert_eq!(change, Some(TableChange::TookOver));
        assert_eq!(encoded_count_line(&timings.takeover_gap), "h_count 1");
    }
}
