//! Pushes urgent rumors without waiting for a packet to piggyback on. Each member that learns such
//! a rumor forwards it to a few others, so it crosses the POP in a few round trips.

use core::time::Duration;

use watchfire_wire::message::swim::{Rumor, Swim as Body, rumor_bytes};
use watchfire_wire::{NodeId, Time};

use super::piggyback::Piggyback;
use crate::budget::{Allowance, Class};
use crate::swim::context::Ctx;
use crate::swim::limits::{PUSH_DATAGRAMS, PUSH_GAP, PUSH_GAP_LOW, PUSH_QUEUE};
use crate::swim::members::Members;

/// The queue of members whose latest rumor waits to be pushed.
#[derive(Clone, Debug)]
pub(super) struct Push {
    urgent: Vec<NodeId>,
    next: Time,
}

impl Push {
    pub(super) const fn new(now: Time) -> Self {
        Self {
            urgent: Vec::new(),
            next: now,
        }
    }

    /// Queues the rumor about `node` for a push, unless it is already queued or the queue is full.
    pub(super) fn enqueue(&mut self, node: NodeId) {
        if self.urgent.len() < PUSH_QUEUE && !self.urgent.contains(&node) {
            self.urgent.push(node);
        }
    }

    /// Puts the rumor about `node` at the front of the push queue.
    pub(super) fn enqueue_front(&mut self, node: NodeId) {
        self.urgent.retain(|&other| other != node);
        self.urgent.insert(0, node);
    }

    /// Returns the time of the next push, or [`Time::NEVER`] if the queue is empty.
    pub(super) fn next_deadline(&self) -> Time {
        if self.urgent.is_empty() {
            Time::NEVER
        } else {
            self.next
        }
    }

    /// Sends the queued rumors to this node's successor and a few random members. Each recipient
    /// counts as one transmission toward a rumor's `transmit_limit`.
    pub(super) fn send_pending(
        &mut self,
        ctx: &mut Ctx<'_>,
        me: NodeId,
        members: &Members,
        piggyback: &mut Piggyback,
        transmit_limit: u32,
    ) {
        let shared = &mut *ctx.shared;
        self.next = ctx.now + push_interval(shared.allowance);
        if !shared.allowance.allows(Class::Update) {
            shared.counters.pushes_withheld += 1;
            return;
        }
        let datagrams = self.take_datagrams(piggyback, shared.rumor_capacity_bytes());
        // Random targets reach almost all members, and the chain of successors reaches the rest.
        let mut targets: Vec<NodeId> = members.successor(me).into_iter().collect();
        let others = shared.config.fanout.saturating_sub(targets.len());
        targets.extend(members.pick_random_living(others, &targets, &mut shared.rng));
        for rumors in datagrams {
            for &target in &targets {
                let Some(member) = members.get(target) else {
                    continue;
                };
                if !ctx.shared.allowance.try_spend(Class::Update) {
                    ctx.shared.counters.pushes_withheld += 1;
                    return;
                }
                ctx.shared.counters.pushes += 1;
                ctx.send(Class::Update, member.addr, Body::Gossip, rumors.clone());
            }
            for rumor in &rumors {
                piggyback.record_transmissions(
                    rumor.about.node,
                    targets.len() as u32,
                    transmit_limit,
                );
            }
        }
    }

    /// Dequeues urgent rumors and packs them into at most [`PUSH_DATAGRAMS`] datagrams. Rumors that
    /// do not fit stay in the queue.
    fn take_datagrams(&mut self, piggyback: &Piggyback, capacity_bytes: usize) -> Vec<Vec<Rumor>> {
        let mut datagrams: Vec<Vec<Rumor>> = Vec::new();
        let mut left = 0;
        let mut packed = 0;
        for node in &self.urgent {
            if let Some(rumor) = piggyback.get(*node) {
                let bytes = rumor_bytes(rumor);
                if bytes > left {
                    if datagrams.len() == PUSH_DATAGRAMS || bytes > capacity_bytes {
                        break;
                    }
                    datagrams.push(Vec::new());
                    left = capacity_bytes;
                }
                left -= bytes;
                if let Some(last) = datagrams.last_mut() {
                    last.push(rumor.clone());
                }
            }
            packed += 1;
        }
        self.urgent.drain(..packed.max(1));
        datagrams
    }
}

/// Returns the minimum interval between pushes. The interval grows as the send budget empties, so
/// that more rumors are batched.
fn push_interval(allowance: Allowance) -> Duration {
    match 10_u32.saturating_sub(allowance.fill_tenths()) {
        0 | 1 => PUSH_GAP,
        missing => PUSH_GAP_LOW * missing,
    }
}
