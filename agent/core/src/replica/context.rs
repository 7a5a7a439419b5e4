//! The shared state that is passed to each replication operation.

use watchfire_wire::{Actor, NodeId, Time};

use super::batch::Broadcast;
use super::config::{ReplicaConfig, ReplicaCounters};
use super::output::{Peer, ReplicaOutput};
use super::rounds::PullRounds;
use super::store::Store;
use crate::budget::Allowance;
use crate::mutations::Mutations;
use crate::rng::Rng;

/// The current time, and the shared replication state that is borrowed for one operation.
pub(super) struct Ctx<'a> {
    pub(super) now: Time,
    pub(super) config: &'a ReplicaConfig,
    pub(super) mutations: Mutations,
    /// The other live members, sorted by node ID.
    pub(super) peers: &'a [Peer],
    pub(super) store: &'a mut Store,
    pub(super) broadcast: &'a mut Broadcast,
    pub(super) rounds: &'a mut PullRounds,
    pub(super) rng: &'a mut Rng,
    /// The remaining send budget.
    pub(super) spare: &'a mut Allowance,
    pub(super) counters: &'a mut ReplicaCounters,
    pub(super) out: &'a mut Vec<ReplicaOutput>,
}

impl Ctx<'_> {
    /// Returns the live member with ID `node`, if there is one.
    pub(super) fn find_live_peer(&self, node: NodeId) -> Option<Peer> {
        let at = self
            .peers
            .binary_search_by_key(&node, |peer| peer.actor.node);
        at.ok().map(|at| self.peers[at])
    }

    /// Returns the fill level of the send budget in tenths, adjusted for the size of the POP.
    /// Forwarding a batch takes a burst from the budget, so the level is then that of a small POP.
    pub(super) fn budget_level_tenths(&self) -> u32 {
        let peers = if self.are_batches_flowing() {
            0
        } else {
            self.peers.len()
        };
        self.spare.fill_tenths_for_pop_size(peers)
    }

    /// Returns the depleted share of the send budget, in tenths. A higher value makes this node
    /// send fewer, larger pulls.
    pub(super) fn budget_used_tenths(&self) -> u32 {
        10_u32.saturating_sub(self.budget_level_tenths())
    }

    /// Returns whether many logs are changing at once (a mass event).
    pub(super) fn is_mass_event(&self) -> bool {
        self.rounds.is_mass_mode_active(self.now)
    }

    /// Returns whether batches are arriving, so that their heads reveal what this node has missed.
    pub(super) fn are_batches_flowing(&self) -> bool {
        self.now < self.broadcast.flowing_until
    }

    /// Returns the current instance of `node`, which is this node or a live member.
    pub(super) fn current_actor_of(&self, node: NodeId) -> Option<Actor> {
        let me = Some(self.store.local_actor()).filter(|me| me.node == node);
        me.or_else(|| Some(self.find_live_peer(node)?.actor))
    }

    /// Requests a higher epoch for this node, because a peer holds data under its name that this
    /// agent instance has not written.
    pub(super) fn request_higher_epoch(&mut self) {
        let epoch = self.store.local_actor().epoch + 1;
        self.out.push(ReplicaOutput::EpochNeeded(epoch));
    }
}
