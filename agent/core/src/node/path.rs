//! Gives the driver what it needs to judge this node's own path to the origins, and receives the
//! other members' evidence about theirs.

use core::net::SocketAddr;

use rkyv::rancor::Failure;
use watchfire_wire::message::evidence::{
    ArchivedEvidencePacket, EvidencePacket, PROTOCOL_EVIDENCE, PathEvidence,
};
use watchfire_wire::message::replica::FailureShare;
use watchfire_wire::{Actor, CheckId, Time};

use super::Node;
use crate::mutations::Mutations;
use crate::ownership::PathStatus;

impl Node {
    /// Returns what the scheduled probes show about this node's path, for IPv4 and for IPv6.
    pub fn path_status(&mut self, now: Time) -> [PathStatus; 2] {
        let mut status = [PathStatus::default(); 2];
        self.with_ownership(now, |ownership, ctx| status = ownership.path_status(ctx));
        status
    }

    /// Draws at most `networks` networks of the address `family` (0 for IPv4, 1 for IPv6) at random.
    /// Returns, for each, at most `each` checks that are Up and that this node could probe.
    pub fn sample_up_checks(
        &mut self,
        family: usize,
        networks: usize,
        each: usize,
    ) -> Vec<Vec<CheckId>> {
        let seed = self.rng.next_u64();
        (self.ownership.checks()).sample_up_checks(family, networks, each, seed)
    }

    /// Returns whether [`sample_up_checks`](Self::sample_up_checks) would find a check of `family`.
    #[must_use]
    pub fn has_up_checks(&self, family: usize) -> bool {
        !self
            .ownership
            .checks()
            .sample_up_checks(family, 1, 1, 0)
            .is_empty()
    }

    /// Asks the owner of `check` to probe it once. If that probe passes,
    /// [`last_pass_vote`](Self::last_pass_vote) advances. The request leaves with the next input.
    pub fn ask_whether_peer_reaches(&mut self, now: Time, check: CheckId) {
        self.with_ownership(now, |ownership, ctx| {
            ownership.request_single_vote(ctx, check)
        });
    }

    /// Returns when another member last voted that an origin passes.
    #[must_use]
    pub const fn last_pass_vote(&self) -> Time {
        self.ownership.last_pass_vote()
    }

    /// Returns the seeded bugs that are enabled on this node.
    #[must_use]
    pub const fn mutations(&self) -> Mutations {
        self.config.mutations
    }

    /// Handles a datagram whose header has the version [`PROTOCOL_EVIDENCE`].
    pub(super) fn handle_evidence_datagram(
        &mut self,
        now: Time,
        from: SocketAddr,
        bytes: &mut [u8],
    ) {
        let access: fn(&[u8]) -> Result<&ArchivedEvidencePacket, _> = EvidencePacket::access;
        let kind = (PROTOCOL_EVIDENCE, access);
        let opened = (self.transport).open_datagram_as(now, (from, bytes), kind, &mut self.out);
        let Some(packet) = opened else { return };
        let sender = Actor::from(&packet.from);
        if self.accept_member_packet(sender, from)
            && let Ok(families) = rkyv::deserialize::<[PathEvidence; 2], Failure>(&packet.families)
            && let Ok(counts) = rkyv::deserialize::<[FailureShare; 2], Failure>(&packet.counts)
        {
            self.ownership.on_evidence(now, sender.node, families);
            self.with_ownership(now, |ownership, ctx| {
                ownership.on_failure_counts(ctx, sender.node, counts);
            });
        }
    }
}
