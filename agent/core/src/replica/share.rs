//! Slots on checks that nobody configures here: each name may have so many, and
//! no more.
//!
//! They are kept, for servers are configured one after the other, and what this
//! one lacks others show. But a member that makes checks up would fill the memory
//! of all, so a name has a share of them, all its lives together.

use watchfire_wire::message::replica::Delta;
use watchfire_wire::{CheckId, NodeId};

use super::arena::Arena;
use crate::limits;

/// How many slots a name may have on checks that are not configured here.
#[derive(Clone, Copy, Debug)]
pub(super) struct SlotQuota {
    /// In any case so many.
    least: usize,
    /// Checks configured here now, and at most so far.
    configured: usize,
    most_configured: usize,
}

impl SlotQuota {
    pub(super) const fn at_least(least: usize) -> Self {
        Self {
            least,
            configured: 0,
            most_configured: 0,
        }
    }

    /// One more check is configured here, or one less.
    pub(super) fn note(&mut self, configured: bool) {
        if configured {
            self.configured += 1;
            self.most_configured = self.most_configured.max(self.configured);
        } else {
            self.configured -= 1;
        }
    }

    /// How many a name may have: a rollout shows all that others configure before
    /// this node does, or after.
    pub(super) fn foreign(&self) -> usize {
        self.least.max(limits::FOREIGN_TIMES * self.most_configured)
    }

    /// As many slots as an honest log can have here.
    pub(super) fn log_most(&self) -> usize {
        self.foreign() + self.most_configured
    }

    /// With this delta its name, of which this log may be known, would have more than its
    /// share.
    pub(super) fn exceeded_by(&self, arena: &Arena, known: Option<u32>, delta: &Delta) -> bool {
        let share = self.foreign();
        if arena.len() + delta.slots.len() <= share {
            return false;
        }
        let node = delta.actor.node;
        let held: usize = arena.logs().of_node(node).map(|log| log.len as usize).sum();
        if held + delta.slots.len() <= share {
            return false;
        }
        let replaced = known.filter(|_| delta.snapshot);
        let replaced = replaced.map_or(0, |log| arena.log(log).foreign as usize);
        let is_new = |check: CheckId| match arena.check(check) {
            None => true,
            Some(cell) if cell.configured => false,
            Some(cell) => match known.filter(|_| !delta.snapshot) {
                None => true,
                Some(log) => arena.find(cell, log).is_none(),
            },
        };
        let new = delta.slots.iter().filter(|slot| is_new(slot.check)).count();
        foreign(arena, node) - replaced + new > share
    }
}

/// Slots of one name on checks that are not configured here.
pub(super) fn foreign(arena: &Arena, node: NodeId) -> usize {
    let lives = arena.logs().of_node(node);
    lives.map(|log| log.foreign as usize).sum()
}

#[cfg(test)]
mod tests {
    use watchfire_wire::Cause;
    use watchfire_wire::message::replica::{Hold, Slot, Value};
    use watchfire_wire::{Actor, Verdict};

    use super::super::{Applied, Store};
    use super::*;
    use crate::mutations::Mutations;

    fn actor(node: u64, epoch: u64) -> Actor {
        Actor {
            node: NodeId(node),
            epoch,
            boot: 1,
        }
    }

    fn check(n: u64) -> CheckId {
        CheckId::of_canonical(&n.to_le_bytes())
    }

    fn delta(actor: Actor, lo: u64, checks: core::ops::Range<u64>, snapshot: bool) -> Delta {
        let slots: Vec<Slot> = checks
            .zip(lo + 1..)
            .map(|(n, seq)| Slot {
                check: check(n),
                seq,
                term: 1,
                priority: 1,
                hold: Hold::Live,
                value: Value {
                    verdict: Verdict::Up,
                    reason: Cause::PASSED,
                    contrary: 0,
                    agreed: 0,
                    dissented: 0,
                    latency_us: 0,
                    since_ms: 0,
                    confirmed_by: actor.node,
                },
            })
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

    fn store() -> Store {
        Store::new(actor(9, 1), Mutations::NONE).with_foreign_least(10)
    }

    #[test]
    fn a_name_has_its_share_of_foreign_checks_in_all_its_lives() {
        let mut store = store();
        let liar = actor(1, 1);
        assert_eq!(store.apply(&delta(liar, 0, 0..8, true)), Applied::New);
        assert_eq!(store.apply(&delta(liar, 8, 0..10, false)), Applied::New);
        let before = store.fingerprint();
        let more = delta(liar, 18, 10..11, false);
        assert_eq!(store.apply(&more), Applied::Foreign);
        let again = delta(actor(1, 2), 0, 20..21, true);
        assert_eq!(store.apply(&again), Applied::Foreign);
        assert_eq!(store.fingerprint(), before, "nothing changed");
        // Another name is no worse off for it, and what is replaced counts once.
        assert_eq!(
            store.apply(&delta(actor(2, 1), 0, 0..10, true)),
            Applied::New
        );
        assert_eq!(store.apply(&delta(liar, 20, 30..40, true)), Applied::New);
        assert_eq!((store.foreign(NodeId(1)), store.len()), (10, 20));
    }

    #[test]
    fn what_is_configured_here_is_not_foreign_and_a_rollout_has_room() {
        let mut store = store();
        for n in 0..100 {
            store.configure(check(n), true);
        }
        let other = actor(1, 1);
        let share = store.share().foreign() as u64;
        assert_eq!(
            store.apply(&delta(other, 0, 0..share + 100, true)),
            Applied::New
        );
        assert_eq!(store.foreign(NodeId(1)) as u64, share);
        for n in 0..100 {
            store.configure(check(n), false);
        }
        assert_eq!(store.foreign(NodeId(1)) as u64, share + 100);
        // What it held stays, and it may still say something new of it.
        let news = delta(other, share + 100, 0..5, false);
        assert_eq!(store.apply(&news), Applied::Foreign, "beyond its share");
        for n in 0..100 {
            store.configure(check(n), true);
        }
        assert_eq!(store.apply(&news), Applied::New);
        store.raise_floor(NodeId(1), 2);
        assert_eq!((store.foreign(NodeId(1)), store.len()), (0, 0));
        store.take_changed();
        assert_eq!(store.allocated().1, 100, "configured checks stay known");
        for n in 0..100 {
            store.configure(check(n), false);
        }
        assert_eq!(store.allocated().1, 0);
    }
}
