//! Records the names that two running agents use, so that the operator can be notified.
//!
//! The records do not affect the protocol. A join request from a new address proves no conflict,
//! because the member may have moved. It counts only once the member has sent a later packet.

use core::net::SocketAddr;
use core::time::Duration;

use watchfire_wire::{NodeId, Time};

use crate::swim::limits::{DUPLICATE_NAME_MEMORY, DUPLICATE_NAMES};

/// A name that two running agents use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DuplicateName {
    /// The ID of the name.
    pub node: NodeId,
    /// The address of the member that has the name, which can be this node.
    pub addr: SocketAddr,
    /// The address of the other agent.
    pub other_addr: SocketAddr,
}

#[derive(Clone, Copy, Debug)]
struct Claim {
    name: DuplicateName,
    first_seen: Time,
    last_seen: Time,
    /// Whether both agents are known to have run at the same time.
    is_confirmed: bool,
}

impl Claim {
    fn is_recent(&self, now: Time) -> bool {
        now.saturating_duration_since(self.last_seen) < DUPLICATE_NAME_MEMORY
    }
}

/// The recent claims to names that are in use, least recently seen first.
#[derive(Clone, Debug, Default)]
pub(crate) struct Duplicates(Vec<Claim>);

impl Duplicates {
    /// Records that an agent at `other_addr` uses the name of the member `node` at `addr`.
    /// `is_confirmed` specifies whether that member is known to be running.
    pub(crate) fn record_claim(
        &mut self,
        now: Time,
        (node, addr): (NodeId, SocketAddr),
        other_addr: SocketAddr,
        is_confirmed: bool,
    ) {
        let name = DuplicateName {
            node,
            addr,
            other_addr,
        };
        self.0.retain(|claim| claim.is_recent(now));
        let index = self.0.iter().position(|claim| claim.name == name);
        let earlier = index.map(|index| self.0.remove(index));
        if self.0.len() >= DUPLICATE_NAMES {
            self.0.remove(0);
        }
        self.0.push(Claim {
            name,
            first_seen: earlier.map_or(now, |claim| claim.first_seen),
            last_seen: now,
            is_confirmed: is_confirmed || earlier.is_some_and(|claim| claim.is_confirmed),
        });
    }

    /// Records a packet from the member `node` at `addr`. A packet that arrives within `margin` of
    /// a claim confirms nothing, because it may have been sent before the claim.
    pub(crate) fn confirm_claims(
        &mut self,
        now: Time,
        member: (NodeId, SocketAddr),
        margin: Duration,
    ) {
        for claim in &mut self.0 {
            claim.is_confirmed |= (claim.name.node, claim.name.addr) == member
                && now.saturating_duration_since(claim.first_seen) > margin;
        }
    }

    /// Returns the confirmed claims that have not expired.
    pub(crate) fn list_confirmed(&self, now: Time) -> impl Iterator<Item = DuplicateName> {
        let claims = self.0.iter();
        claims
            .filter(move |claim| claim.is_confirmed && claim.is_recent(now))
            .map(|claim| claim.name)
    }
}
