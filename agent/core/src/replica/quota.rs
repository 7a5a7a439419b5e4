//! Limits the number of *foreign* slots, which are slots for checks that this node does not have.
//!
//! A node stores foreign slots because a new configuration reaches the servers one at a time.
//! However, a member that invents checks could exhaust the memory of all members. Each node name
//! therefore has a quota, which all of its agent instances share.

use watchfire_wire::message::replica::Delta;
use watchfire_wire::{CheckId, NodeId};

use super::arena::Arena;
use crate::limits;

/// The quota of verdict records per member for checks that are not configured on this node.
#[derive(Clone, Copy, Debug)]
pub(super) struct SlotQuota {
    /// The minimum quota, which applies regardless of the number of configured checks.
    minimum: usize,
    /// The current number of checks configured on this node. `peak_configured` is its peak value.
    configured: usize,
    peak_configured: usize,
}

impl SlotQuota {
    pub(super) const fn with_minimum(minimum: usize) -> Self {
        Self {
            minimum,
            configured: 0,
            peak_configured: 0,
        }
    }

    /// Counts one added check if `configured` is set, and one removed check otherwise.
    pub(super) fn update_configured_count(&mut self, configured: bool) {
        if configured {
            self.configured += 1;
            self.peak_configured = self.peak_configured.max(self.configured);
        } else {
            self.configured -= 1;
        }
    }

    /// Returns the number of slots that one node name may have for unconfigured checks. The quota
    /// allows for a rollout, in which peers add checks before this node or remove them later.
    pub(super) fn max_foreign_slots(&self) -> usize {
        self.minimum
            .max(limits::FOREIGN_SLOTS_FACTOR * self.peak_configured)
    }

    /// Returns the greatest number of slots that a valid log can have on this node.
    pub(super) fn max_slots_per_log(&self) -> usize {
        self.max_foreign_slots() + self.peak_configured
    }

    /// Returns whether applying `delta` would take its author's node over the quota. `known` is the
    /// index of the author's log, if it is already stored.
    pub(super) fn is_exceeded_by(&self, arena: &Arena, known: Option<u32>, delta: &Delta) -> bool {
        let share = self.max_foreign_slots();
        if arena.slots.len() + delta.slots.len() <= share {
            return false;
        }
        let node = delta.actor.node;
        let held: usize = arena
            .logs
            .iter_for_node(node)
            .map(|log| log.len as usize)
            .sum();
        if held + delta.slots.len() <= share {
            return false;
        }
        let replaced = known.filter(|_| delta.snapshot);
        let replaced = replaced.map_or(0, |log| arena.logs[log].foreign as usize);
        let is_new = |check: CheckId| match arena.find_check(check) {
            None => true,
            Some(cell) if cell.configured => false,
            Some(cell) => match known.filter(|_| !delta.snapshot) {
                None => true,
                Some(log) => arena.find_cell(cell, log).is_none(),
            },
        };
        let new = delta.slots.iter().filter(|slot| is_new(slot.check)).count();
        count_foreign_slots(arena, node) - replaced + new > share
    }
}

/// Counts the slots that all actors of `node` have for checks that are not configured on this node.
fn count_foreign_slots(arena: &Arena, node: NodeId) -> usize {
    let instances = arena.logs.iter_for_node(node);
    instances.map(|log| log.foreign as usize).sum()
}

#[cfg(test)]
mod tests {
    use watchfire_wire::Actor;
    use watchfire_wire::message::replica::Slot;

    use super::super::{Applied, Store};
    use super::*;
    use crate::fixtures::up_slot;
    use crate::mutations::Mutations;

    fn test_actor(node: u64, epoch: u64) -> Actor {
        Actor {
            node: NodeId(node),
            epoch,
            boot: 1,
        }
    }

    fn check_id(n: u64) -> CheckId {
        CheckId::from_canonical_bytes(&n.to_le_bytes())
    }

    fn delta_for_checks(
        actor: Actor,
        lo: u64,
        checks: core::ops::Range<u64>,
        snapshot: bool,
    ) -> Delta {
        let slots: Vec<Slot> = checks
            .zip(lo + 1..)
            .map(|(n, seq)| up_slot(check_id(n), seq, actor.node))
            .collect();
        Delta {
            actor,
            lo,
            hi: lo + slots.len() as u64,
            trim: 0,
            snapshot,
            slots,
        }
    }

    fn store_with_small_quota() -> Store {
        Store::new(test_actor(9, 1), Mutations::NONE).with_min_foreign_quota(10)
    }

    #[test]
    fn foreign_quota_is_shared_by_all_instances_of_a_node() {
        let mut store = store_with_small_quota();
        let liar = test_actor(1, 1);
        assert_eq!(
            store.apply_delta(&delta_for_checks(liar, 0, 0..8, true)),
            Applied::New
        );
        assert_eq!(
            store.apply_delta(&delta_for_checks(liar, 8, 0..10, false)),
            Applied::New
        );
        let before = store.fingerprint();
        let more = delta_for_checks(liar, 18, 10..11, false);
        assert_eq!(store.apply_delta(&more), Applied::Foreign);
        let again = delta_for_checks(test_actor(1, 2), 0, 20..21, true);
        assert_eq!(store.apply_delta(&again), Applied::Foreign);
        assert_eq!(store.fingerprint(), before, "nothing changed");
        // Another node has its own quota, and slots that a snapshot replaces are not counted.
        assert_eq!(
            store.apply_delta(&delta_for_checks(test_actor(2, 1), 0, 0..10, true)),
            Applied::New
        );
        assert_eq!(
            store.apply_delta(&delta_for_checks(liar, 20, 30..40, true)),
            Applied::New
        );
        assert_eq!(
            (count_foreign_slots(&store.arena, NodeId(1)), store.len()),
            (10, 20)
        );
    }

    #[test]
    fn configured_checks_do_not_count_against_the_quota() {
        let mut store = store_with_small_quota();
        for n in 0..100 {
            store.set_check_configured(check_id(n), true);
        }
        let other = test_actor(1, 1);
        let share = store.quota.max_foreign_slots() as u64;
        assert_eq!(
            store.apply_delta(&delta_for_checks(other, 0, 0..share + 100, true)),
            Applied::New
        );
        assert_eq!(count_foreign_slots(&store.arena, NodeId(1)) as u64, share);
        for n in 0..100 {
            store.set_check_configured(check_id(n), false);
        }
        assert_eq!(
            count_foreign_slots(&store.arena, NodeId(1)) as u64,
            share + 100
        );
        // The stored slots remain, but updates are rejected while the quota is exceeded.
        let delta = delta_for_checks(other, share + 100, 0..5, false);
        assert_eq!(
            store.apply_delta(&delta),
            Applied::Foreign,
            "over the quota"
        );
        for n in 0..100 {
            store.set_check_configured(check_id(n), true);
        }
        assert_eq!(store.apply_delta(&delta), Applied::New);
        store.raise_floor(NodeId(1), 2);
        assert_eq!(
            (count_foreign_slots(&store.arena, NodeId(1)), store.len()),
            (0, 0)
        );
        store.take_changed_checks();
        assert_eq!(
            store.arena.allocation_counts().1,
            100,
            "configured checks stay known"
        );
        for n in 0..100 {
            store.set_check_configured(check_id(n), false);
        }
        assert_eq!(store.arena.allocation_counts().1, 0);
    }
}
