//! Pings for others: this node asks the target and reports an answer, or says
//! in time that it heard none.

use core::net::SocketAddr;
use core::time::Duration;

use watchfire_wire::message::swim::Swim as Body;
use watchfire_wire::{Actor, NodeId, Time};

use crate::budget::Class;
use crate::mutations::Mutation;
use crate::swim::limits::{HEALTH_MAX, RELAY_TRIES, RELAYS};
use crate::swim::outbox::{Outbox, Ping};

/// The ping requests of others that this node carries.
#[derive(Clone, Debug, Default)]
pub(crate) struct Relays(Vec<Relay>);

#[derive(Clone, Debug)]
struct Relay {
    asker: Actor,
    asker_addr: SocketAddr,
    asker_seq: u32,
    target: Actor,
    target_addr: SocketAddr,
    seq: u32,
    tries: u32,
    next_try: Time,
    nack_at: Time,
}

/// A ping request as it arrived.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PingRequest {
    pub(crate) asker: Actor,
    pub(crate) asker_addr: SocketAddr,
    pub(crate) seq: u32,
    pub(crate) target: NodeId,
    /// How long the asker still waits.
    pub(crate) window_us: u32,
}

impl Relays {
    /// When something is to be done for one of them.
    pub(crate) fn next(&self) -> Time {
        let next = self.0.iter().map(Relay::next).min();
        next.unwrap_or(Time::NEVER)
    }

    /// A living member asks for a ping.
    pub(crate) fn serve(
        &mut self,
        outbox: &mut Outbox<'_>,
        request: PingRequest,
        ack_wait: Duration,
    ) {
        let Some(target) = outbox.members.get(request.target) else {
            // Nothing will be heard of who is no member; say so at once.
            outbox.ctx.shared.counters.nacks += 1;
            let body = Body::Nack { seq: request.seq };
            outbox.send(Class::Retry, request.asker_addr, body, Vec::new());
            return;
        };
        let is_known =
            |relay: &Relay| relay.asker == request.asker && relay.asker_seq == request.seq;
        if self.0.iter().any(is_known) {
            return;
        }
        let shared = &mut *outbox.ctx.shared;
        if self.0.len() >= RELAYS {
            shared.counters.relays_refused += 1;
            return;
        }
        // The nack must reach the asker before it stops waiting, so it goes by
        // the asker's remaining time and not by this node's own period.
        let window = Duration::from_micros(u64::from(request.window_us))
            .min(shared.config.period * (HEALTH_MAX + 1));
        let share = if shared.config.mutations.on(Mutation::LateNack) {
            1.5
        } else {
            0.8
        };
        self.0.push(Relay {
            asker: request.asker,
            asker_addr: request.asker_addr,
            asker_seq: request.seq,
            target: target.actor,
            target_addr: target.addr,
            seq: shared.next_seq(),
            tries: 0,
            next_try: outbox.ctx.now,
            nack_at: outbox.ctx.now + window.mul_f64(share),
        });
        self.go_on(outbox, ack_wait);
    }

    /// Repeats pings that are due and sends the nacks whose time has come.
    pub(crate) fn go_on(&mut self, outbox: &mut Outbox<'_>, ack_wait: Duration) {
        let now = outbox.ctx.now;
        let mut at = 0;
        while let Some(relay) = self.0.get_mut(at) {
            if relay.nack_at <= now {
                let relay = self.0.swap_remove(at);
                outbox.ctx.shared.counters.nacks += 1;
                let body = Body::Nack {
                    seq: relay.asker_seq,
                };
                outbox.send(Class::Retry, relay.asker_addr, body, Vec::new());
                continue;
            }
            at += 1;
            if relay.next_try <= now && relay.tries < RELAY_TRIES {
                relay.tries += 1;
                relay.next_try = now + ack_wait * 2;
                outbox.ping(Ping {
                    class: Class::Retry,
                    to: relay.target_addr,
                    target: relay.target.node,
                    seq: relay.seq,
                    introduces: true,
                });
            }
        }
    }

    /// The target of a relayed ping answered; true if it was one. Another life
    /// of its node does not answer for it, or nobody would ever find out.
    pub(crate) fn acked(&mut self, outbox: &mut Outbox<'_>, sender: Actor, seq: u32) -> bool {
        let mut relays = self.0.iter();
        let Some(at) = relays.position(|relay| relay.seq == seq && relay.target == sender) else {
            return false;
        };
        let relay = self.0.swap_remove(at);
        let body = Body::Relayed {
            seq: relay.asker_seq,
            target: relay.target.node,
        };
        outbox.send(Class::Retry, relay.asker_addr, body, Vec::new());
        true
    }

    /// None of them is carried any further.
    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }
}

impl Relay {
    fn next(&self) -> Time {
        if self.tries < RELAY_TRIES {
            self.next_try.min(self.nack_at)
        } else {
            self.nack_at
        }
    }
}
