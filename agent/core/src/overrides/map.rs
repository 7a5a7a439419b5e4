//! A last-writer-wins map from each target name to its latest override.
//!
//! Merging keeps the override with the greatest ID for each name, so the map converges regardless
//! of the order of updates.
//!
//! Expired overrides and `auto` entries remain as tombstones. If a tombstone were deleted, a peer
//! could bring back the override that it had ended. Only a full map deletes tombstones, oldest
//! first, in an order that all members share. A member that was offline can then bring such an
//! override back.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use crate::limits::{OVERRIDE_BUCKETS, OVERRIDES};
use crate::mutations::{Mutation, Mutations};
use crate::override_record::{Override, OverrideId};

/// A last-writer-wins map that stores the latest override for each target name.
#[derive(Clone, Debug)]
pub struct Map {
    entries: BTreeMap<Arc<str>, Latest>,
    /// The order in which a full map deletes entries: inactive before active, and then oldest
    /// first.
    order: BTreeSet<(bool, OverrideId, Arc<str>)>,
    /// The expiry time and target of each active override that expires, earliest first.
    expiries: BTreeSet<(u64, Arc<str>)>,
    sums: [u64; OVERRIDE_BUCKETS],
    /// The hash of `sums`. It is cached because the node reads it for every input.
    digest: u64,
    greatest_counter: u64,
    limit: usize,
    mutations: Mutations,
}

#[derive(Clone, Debug)]
struct Latest {
    record: Arc<Override>,
    is_active: bool,
}

/// The result of merging an override for one target into the map.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum MergeResult {
    /// The map already has this override or a newer one for the target.
    Known,
    /// The override was stored as the target's latest one. The value is the name of the entry that
    /// was deleted to make room, if any.
    Taken(Option<Arc<str>>),
    /// The override was rejected because the map is full and every other entry is active or newer.
    Full,
}

impl Map {
    /// Creates an empty override map.
    #[must_use]
    pub(crate) const fn new(mutations: Mutations) -> Self {
        Self {
            entries: BTreeMap::new(),
            order: BTreeSet::new(),
            expiries: BTreeSet::new(),
            sums: [0; OVERRIDE_BUCKETS],
            digest: 0,
            greatest_counter: 0,
            limit: OVERRIDES,
            mutations,
        }
    }

    /// Stores `record` for the target `name`, if it is newer than the stored override. `pop_ms`
    /// is the current POP time, if known, and determines whether the override has already expired.
    pub(crate) fn merge_override(
        &mut self,
        name: &Arc<str>,
        record: &Arc<Override>,
        pop_ms: Option<u64>,
    ) -> MergeResult {
        self.observe_counter(record.id.counter);
        if let Some(held) = self.entries.get(name)
            && !self.supersedes(record, &held.record)
        {
            return MergeResult::Known;
        }
        let is_active = !record.is_inactive(pop_ms);
        let was_held = self.entries.contains_key(name);
        self.remove(name);
        if !is_active && self.mutations.is_enabled(Mutation::OverrideResurrected) {
            return if was_held {
                MergeResult::Taken(None)
            } else {
                MergeResult::Known
            };
        }
        self.insert(name, record, is_active);
        if self.entries.len() <= self.limit {
            return MergeResult::Taken(None);
        }
        let Some((_, _, least)) = self.order.first().cloned() else {
            return MergeResult::Full;
        };
        self.remove(&least);
        if least == *name {
            return MergeResult::Full;
        }
        MergeResult::Taken(Some(least))
    }

    /// Returns whether overrides for all `names` can be stored without deleting an active override.
    #[must_use]
    pub(crate) fn has_room_for<'a>(&self, names: impl Iterator<Item = &'a Arc<str>>) -> bool {
        let new = names
            .filter(|name| !self.entries.contains_key(*name))
            .count();
        let is_active = self.order.iter().rev().take_while(|(on, _, _)| *on).count();
        is_active + new <= self.limit
    }

    /// Deactivates the overrides that expire at or before the POP time `pop_ms`, and returns them
    /// with their targets.
    pub(crate) fn expire_overrides(&mut self, pop_ms: u64) -> Vec<(Arc<str>, Arc<Override>)> {
        let mut ended = Vec::new();
        while let Some((until, name)) = self.expiries.first().cloned() {
            if until > pop_ms {
                break;
            }
            self.expiries.pop_first();
            let Some(entry) = self.entries.get_mut(&name) else {
                continue;
            };
            entry.is_active = false;
            let record = Arc::clone(&entry.record);
            self.order.remove(&(true, record.id, Arc::clone(&name)));
            self.order.insert((false, record.id, Arc::clone(&name)));
            if self.mutations.is_enabled(Mutation::OverrideResurrected) {
                self.remove(&name);
            }
            ended.push((name, record));
        }
        ended
    }

    /// Returns the POP time at which the next active override expires, in milliseconds since 1970.
    #[must_use]
    pub fn next_expiry_ms(&self) -> Option<u64> {
        self.expiries.first().map(|(until, _)| *until)
    }

    /// Returns the active override for the target `name`, if there is one.
    #[must_use]
    pub(crate) fn active_override(&self, name: &str) -> Option<&Arc<Override>> {
        let entry = self.entries.get(name)?;
        entry.is_active.then_some(&entry.record)
    }

    /// Returns the latest override for the target `name`, and whether it is still active.
    #[must_use]
    pub(crate) fn latest_override(&self, name: &str) -> Option<(&Arc<Override>, bool)> {
        let entry = self.entries.get(name)?;
        Some((&entry.record, entry.is_active))
    }

    /// Iterates over each target name, its latest override and whether that override is active.
    pub fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &Arc<Override>, bool)> {
        self.entries
            .iter()
            .map(|(name, entry)| (name, &entry.record, entry.is_active))
    }

    /// Returns a hash of all entries, or 0 if the map is empty.
    #[must_use]
    pub(crate) const fn digest(&self) -> u64 {
        self.digest
    }

    /// Returns the hash of each bucket's entries. Two members compare these hashes to find the
    /// buckets in which their maps differ.
    #[must_use]
    pub(crate) const fn bucket_hashes(&self) -> &[u64; OVERRIDE_BUCKETS] {
        &self.sums
    }

    /// Returns the index of the hash bucket to which the target `name` belongs.
    #[must_use]
    pub(crate) fn bucket_index(name: &str) -> usize {
        xxh3_64(name.as_bytes()) as usize % OVERRIDE_BUCKETS
    }

    /// Returns the greatest override counter (logical timestamp) that this map has seen.
    #[must_use]
    pub(crate) const fn max_counter(&self) -> u64 {
        self.greatest_counter
    }

    /// Raises the greatest seen override counter (logical timestamp) to at least `counter`.
    pub(crate) fn observe_counter(&mut self, counter: u64) {
        self.greatest_counter = self.greatest_counter.max(counter);
    }

    /// Returns the number of targets in the map, including those whose override has ended.
    #[must_use]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns whether the map has no overrides, not even ended ones.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    fn supersedes(&self, new: &Arc<Override>, held: &Arc<Override>) -> bool {
        if self.mutations.is_enabled(Mutation::OverridesDiverge) {
            return new.id.counter > held.id.counter;
        }
        new > held
    }

    fn insert(&mut self, name: &Arc<str>, record: &Arc<Override>, is_active: bool) {
        self.order.insert((is_active, record.id, Arc::clone(name)));
        if let Some(until) = record.until_ms.filter(|_| is_active) {
            self.expiries.insert((until, Arc::clone(name)));
        }
        let entry = Latest {
            record: Arc::clone(record),
            is_active,
        };
        self.entries.insert(Arc::clone(name), entry);
        self.update_digest(name, record, u64::wrapping_add);
    }

    fn remove(&mut self, name: &Arc<str>) {
        let Some(entry) = self.entries.remove(name) else {
            return;
        };
        let id = entry.record.id;
        self.order.remove(&(entry.is_active, id, Arc::clone(name)));
        if let Some(until) = entry.record.until_ms {
            self.expiries.remove(&(until, Arc::clone(name)));
        }
        self.update_digest(name, &entry.record, u64::wrapping_sub);
    }

    /// Combines the hash of one entry with its bucket's hash by `combine` (addition or
    /// subtraction), and recomputes the digest.
    fn update_digest(&mut self, name: &str, record: &Override, combine: fn(u64, u64) -> u64) {
        let sum = &mut self.sums[Self::bucket_index(name)];
        *sum = combine(*sum, hash_entry(name, record));
        self.digest = if self.entries.is_empty() {
            0
        } else {
            let mut hasher = Xxh3::new();
            for sum in self.sums {
                hasher.update(&sum.to_le_bytes());
            }
            hasher.digest()
        };
    }
}

/// Hashes the target `name` together with all fields of `record`.
fn hash_entry(name: &str, record: &Override) -> u64 {
    let mut hasher = Xxh3::new();
    for number in [
        record.id.counter,
        record.id.by.node.0,
        record.id.by.epoch,
        record.id.by.boot,
        record.op as u64,
        record.at_ms,
        record.until_ms.unwrap_or(0),
        record.author.len() as u64,
        record.reason.len() as u64,
    ] {
        hasher.update(&number.to_le_bytes());
    }
    for text in [&record.author, &record.reason] {
        hasher.update(text.as_bytes());
    }
    hasher.update(name.as_bytes());
    hasher.digest()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use watchfire_wire::message::overrides::Op;
    use watchfire_wire::{Actor, NodeId};

    use super::*;

    fn test_record(counter: u64, node: u64, op: Op, until_ms: Option<u64>) -> Arc<Override> {
        Arc::new(Override {
            id: OverrideId {
                counter,
                by: Actor {
                    node: NodeId(node),
                    epoch: 1,
                    boot: 1,
                },
            },
            op,
            at_ms: 1,
            until_ms,
            author: "someone".into(),
            reason: "".into(),
        })
    }

    fn map_with_limit(limit: usize) -> Map {
        let mut map = Map::new(Mutations::NONE);
        map.limit = limit;
        map
    }

    fn stored_entries(map: &Map) -> Vec<(Arc<str>, Arc<Override>)> {
        map.iter()
            .map(|(name, record, _)| (Arc::clone(name), Arc::clone(record)))
            .collect()
    }

    #[test]
    fn greatest_id_wins_for_a_target() {
        // Each case has the stored ID, the incoming ID and whether the incoming override wins.
        for (held, comes, taken) in [
            ((1, 1), (2, 1), true),
            ((2, 1), (1, 9), false),
            ((2, 1), (2, 2), true),
            ((2, 2), (2, 1), false),
            ((2, 2), (2, 2), false),
        ] {
            let mut map = map_with_limit(4);
            let name: Arc<str> = "shop".into();
            map.merge_override(&name, &test_record(held.0, held.1, Op::Down, None), None);
            let joined =
                map.merge_override(&name, &test_record(comes.0, comes.1, Op::Down, None), None);
            assert_eq!(
                joined == MergeResult::Taken(None),
                taken,
                "{held:?} {comes:?}"
            );
        }
    }

    #[test]
    fn tombstone_prevents_an_older_override_from_returning() {
        let mut map = map_with_limit(4);
        let name: Arc<str> = "shop".into();
        let down = test_record(1, 1, Op::Down, Some(100));
        map.merge_override(&name, &down, Some(50));
        assert_eq!(
            (map.next_expiry_ms(), map.expire_overrides(99)),
            (Some(100), vec![])
        );
        assert!(map.active_override("shop").is_some());
        assert_eq!(
            map.expire_overrides(100),
            [(Arc::clone(&name), Arc::clone(&down))]
        );
        assert_eq!(
            (map.active_override("shop"), map.next_expiry_ms()),
            (None, None)
        );
        assert_eq!(
            map.merge_override(&name, &down, Some(100)),
            MergeResult::Known
        );
        map.merge_override(&name, &test_record(2, 1, Op::Auto, None), Some(101));
        assert_eq!((map.len(), map.active_override("shop")), (1, None));
        assert_eq!(map.merge_override(&name, &down, None), MergeResult::Known);
    }

    #[test]
    fn overrides_do_not_expire_while_pop_time_is_unknown() {
        let mut map = map_with_limit(4);
        map.merge_override(&"a".into(), &test_record(1, 1, Op::Up, Some(1)), None);
        assert!(map.active_override("a").is_some());
        assert_eq!(map.expire_overrides(2).len(), 1);
    }

    #[test]
    fn full_map_deletes_the_oldest_tombstone_and_keeps_active_overrides() {
        let mut map = map_with_limit(2);
        let names: Vec<Arc<str>> = ["a", "b", "c"].map(Into::into).into();
        map.merge_override(&names[0], &test_record(1, 1, Op::Auto, None), None);
        map.merge_override(&names[1], &test_record(2, 1, Op::Down, None), None);
        assert!(map.has_room_for([&names[2]].into_iter()));
        let joined = map.merge_override(&names[2], &test_record(3, 1, Op::Down, None), None);
        assert_eq!(joined, MergeResult::Taken(Some(Arc::clone(&names[0]))));
        assert!(!map.has_room_for([&"d".into()].into_iter()));
        let joined = map.merge_override(&names[0], &test_record(4, 1, Op::Auto, None), None);
        assert_eq!(joined, MergeResult::Full);
        assert_eq!(map.max_counter(), 4);
    }

    fn any_record() -> impl Strategy<Value = (u8, Arc<Override>)> {
        let op = prop::sample::select(vec![Op::Auto, Op::Up, Op::Down, Op::Drain]);
        (0_u8..6, 1_u64..9, 1_u64..4, op)
            .prop_map(|(name, counter, node, op)| (name, test_record(counter, node, op, None)))
    }

    proptest! {
        /// The CRDT law: any order and repetition of the same overrides yields the same map and the
        /// same digest.
        #[test]
        fn merging_is_commutative_and_idempotent(
            mut all in prop::collection::vec(any_record(), 0..40),
            seed in any::<u64>(),
        ) {
            let mut first = map_with_limit(6);
            let mut second = map_with_limit(6);
            // For each name, an ID must identify exactly one override.
            let mut known = BTreeMap::new();
            for (name, record) in &mut all {
                *record = Arc::clone(known.entry((*name, record.id)).or_insert_with(|| Arc::clone(record)));
            }
            let name = |name: u8| Arc::from(format!("origin-{name}"));
            for (of, record) in &all {
                first.merge_override(&name(*of), record, None);
            }
            let mut mixed = all.clone();
            mixed.sort_by_key(|(of, record)| {
                xxh3_64(&[seed.to_le_bytes(), record.id.counter.to_le_bytes(), [*of; 8]].concat())
            });
            for (of, record) in mixed.iter().chain(&all) {
                second.merge_override(&name(*of), record, None);
            }
            prop_assert_eq!(stored_entries(&first), stored_entries(&second));
            prop_assert_eq!(first.digest(), second.digest());
            prop_assert_eq!(first.bucket_hashes(), second.bucket_hashes());
        }

        /// A full map never deletes an active override in favor of an ended one.
        #[test]
        fn map_stays_within_its_size_limit(all in prop::collection::vec(any_record(), 0..40)) {
            let mut map = map_with_limit(3);
            for (of, record) in &all {
                let name = Arc::from(format!("origin-{of}"));
                let is_active = |map: &Map| map.iter().filter(|(_, _, on)| *on).count();
                let before = is_active(&map);
                let was_on = map.active_override(&name).is_some();
                map.merge_override(&name, record, None);
                prop_assert!(map.len() <= 3);
                let expiries = was_on && record.op == Op::Auto;
                prop_assert!(is_active(&map) + usize::from(expiries) >= before);
            }
        }
    }
}
