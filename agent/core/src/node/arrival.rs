//! Which part of a node an authentic message is for, if it is for any.

use core::net::SocketAddr;

use rkyv::rancor::Failure;
use watchfire_wire::message::replica::{
    ArchivedReplica, FailureShare, Opinion, ProbeSummary, Question,
};
use watchfire_wire::message::{ArchivedBody, ArchivedPacket};
use watchfire_wire::{Actor, CheckId, Time};

use super::Node;
use super::evict::evictions_of;
use crate::io::{BulkEvent, ConnId, Output};
use crate::limits;
use crate::ownership::Ownership;
use crate::replica::Peer;

impl Node {
    /// An authentic datagram of so many bytes came.
    pub(super) fn datagram(
        &mut self,
        now: Time,
        from: SocketAddr,
        packet: &ArchivedPacket,
        came: usize,
    ) {
        let sender = Actor::from(&packet.from);
        if self.evictions.bars(sender.node, from, &self.swim) {
            self.counters.evicted += 1;
            let (me, sender) = (self.own.actor, (sender.node, from));
            if let Some((notice, is_home)) = self.evictions.remind(now, me, sender, &self.overrides)
            {
                // No more goes to an address that is not known than came from it.
                let most = if is_home { usize::MAX } else { came };
                self.transport.send(now, notice, most, &mut self.out);
            }
            return;
        }
        // A captured datagram that somebody sends again from elsewhere is none of the member's.
        let peer = self.living_peer(sender).filter(|peer| peer.addr == from);
        if peer.is_some() {
            self.transport.gate.at_home(from);
        }
        if sender == self.own.actor {
            return;
        }
        let (rumors, out) = (packet.rumors.as_slice(), &mut self.swim_out);
        match (&packet.body, peer) {
            (ArchivedBody::Swim(body), _) => self.swim.handle(now, from, sender, body, rumors, out),
            (ArchivedBody::Overrides(body), Some(peer)) => {
                self.overrides.handle(now, peer, body.get(), &mut self.out);
                self.swim.hear(now, from, sender, rumors, out);
            }
            (ArchivedBody::Replica(body), Some(peer)) => {
                self.swim.hear(now, from, sender, rumors, out);
                self.take_in(now, peer, body.get());
            }
            (ArchivedBody::Overrides(body), None) => {
                for eviction in evictions_of(&self.own.profile.name, body.get()) {
                    self.overrides.hear_own(now, &eviction, &mut self.out);
                }
                self.counters.non_member_messages += 1;
            }
            (ArchivedBody::Replica(_), None) => self.counters.non_member_messages += 1,
        }
    }

    /// A living member says something of checks.
    fn take_in(&mut self, now: Time, peer: Peer, body: &ArchivedReplica) {
        let node = peer.actor.node;
        match body {
            ArchivedReplica::Ask { questions } => {
                let questions = rkyv::deserialize::<Vec<Question>, Failure>(questions);
                self.with_ownership(now, |ownership, ctx| {
                    for question in questions.unwrap_or_default() {
                        ownership.asked(ctx, peer.actor, question);
                    }
                });
            }
            ArchivedReplica::Opinion { opinions } => {
                let opinions = rkyv::deserialize::<Vec<Opinion>, Failure>(opinions);
                self.with_ownership(now, |ownership, ctx| {
                    for opinion in opinions.unwrap_or_default() {
                        ownership.opinion(ctx, node, opinion);
                    }
                });
            }
            ArchivedReplica::Query { question } => {
                if let Ok(question) = rkyv::deserialize::<Question, Failure>(question) {
                    let check = question.check;
                    let able = self.prober_healthy && self.ownership.checks().is_able(check);
                    if let Some(ask) = self.queries.asked(now, peer.actor, question, able) {
                        self.out.push_back(Output::Ask { check, ask });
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
                    self.queries.seen(node, query.to_native(), check, summary);
                }
            }
            ArchivedReplica::Failures { failure_share } => {
                let failure_share = rkyv::deserialize::<[FailureShare; 2], Failure>(failure_share);
                if let Ok(failure_share) = failure_share {
                    self.with_ownership(now, |ownership, ctx| {
                        ownership.hear_failures(ctx, node, failure_share);
                    });
                }
            }
            ArchivedReplica::SetAsk { set, from, sums } => {
                let most = limits::prefixes_per_part(self.config.datagram_bytes);
                let sums: Vec<u64> = sums.iter().map(|sum| sum.to_native()).collect();
                let (set, from) = (set.to_native(), from.to_native());
                let holdings = self.ownership.holdings_mut();
                holdings.asked(now, node, set, from, &sums, most);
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
                holdings.answered(now, set, from, last, differ, &prefixes);
                self.with_ownership(now, Ownership::settle_holdings);
            }
            body => self
                .replicator
                .handle(now, peer, body, &mut self.replica_out),
        }
    }

    /// Something happened on a bulk stream.
    pub(super) fn bulk(&mut self, now: Time, conn: ConnId, event: BulkEvent<'_>) {
        let bytes = match event {
            BulkEvent::Frame(bytes) => bytes,
            BulkEvent::Closed => {
                self.replicator
                    .bulk_closed(now, conn, &mut self.replica_out);
                return;
            }
        };
        let Some(packet) = self.transport.open_bulk(now, bytes, &mut self.out) else {
            self.replicator.refuse_bulk(conn, &mut self.replica_out);
            return;
        };
        let sender = Actor::from(&packet.from);
        match (&packet.body, self.living_peer(sender)) {
            (ArchivedBody::Replica(body), Some(peer)) => {
                self.replicator
                    .handle_bulk(now, conn, peer, body.get(), &mut self.replica_out);
            }
            _ => {
                self.counters.non_member_messages += 1;
                self.replicator.refuse_bulk(conn, &mut self.replica_out);
            }
        }
    }

    /// A living member in its present life, and where it listens. Answers go
    /// there and nowhere else.
    pub(super) fn living_peer(&self, actor: Actor) -> Option<Peer> {
        let member = self.swim.member(actor.node)?;
        (member.actor == actor && member.state.is_living()).then_some(Peer {
            actor,
            addr: member.addr,
        })
    }
}
