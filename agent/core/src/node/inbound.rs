//! Dispatches authenticated incoming messages to the node's components.

use core::net::SocketAddr;

use rkyv::rancor::Failure;
use watchfire_wire::message::batch::BatchPacket;
use watchfire_wire::message::replica::{ArchivedReplica, Opinion, ProbeRequest, ProbeSummary};
use watchfire_wire::message::{ArchivedBody, ArchivedPacket};
use watchfire_wire::{Actor, CheckId, ProbePurpose, Time};

use super::Node;
use super::evict::extract_own_evictions;
use crate::io::{BulkEvent, ConnId, Output};
use crate::limits;
use crate::ownership::Ownership;
use crate::replica::Peer;

impl Node {
    /// Dispatches an authenticated `packet` that arrived from `from` in a datagram of
    /// `received_bytes` bytes.
    pub(super) fn dispatch_datagram(
        &mut self,
        now: Time,
        from: SocketAddr,
        packet: &ArchivedPacket,
        received_bytes: usize,
    ) {
        let sender = Actor::from(&packet.from);
        if self
            .evictions
            .is_sender_blocked(sender.node, from, &self.swim)
        {
            self.counters.evicted += 1;
            let (me, sender) = (self.own.actor, (sender.node, from));
            if let Some((notice, is_known_addr)) =
                self.evictions
                    .build_eviction_notice(now, me, sender, &self.overrides)
            {
                // To prevent amplification, a reply to an unknown address must not exceed the
                // request.
                let most = if is_known_addr {
                    usize::MAX
                } else {
                    received_bytes
                };
                self.transport
                    .send_datagram(now, notice, most, &mut self.out);
            }
            return;
        }
        // Require the member's own address, so that a replay from elsewhere is not trusted.
        let peer = self.find_live_peer(sender).filter(|peer| peer.addr == from);
        if peer.is_some() {
            self.transport.gate.confirm_sender_addr(from);
        }
        if sender == self.own.actor {
            return;
        }
        let (rumors, out) = (packet.rumors.as_slice(), &mut self.swim_out);
        match (&packet.body, peer) {
            (ArchivedBody::Swim(body), _) => self
                .swim
                .handle_message(now, from, sender, body, rumors, out),
            (ArchivedBody::Overrides(body), Some(peer)) => {
                self.overrides
                    .handle_message(now, peer, body.get(), &mut self.out);
                self.swim.handle_rumors(now, from, sender, rumors, out);
            }
            (ArchivedBody::Replica(body), Some(peer)) => {
                self.swim.handle_rumors(now, from, sender, rumors, out);
                self.dispatch_replica_message(now, peer, body.get());
            }
            (ArchivedBody::Overrides(body), None) => {
                for eviction in extract_own_evictions(&self.own.profile.name, body.get()) {
                    self.overrides
                        .on_own_eviction_received(now, &eviction, &mut self.out);
                }
                self.counters.non_member_messages += 1;
            }
            (ArchivedBody::Replica(_), None) => self.counters.non_member_messages += 1,
        }
    }

    /// Dispatches a replication message from the live member `peer` to ownership, queries, holdings
    /// or the replicator.
    fn dispatch_replica_message(&mut self, now: Time, peer: Peer, body: &ArchivedReplica) {
        let node = peer.actor.node;
        match body {
            ArchivedReplica::SecondOpinionRequest { questions } => {
                let questions = rkyv::deserialize::<Vec<ProbeRequest>, Failure>(questions);
                self.with_ownership(now, |ownership, ctx| {
                    for question in questions.unwrap_or_default() {
                        ownership.on_vote_request(ctx, peer.actor, question);
                    }
                });
            }
            ArchivedReplica::Opinion { opinions } => {
                let opinions = rkyv::deserialize::<Vec<Opinion>, Failure>(opinions);
                self.with_ownership(now, |ownership, ctx| {
                    for opinion in opinions.unwrap_or_default() {
                        ownership.on_vote_received(ctx, node, opinion);
                    }
                });
            }
            ArchivedReplica::Query { question } => {
                if let Ok(question) = rkyv::deserialize::<ProbeRequest, Failure>(question) {
                    let check = question.check;
                    let able = self.prober_healthy && self.ownership.checks().can_probe(check);
                    if let Some(id) = self
                        .queries
                        .on_request_received(now, peer.actor, question, able)
                    {
                        let tag = ProbePurpose::Query.tag(id);
                        self.out.push_back(Output::ProbeOnce { check, tag });
                    }
                }
            }
            ArchivedReplica::QueryResponse {
                query,
                check,
                summary,
            } => {
                let check = rkyv::deserialize::<CheckId, Failure>(check);
                let summary = rkyv::deserialize::<ProbeSummary, Failure>(summary);
                if let (Ok(check), Ok(summary)) = (check, summary) {
                    self.queries
                        .on_reply_received(node, query.to_native(), check, summary);
                }
            }
            ArchivedReplica::SetAsk { set, from, sums } => {
                let most = limits::prefixes_per_part(self.config.datagram_bytes);
                let sums: Vec<u64> = sums.iter().map(|sum| sum.to_native()).collect();
                let (set, from) = (set.to_native(), from.to_native());
                let holdings = self.ownership.holdings_mut();
                holdings.on_set_request(now, node, set, from, &sums, most);
            }
            ArchivedReplica::SetPart {
                set,
                from,
                last,
                differ,
                prefixes,
            } => {
                let prefixes: Vec<u64> = prefixes.iter().map(|prefix| prefix.to_native()).collect();
                let (set, from) = (set.to_native(), from.to_native());
                let (last, differ) = (last.to_native(), differ.to_native());
                let holdings = self.ownership.holdings_mut();
                holdings.on_set_reply(now, set, from, last, differ, &prefixes);
                self.with_ownership(now, Ownership::apply_holdings_changes);
            }
            body => self
                .replicator
                .handle_datagram(now, peer, body, &mut self.replica_out),
        }
    }

    /// Handles a datagram of the type [`PacketType::Batch`].
    pub(super) fn handle_batch_datagram(&mut self, now: Time, from: SocketAddr, bytes: &mut [u8]) {
        let opened = self
            .transport
            .open_datagram::<BatchPacket>(now, from, bytes, &mut self.out);
        if let Some(archived) = opened
            && self.accept_member_packet(Actor::from(&archived.from), from)
            && let Ok(packet) = rkyv::deserialize::<BatchPacket, Failure>(archived)
        {
            (self.swim).handle_broadcast_digests(now, &packet.digests, &mut self.swim_out);
            (self.replicator).handle_batch(now, packet, &mut self.replica_out);
        }
    }

    /// Handles a frame that arrived on the TCP connection `conn`, or the closing of that
    /// connection.
    pub(super) fn handle_bulk_event(&mut self, now: Time, conn: ConnId, event: BulkEvent<'_>) {
        let bytes = match event {
            BulkEvent::Frame(bytes) => bytes,
            BulkEvent::Closed => {
                self.replicator
                    .on_bulk_stream_closed(now, conn, &mut self.replica_out);
                return;
            }
        };
        let Some(packet) = self.transport.open_bulk_frame(now, bytes, &mut self.out) else {
            self.replicator
                .reject_bulk_stream(conn, &mut self.replica_out);
            return;
        };
        let sender = Actor::from(&packet.from);
        match (&packet.body, self.find_live_peer(sender)) {
            (ArchivedBody::Replica(body), Some(peer)) => {
                self.replicator.handle_bulk_message(
                    now,
                    conn,
                    peer,
                    body.get(),
                    &mut self.replica_out,
                );
            }
            _ => {
                self.counters.non_member_messages += 1;
                self.replicator
                    .reject_bulk_stream(conn, &mut self.replica_out);
            }
        }
    }

    /// Returns the member and its advertised address if `actor` is the current instance of a live
    /// member. Replies are sent only to that address.
    pub(super) fn find_live_peer(&self, actor: Actor) -> Option<Peer> {
        let member = self.swim.member(actor.node)?;
        (member.actor == actor && member.state.is_living()).then_some(Peer {
            actor,
            addr: member.addr,
        })
    }
}
