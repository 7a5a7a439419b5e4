//! What arrives: each message goes to the machine that it concerns.

use core::net::SocketAddr;

use watchfire_wire::message::swim::{ArchivedRumor, ArchivedSwim};
use watchfire_wire::{Actor, NodeId, Time};

use super::detection::relay::PingRequest;
use super::detection::{Acked, answer};
use super::identity::admit::Proof;
use super::members::apply::Delivery;
use super::members::{PARTS, ViewDigest};
use super::output::Output;
use super::router::Router;
use super::views;

/// Who sent a packet.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sender {
    pub(super) actor: Actor,
    /// Where it came from.
    pub(super) addr: SocketAddr,
    /// That is where the sender is known to be. From elsewhere it may be a replay.
    pub(super) is_home: bool,
}

impl Sender {
    /// The address, if it is the sender's own.
    pub(super) fn home(self) -> Option<SocketAddr> {
        self.is_home.then_some(self.addr)
    }
}

impl Router {
    /// A message of membership arrived.
    pub(super) fn take_in(
        &mut self,
        now: Time,
        from: Sender,
        body: &ArchivedSwim,
        rumors: &[ArchivedRumor],
        out: &mut Vec<Output>,
    ) {
        let (sender, addr) = (from.actor, from.addr);
        let mut it = self.parts(now, out);
        match body {
            ArchivedSwim::JoinAsk { nonce } => {
                it.identity
                    .door
                    .give_token(&mut it.outbox, addr, nonce.to_native());
            }
            ArchivedSwim::JoinToken { nonce, token } => {
                let (nonce, token) = (nonce.to_native(), token.to_native());
                it.identity
                    .joining
                    .prove(&mut it.outbox, addr, nonce, token);
            }
            ArchivedSwim::Join {
                nonce,
                token,
                asked,
            } => {
                let proof = Proof {
                    nonce: nonce.to_native(),
                    token: token.to_native(),
                    asked: *asked,
                };
                let newcomer =
                    it.identity
                        .door
                        .examine(&mut it.outbox, addr, sender, proof, rumors);
                if let Some(newcomer) = newcomer {
                    let introduction = core::slice::from_ref(newcomer.introduction);
                    self.hear_all(now, None, introduction, Delivery::News, out);
                    newcomer.welcome(&mut self.parts(now, out).outbox);
                }
            }
            ArchivedSwim::Welcome { nonce, epoch_floor } => {
                let (nonce, floor) = (nonce.to_native(), epoch_floor.to_native());
                if it
                    .identity
                    .joining
                    .accept_answer(&mut it.outbox, addr, nonce)
                {
                    self.hear_all(now, Some(addr), rumors, Delivery::Record, out);
                    self.welcomed(floor, out);
                }
            }
            ArchivedSwim::Roster => {
                if self.members.living_actor(sender).is_some() {
                    self.hear_all(now, from.home(), rumors, Delivery::Record, out);
                }
            }
            _ => {
                self.hear_all(now, from.home(), rumors, Delivery::News, out);
                self.take_in_of_member(now, from, body, out);
            }
        }
    }

    /// The same, of what only a member says.
    fn take_in_of_member(
        &mut self,
        now: Time,
        from: Sender,
        body: &ArchivedSwim,
        out: &mut Vec<Output>,
    ) {
        let (sender, addr) = (from.actor, from.addr);
        let is_member_at_home = from.is_home && self.members.living_actor(sender).is_some();
        let mut it = self.parts(now, out);
        match body {
            ArchivedSwim::Ping {
                seq,
                to,
                digest,
                view,
            } if NodeId::from(to) == it.outbox.own.node() => {
                answer::answer(&mut it.outbox, addr, sender, seq.to_native());
                self.compare(now, from, digest.to_native(), view.to_native(), out);
            }
            ArchivedSwim::Ack {
                synchronised,
                seq,
                digest,
                view,
                wall_ms,
            } => {
                let seq = seq.to_native();
                if sender.node == it.outbox.own.node() {
                    return self.rival_answered(now, sender, seq, out);
                }
                let answered = it.detector.acked(&mut it.outbox, sender, seq);
                if answered == Acked::Round && from.is_home {
                    out.push(Output::PeerClock {
                        node: sender.node,
                        wall_ms: wall_ms.to_native(),
                        synchronised: *synchronised,
                    });
                }
                if answered != Acked::Nothing {
                    self.detector.roll_calls.answered(sender, seq);
                    self.lift(now, sender, out);
                }
                self.compare(now, from, digest.to_native(), view.to_native(), out);
            }
            ArchivedSwim::PingReq {
                seq,
                target,
                window_us,
                ..
            } if is_member_at_home => {
                let request = PingRequest {
                    asker: sender,
                    asker_addr: addr,
                    seq: seq.to_native(),
                    target: NodeId::from(target),
                    window_us: window_us.to_native(),
                };
                let wait = it.detector.ack_wait(&it.outbox.ctx.shared.config);
                it.detector.relays.serve(&mut it.outbox, request, wait);
            }
            ArchivedSwim::Relayed { seq, target } => {
                let (target, seq) = (NodeId::from(target), seq.to_native());
                it.detector.relayed(&mut it.outbox, sender, target, seq);
            }
            ArchivedSwim::Nack { seq } => it.detector.rounds.nacked(sender, seq.to_native()),
            ArchivedSwim::View { parts, answer } if is_member_at_home && parts.len() == PARTS => {
                let mut theirs = [0; PARTS];
                for (part, sent) in theirs.iter_mut().zip(parts.iter()) {
                    *part = sent.to_native();
                }
                views::answer(&mut it.outbox, addr, &ViewDigest::of(theirs), *answer);
            }
            _ => {}
        }
    }

    /// A ping or an ack carried its sender's digests; from elsewhere than its
    /// own address they may be old ones.
    fn compare(&mut self, now: Time, from: Sender, digest: u64, view: u64, out: &mut Vec<Output>) {
        if from.is_home && self.members.living_actor(from.actor).is_some() {
            out.push(Output::PeerDigest {
                actor: from.actor,
                digest,
                addr: from.addr,
            });
            views::compare(&mut self.parts(now, out).outbox, from.addr, view);
        }
    }
}
