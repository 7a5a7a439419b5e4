//! A failure detection round, in which one member is pinged directly and through relays until it
//! answers or the round ends.
//!
//! One lost datagram must not cause a suspicion, so the direct ping is repeated throughout the
//! round, alongside two waves of indirect pings. Each ping has its own sequence number. Even an ack
//! that arrives after its round therefore yields a round-trip time, to which later rounds adapt.

use core::net::SocketAddr;
use core::time::Duration;
use std::collections::VecDeque;

use smallvec::SmallVec;
use watchfire_wire::message::swim::Swim as Body;
use watchfire_wire::{Actor, NodeId, Time};

use crate::budget::Class;
use crate::swim::limits::{PAST_ROUNDS, TRIES, TRY_SPACING};
use crate::swim::members::schedule::PingSchedule;
use crate::swim::outbox::{Outbox, Ping};

/// The current failure detection round, the recent failed rounds and the round schedule.
#[derive(Clone, Debug)]
pub(crate) struct Rounds {
    current: Option<Round>,
    /// The pings of the most recent failed rounds, which are kept to match late acks.
    past: VecDeque<Pings>,
    /// The start time of the next round.
    next: Time,
    schedule: PingSchedule,
}

/// The result of a round in which the target did not answer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FailedRound {
    pub(crate) target: Actor,
    /// The amount by which the local health score worsens. As in Lifeguard, relays that do not even
    /// send a nack suggest a local fault.
    pub(crate) health_penalty: u32,
    /// Whether most of the first relays that were asked to ping the target did not reply either,
    /// which suggests that the fault affects more than one member.
    pub(crate) are_most_relays_silent: bool,
}

#[derive(Clone, Debug)]
struct Round {
    pings: Pings,
    addr: SocketAddr,
    started_at: Time,
    deadline: Time,
    next_try: Time,
    /// All members that were asked to ping the target on this node's behalf in this round.
    requested_relays: SmallVec<NodeId, 8>,
    /// The number of relays in the first batch of indirect pings. Only their nacks are expected.
    expected_nacks: usize,
    nacked: SmallVec<NodeId, 8>,
    had_grace_period: bool,
}

/// The direct pings of one round, which have consecutive sequence numbers from `first_seq`.
#[derive(Clone, Debug)]
struct Pings {
    target: Actor,
    first_seq: u32,
    sent: SmallVec<Time, { TRIES as usize }>,
}

impl Rounds {
    pub(crate) fn new(next: Time) -> Self {
        Self {
            current: None,
            past: VecDeque::new(),
            next,
            schedule: PingSchedule::default(),
        }
    }

    /// Returns the start time of the next round.
    pub(crate) fn next_round_start(&self) -> Time {
        (self.current.as_ref()).map_or(self.next, |round| round.deadline.max(self.next))
    }

    /// Returns the time at which the current round sends its next ping or times out.
    pub(crate) fn next_ping_deadline(&self) -> Time {
        self.current
            .as_ref()
            .map_or(Time::NEVER, Round::next_deadline)
    }

    /// Sets the POP time, from which the members derive their common ping schedule.
    pub(crate) fn set_pop_time(&mut self, now: Time, pop_ms: Option<u64>) {
        self.schedule.set_pop_time(now, pop_ms);
    }

    /// Sets the start time of the next round, given that a round of length `window` starts at
    /// `now`. Returns the index of the current period, or `None` if POP time is unknown.
    pub(crate) fn schedule_next_round(
        &mut self,
        now: Time,
        me: NodeId,
        period: Duration,
        window: Duration,
    ) -> Option<u64> {
        let scheduled = self.schedule.next_round_start(now, me, period);
        let scheduled = scheduled.filter(|_| window <= period);
        self.next = scheduled.unwrap_or(now + window);
        self.schedule.period_index(now, period)
    }

    /// Starts a round that pings `target` until it answers or the [next
    /// round](Self::schedule_next_round) starts.
    ///
    /// During a slowdown, the target's socket may hold many seconds of backlog, and a false suspicion
    /// would add to that of every member. An unanswered round then lasts several times as long, and
    /// at least as long as the ping and its ack may be queued.
    pub(crate) fn start_round(
        &mut self,
        outbox: &mut Outbox<'_>,
        target: Actor,
        addr: SocketAddr,
        ack_timeout: Duration,
    ) {
        let (now, shared) = (outbox.ctx.now, &outbox.ctx.shared);
        let length =
            (self.next.saturating_duration_since(now) * shared.slowdown).max(shared.queueing_time);
        let round = self.current.insert(Round {
            pings: Pings {
                target,
                first_seq: outbox.ctx.shared.reserve_ping_seqs(TRIES),
                sent: SmallVec::new(),
            },
            addr,
            started_at: now,
            deadline: now + length,
            next_try: now,
            requested_relays: SmallVec::new(),
            expected_nacks: 0,
            nacked: SmallVec::new(),
            had_grace_period: false,
        });
        round.send_next_ping(outbox, ack_timeout);
    }

    /// Repeats the ping if that is due. If the round has timed out, ends it and returns the
    /// failure.
    pub(crate) fn advance_round(
        &mut self,
        outbox: &mut Outbox<'_>,
        ack_timeout: Duration,
    ) -> Option<FailedRound> {
        let now = outbox.ctx.now;
        if let Some(round) = self.current.take_if(|round| round.deadline <= now) {
            outbox.ctx.shared.counters.failed_rounds += 1;
            let failed = round.to_failed_round();
            if self.past.len() >= PAST_ROUNDS {
                self.past.pop_front();
            }
            self.past.push_back(round.pings);
            return Some(failed);
        }
        if let Some(round) = &mut self.current
            && round.next_try <= now
            && round.pings.sent_count() < TRIES
        {
            round.send_next_ping(outbox, ack_timeout);
        }
        None
    }

    /// Ends the current round if the ack from `sender` answers one of its pings, and returns the
    /// round-trip time.
    pub(crate) fn on_ack_received(
        &mut self,
        now: Time,
        sender: Actor,
        seq: u32,
    ) -> Option<Duration> {
        let sent = self.current.as_ref()?.pings.sent_at(sender, seq)?;
        self.current = None;
        Some(now.saturating_duration_since(sent))
    }

    /// Returns the round-trip time if the ack from `sender` answers a ping of a recent failed
    /// round.
    pub(crate) fn on_late_ack_received(
        &mut self,
        now: Time,
        sender: Actor,
        seq: u32,
    ) -> Option<Duration> {
        let mut past = self.past.iter().enumerate();
        let (at, sent) = past.find_map(|(at, pings)| Some((at, pings.sent_at(sender, seq)?)))?;
        self.past.remove(at);
        Some(now.saturating_duration_since(sent))
    }

    /// Ends the current round if `relay` was asked to ping `target` in it. Returns `true` if the
    /// round ended.
    pub(crate) fn on_relayed_ack_received(
        &mut self,
        relay: Actor,
        target: NodeId,
        seq: u32,
    ) -> bool {
        let ended = self.current.take_if(|round| {
            round.pings.first_seq == seq
                && round.pings.target.node == target
                && round.requested_relays.contains(&relay.node)
        });
        ended.is_some()
    }

    /// Records that `relay` got no ack from the target either, if it was in the first batch of
    /// relays.
    pub(crate) fn on_nack_received(&mut self, relay: Actor, seq: u32) {
        if let Some(round) = &mut self.current
            && round.pings.first_seq == seq
            && round.requested_relays[..round.expected_nacks].contains(&relay.node)
            && !round.nacked.contains(&relay.node)
        {
            round.nacked.push(relay.node);
        }
    }

    /// Extends the current round to `now + wait` if it has timed out, at most once. After a late
    /// wakeup, the ack may be waiting unread in the socket.
    pub(crate) fn grant_grace_period(&mut self, now: Time, wait: Duration) {
        let Some(round) = &mut self.current else {
            return;
        };
        if !round.had_grace_period && round.deadline <= now {
            round.had_grace_period = true;
            round.deadline = now + wait;
        }
        self.next = self.next.max(round.deadline);
    }

    /// Discards the current round without a result, and schedules the next one for `next`.
    pub(crate) fn cancel_round(&mut self, next: Time) {
        self.current = None;
        self.next = next;
    }
}

impl Round {
    fn next_deadline(&self) -> Time {
        if self.pings.sent_count() < TRIES {
            self.next_try.min(self.deadline)
        } else {
            self.deadline
        }
    }

    fn send_next_ping(&mut self, outbox: &mut Outbox<'_>, ack_timeout: Duration) {
        let now = outbox.ctx.now;
        let window = self.deadline.saturating_duration_since(self.started_at);
        let ceiling = ack_timeout.max(window / TRY_SPACING);
        let tries = self.pings.sent_count();
        let wait = ack_timeout.mul_f64(1.5_f64.powi(tries as i32)).min(ceiling);
        self.next_try = now + wait;
        self.pings.sent.push(now);
        let tries = tries + 1;
        // The first wave of relays starts with the third ping. A second wave with other relays
        // starts after half of the round. On a fast network, the last ping comes earlier than that,
        // and the second wave starts with it unless the send budget is running low.
        let first_wave = tries == 3;
        let is_last_chance = tries == TRIES && outbox.ctx.shared.allowance.is_nearly_full();
        let second_wave = !self.requested_relays.is_empty()
            && (now.saturating_duration_since(self.started_at) * 2 >= window || is_last_chance)
            && self.requested_relays.len() == self.expected_nacks;
        outbox.send_ping(Ping {
            class: if tries == 1 {
                Class::Vital
            } else {
                Class::Retry
            },
            to: self.addr,
            target: self.pings.target.node,
            seq: self.pings.first_seq.wrapping_add(tries - 1),
            includes_alive_rumor: tries > 1,
        });
        if first_wave || second_wave {
            self.send_ping_requests(outbox);
        }
    }

    fn send_ping_requests(&mut self, outbox: &mut Outbox<'_>) {
        let mut except = self.requested_relays.to_vec();
        except.push(self.pings.target.node);
        let shared = &mut *outbox.ctx.shared;
        let relays =
            outbox
                .members
                .pick_random_living(shared.config.indirect, &except, &mut shared.rng);
        let window_us = self
            .deadline
            .saturating_duration_since(outbox.ctx.now)
            .as_micros();
        let body = Body::PingReq {
            seq: self.pings.first_seq,
            target: self.pings.target.node,
            window_us: u32::try_from(window_us).unwrap_or(u32::MAX),
        };
        let first_wave = self.requested_relays.is_empty();
        for relay in relays {
            let Some(addr) = outbox.members.get(relay).map(|member| member.addr) else {
                continue;
            };
            // A relay whose request was withheld is not expected to reply.
            if !outbox.send_with_rumors(Class::Retry, addr, body.clone(), Vec::new()) {
                break;
            }
            outbox.ctx.shared.counters.ping_reqs += 1;
            self.requested_relays.push(relay);
            self.expected_nacks += usize::from(first_wave);
        }
    }

    fn to_failed_round(&self) -> FailedRound {
        let silent = self.expected_nacks.saturating_sub(self.nacked.len());
        FailedRound {
            target: self.pings.target,
            health_penalty: if self.expected_nacks == 0 {
                1
            } else {
                silent as u32
            },
            are_most_relays_silent: silent * 2 > self.expected_nacks,
        }
    }
}

impl Pings {
    fn sent_count(&self) -> u32 {
        self.sent.len() as u32
    }

    /// Returns the send time of the ping `seq`, if it belongs to this round and `sender` is its
    /// target.
    fn sent_at(&self, sender: Actor, seq: u32) -> Option<Time> {
        let at = seq.wrapping_sub(self.first_seq) as usize;
        let at = self.sent.get(at).copied();
        at.filter(|_| self.target == sender)
    }
}
