//! Gives the driver the state of this node's path to the origins, and receives other members' counts.

use core::net::SocketAddr;

use rkyv::rancor::Failure;
use watchfire_wire::message::evidence::EvidencePacket;
use watchfire_wire::message::replica::FailureShare;
use watchfire_wire::{Actor, CheckId, Time};

use super::Node;
use crate::mutations::Mutations;
use crate::ownership::{Clearance, Failures, PathState, Symptom, family_of};
use crate::swim::limits::ISOLATION_LINGER;

impl Node {
    /// Returns the state of this node's path to the origins, for IPv4 and for IPv6.
    #[must_use]
    pub const fn path_states(&self) -> [PathState; 2] {
        self.ownership.path_states()
    }

    /// Returns whether the path can be ruled out as the cause of a failure of `check` that ended at
    /// `since`. If no test has started since then, one starts at the next timeout. Packet loss or
    /// a network stall can explain the failure only if it `is_timeout`.
    pub fn clear_failure(&mut self, check: CheckId, since: Time, is_timeout: bool) -> Clearance {
        let symptom = if is_timeout {
            Symptom::Silence
        } else {
            Symptom::Refusal
        };
        let family = self
            .check_meta(check)
            .map_or(0, |meta| family_of(meta.network));
        match self.path_states()[family] {
            PathState::Lossy { .. } if is_timeout => Clearance::Denied,
            _ => self.clear_local_down(since, check, Failures::extend(None, since, symptom), since),
        }
    }

    /// Returns whether the path allows the `failures` of `check` to become a Down on this server, which
    /// was due at `due_at`. If that needs a test, one starts at the next timeout.
    pub fn clear_local_down(
        &mut self,
        now: Time,
        check: CheckId,
        failures: Failures,
        due_at: Time,
    ) -> Clearance {
        // A test can pass between two stalls, so the silence in gossip is the better evidence.
        let silence = self.swim.last_isolation(due_at);
        if failures.is_timeout()
            && silence.is_some_and(|(ended, _)| {
                due_at.saturating_duration_since(ended) < ISOLATION_LINGER
            })
        {
            return Clearance::Denied;
        }
        self.ownership
            .clear_local_down(now, check, failures, due_at)
    }

    /// Starts to collect the evidence that a local Down of `check` will need, without further probes.
    pub fn on_local_failure(&mut self, now: Time, check: CheckId, failures: Failures) {
        self.with_ownership(now, |ownership, ctx| {
            ownership.on_local_failure(ctx, check, failures)
        });
    }

    /// Starts the test of the path and the vote on the failing `check` at the time `at`, when the probe
    /// that can make it Down is running. Any earlier result cancels that.
    pub fn schedule_early_vote(&mut self, now: Time, check: CheckId, at: Time) {
        self.with_ownership(now, |ownership, ctx| {
            ownership.schedule_early_vote(ctx, check, at)
        });
    }

    /// Returns whether the origin of `check` has recently left requests unanswered while the path worked.
    #[must_use]
    pub fn is_known_to_hang(&self, now: Time, check: CheckId) -> bool {
        self.ownership
            .find_check(check)
            .is_some_and(|check| check.is_known_to_hang(now))
    }

    /// Returns the seeded bugs that are enabled on this node.
    #[must_use]
    pub const fn mutations(&self) -> Mutations {
        self.config.mutations
    }

    /// Handles a datagram of the type [`PacketType::Evidence`].
    pub(super) fn handle_evidence_datagram(
        &mut self,
        now: Time,
        from: SocketAddr,
        bytes: &mut [u8],
    ) {
        let opened =
            self.transport
                .open_datagram::<EvidencePacket>(now, from, bytes, &mut self.out);
        let Some(packet) = opened else { return };
        let sender = Actor::from(&packet.from);
        if self.accept_member_packet(sender, from)
            && let Ok(counts) = rkyv::deserialize::<[FailureShare; 2], Failure>(&packet.counts)
        {
            self.with_ownership(now, |ownership, ctx| {
                ownership.on_failure_counts(ctx, sender.node, counts);
            });
        }
    }
}
