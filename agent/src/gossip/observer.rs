//! Detects transitions and takeovers in the updates to the table, and measures propagation delay
//! and takeover time for the metrics.

use std::collections::HashMap;
use std::hash::BuildHasherDefault;
use std::time::Duration;

use prometheus_client::metrics::histogram::Histogram;
use watchfire_core::io::{Event, Published};
use watchfire_core::replica::CheckHasher;
use watchfire_wire::{CheckId, NodeId, Time, Verdict};

/// Upper bounds of the histograms' buckets, seconds.
const BUCKETS: [f64; 13] = [
    0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0,
];

/// The same for turns of the gossip thread, seconds.
const TURN_BUCKETS: [f64; 10] = [
    0.0001, 0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.5,
];

/// A verdict that is older was not told late: it came with a join or a healed
/// partition.
const NEWS: Duration = Duration::from_secs(60);

/// How long news took. Clones are one.
#[derive(Clone, Debug)]
pub(crate) struct Timings {
    /// From a verdict's change, on its owner's wall clock, to this table.
    pub(crate) transition_to_table: Histogram,
    /// From the suspicion of a member that died to this agent's first word on a
    /// check of its.
    pub(crate) takeover_gap: Histogram,
    /// What one turn of the gossip thread took: for so long nobody is answered.
    pub(crate) turn: Histogram,
}

impl Timings {
    pub(crate) fn new() -> Self {
        Self {
            transition_to_table: Histogram::new(BUCKETS),
            takeover_gap: Histogram::new(BUCKETS),
            turn: Histogram::new(TURN_BUCKETS),
        }
    }
}

/// What was last seen of each check and of members in doubt.
pub(super) struct Observer {
    me: NodeId,
    timings: Timings,
    /// By check that the POP holds something of: as many as are configured.
    last: HashMap<Key, Last, BuildHasherDefault<CheckHasher>>,
    /// Since when members have been suspected, until they are back: as many as
    /// membership remembers.
    suspected: HashMap<NodeId, Time>,
}

/// The prefix of a check's ID, which also identifies the check in gossip about configurations.
type Key = [u8; 8];

fn key(check: CheckId) -> Key {
    check.prefix().to_ne_bytes()
}

#[derive(Clone, Copy)]
struct Last {
    verdict: Verdict,
    /// The owner's ID as bytes, which avoids seven bytes of padding per check.
    owner: [u8; 8],
}

/// What was new in what the table was told of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TableChange {
    /// A change of verdict, as this agent saw it.
    Turned {
        /// What it was; nothing if it was seen for the first time.
        from: Option<Verdict>,
        what: Published,
    },
    /// This agent goes on for one that is suspected or has died.
    TookOver,
}

impl Observer {
    pub(super) fn new(me: NodeId, timings: Timings) -> Self {
        Self {
            me,
            timings,
            last: HashMap::default(),
            suspected: HashMap::new(),
        }
    }

    /// A turn of the gossip thread took so long.
    pub(super) fn turn(&self, took: Duration) {
        self.timings.turn.observe(took.as_secs_f64());
    }

    /// The table was told this. Gives what is new in it.
    pub(super) fn published(
        &mut self,
        now: Time,
        wall_ms: u64,
        check: CheckId,
        what: Option<Published>,
    ) -> Option<TableChange> {
        let Some(what) = what else {
            self.last.remove(&key(check));
            return None;
        };
        // The table keeps its verdict while a new start of the check is undecided.
        let shown = self.last.get(&key(check)).filter(|_| what.is_undecided());
        let (verdict, owner) = (shown.map_or(what.verdict, |it| it.verdict), what.owner);
        let last = Last {
            verdict,
            owner: owner.0.to_ne_bytes(),
        };
        let before = self.last.insert(key(check), last);
        let mut took_over = false;
        if let Some(before) = before
            && owner == self.me
            && let previous = NodeId(u64::from_ne_bytes(before.owner))
            && previous != self.me
            && let Some(since) = self.suspected.get(&previous)
        {
            let gap = now.since(*since);
            self.timings.takeover_gap.observe(gap.as_secs_f64());
            took_over = true;
        }
        let from = before.map(|before| before.verdict);
        if from.unwrap_or(Verdict::Unknown) == verdict {
            return took_over.then_some(TableChange::TookOver);
        }
        let age = Duration::from_millis(wall_ms.saturating_sub(what.since_ms));
        if before.is_some() && age < NEWS {
            let timing = &self.timings.transition_to_table;
            timing.observe(age.as_secs_f64());
        }
        Some(TableChange::Turned { from, what })
    }

    /// These are no longer configured. Whoever is so again begins anew.
    pub(super) fn forget(&mut self, checks: &[CheckId]) {
        for check in checks {
            self.last.remove(&key(*check));
        }
    }

    /// Something befell a member.
    pub(super) fn event(&mut self, now: Time, event: &Event) {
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
    use watchfire_wire::Actor;
    use watchfire_wire::Cause;

    use super::*;

    const ME: NodeId = NodeId(1);
    const OTHER: NodeId = NodeId(2);
    const CHECK: CheckId = CheckId([7; 16]);

    fn word(verdict: Verdict, owner: NodeId, since_ms: u64) -> Option<Published> {
        Some(Published {
            verdict,
            reason: Cause::PASSED,
            since_ms,
            latency_us: 1,
            owner,
            frozen: false,
        })
    }

    fn count(histogram: &Histogram) -> String {
        let mut registry = prometheus_client::registry::Registry::default();
        registry.register("h", "H", histogram.clone());
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
        let count = text.lines().find(|line| line.starts_with("h_count"));
        count.unwrap().to_owned()
    }

    #[test]
    fn only_changes_are_news_and_only_fresh_ones_are_timed() {
        let timings = Timings::new();
        let mut observer = Observer::new(ME, timings.clone());
        let mut see = |wall_ms, what| observer.published(Time::ZERO, wall_ms, CHECK, what);
        let first = see(1_000_000, word(Verdict::Up, OTHER, 500));
        assert!(matches!(
            first,
            Some(TableChange::Turned { from: None, .. })
        ));
        assert_eq!(see(1_000_000, word(Verdict::Up, ME, 500)), None);
        assert!(see(1_000_010, word(Verdict::Down, OTHER, 1_000_000)).is_some());
        assert_eq!(count(&timings.transition_to_table), "h_count 1");
        assert_eq!(
            see(1_000_020, word(Verdict::Unknown, OTHER, 1_000_020)),
            None
        );
        // A partition healed: an old word that is new here.
        assert!(see(9_000_000, word(Verdict::Up, OTHER, 1_100_000)).is_some());
        assert_eq!(count(&timings.transition_to_table), "h_count 1");
    }

    #[test]
    fn a_takeover_is_timed_from_the_suspicion_of_who_died() {
        let timings = Timings::new();
        let mut observer = Observer::new(ME, timings.clone());
        let other = Actor {
            node: OTHER,
            epoch: 1,
            boot: 1,
        };
        let at = Time::from_millis;
        observer.published(at(0), 0, CHECK, word(Verdict::Up, OTHER, 0));
        observer.event(at(100), &Event::Suspected(other));
        observer.event(at(150), &Event::Refuted(other));
        observer.published(at(200), 0, CHECK, word(Verdict::Up, ME, 0));
        assert_eq!(count(&timings.takeover_gap), "h_count 0");
        observer.published(at(300), 0, CHECK, word(Verdict::Up, OTHER, 0));
        observer.event(at(400), &Event::Suspected(other));
        observer.event(at(900), &Event::Died(other));
        let news = observer.published(at(950), 0, CHECK, word(Verdict::Up, ME, 0));
        assert_eq!(news, Some(TableChange::TookOver));
        assert_eq!(count(&timings.takeover_gap), "h_count 1");
    }
}
