//! What a node's parts have to say to other members, put into datagrams and frames.

use core::net::SocketAddr;
use std::collections::VecDeque;

use watchfire_wire::message::Body;
use watchfire_wire::message::replica::Replica;
use watchfire_wire::message::swim::Rumor;
use watchfire_wire::{Actor, NodeId, Time};

use super::transport::{Datagram, SealedTransport};
use crate::budget::Class;
use crate::io::Output;
use crate::limits;
use crate::ownership::Ownership;
use crate::query::PopQueries;
use crate::replica::{Frame, Replicator};
use crate::rng::Rng;
use crate::swim::Membership;

/// The way out at one moment: it knows who sends and where members listen, and changes
/// nothing but what is left to be sent.
pub(super) struct Courier<'a> {
    pub(super) now: Time,
    pub(super) me: Actor,
    pub(super) swim: &'a Membership,
    pub(super) transport: &'a mut SealedTransport,
    pub(super) out: &'a mut VecDeque<Output>,
}

impl Courier<'_> {
    /// Sends a datagram, if what its class may send is not used up.
    pub(super) fn send(&mut self, class: Class, to: SocketAddr, body: Body, rumors: Vec<Rumor>) {
        let datagram = Datagram {
            from: self.me,
            to,
            class,
            body,
            rumors,
        };
        self.transport
            .send(self.now, datagram, usize::MAX, self.out);
    }

    /// Questions and answers for second opinions: the first at once, what comes before `open_at`
    /// together.
    pub(super) fn opinions(&mut self, ownership: &mut Ownership, open_at: &mut Time) {
        if self.now < *open_at || !ownership.has_questions() {
            return;
        }
        let spare = self.transport.spare(self.now);
        let missing = 10_u32.saturating_sub(spare.tenths());
        *open_at = self.now + limits::QUESTION_GAP * (1 + 2 * missing);
        if !spare.has(Class::Opinion) {
            return;
        }
        let most = limits::questions_per_datagram(self.transport.datagram_bytes);
        for (peer, questions) in ownership.take_questions() {
            for questions in questions.chunks(most).map(<[_]>::to_vec) {
                self.tell(peer, Class::Opinion, Replica::Ask { questions });
            }
        }
        for (asker, opinions) in ownership.take_answers() {
            for opinions in opinions.chunks(most).map(<[_]>::to_vec) {
                self.tell(asker.node, Class::Opinion, Replica::Opinion { opinions });
            }
        }
    }

    /// What waits of queries, and to the shell those that are over.
    pub(super) fn queries(&mut self, queries: &mut PopQueries) {
        for (asker, query, check, summary) in queries.take_answers() {
            self.tell(
                asker.node,
                Class::Opinion,
                Replica::QueryResponse {
                    query,
                    check,
                    summary,
                },
            );
        }
        if let Some((node, question)) = queries.take_question(self.now) {
            self.tell(node, Class::Opinion, Replica::Query { question });
        }
        for (query, said) in queries.take_over(self.now) {
            self.out.push_back(Output::Queried { query, said });
        }
    }

    /// How this node's probes fare, to so many members.
    pub(super) fn failure_share(
        &mut self,
        ownership: &mut Ownership,
        members: usize,
        rng: &mut Rng,
    ) {
        let Some(failure_share) = ownership.take_failures() else {
            return;
        };
        let living = self.swim.living_ids();
        let first = rng.below(living.len().max(1));
        for &node in living
            .iter()
            .cycle()
            .skip(first)
            .take(members.min(living.len()))
        {
            self.tell(node, Class::Opinion, Replica::Failures { failure_share });
        }
    }

    /// Questions and answers about who configures what.
    pub(super) fn holdings(&mut self, ownership: &mut Ownership) {
        for (node, body) in ownership.holdings_mut().take_out() {
            self.tell(node, Class::Pull, body);
        }
    }

    /// Frames of bulk answers, as fast as the budget allows.
    pub(super) fn frames(&mut self, replicator: &mut Replicator) {
        while replicator.has_frames() && self.transport.budget.grant_bulk(self.now) {
            let Some(Frame { conn, body, last }) = replicator.next_frame() else {
                return;
            };
            if let Some(bytes) = self.transport.seal_bulk(self.now, self.me, body) {
                self.out.push_back(Output::BulkSend { conn, bytes });
            }
            if last {
                self.out.push_back(Output::BulkClose { conn });
            }
        }
    }

    /// Sends to a member, if it lives.
    fn tell(&mut self, node: NodeId, class: Class, body: Replica) {
        if let Some(member) = self.swim.member(node).filter(|it| it.state.is_living()) {
            self.send(class, member.addr, Body::Replica(body), Vec::new());
        }
    }
}
