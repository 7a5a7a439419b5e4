//! What every step of replication works with.

use watchfire_wire::{NodeId, Time};

use super::config::{ReplicaConfig, ReplicaCounters};
use super::news::Notifier;
use super::output::{Out, Peer};
use super::rounds::PullRounds;
use super::store::Store;
use crate::budget::Spare;
use crate::mutations::Mutations;
use crate::rng::Rng;

/// What every step works with.
pub(super) struct Ctx<'a> {
    pub(super) now: Time,
    pub(super) config: &'a ReplicaConfig,
    pub(super) mutations: Mutations,
    /// The living members, this node not among them, in order of node.
    pub(super) peers: &'a [Peer],
    pub(super) store: &'a mut Store,
    pub(super) news: &'a mut Notifier,
    pub(super) rounds: &'a mut PullRounds,
    pub(super) rng: &'a mut Rng,
    /// What may be sent at this moment.
    pub(super) spare: &'a mut Spare,
    pub(super) counters: &'a mut ReplicaCounters,
    pub(super) out: &'a mut Vec<Out>,
}

impl Ctx<'_> {
    /// A living member.
    pub(super) fn peer(&self, node: NodeId) -> Option<Peer> {
        let at = self
            .peers
            .binary_search_by_key(&node, |peer| peer.actor.node);
        at.ok().map(|at| self.peers[at])
    }

    /// How much of what a node may send is in hand, in tenths.
    pub(super) fn tenths(&self) -> u32 {
        self.spare.tenths_among(self.peers.len())
    }

    /// How many tenths are missing of what a node may send: the more, the rarer it asks, and
    /// the more it asks for together.
    pub(super) fn missing_tenths(&self) -> u32 {
        10_u32.saturating_sub(self.tenths())
    }

    /// Many logs grow at once.
    pub(super) fn is_busy(&self) -> bool {
        self.news.is_busy(self.now, self.config) || self.rounds.is_mass(self.now)
    }

    /// Tells others what is due.
    pub(super) fn flush(&mut self) {
        self.news.in_rounds = self.rounds.is_mass(self.now);
        let before = self.out.len();
        self.news.flush(
            self.now,
            self.config,
            self.store,
            self.peers,
            self.rng,
            self.out,
        );
        self.counters.notifies += (self.out.len() - before) as u64;
    }

    /// Others say more of this node's name than this life of it knows.
    pub(super) fn need_epoch(&mut self) {
        let epoch = self.store.me().epoch + 1;
        self.out.push(Out::EpochNeeded(epoch));
    }
}
