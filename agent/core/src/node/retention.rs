//! Garbage-collects obsolete releases and the replication logs of former agent instances.

use std::collections::{BTreeMap, VecDeque};

use watchfire_wire::message::replica::{Hold, Slot};
use watchfire_wire::{Actor, NodeId, Time};

use super::config::Retention;
use crate::limits;
use crate::ownership::Ownership;
use crate::replica::{Collect, Replicator, Store};
use crate::swim::Membership;

/// The garbage collector for released verdict records and for the logs of former agent instances.
#[derive(Clone, Debug)]
pub(super) struct Collector {
    config: Retention,
    /// The time at which the next collection is due. The node does not wake up for it.
    pub(super) next: Time,
    /// Periodic samples of the sequence number of this node's log, which give the age of a slot.
    marks: VecDeque<(Time, u64)>,
    /// The time at which this node last garbage-collected its own released verdict records.
    collected_at: Time,
    /// The departed instances whose logs are still stored, with the time of their departure.
    departed: BTreeMap<Actor, Time>,
}

impl Collector {
    pub(super) fn new(config: Retention, now: Time) -> Self {
        Self {
            next: now + config.every,
            config,
            marks: VecDeque::new(),
            collected_at: now,
            departed: BTreeMap::new(),
        }
    }

    /// Records that this node has replaced its own instance `actor` with a new one.
    pub(super) fn on_own_instance_replaced(&mut self, now: Time, actor: Actor) {
        self.departed.insert(actor, now);
        self.marks.clear();
    }

    /// Removes the departure times of all instances of `node`.
    pub(super) fn forget_node(&mut self, node: NodeId) {
        self.departed.retain(|actor, _| actor.node != node);
    }

    /// Runs one round of garbage collection, and returns the number of logs that it removed.
    pub(super) fn collect_garbage(
        &mut self,
        now: Time,
        me: Actor,
        replicator: &mut Replicator,
        ownership: &Ownership,
        swim: &Membership,
    ) -> u64 {
        self.next = now + self.config.every;
        self.collect_released(now, me, &mut replicator.store, ownership);
        self.collect_departed(now, me, replicator, ownership, swim)
    }

    /// Deletes or rewrites this node's expired released verdict records, if a collection is due.
    fn collect_released(&mut self, now: Time, me: Actor, store: &mut Store, ownership: &Ownership) {
        let config = &self.config;
        let own_seq = |store: &Store| store.claim_for_actor(me).seq;
        let mut superseded_seq = 0;
        let mut orphaned_seq = 0;
        for &(at, seq) in &self.marks {
            if now.saturating_duration_since(at) >= config.released {
                superseded_seq = seq;
            }
            if now.saturating_duration_since(at) >= config.orphan {
                orphaned_seq = seq;
            }
        }
        // Of the samples that are older than both retention periods, only the newest is needed.
        while self.marks.get(1).is_some_and(|&(at, _)| {
            now.saturating_duration_since(at) >= config.orphan
                && now.saturating_duration_since(at) >= config.released
        }) {
            self.marks.pop_front();
        }
        let seq = own_seq(store);
        let wrote = self.marks.back().is_none_or(|&(_, marked)| marked != seq);
        self.marks.push_back((now, seq));
        let waited = now.saturating_duration_since(self.collected_at);
        if waited < config.between || (!wrote && waited < config.quiet) {
            return;
        }
        self.collected_at = now;
        let checks = ownership.checks();
        store.garbage_collect_released(|slot, wins| {
            let wins = wins && !is_obsolete(slot, ownership);
            if wins && slot.seq <= orphaned_seq {
                if checks.index_of(slot.check).is_some() {
                    Collect::Renew
                } else {
                    Collect::Drop
                }
            } else if !wins && slot.seq <= superseded_seq {
                Collect::Drop
            } else {
                Collect::Keep
            }
        });
        // Sample again, so that the next round does not mistake this collection for a write.
        self.marks.push_back((now, own_seq(store)));
    }

    /// Removes the expired logs of departed instances, and returns their number.
    fn collect_departed(
        &mut self,
        now: Time,
        me: Actor,
        replicator: &mut Replicator,
        ownership: &Ownership,
        swim: &Membership,
    ) -> u64 {
        let claims = replicator
            .store
            .iter_log_positions()
            .map(|(actor, _)| actor);
        let logs: Vec<Actor> = claims
            .filter(|&actor| actor != me && !swim.is_living(actor))
            .collect();
        self.departed
            .retain(|actor, _| logs.binary_search(actor).is_ok());
        for &actor in &logs {
            self.departed.entry(actor).or_insert(now);
        }
        let has_too_many_logs =
            replicator.store.iter_log_positions().count() > limits::LOGS / 4 * 3;
        let mut held_back = None;
        let mut collected = 0;
        for actor in logs {
            // Raising a floor removes all earlier instances of a node too, so instances are visited
            // oldest first, up to the first one that must be kept.
            if held_back == Some(actor.node) {
                continue;
            }
            if has_too_many_logs || self.is_log_expired(now, actor, me, replicator, ownership, swim)
            {
                collected += collect_log(&mut replicator.store, actor);
                self.departed.remove(&actor);
            } else {
                held_back = Some(actor.node);
            }
        }
        collected
    }

    fn is_log_expired(
        &self,
        now: Time,
        actor: Actor,
        me: Actor,
        replicator: &Replicator,
        ownership: &Ownership,
        swim: &Membership,
    ) -> bool {
        let since = self.departed.get(&actor).copied().unwrap_or(now);
        let gone = now.saturating_duration_since(since);
        let is_superseded = || {
            let present = swim.member(actor.node).map(|member| member.actor);
            actor.node == me.node || present.is_some_and(|present| present.epoch > actor.epoch)
        };
        // A log with implausible data is not needed, and may use up the quota of its node's name.
        let was_suspended = || replicator.was_suspended(actor) && gone >= self.config.suspension;
        gone >= self.config.departed
            || was_suspended()
            || (gone >= self.config.superseded
                && is_superseded()
                && !provides_verdict(actor, &replicator.store, ownership))
    }
}

/// Returns whether `slot` is released and no live member has its check configured.
fn is_obsolete(slot: Slot, ownership: &Ownership) -> bool {
    slot.hold != Hold::Live
        && ownership.holdings().are_all_sets_identical()
        && ownership.checks().index_of(slot.check).is_none()
}

/// Returns whether the log of `actor` holds a check's current verdict that a member may still need.
fn provides_verdict(actor: Actor, store: &Store, ownership: &Ownership) -> bool {
    let wins = |slot: &Slot| (store.winning_slot(slot.check)).is_some_and(|it| it.actor == actor);
    let winning = store.slots_by_actor(actor).filter(wins);
    let mut winning = winning.take(store.winning_slot_count(actor) as usize);
    winning.any(|slot| !is_obsolete(slot, ownership))
}

fn collect_log(store: &mut Store, actor: Actor) -> u64 {
    let epoch = actor.epoch.saturating_add(1);
    if store.floors.min_epoch(actor.node).is_none() && store.floors.len() >= limits::FLOORS {
        store.floors.remove_lowest_floor();
    }
    store.raise_floor(actor.node, epoch) as u64
}
