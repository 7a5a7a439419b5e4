//! Indirect pings on behalf of other members. This node pings the target and forwards its ack, or
//! sends a nack before the requester's round ends.

use core::net::SocketAddr;
use core::time::Duration;

use watchfire_wire::message::swim::Swim as Body;
use watchfire_wire::{Actor, NodeId, Time};

use crate::budget::Class;
use crate::mutations::Mutation;
use crate::swim::limits::{HEALTH_MAX, RELAY_TRIES, RELAYS};
use crate::swim::outbox::{Outbox, Ping};

/// The indirect pings that this node is currently performing for other members.
#[derive(Clone, Debug, Default)]
pub(crate) struct Relays(Vec<Relay>);

#[derive(Clone, Debug)]
struct Relay {
    requester: Actor,
    requester_addr: SocketAddr,
    requester_seq: u32,
    target: Actor,
    target_addr: SocketAddr,
    seq: u32,
    tries: u32,
    next_try: Time,
    nack_at: Time,
}

/// A received request to ping `target` on behalf of `requester`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PingRequest {
    pub(crate) requester: Actor,
    pub(crate) requester_addr: SocketAddr,
    pub(crate) seq: u32,
    pub(crate) target: NodeId,
    /// The time that remains in the requester's round, in microseconds.
    pub(crate) window_us: u32,
}

impl Relays {
    /// Returns the earliest time at which a ping must be repeated or a nack must be sent.
    pub(crate) fn next_deadline(&self) -> Time {
        let next = self.0.iter().map(Relay::next_deadline).min();
        next.unwrap_or(Time::NEVER)
    }

    /// Starts the indirect ping that a living member requested. Ignores duplicate requests and
    /// requests beyond the limit.
    pub(crate) fn on_ping_request(
        &mut self,
        outbox: &mut Outbox<'_>,
        request: PingRequest,
        ack_timeout: Duration,
    ) {
        let Some(target) = outbox.members.get(request.target) else {
            // An unknown target cannot be pinged, so send the nack immediately.
            outbox.ctx.shared.counters.nacks += 1;
            let body = Body::Nack { seq: request.seq };
            outbox.send_with_rumors(Class::Retry, request.requester_addr, body, Vec::new());
            return;
        };
        let is_known = |relay: &Relay| {
            relay.requester == request.requester && relay.requester_seq == request.seq
        };
        if self.0.iter().any(is_known) {
            return;
        }
        let shared = &mut *outbox.ctx.shared;
        if self.0.len() >= RELAYS {
            shared.counters.relays_refused += 1;
            return;
        }
        // The nack must arrive before the requester's round ends, so its deadline derives from the
        // requester's remaining time and not from this node's period.
        let window = Duration::from_micros(u64::from(request.window_us))
            .min(shared.config.period * (HEALTH_MAX + 1));
        let share = if shared.config.mutations.is_enabled(Mutation::LateNack) {
            1.5
        } else {
            0.8
        };
        self.0.push(Relay {
            requester: request.requester,
            requester_addr: request.requester_addr,
            requester_seq: request.seq,
            target: target.actor,
            target_addr: target.addr,
            seq: shared.next_ping_seq(),
            tries: 0,
            next_try: outbox.ctx.now,
            nack_at: outbox.ctx.now + window.mul_f64(share),
        });
        self.send_due_messages(outbox, ack_timeout);
    }

    /// Sends the repeated pings and the nacks that are due.
    pub(crate) fn send_due_messages(&mut self, outbox: &mut Outbox<'_>, ack_timeout: Duration) {
        let now = outbox.ctx.now;
        let mut at = 0;
        while let Some(relay) = self.0.get_mut(at) {
            if relay.nack_at <= now {
                let relay = self.0.swap_remove(at);
                outbox.ctx.shared.counters.nacks += 1;
                let body = Body::Nack {
                    seq: relay.requester_seq,
                };
                outbox.send_with_rumors(Class::Retry, relay.requester_addr, body, Vec::new());
                continue;
            }
            at += 1;
            if relay.next_try <= now && relay.tries < RELAY_TRIES {
                relay.tries += 1;
                relay.next_try = now + ack_timeout * 2;
                outbox.send_ping(Ping {
                    class: Class::Retry,
                    to: relay.target_addr,
                    target: relay.target.node,
                    seq: relay.seq,
                    includes_alive_rumor: true,
                });
            }
        }
    }

    /// Forwards the ack to the requester if it answers an indirect ping, and returns `true` in that
    /// case. An ack from another instance of the target's node does not count, because it would
    /// hide the restart.
    pub(crate) fn on_ack_received(
        &mut self,
        outbox: &mut Outbox<'_>,
        sender: Actor,
        seq: u32,
    ) -> bool {
        let mut relays = self.0.iter();
        let Some(at) = relays.position(|relay| relay.seq == seq && relay.target == sender) else {
            return false;
        };
        let relay = self.0.swap_remove(at);
        let body = Body::IndirectAck {
            seq: relay.requester_seq,
            target: relay.target.node,
        };
        outbox.send_with_rumors(Class::Retry, relay.requester_addr, body, Vec::new());
        true
    }

    /// Abandons all indirect pings without sending nacks.
    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }
}

impl Relay {
    fn next_deadline(&self) -> Time {
        if self.tries < RELAY_TRIES {
            self.next_try.min(self.nack_at)
        } else {
            self.nack_at
        }
    }
}
