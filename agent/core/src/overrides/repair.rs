//! Finding decisions that one of two members lacks, by their digests.

use core::time::Duration;
use std::collections::BTreeMap;
use std::sync::Arc;

use watchfire_wire::Time;
use watchfire_wire::message::overrides::OverridesBody as Body;

use super::decision::Decision;
use super::map::Map;
use super::tell;
use crate::limits::{HOPS, OVERRIDE_BUCKETS, OVERRIDE_DATAGRAMS};
use crate::rng::Rng;

/// A difference of digests that has lasted so long may be one of decisions:
/// words on checks are mostly on their way.
const PATIENCE: Duration = Duration::from_millis(200);

/// From one comparison to the next.
const COMPARE_EVERY: Duration = Duration::from_millis(500);

/// The same while comparisons bring something, and for the first few, for a comparison
/// is three datagrams and any of them may be lost.
const COMPARE_ON: Duration = Duration::from_millis(100);

/// So many comparisons follow each other soon.
const COMPARED_SOON: u8 = 5;

/// When to compare, and when to answer those who do.
#[derive(Clone, Copy, Debug)]
pub(super) struct Repair {
    /// Since when a peer's state differs from this node's.
    differs_since: Option<Time>,
    /// Comparisons since then, up to [`COMPARED_SOON`].
    compared: u8,
    next_compare: Time,
    next_answer: Time,
}

impl Repair {
    pub(super) const fn new(now: Time) -> Self {
        Self {
            differs_since: None,
            compared: 0,
            next_compare: now,
            next_answer: now,
        }
    }

    /// A living member's digest of its whole state came, and is this node's or
    /// not. True if decisions are to be compared with it.
    pub(super) fn hear(&mut self, now: Time, equal: bool) -> bool {
        if equal {
            self.differs_since = None;
            self.compared = 0;
            return false;
        }
        let since = *self.differs_since.get_or_insert(now);
        if now.since(since) < PATIENCE || now < self.next_compare {
            return false;
        }
        let soon = self.compared < COMPARED_SOON;
        self.compared += u8::from(soon);
        self.next_compare = now + if soon { COMPARE_ON } else { COMPARE_EVERY };
        true
    }

    /// A comparison brought something: the next may come soon.
    pub(super) fn hurry(&mut self, now: Time) {
        self.next_compare = self.next_compare.min(now + COMPARE_ON);
    }

    /// Whether there is an answer for another now; then there is none for a moment.
    pub(super) fn take_answer(&mut self, now: Time) -> bool {
        let may = now >= self.next_answer;
        if may {
            self.next_answer = now + COMPARE_ON / 10;
        }
        may
    }
}

/// What of the map a peer may lack, whose buckets have these sums. Where not all fits, each
/// time another part of it goes first.
pub(super) fn lacking(
    map: &Map,
    theirs: &[u64; OVERRIDE_BUCKETS],
    datagram_bytes: usize,
    rng: &mut Rng,
) -> Vec<Body> {
    let first = rng.below(OVERRIDE_BUCKETS);
    let rank = |bucket: usize| (bucket + OVERRIDE_BUCKETS - first) % OVERRIDE_BUCKETS;
    let all = map
        .all()
        .map(|(name, decision, _)| (Map::bucket(name), name, decision));
    let mut names: Vec<_> = all
        .filter(|(bucket, _, _)| theirs[*bucket] != map.sums()[*bucket])
        .collect();
    names.sort_unstable_by_key(|(bucket, _, _)| rank(*bucket));
    // A datagram holds less than this many of the shortest names.
    names.truncate(OVERRIDE_DATAGRAMS * datagram_bytes / 8);
    let mut by_decision: BTreeMap<&Arc<Decision>, Vec<Arc<str>>> = BTreeMap::new();
    for (_, name, decision) in names {
        let names = by_decision.entry(decision).or_default();
        names.push(Arc::clone(name));
    }
    let all = by_decision
        .iter()
        .map(|(decision, names)| (*decision, names.as_slice()));
    let mut bodies = tell::pack(all, HOPS, datagram_bytes);
    let first = rng.below(bodies.len().max(1));
    bodies.rotate_left(first);
    bodies.truncate(OVERRIDE_DATAGRAMS);
    bodies
}
