//! Suspends replication from actors that have written implausible slots. A suspension is temporary,
//! because data that is implausible at first may become plausible later.

use core::time::Duration;
use std::collections::BTreeMap;

use watchfire_wire::message::replica::{Claim, Cover};
use watchfire_wire::timing::Backoff;
use watchfire_wire::{Actor, NodeId, Time};

use crate::limits::{
    SUSPENDED_AUTHORS, SUSPENDED_AUTHORS_PER_PULL, SUSPENSION_MAX, SUSPENSION_MIN,
};

/// Tracks the actors whose logs this node temporarily does not request.
#[derive(Clone, Debug, Default)]
pub(super) struct Suspensions {
    until: BTreeMap<Actor, Suspension>,
    /// The current time, which determines whether a suspension has ended.
    pub(super) now: Time,
}

/// The end and duration of an actor's suspension, and the last sequence number (`hi`) of the
/// rejected delta.
#[derive(Clone, Copy, Debug)]
struct Suspension {
    until: Time,
    wait: Duration,
    hi: u64,
}

impl Suspensions {
    /// Returns whether replication from `actor` is currently suspended.
    pub(super) fn is_suspended(&self, actor: Actor) -> bool {
        let row = self.until.get(&actor);
        row.is_some_and(|row| row.until > self.now)
    }

    /// Returns whether `actor` has a recorded suspension, even one that has ended.
    pub(super) fn was_suspended(&self, actor: Actor) -> bool {
        self.until.contains_key(&actor)
    }

    /// Suspends `actor` because its delta up to sequence number `hi` was implausible. The duration
    /// doubles with each suspension, up to [`SUSPENSION_MAX`]. Returns `true` for the actor's first
    /// suspension.
    pub(super) fn suspend(&mut self, now: Time, actor: Actor, hi: u64) -> bool {
        let all = &mut self.until;
        let known = all.get(&actor).map(|row| row.wait);
        if known.is_none()
            && all.len() >= SUSPENDED_AUTHORS
            && let Some((&soonest, _)) = all.iter().min_by_key(|(_, row)| row.until)
        {
            all.remove(&soonest);
        }
        let wait = Backoff::new(SUSPENSION_MIN, SUSPENSION_MAX).after(known.unwrap_or_default());
        let until = now + wait;
        all.insert(actor, Suspension { until, wait, hi });
        known.is_none()
    }

    /// Removes the suspensions of all actors of `node`.
    pub(super) fn remove_node(&mut self, node: NodeId) {
        self.until.retain(|actor, _| actor.node != node);
    }

    /// Returns the number of version vector entries to reserve in a pull for suspended actors.
    pub(super) fn reserved_claim_count(&self) -> usize {
        self.until.len().min(SUSPENDED_AUTHORS_PER_PULL)
    }

    /// Adds a version vector entry to `claims` for each suspended actor in `cover`, up to
    /// [`SUSPENDED_AUTHORS_PER_PULL`]. Each entry reports the rejected delta as received, so that
    /// the peer does not send it again.
    pub(super) fn add_claims_for_suspended(&self, claims: &mut Vec<Claim>, cover: Cover) {
        if cover.first > cover.last {
            return;
        }
        let all = self.until.range(cover.first..=cover.last);
        let aside = all.filter(|(_, row)| row.until > self.now);
        for (&actor, row) in aside.take(self.reserved_claim_count()) {
            let claim = Claim {
                actor,
                seq: row.hi,
                // At equal claims, a peer sends its copy only if its digest is greater.
                digest: u64::MAX,
            };
            match claims.binary_search_by_key(&actor, |claim| claim.actor) {
                Ok(at) => claims[at] = claim,
                Err(at) => claims.insert(at, claim),
            }
        }
    }
}
