//! The roll call, which pings all members at once. It starts when neither the target nor most
//! relays of a round reply, because the fault then affects more than one member.
//!
//! Testing one member per period is too slow for an isolated node: taking over the checks of the
//! others would need as many periods as there are members. A member that misses a roll call is
//! suspected only locally, because the fault may be on this node's side, and its next ack ends the
//! suspicion. Once per second, this node pings some of the members that it suspects again, because
//! they may become reachable before their suspicions time out.
//!
//! Roll call pings use the retry traffic class and are sent as fast as the send budget allows. A
//! member that was never pinged is not suspected. An overloaded node starts no roll call, because
//! its own delays would explain the missing acks.

use core::time::Duration;
use std::collections::BTreeMap;

use watchfire_wire::{Actor, NodeId, Time};

use crate::budget::Class;
use crate::swim::limits::{MASS_PERCENT, ROLL_CALL_GAP, ROLL_CALL_TRIES, SUSPECTS_REPINGED};
use crate::swim::members::member::State;
use crate::swim::outbox::{Outbox, Ping};

/// The current roll call, and the state that outlasts a roll call.
#[derive(Clone, Debug)]
pub(crate) struct RollCalls {
    current: Option<RollCall>,
    /// The earliest time at which another roll call may start.
    allowed_at: Time,
    seq: u32,
    next_reping: Time,
    reping_seq: u32,
    /// Whether a suspect has answered a repeated ping since the current local suspicions began,
    /// which indicates packet loss.
    is_lossy: bool,
}

/// A roll call in progress. The number of members bounds its size.
#[derive(Clone, Debug)]
struct RollCall {
    /// The members that have not answered, with the number of pings sent to each.
    silent: BTreeMap<Actor, u32>,
    member_count: usize,
    next: Time,
    ends: Time,
}

/// The result of a roll call, which lists the members that did not answer.
#[derive(Debug)]
pub(crate) struct RollCallResult {
    pub(crate) members: Vec<Actor>,
    /// Whether most members failed together or are partitioned away. Too few members are then left
    /// to confirm the suspicions.
    pub(crate) is_mass_failure: bool,
    /// Whether any member answered, so that broadcasting the suspicions is possible.
    pub(crate) was_answered: bool,
}

impl RollCalls {
    pub(crate) const fn new(now: Time) -> Self {
        Self {
            current: None,
            allowed_at: now,
            seq: 0,
            next_reping: now,
            reping_seq: 0,
            is_lossy: false,
        }
    }

    /// Returns the time of the current roll call's next step, or [`Time::NEVER`] if there is none.
    pub(crate) fn next_deadline(&self) -> Time {
        self.current.as_ref().map_or(Time::NEVER, |call| call.next)
    }

    /// Returns the time at which the members that this node suspects are pinged again.
    pub(crate) const fn next_reping_deadline(&self) -> Time {
        self.next_reping
    }

    /// Starts a roll call, unless one is running or has just ended, this node is overloaded, or the
    /// send budget is too low. If this method returns `true`,
    /// [`advance_roll_call`](Self::advance_roll_call) is due immediately.
    pub(crate) fn try_start(&mut self, outbox: &mut Outbox<'_>) -> bool {
        let now = outbox.ctx.now;
        if self.current.is_some() || now < self.allowed_at {
            return false;
        }
        let shared = &mut *outbox.ctx.shared;
        if shared.overload_level > 0 || !shared.allowance.allows(Class::Retry) {
            shared.counters.roll_calls_withheld += 1;
            return false;
        }
        let alive = outbox.members.iter().filter(|m| m.state == State::Alive);
        let silent: BTreeMap<Actor, u32> = alive.map(|member| (member.actor, 0)).collect();
        self.seq = shared.next_ping_seq();
        // Keep the evidence of packet loss while local suspicions from an earlier roll call remain.
        self.is_lossy &= outbox
            .members
            .suspicions
            .locally_suspected()
            .next()
            .is_some();
        shared.counters.roll_calls += 1;
        self.current = Some(RollCall {
            member_count: silent.len(),
            silent,
            next: now,
            ends: now + shared.config.period * 3,
        });
        true
    }

    /// Pings the members that have not answered, or ends the roll call and returns its result. If
    /// no member answered, `reaches_origins` serves as the proof of this node's connectivity.
    pub(crate) fn advance_roll_call(
        &mut self,
        outbox: &mut Outbox<'_>,
        reaches_origins: bool,
    ) -> Option<RollCallResult> {
        let now = outbox.ctx.now;
        let mut call = self.current.take_if(|call| call.next <= now)?;
        let period = outbox.ctx.shared.config.period;
        // If most members are silent, this node is isolated or they failed together, and one ping
        // each is enough. If only a few are silent, they get another ping.
        let wanted = if call.silent.len() * 2 > call.member_count {
            1
        } else {
            ROLL_CALL_TRIES
        };
        let is_waiting = call.silent.values().any(|&tries| tries < wanted);
        if !is_waiting || call.ends <= now {
            self.allowed_at = now + ROLL_CALL_GAP;
            return Some(self.finish_roll_call(now, period, call, wanted, reaches_origins));
        }
        for (actor, tries) in &mut call.silent {
            if *tries < wanted {
                if !ping_member(outbox, actor.node, self.seq) {
                    break;
                }
                *tries += 1;
            }
        }
        call.next = now + period / 2;
        self.current = Some(call);
        None
    }

    /// Returns the members that did not answer `wanted` pings. After a mass failure, starts a
    /// follow-up roll call for the members that the send budget left unpinged.
    fn finish_roll_call(
        &mut self,
        now: Time,
        period: Duration,
        call: RollCall,
        wanted: u32,
        reaches_origins: bool,
    ) -> RollCallResult {
        let replies = call.member_count - call.silent.len();
        let is_connected = replies > 0 || reaches_origins;
        // On a low datagram budget most were never pinged: their silence proves nothing.
        let unanswered = call.silent.values().filter(|&&tries| tries > 0).count();
        let is_mass_failure = is_connected
            && call.silent.len() * 100 > call.member_count * MASS_PERCENT
            && unanswered * 100 >= (unanswered + replies) * MASS_PERCENT;
        let (rest, silent): (BTreeMap<_, _>, BTreeMap<_, _>) = call
            .silent
            .into_iter()
            .partition(|(_, tries)| *tries < wanted);
        if is_mass_failure && !rest.is_empty() {
            self.current = Some(RollCall {
                member_count: rest.len() + replies,
                silent: rest,
                next: now + period / 2,
                ends: now + period * 3,
            });
        }
        RollCallResult {
            members: silent.into_keys().collect(),
            is_mass_failure,
            was_answered: replies > 0,
        }
    }

    /// Pings a random sample of the members that this node suspects again.
    pub(crate) fn reping_suspects(&mut self, outbox: &mut Outbox<'_>) {
        self.next_reping = outbox.ctx.now + ROLL_CALL_GAP;
        let shared = &mut *outbox.ctx.shared;
        self.reping_seq = shared.next_ping_seq();
        let accused = outbox.members.suspicions.accused_by(outbox.local.node());
        let mut accused: Vec<NodeId> = accused.collect();
        shared.rng.shuffle(&mut accused);
        for node in accused.into_iter().take(SUSPECTS_REPINGED) {
            ping_member(outbox, node, self.reping_seq);
        }
    }

    /// Returns `true` if packet loss is known to explain at least some missed roll call pings.
    pub(crate) const fn has_seen_packet_loss(&self) -> bool {
        self.is_lossy
    }

    /// Returns `true` if `seq` belongs to the latest roll call or the latest repeated pings to
    /// suspects.
    pub(crate) const fn is_roll_call_ping(&self, seq: u32) -> bool {
        seq == self.seq || seq == self.reping_seq
    }

    /// Removes `sender` from the silent members of the current roll call. An ack to a repeated ping
    /// to a suspect also counts as evidence of packet loss.
    pub(crate) fn on_ack_received(&mut self, sender: Actor, seq: u32) {
        self.is_lossy |= seq == self.reping_seq;
        if let Some(call) = &mut self.current {
            call.silent.remove(&sender);
        }
    }

    /// Discards the current roll call after a local stall, and blocks new ones for `duration`.
    pub(crate) fn cancel_roll_call(&mut self, now: Time, duration: Duration) {
        self.current = None;
        self.allowed_at = now + duration;
    }
}

/// Pings `node` outside of a round. Returns `false` if the send budget does not allow the ping.
fn ping_member(outbox: &mut Outbox<'_>, node: NodeId, seq: u32) -> bool {
    let Some(member) = outbox.members.get(node) else {
        return true;
    };
    outbox.send_ping(Ping {
        class: Class::Retry,
        to: member.addr,
        target: node,
        seq,
        includes_alive_rumor: false,
    })
}
