//! The failure detector's round: one member is pinged, directly and through
//! others, until it answers or the period ends.
//!
//! A lost datagram is no suspicion: the direct ping is repeated all through
//! the period, beside two waves of indirect ones. Each ping has a number of its
//! own, so that an ack that comes late, even after its round, says how long
//! acks take now; the next rounds then wait for as long.

use core::net::SocketAddr;
use core::time::Duration;
use std::collections::VecDeque;

use smallvec::SmallVec;
use watchfire_wire::message::swim::Swim as Body;
use watchfire_wire::{Actor, NodeId, Time};

use crate::budget::Class;
use crate::swim::limits::{PAST_ROUNDS, TRIES, TRY_SPACING};
use crate::swim::members::turns::Turns;
use crate::swim::outbox::{Outbox, Ping};

/// The round that is under way, and those before it.
#[derive(Clone, Debug)]
pub(crate) struct Rounds {
    current: Option<Round>,
    /// The last ones that ended without an answer.
    past: VecDeque<Pings>,
    /// When the next one begins.
    next: Time,
    turns: Turns,
}

/// A round that ended without an answer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Failed {
    pub(crate) target: Actor,
    /// How much of it may be this node's own fault. Lifeguard: relays that are silent even
    /// about their failure make that the likelier cause.
    pub(crate) blame: u32,
    /// Most relays were silent, too: the fault is larger than one member.
    pub(crate) is_large: bool,
}

#[derive(Clone, Debug)]
struct Round {
    pings: Pings,
    addr: SocketAddr,
    began: Time,
    deadline: Time,
    next_try: Time,
    /// Relays of both waves.
    asked: SmallVec<[NodeId; 8]>,
    /// How many of them were in the first wave: their nacks are expected.
    expected: usize,
    nacked: SmallVec<[NodeId; 8]>,
    graced: bool,
}

/// The pings of one round: numbered from `first` on.
#[derive(Clone, Debug)]
struct Pings {
    target: Actor,
    first: u32,
    sent: SmallVec<[Time; TRIES as usize]>,
}

impl Rounds {
    pub(crate) fn new(next: Time) -> Self {
        Self {
            current: None,
            past: VecDeque::new(),
            next,
            turns: Turns::default(),
        }
    }

    /// When the next round begins.
    pub(crate) const fn next(&self) -> Time {
        self.next
    }

    /// When something is to be done for the round that is under way.
    pub(crate) fn next_ping(&self) -> Time {
        self.current.as_ref().map_or(Time::NEVER, Round::next)
    }

    /// By the time of the POP, if it is known, members share out whom they ping.
    pub(crate) fn set_pop_time(&mut self, now: Time, pop_ms: Option<u64>) {
        self.turns.set(now, pop_ms);
    }

    /// Says when the next round begins if one of `window` begins now. Gives the number of
    /// the POP's turn, if that is known.
    pub(crate) fn plan_next(
        &mut self,
        now: Time,
        me: NodeId,
        period: Duration,
        window: Duration,
    ) -> Option<u64> {
        let in_turn = self.turns.next(now, me, period);
        let in_turn = in_turn.filter(|_| window <= period);
        self.next = in_turn.unwrap_or(now + window);
        self.turns.number(now, period)
    }

    /// Pings a member until the [next round](Self::plan_next) begins.
    pub(crate) fn begin(
        &mut self,
        outbox: &mut Outbox<'_>,
        target: Actor,
        addr: SocketAddr,
        ack_wait: Duration,
    ) {
        let now = outbox.ctx.now;
        let round = self.current.insert(Round {
            pings: Pings {
                target,
                first: outbox.ctx.shared.next_seqs(TRIES),
                sent: SmallVec::new(),
            },
            addr,
            began: now,
            deadline: self.next,
            next_try: now,
            asked: SmallVec::new(),
            expected: 0,
            nacked: SmallVec::new(),
            graced: false,
        });
        round.try_again(outbox, ack_wait);
    }

    /// Repeats the ping if that is due, or ends the round without an answer.
    pub(crate) fn go_on(&mut self, outbox: &mut Outbox<'_>, ack_wait: Duration) -> Option<Failed> {
        let now = outbox.ctx.now;
        if let Some(round) = self.current.take_if(|round| round.deadline <= now) {
            outbox.ctx.shared.counters.failed_rounds += 1;
            let failed = round.failed();
            if self.past.len() >= PAST_ROUNDS {
                self.past.pop_front();
            }
            self.past.push_back(round.pings);
            return Some(failed);
        }
        if let Some(round) = &mut self.current
            && round.next_try <= now
            && round.pings.tries() < TRIES
        {
            round.try_again(outbox, ack_wait);
        }
        None
    }

    /// The target answered this node itself, after so long.
    pub(crate) fn acked(&mut self, now: Time, sender: Actor, seq: u32) -> Option<Duration> {
        let sent = self.current.as_ref()?.pings.sent_at(sender, seq)?;
        self.current = None;
        Some(now.since(sent))
    }

    /// It was one of a round that is over: the answer took longer than this
    /// node waited.
    pub(crate) fn acked_late(&mut self, now: Time, sender: Actor, seq: u32) -> Option<Duration> {
        let mut past = self.past.iter().enumerate();
        let (at, sent) = past.find_map(|(at, pings)| Some((at, pings.sent_at(sender, seq)?)))?;
        self.past.remove(at);
        Some(now.since(sent))
    }

    /// A relay says that the target answered it; true if that was asked of it.
    pub(crate) fn relayed(&mut self, relay: Actor, target: NodeId, seq: u32) -> bool {
        let heard = self.current.take_if(|round| {
            round.pings.first == seq
                && round.pings.target.node == target
                && round.asked.contains(&relay.node)
        });
        heard.is_some()
    }

    /// A relay says that it heard nothing either.
    pub(crate) fn nacked(&mut self, relay: Actor, seq: u32) {
        if let Some(round) = &mut self.current
            && round.pings.first == seq
            && round.asked[..round.expected].contains(&relay.node)
            && !round.nacked.contains(&relay.node)
        {
            round.nacked.push(relay.node);
        }
    }

    /// This node was late to look: waits once more for answers that may stand
    /// in the socket.
    pub(crate) fn grace(&mut self, now: Time, wait: Duration) {
        let Some(round) = &mut self.current else {
            return;
        };
        if !round.graced && round.deadline <= now {
            round.graced = true;
            round.deadline = now + wait;
        }
        self.next = self.next.max(round.deadline);
    }

    /// The round that is under way proves nothing; the next one begins then.
    pub(crate) fn drop_round(&mut self, next: Time) {
        self.current = None;
        self.next = next;
    }
}

impl Round {
    fn next(&self) -> Time {
        if self.pings.tries() < TRIES {
            self.next_try.min(self.deadline)
        } else {
            self.deadline
        }
    }

    fn try_again(&mut self, outbox: &mut Outbox<'_>, ack_wait: Duration) {
        let now = outbox.ctx.now;
        let window = self.deadline.since(self.began);
        let ceiling = ack_wait.max(window / TRY_SPACING);
        let tries = self.pings.tries();
        let wait = ack_wait.mul_f64(1.5_f64.powi(tries as i32)).min(ceiling);
        self.next_try = now + wait;
        self.pings.sent.push(now);
        let tries = tries + 1;
        // From the third ping on others help, and once more with other helpers when half of the
        // window has gone. On a fast network the last ping comes before that, and the second wave
        // with it: unless so many rounds fail that it would use up the budget.
        let first_wave = tries == 3;
        let is_last_chance = tries == TRIES && outbox.ctx.shared.spare.is_ample();
        let second_wave = !self.asked.is_empty()
            && (now.since(self.began) * 2 >= window || is_last_chance)
            && self.asked.len() == self.expected;
        outbox.ping(Ping {
            class: if tries == 1 {
                Class::Vital
            } else {
                Class::Retry
            },
            to: self.addr,
            target: self.pings.target.node,
            seq: self.pings.first.wrapping_add(tries - 1),
            introduces: tries > 1,
        });
        if first_wave || second_wave {
            self.ask_others(outbox);
        }
    }

    fn ask_others(&mut self, outbox: &mut Outbox<'_>) {
        let mut except = self.asked.to_vec();
        except.push(self.pings.target.node);
        let shared = &mut *outbox.ctx.shared;
        let relays = outbox
            .members
            .pick(shared.config.indirect, &except, &mut shared.rng);
        let window_us = self.deadline.since(outbox.ctx.now).as_micros();
        let body = Body::PingReq {
            seq: self.pings.first,
            target: self.pings.target.node,
            window_us: u32::try_from(window_us).unwrap_or(u32::MAX),
        };
        let first_wave = self.asked.is_empty();
        for relay in relays {
            let Some(addr) = outbox.members.get(relay).map(|member| member.addr) else {
                continue;
            };
            // Whoever was not asked is not expected to answer.
            if !outbox.send(Class::Retry, addr, body.clone(), Vec::new()) {
                break;
            }
            outbox.ctx.shared.counters.ping_reqs += 1;
            self.asked.push(relay);
            self.expected += usize::from(first_wave);
        }
    }

    fn failed(&self) -> Failed {
        let silent = self.expected.saturating_sub(self.nacked.len());
        Failed {
            target: self.pings.target,
            blame: if self.expected == 0 { 1 } else { silent as u32 },
            is_large: silent * 2 > self.expected,
        }
    }
}

impl Pings {
    fn tries(&self) -> u32 {
        self.sent.len() as u32
    }

    /// When the ping of this number was sent, if it was one of these.
    fn sent_at(&self, sender: Actor, seq: u32) -> Option<Time> {
        let at = seq.wrapping_sub(self.first) as usize;
        let at = self.sent.get(at).copied();
        at.filter(|_| self.target == sender)
    }
}
