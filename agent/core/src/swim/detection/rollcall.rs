//! The roll call: when neither the target nor most relays of a round are heard,
//! the fault is larger than one member, and everybody is pinged at once.
//!
//! One member a period is too slow for a node that was cut off: its successors
//! in every check would wait for as many periods as there are members. Who is
//! silent in a roll call is suspected here, and nobody is told: it may well be
//! this node that cannot hear. An answer of the member ends such a suspicion. Some of those whom
//! this node suspects or accuses are called again once a second: a suspect that
//! cannot be heard now may be heard before its time is up.
//!
//! Its pings are repeated ones to the budget: they go out as fast as that
//! allows, and whoever was not pinged is not silent. A node that is late itself
//! calls no roll, for the silence is then its own.

use core::time::Duration;
use std::collections::BTreeMap;

use watchfire_wire::{Actor, NodeId, Time};

use crate::budget::Class;
use crate::swim::cooldown::Cooldown;
use crate::swim::limits::{MASS_PERCENT, RECALLED, ROLL_CALL_GAP, ROLL_CALL_TRIES};
use crate::swim::members::member::State;
use crate::swim::outbox::{Outbox, Ping};

/// The roll call that is under way, and what is left of those before it.
#[derive(Clone, Debug)]
pub(crate) struct RollCalls {
    current: Option<RollCall>,
    pause: Cooldown,
    seq: u32,
    next_recall: Time,
    recall_seq: u32,
    /// One who was called again has answered since the quiet suspicions that run began.
    is_lossy: bool,
}

/// Bounded by the members.
#[derive(Clone, Debug)]
struct RollCall {
    /// Who has not answered, and how often each was pinged.
    silent: BTreeMap<Actor, u32>,
    called: usize,
    next: Time,
    ends: Time,
}

/// Who did not answer a roll call.
#[derive(Debug)]
pub(crate) struct Silent {
    pub(crate) members: Vec<Actor>,
    /// Most died at once, or are out of reach of those who answer too: those who could
    /// confirm it are silent themselves.
    pub(crate) is_mass: bool,
    /// Somebody answered, so that others may be told.
    pub(crate) was_answered: bool,
}

impl RollCalls {
    pub(crate) const fn new(now: Time) -> Self {
        Self {
            current: None,
            pause: Cooldown::new(now),
            seq: 0,
            next_recall: now,
            recall_seq: 0,
            is_lossy: false,
        }
    }

    /// When the roll call goes on.
    pub(crate) fn next(&self) -> Time {
        self.current.as_ref().map_or(Time::NEVER, |call| call.next)
    }

    /// When those whom this node accuses are pinged again.
    pub(crate) const fn next_recall(&self) -> Time {
        self.next_recall
    }

    /// Calls the roll, unless that was just done or this node is in no state to. What comes
    /// of it says [`go_on`](Self::go_on), which is due at once.
    pub(crate) fn begin(&mut self, outbox: &mut Outbox<'_>) -> bool {
        let now = outbox.ctx.now;
        if self.current.is_some() || !self.pause.is_over(now) {
            return false;
        }
        let shared = &mut *outbox.ctx.shared;
        if shared.late > 0 || !shared.spare.has(Class::Retry) {
            shared.counters.roll_calls_withheld += 1;
            return false;
        }
        let alive = outbox.members.all().filter(|m| m.state == State::Alive);
        let silent: BTreeMap<Actor, u32> = alive.map(|member| (member.actor, 0)).collect();
        self.seq = shared.next_seq();
        // Those who missed an earlier one keep the benefit of the doubt.
        self.is_lossy &= outbox.members.suspicions().quiet().next().is_some();
        shared.counters.roll_calls += 1;
        self.current = Some(RollCall {
            called: silent.len(),
            silent,
            next: now,
            ends: now + shared.config.period * 3,
        });
        true
    }

    /// Repeats the pings of those who are silent, or ends the roll call. Where nobody
    /// answered it, origins that do say that this node hears.
    pub(crate) fn go_on(
        &mut self,
        outbox: &mut Outbox<'_>,
        reaches_origins: bool,
    ) -> Option<Silent> {
        let now = outbox.ctx.now;
        let mut call = self.current.take_if(|call| call.next <= now)?;
        let period = outbox.ctx.shared.config.period;
        // If most are silent it is this node that is cut off, or they died
        // together, and one ping each says so; a few are given another chance.
        let wanted = if call.silent.len() * 2 > call.called {
            1
        } else {
            ROLL_CALL_TRIES
        };
        let is_waiting = call.silent.values().any(|&tries| tries < wanted);
        if !is_waiting || call.ends <= now {
            self.pause.begin(now, ROLL_CALL_GAP);
            return Some(self.end(now, period, call, wanted, reaches_origins));
        }
        for (actor, tries) in &mut call.silent {
            if *tries < wanted {
                if !ping(outbox, actor.node, self.seq) {
                    break;
                }
                *tries += 1;
            }
        }
        call.next = now + period / 2;
        self.current = Some(call);
        None
    }

    /// Who was pinged so many times and is silent has not answered. Of a mass of them those
    /// for whom there was no room are called next.
    fn end(
        &mut self,
        now: Time,
        period: Duration,
        call: RollCall,
        wanted: u32,
        reaches_origins: bool,
    ) -> Silent {
        let heard = call.called - call.silent.len();
        let hears = heard > 0 || reaches_origins;
        // On a low datagram budget most were never pinged: their silence proves nothing.
        let asked_in_vain = call.silent.values().filter(|&&tries| tries > 0).count();
        let is_mass = hears
            && call.silent.len() * 100 > call.called * MASS_PERCENT
            && asked_in_vain * 100 >= (asked_in_vain + heard) * MASS_PERCENT;
        let (rest, silent): (BTreeMap<_, _>, BTreeMap<_, _>) = call
            .silent
            .into_iter()
            .partition(|(_, tries)| *tries < wanted);
        if is_mass && !rest.is_empty() {
            self.current = Some(RollCall {
                called: rest.len() + heard,
                silent: rest,
                next: now + period / 2,
                ends: now + period * 3,
            });
        }
        Silent {
            members: silent.into_keys().collect(),
            is_mass,
            was_answered: heard > 0,
        }
    }

    /// Pings some of those whom this node accuses once more.
    pub(crate) fn recall(&mut self, outbox: &mut Outbox<'_>) {
        self.next_recall = outbox.ctx.now + ROLL_CALL_GAP;
        let shared = &mut *outbox.ctx.shared;
        self.recall_seq = shared.next_seq();
        let accused = outbox.members.suspicions().by(outbox.own.node());
        let mut accused: Vec<NodeId> = accused.collect();
        shared.rng.shuffle(&mut accused);
        for node in accused.into_iter().take(RECALLED) {
            ping(outbox, node, self.recall_seq);
        }
    }

    /// Silence in a roll call has proved to be lost datagrams, for some at least.
    pub(crate) const fn is_lossy(&self) -> bool {
        self.is_lossy
    }

    /// This ping belonged to a roll call.
    pub(crate) const fn asked(&self, seq: u32) -> bool {
        seq == self.seq || seq == self.recall_seq
    }

    /// This member answered something: it is not silent.
    pub(crate) fn answered(&mut self, sender: Actor, seq: u32) {
        self.is_lossy |= seq == self.recall_seq;
        if let Some(call) = &mut self.current {
            call.silent.remove(&sender);
        }
    }

    /// A stall makes all silence of this roll call our own.
    pub(crate) fn drop_call(&mut self, now: Time, pause: Duration) {
        self.current = None;
        self.pause.begin(now, pause);
    }
}

/// Pings a member outside of any round; false if there is no room for it.
fn ping(outbox: &mut Outbox<'_>, node: NodeId, seq: u32) -> bool {
    let Some(member) = outbox.members.get(node) else {
        return true;
    };
    outbox.ping(Ping {
        class: Class::Retry,
        to: member.addr,
        target: node,
        seq,
        introduces: false,
    })
}
