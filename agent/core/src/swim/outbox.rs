//! Builds outgoing membership packets, charges them to the send budget and piggybacks rumors.

use core::net::SocketAddr;

use watchfire_wire::NodeId;
use watchfire_wire::message::swim::{MemberState, Rumor, Swim as Body, rumor_bytes};

use super::context::Ctx;
use super::dissemination::Dissemination;
use super::local::LocalMember;
use super::members::Members;
use super::members::member::State;
use crate::budget::Class;

/// The borrowed state that is needed to build and send membership packets during one call.
pub(crate) struct Outbox<'a> {
    pub(crate) ctx: Ctx<'a>,
    pub(crate) local: &'a LocalMember,
    pub(crate) members: &'a Members,
    pub(crate) dissemination: &'a mut Dissemination,
}

/// The parameters of an outgoing ping.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ping {
    pub(crate) class: Class,
    pub(crate) to: SocketAddr,
    pub(crate) target: NodeId,
    pub(crate) seq: u32,
    /// Whether the ping carries this node's alive rumor. The target may not know this node yet, and
    /// it does not answer unknown senders.
    pub(crate) includes_alive_rumor: bool,
}

impl Outbox<'_> {
    /// Sends `body` with `rumors`, followed by as many queued rumors as fit. Returns `false` and
    /// sends nothing if the send budget does not allow a datagram of `class`.
    pub(crate) fn send_with_rumors(
        &mut self,
        class: Class,
        to: SocketAddr,
        body: Body,
        mut rumors: Vec<Rumor>,
    ) -> bool {
        let shared = &mut *self.ctx.shared;
        if !shared.allowance.try_spend(class) {
            shared.counters.withheld += 1;
            return false;
        }
        let taken: usize = rumors.iter().map(rumor_bytes).sum();
        let left = shared.rumor_capacity_bytes().saturating_sub(taken);
        let living = self.members.living_count();
        self.dissemination
            .append_rumors(left, &shared.config, living, &mut rumors);
        self.ctx.send(class, to, body, rumors);
        true
    }

    /// Sends `body` without piggybacked rumors, if the send budget allows a datagram of `class`.
    pub(crate) fn send_without_rumors(&mut self, class: Class, to: SocketAddr, body: Body) {
        let shared = &mut *self.ctx.shared;
        if !shared.allowance.try_spend(class) {
            shared.counters.withheld += 1;
            return;
        }
        self.ctx.send(class, to, body, Vec::new());
    }

    /// Sends `rumor` to `to` in its own datagram, if the send budget allows a datagram of `class`.
    pub(crate) fn send_rumor(&mut self, class: Class, to: SocketAddr, rumor: Rumor) {
        let shared = &mut *self.ctx.shared;
        if shared.allowance.try_spend(class) {
            shared.counters.pushes += 1;
            self.ctx.send(class, to, Body::Gossip, vec![rumor]);
        } else {
            shared.counters.pushes_withheld += 1;
        }
    }

    /// Sends `ping`, and returns `false` if the send budget does not allow it. If the target is
    /// dead or publicly suspected, the ping's first rumor notifies it of that (Lifeguard's buddy
    /// system).
    pub(crate) fn send_ping(&mut self, ping: Ping) -> bool {
        let by = self.local.node();
        let is_local = self.members.suspicions.is_local(ping.target);
        let state_rumor = self.members.get(ping.target).and_then(|member| {
            let claimed = match member.state {
                State::Suspect if !is_local => MemberState::Suspect { by },
                State::Dead => MemberState::Dead { by },
                State::Suspect | State::Alive | State::Left => return None,
            };
            Some(member.build_rumor(claimed))
        });
        let alive_rumor = ping.includes_alive_rumor.then(|| self.local.alive_rumor());
        let first = state_rumor.into_iter().chain(alive_rumor).collect();
        let body = Body::Ping {
            seq: ping.seq,
            to: ping.target,
            digest: self.local.digest,
            view: self.members.view_digests().digest(),
        };
        let sent = self.send_with_rumors(ping.class, ping.to, body, first);
        self.ctx.shared.counters.pings += u64::from(sent);
        sent
    }

    /// Pings the dead member `node` to detect whether it has returned. The ping carries the rumor
    /// of its death, so that it can refute the rumor.
    pub(crate) fn ping_dead_member(&mut self, node: NodeId) {
        if self.members.get(node).is_some() {
            self.ctx.shared.counters.dead_retries += 1;
            self.ping_to_refute(node);
        }
    }

    /// Pings the suspected or dead member `node` outside of a round, so that it can refute its
    /// state.
    pub(crate) fn ping_to_refute(&mut self, node: NodeId) {
        if let Some(member) = self.members.get(node) {
            let to = member.addr;
            let seq = self.ctx.shared.next_ping_seq();
            self.send_ping(Ping {
                class: Class::Retry,
                to,
                target: node,
                seq,
                includes_alive_rumor: true,
            });
        }
    }
}
