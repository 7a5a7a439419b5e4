//! Finds the members whose verdicts cannot reach this node although they answer its pings.

use core::net::SocketAddr;
use core::time::Duration;
use std::collections::BTreeMap;

use watchfire_wire::{CheckId, NodeId, Time};

use super::Node;
use crate::limits::{TRANSFER_OVERLOAD_FACTOR, TRANSFER_TIMEOUT};
use crate::swim::State;

/// The time between two reviews. They need no timer, because every ping round is an input.
const REVIEW_INTERVAL: Duration = Duration::from_millis(150);

/// The most that one review adds to a wait. A longer gap was a pause of this process.
const REVIEW_GAP_MAX: Duration = Duration::from_secs(2);

/// The time in which a packet from a member's advertised address cancels one from another address.
const SOURCE_GRACE: Duration = Duration::from_secs(1);

/// The time for which equal digests of two peers show that replication works between them.
const AGREEMENT_MEMORY: Duration = Duration::from_secs(30);

/// A lasting fault of the gossip between this node and the POP that pings do not reveal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GossipFault {
    /// The kind of fault.
    pub kind: GossipFaultKind,
    /// The member whose verdicts are missing, if the fault concerns only one.
    pub author: Option<NodeId>,
    /// The member that fails to answer, if one is known.
    pub peer: Option<NodeId>,
    /// The address that fails to answer, or the unexpected address from which a reply came.
    pub addr: SocketAddr,
    /// The start of the fault.
    pub since: Time,
}

/// The kind of a [`GossipFault`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GossipFaultKind {
    /// A member has newer verdicts, and TCP connections to the peer that offers them get no reply.
    TransferStalled,
    /// A member has newer verdicts, and the requests for them get no reply over UDP.
    RequestUnanswered,
    /// A member answers from another address than it advertises, so this node ignores its verdicts.
    WrongSource,
    /// The members answer this node's pings, but none of its requests.
    Ignored,
    /// A seed answers this node's join requests, but does not admit it.
    JoinUnfinished,
    /// The replies to this node's join requests come from an address that is not a seed.
    JoinFromWrongSource,
}

impl Node {
    /// Returns the lasting faults of this node's gossip.
    #[must_use]
    pub fn gossip_faults(&self, now: Time) -> Vec<GossipFault> {
        let fault = |kind, addr, since| GossipFault {
            kind,
            author: None,
            peer: None,
            addr,
            since,
        };
        let mut faults = Vec::new();
        if let Some(reply) = self.swim.unfinished_join(now)
            && now.saturating_duration_since(reply.since) >= TRANSFER_TIMEOUT
        {
            let kind = match reply.is_from_seed {
                true => GossipFaultKind::JoinUnfinished,
                false => GossipFaultKind::JoinFromWrongSource,
            };
            faults.push(fault(kind, reply.from, reply.since));
        }
        for (actor, addr, since) in self.swim.wrong_sources() {
            if now.saturating_duration_since(since) >= SOURCE_GRACE {
                faults.push(GossipFault {
                    author: Some(actor.node),
                    peer: Some(actor.node),
                    ..fault(GossipFaultKind::WrongSource, addr, since)
                });
            }
        }
        // If this node ignores the replies of the last peer, that is the whole explanation.
        let explained = Vec::from_iter(faults.iter().filter_map(|fault| fault.peer));
        if let Some((since, peer)) = self.replicator.ignored_since()
            && !explained.contains(&peer.actor.node)
        {
            faults.push(GossipFault {
                peer: Some(peer.actor.node),
                ..fault(GossipFaultKind::Ignored, peer.addr, since)
            });
            return faults;
        }
        for stall in self.replicator.stalled_logs(now) {
            let kind = match stall.is_tcp {
                true => GossipFaultKind::TransferStalled,
                false => GossipFaultKind::RequestUnanswered,
            };
            let peer = (self.swim.member(stall.source)).or(self.swim.member(stall.author));
            if let Some(peer) = peer.filter(|_| !explained.contains(&stall.author)) {
                faults.push(GossipFault {
                    author: Some(stall.author),
                    peer: Some(peer.actor.node),
                    ..fault(kind, peer.addr, stall.since)
                });
            }
        }
        faults
    }

    /// Returns the number of checks that this node probes only for its own table, because their
    /// owners' verdicts do not reach it.
    #[must_use]
    pub fn private_probe_count(&self) -> usize {
        self.ownership.private_probe_count()
    }

    /// Returns whether this node probes `check` at its interval, for the POP or only for its own table.
    #[must_use]
    pub fn is_scheduled(&self, check: CheckId) -> bool {
        self.is_probing(check) || self.ownership.is_probed_privately(check)
    }

    /// Updates the members whose verdicts do not arrive, if a review is due.
    pub(super) fn review_connectivity(&mut self, now: Time) {
        let elapsed = now.saturating_duration_since(self.reviewed_at);
        if elapsed < REVIEW_INTERVAL {
            return;
        }
        self.reviewed_at = now;
        // Overload delays every transfer, and further probes would prolong it.
        let is_impaired =
            self.load.is_behind_schedule(now) || self.swim.silence_duration(now) > REVIEW_GAP_MAX;
        let divisor = match self.ownership.is_pop_overloaded(now) {
            _ if is_impaired => TRANSFER_OVERLOAD_FACTOR,
            true => 2,
            false => 1,
        };
        let swim = &self.swim;
        let is_suspect = |node| {
            swim.member(node)
                .is_some_and(|it| it.state == State::Suspect)
        };
        self.replicator
            .review_progress(now, elapsed.min(REVIEW_GAP_MAX) / divisor, is_suspect);
        let mut stalled = BTreeMap::new();
        for fault in self.gossip_faults(now) {
            let probes = self.needs_private_probes(now, fault);
            match fault.kind {
                // This node could not repair the loss of any update.
                GossipFaultKind::Ignored => {
                    stalled.extend(
                        self.swim
                            .living_ids()
                            .iter()
                            .map(|&member| (member, probes)),
                    );
                }
                _ => stalled.extend(fault.author.map(|author| (author, probes))),
            }
        }
        if stalled != *self.ownership.stalled_members() {
            self.with_ownership(now, |ownership, ctx| {
                ownership.set_stalled_members(ctx, stalled)
            });
        }
    }

    /// Returns whether `fault` justifies private probes. If no member's requests are answered, all of them
    /// would probe every check, so silence alone counts only if the other members agree with each other.
    fn needs_private_probes(&self, now: Time, fault: GossipFault) -> bool {
        let has_agreed = |at: Time| {
            at >= fault.since + TRANSFER_TIMEOUT
                && now.saturating_duration_since(at) < AGREEMENT_MEMORY
        };
        matches!(
            fault.kind,
            GossipFaultKind::TransferStalled | GossipFaultKind::WrongSource
        ) || self.swim.living_count() == 1
            || self.replicator.peers_agreed_at().is_some_and(has_agreed)
    }
}
