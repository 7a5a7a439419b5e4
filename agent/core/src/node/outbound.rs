//! Sends the messages that a node's components have queued, as datagrams and TCP frames.

use core::net::SocketAddr;
use core::time::Duration;
use std::collections::VecDeque;

use watchfire_wire::message::evidence::EvidencePacket;
use watchfire_wire::message::replica::Replica;
use watchfire_wire::message::swim::Rumor;
use watchfire_wire::message::{Body, Packet};
use watchfire_wire::{Actor, NodeId, Time};

use super::transport::{Datagram, SealedTransport};
use crate::budget::Class;
use crate::io::{Action, Output};
use crate::limits;
use crate::ownership::Ownership;
use crate::query::PopQueries;
use crate::replica::{Frame, Replicator};
use crate::rng::Rng;
use crate::swim::Membership;

/// The pause after each datagram with vote requests, per used tenth of the send budget. From half of
/// the budget on, requests and their votes take at most half of its rate. The requests of a mass
/// failure then share datagrams, and its verdicts can still be replicated.
const REQUEST_PAUSE: Duration = Duration::from_millis(1_000 / limits::DATAGRAMS_PER_SECOND);

/// The longest pause between two batches of vote requests, which a round must outlast.
const REQUEST_PAUSE_MAX: Duration = Duration::from_secs(1);

/// The earliest times for the next second-opinion messages.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct VotePace {
    pub(super) open_at: Time,
    requests_at: Time,
}

/// Sends queued messages on behalf of the node. It borrows the membership list to look up
/// addresses, and modifies only the transport and the outgoing queues.
pub(super) struct MessageSender<'a> {
    pub(super) now: Time,
    pub(super) me: Actor,
    pub(super) swim: &'a Membership,
    pub(super) transport: &'a mut SealedTransport,
    pub(super) out: &'a mut VecDeque<Output>,
}

impl MessageSender<'_> {
    /// Sends `body` and `rumors` in a datagram, unless the send budget for `class` is exhausted.
    pub(super) fn send_datagram(
        &mut self,
        class: Class,
        to: SocketAddr,
        body: Body,
        rumors: Vec<Rumor>,
    ) {
        let from = self.me;
        let packet = Packet { from, body, rumors };
        let datagram = Datagram { to, class, packet };
        self.transport
            .send_datagram(self.now, datagram, usize::MAX, self.out);
    }

    /// Sends the queued second-opinion votes and requests, as far as `pace` allows.
    pub(super) fn send_second_opinions(&mut self, ownership: &mut Ownership, pace: &mut VotePace) {
        if self.now < pace.open_at || !ownership.has_vote_messages() {
            return;
        }
        let spare = self.transport.remaining_budget(self.now);
        let missing = 10_u32.saturating_sub(spare.fill_tenths());
        pace.open_at = self.now + limits::VOTE_REQUEST_GAP * (1 + 2 * missing);
        if !spare.allows(Class::Opinion) {
            return;
        }
        let most = limits::questions_per_datagram(self.transport.datagram_bytes);
        for (requester, opinions) in ownership.take_vote_replies() {
            for opinions in opinions.chunks(most).map(<[_]>::to_vec) {
                self.send_to_live_member(
                    requester.node,
                    Class::Opinion,
                    Replica::Opinion { opinions },
                );
            }
        }
        if self.now < pace.requests_at {
            return;
        }
        let mut datagrams = 0;
        for (peer, questions) in ownership.take_vote_requests() {
            for questions in questions.chunks(most).map(<[_]>::to_vec) {
                self.send_to_live_member(
                    peer,
                    Class::Opinion,
                    Replica::SecondOpinionRequest { questions },
                );
                datagrams += 1;
            }
        }
        let pause = REQUEST_PAUSE * datagrams * missing.saturating_sub(1).min(4);
        pace.requests_at = self.now + pause.min(REQUEST_PAUSE_MAX);
    }

    /// Sends the queued requests and replies of POP-wide queries, and outputs the results of
    /// finished queries.
    pub(super) fn flush_pop_queries(&mut self, queries: &mut PopQueries) {
        for (requester, query, check, summary) in queries.take_pending_replies() {
            self.send_to_live_member(
                requester.node,
                Class::Opinion,
                Replica::QueryResponse {
                    query,
                    check,
                    summary,
                },
            );
        }
        if let Some((node, question)) = queries.take_due_request(self.now) {
            self.send_to_live_member(node, Class::Opinion, Replica::Query { question });
        }
        for (query, results) in queries.take_finished(self.now) {
            self.out
                .push_back(Action::Queried { query, results }.into());
        }
    }

    /// If a report is due, sends this node's share of failing probes to up to `members` live
    /// members, starting at a random one.
    pub(super) fn send_failure_share(
        &mut self,
        ownership: &mut Ownership,
        members: usize,
        rng: &mut Rng,
    ) {
        let Some(failure_share) = ownership.take_failure_counts() else {
            return;
        };
        let evidence = EvidencePacket::new(self.me, failure_share);
        let living = self.swim.living_ids();
        let first = rng.random_below(living.len().max(1));
        for &node in living
            .iter()
            .cycle()
            .skip(first)
            .take(members.min(living.len()))
        {
            if let Some(member) = self.swim.member(node) {
                let (class, to) = (Class::Opinion, member.addr);
                (self.transport).send_packet(self.now, class, to, &evidence, self.out);
            }
        }
    }

    /// Sends the queued requests and replies about members' sets of configured checks.
    pub(super) fn send_holdings_messages(&mut self, ownership: &mut Ownership) {
        for (node, body) in ownership.holdings_mut().take_outgoing_messages() {
            self.send_to_live_member(node, Class::Pull, body);
        }
    }

    /// Sends the queued frames of replication replies over TCP, as far as the bandwidth limit
    /// allows.
    pub(super) fn send_bulk_frames(&mut self, replicator: &mut Replicator) {
        let streams = &mut replicator.server.streams;
        while streams.has_frames() && self.transport.budget.try_grant_bulk_frame(self.now) {
            let Some(Frame { conn, body, last }) = streams.next_frame() else {
                return;
            };
            if let Some(bytes) = self.transport.seal_bulk_frame(self.now, self.me, body) {
                self.out.push_back(Action::BulkSend { conn, bytes }.into());
            }
            if last {
                self.out.push_back(Action::BulkClose { conn }.into());
            }
        }
    }

    /// Sends `body` to `node` in a datagram, if `node` is a live member.
    fn send_to_live_member(&mut self, node: NodeId, class: Class, body: Replica) {
        if let Some(member) = self.swim.member(node).filter(|it| it.state.is_living()) {
            self.send_datagram(class, member.addr, Body::Replica(body), Vec::new());
        }
    }
}
