//! Dispatches each received membership message to the component that handles it.

use core::net::SocketAddr;

use watchfire_wire::message::swim::{ArchivedMemberState, ArchivedRumor, ArchivedSwim};
use watchfire_wire::{Actor, NodeId, Time};

use super::anti_entropy;
use super::detection::relay::PingRequest;
use super::detection::{AckMatch, ack};
use super::identity::admit::AddressProof;
use super::members::apply::Delivery;
use super::members::{PARTS, ViewDigest};
use super::output::Output;
use super::router::{Parts, Router};

/// The sender of a received packet.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sender {
    pub(super) actor: Actor,
    /// The packet's source address.
    pub(super) addr: SocketAddr,
    /// Whether `addr` is the sender's address in the member list. A packet from another address may
    /// be a replay.
    pub(super) is_known_addr: bool,
}

impl Sender {
    /// Returns the source address if it is the sender's address in the member list.
    pub(super) fn known_addr(self) -> Option<SocketAddr> {
        self.is_known_addr.then_some(self.addr)
    }
}

impl Router {
    /// Handles a received membership message, and applies its rumors if the message type allows it.
    pub(super) fn dispatch_message(
        &mut self,
        now: Time,
        from: Sender,
        body: &ArchivedSwim,
        rumors: &[ArchivedRumor],
        out: &mut Vec<Output>,
    ) {
        let (sender, addr) = (from.actor, from.addr);
        self.record_duplicate_of_own_name(now, from, body);
        let Parts {
            mut outbox,
            identity,
            ..
        } = self.borrow_parts(now, out);
        match body {
            ArchivedSwim::JoinRequest { nonce } => {
                identity
                    .admission
                    .send_join_token(&mut outbox, addr, nonce.to_native());
            }
            ArchivedSwim::JoinToken { nonce, token } => {
                let (nonce, token) = (nonce.to_native(), token.to_native());
                identity
                    .joining
                    .send_address_proof(&mut outbox, addr, nonce, token);
            }
            ArchivedSwim::Join {
                nonce,
                token,
                asked,
            } => {
                let proof = AddressProof {
                    nonce: nonce.to_native(),
                    token: token.to_native(),
                    found_no_conflict: *asked,
                };
                let (admission, duplicates) = (&identity.admission, &mut identity.duplicates);
                let newcomer =
                    admission.validate_join(&mut outbox, duplicates, addr, sender, proof, rumors);
                if let Some(newcomer) = newcomer {
                    let alive_rumor = core::slice::from_ref(newcomer.alive_rumor);
                    let from = Sender {
                        is_known_addr: false,
                        ..from
                    };
                    self.apply_rumors(now, from, alive_rumor, Delivery::Gossip, out);
                    newcomer.send_welcome(&mut self.borrow_parts(now, out).outbox);
                }
            }
            ArchivedSwim::Welcome { nonce, epoch_floor } => {
                let (nonce, floor) = (nonce.to_native(), epoch_floor.to_native());
                if identity.joining.accept_seed_reply(&mut outbox, addr, nonce) {
                    let from = Sender {
                        is_known_addr: true,
                        ..from
                    };
                    self.apply_rumors(now, from, rumors, Delivery::MemberList, out);
                    self.on_welcome(floor, self.is_own_name_taken(rumors), out);
                }
            }
            ArchivedSwim::Roster => {
                if self.members.get_living(sender).is_some() {
                    self.apply_rumors(now, from, rumors, Delivery::MemberList, out);
                }
            }
            _ => {
                self.apply_rumors(now, from, rumors, Delivery::Gossip, out);
                self.dispatch_member_message(now, from, body, out);
            }
        }
    }

    /// Returns whether `rumors` report a living instance of this node's name at another address.
    fn is_own_name_taken(&self, rumors: &[ArchivedRumor]) -> bool {
        rumors.iter().any(|rumor| {
            Actor::from(&rumor.about).node == self.local.node()
                && matches!(&rumor.state, ArchivedMemberState::Alive(profile)
                    if SocketAddr::from(&profile.addr) != self.local.profile().addr)
        })
    }

    /// Records a conflict if another process with this node's name has sent `body`, and `body`
    /// belongs to that process's inquiry or join.
    fn record_duplicate_of_own_name(&mut self, now: Time, from: Sender, body: &ArchivedSwim) {
        let (me, addr) = (self.local.actor(), self.local.profile().addr);
        if from.actor.node != me.node || from.actor.boot == me.boot || from.addr == addr {
            return;
        }
        let is_evidence = match body {
            ArchivedSwim::Ping { to, .. } => NodeId::from(to) == me.node,
            ArchivedSwim::JoinRequest { .. } => true,
            _ => false,
        };
        if is_evidence {
            (self.identity.duplicates).record_claim(now, (me.node, addr), from.addr, true);
        }
    }

    /// Handles the messages that members exchange after joining: pings, acks, relay messages and
    /// view summaries.
    fn dispatch_member_message(
        &mut self,
        now: Time,
        from: Sender,
        body: &ArchivedSwim,
        out: &mut Vec<Output>,
    ) {
        let (sender, addr) = (from.actor, from.addr);
        let is_verified = from.is_known_addr && self.members.get_living(sender).is_some();
        let borrowed = self.borrow_parts(now, out);
        let (mut outbox, detector) = (borrowed.outbox, borrowed.detector);
        match body {
            ArchivedSwim::Ping {
                seq,
                to,
                digest,
                view,
            } if NodeId::from(to) == outbox.local.node() => {
                ack::answer_ping(&mut outbox, addr, sender, seq.to_native());
                self.on_peer_digests(now, from, digest.to_native(), view.to_native(), out);
            }
            ArchivedSwim::Ack {
                synchronised,
                seq,
                digest,
                view,
                wall_ms,
            } => {
                let seq = seq.to_native();
                if sender.node == outbox.local.node() {
                    return self.on_conflict_ack(now, sender, seq, out);
                }
                let matched = detector.on_ack_received(&mut outbox, sender, seq);
                if matched == AckMatch::Round && from.is_known_addr {
                    out.push(Output::PeerClock {
                        node: sender.node,
                        wall_ms: wall_ms.to_native(),
                        synchronised: *synchronised,
                    });
                }
                if matched == AckMatch::Round && !from.is_known_addr {
                    self.detector.sources.on_wrong_address(now, sender, addr);
                }
                if matched != AckMatch::Nothing {
                    self.detector.roll_calls.on_ack_received(sender, seq);
                    self.clear_local_suspicion(now, sender, out);
                }
                self.on_peer_digests(now, from, digest.to_native(), view.to_native(), out);
            }
            ArchivedSwim::PingReq {
                seq,
                target,
                window_us,
                ..
            } if is_verified => {
                let request = PingRequest {
                    requester: sender,
                    requester_addr: addr,
                    seq: seq.to_native(),
                    target: NodeId::from(target),
                    window_us: window_us.to_native(),
                };
                let timeout = detector.ack_timeout(outbox.ctx.shared);
                let relays = &mut detector.relays;
                relays.on_ping_request(&mut outbox, request, timeout);
            }
            ArchivedSwim::IndirectAck { seq, target } => {
                let (target, seq) = (NodeId::from(target), seq.to_native());
                detector.on_relayed_ack_received(&mut outbox, sender, target, seq);
            }
            ArchivedSwim::Nack { seq } => detector.rounds.on_nack_received(sender, seq.to_native()),
            ArchivedSwim::View { parts, answer } if is_verified && parts.len() == PARTS => {
                let mut theirs = [0; PARTS];
                for (part, sent) in theirs.iter_mut().zip(parts.iter()) {
                    *part = sent.to_native();
                }
                let theirs = ViewDigest::from_parts(theirs);
                anti_entropy::on_view_received(&mut outbox, addr, &theirs, *answer);
            }
            _ => {}
        }
    }

    /// Processes the replica `digest` and the `view` digest of a ping or an ack. Ignores them
    /// unless they came from a living member's known address, because a replayed packet has old
    /// digests.
    fn on_peer_digests(
        &mut self,
        now: Time,
        from: Sender,
        digest: u64,
        view: u64,
        out: &mut Vec<Output>,
    ) {
        if from.is_known_addr && self.members.get_living(from.actor).is_some() {
            out.push(Output::PeerDigest {
                actor: from.actor,
                digest,
                addr: from.addr,
            });
            anti_entropy::send_view_if_different(
                &mut self.borrow_parts(now, out).outbox,
                from.addr,
                view,
            );
        }
    }
}
