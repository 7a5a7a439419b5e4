//! Joining: a stranger asks, returns the token that it is sent, and is told who
//! is there.
//!
//! After it has joined, a member continues to contact the seeds that are not live members, at a
//! low rate, so that separated parts of a POP merge. The list of seeds can change at run time.

use core::net::SocketAddr;
use core::time::Duration;

use watchfire_wire::Time;
use watchfire_wire::message::swim::Swim as Body;

use crate::budget::Class;
use crate::rng::Rng;
use crate::swim::limits::{JOIN_SEEDS, JOIN_WAIT_MAX, JOIN_WAIT_MIN, SEEDS};
use crate::swim::members::Members;
use crate::swim::outbox::Outbox;
use crate::swim::output::Output;

/// Where this node stands with its seeds.
#[derive(Clone, Debug)]
pub(crate) struct Joining {
    seeds: Vec<SocketAddr>,
    /// The first list of seeds is still to come, so an empty list does not mean "alone".
    awaits_seeds: bool,
    /// The number of attempts that follow quickly, because seeds were added.
    quick_attempts: usize,
    /// It is a member, or alone.
    is_admitted: bool,
    /// Of the last two attempts: an answer may come late.
    nonces: [u64; 2],
    next: Time,
    wait: Duration,
    turn: usize,
    /// The attempt whose token was returned: one seed is enough.
    proved: Option<u64>,
    /// Another holder of the name was asked and did not answer.
    found_no_rival: bool,
    /// When a seed last answered.
    answered: Option<Time>,
}

impl Joining {
    pub(crate) fn new(
        mut seeds: Vec<SocketAddr>,
        me: SocketAddr,
        now: Time,
        rng: &mut Rng,
    ) -> Self {
        seeds.retain(|&seed| seed != me);
        seeds.truncate(SEEDS);
        Self {
            seeds,
            awaits_seeds: false,
            quick_attempts: 0,
            is_admitted: false,
            nonces: [rng.u64(), rng.u64()],
            next: now,
            wait: JOIN_WAIT_MIN,
            turn: 0,
            proved: None,
            found_no_rival: false,
            answered: None,
        }
    }

    /// Keeps this node from starting alone before the first call of [`Self::set_seeds`].
    pub(crate) const fn await_seeds(&mut self) {
        self.awaits_seeds = true;
    }

    /// Replaces the seeds. New seeds are contacted first, starting at `now`.
    pub(crate) fn set_seeds(&mut self, mut seeds: Vec<SocketAddr>, me: SocketAddr, now: Time) {
        seeds.retain(|&seed| seed != me);
        seeds.truncate(SEEDS);
        seeds.sort_by_key(|seed| self.seeds.contains(seed));
        let added = seeds.partition_point(|seed| !self.seeds.contains(seed));
        self.seeds = seeds;
        if core::mem::take(&mut self.awaits_seeds) || added > 0 {
            self.turn = 0;
            self.quick_attempts = added;
            self.hurry(now);
        }
    }

    /// When the next attempt is due.
    pub(crate) const fn next(&self) -> Time {
        self.next
    }

    /// This node is a member, or alone because it has no seeds.
    pub(crate) const fn is_admitted(&self) -> bool {
        self.is_admitted
    }

    /// When a seed last answered.
    pub(crate) const fn answered(&self) -> Option<Time> {
        self.answered
    }

    /// The next attempt is due at once.
    pub(crate) const fn hurry(&mut self, now: Time) {
        self.next = now;
        self.wait = JOIN_WAIT_MIN;
    }

    /// Nobody else bears this node's name, as far as it could find out: it asks again at
    /// once, and says so.
    pub(crate) const fn ask_again_without_rival(&mut self, now: Time) {
        self.found_no_rival = true;
        self.hurry(now);
    }

    /// Asks seeds: a few at a time until admitted, then one at a time of those
    /// that are no living members. False if there are none to ask: this node is alone.
    pub(crate) fn go_on(&mut self, outbox: &mut Outbox<'_>) -> bool {
        if self.seeds.is_empty() {
            self.next = Time::NEVER;
            return self.awaits_seeds;
        }
        let now = outbox.ctx.now;
        let shared = &mut *outbox.ctx.shared;
        let asked: Vec<SocketAddr> = if self.is_admitted {
            let retry = shared.config.seed_retry;
            self.next = now
                + if self.quick_attempts > 0 {
                    JOIN_WAIT_MIN
                } else {
                    retry
                };
            self.quick_attempts = self.quick_attempts.saturating_sub(1);
            self.lost_seed(outbox.members).into_iter().collect()
        } else {
            // Those who start together must not come back together.
            let wait_us = self.wait.as_micros() as usize;
            let spread = shared.rng.below(wait_us / 2 + 1) as u64;
            self.next = now + self.wait + Duration::from_micros(spread);
            self.wait = (self.wait * 2).min(JOIN_WAIT_MAX);
            let mut seeds = self.seeds.clone();
            shared.rng.shuffle(&mut seeds);
            // Seeds that answer and let nobody in are short of datagrams: one is enough to ask.
            let are_there = self
                .answered
                .is_some_and(|at| now.since(at) < JOIN_WAIT_MAX * 2);
            seeds.truncate(if are_there && self.wait == JOIN_WAIT_MAX {
                1
            } else {
                JOIN_SEEDS
            });
            seeds
        };
        if asked.is_empty() {
            return true;
        }
        let nonce = shared.rng.u64();
        self.nonces = [nonce, self.nonces[0]];
        for seed in asked {
            outbox.ctx.shared.counters.join_asks += 1;
            // Without rumors: the answer must not be larger than this, and this
            // need not be larger than the answer.
            outbox.send_bare(Class::Vital, seed, Body::JoinAsk { nonce });
        }
        true
    }

    /// A seed wants this address proved.
    pub(crate) fn prove(
        &mut self,
        outbox: &mut Outbox<'_>,
        from: SocketAddr,
        nonce: u64,
        token: u64,
    ) {
        if !self.accept_answer(outbox, from, nonce) || self.proved == Some(nonce) {
            return;
        }
        self.proved = Some(nonce);
        outbox.ctx.out.push(Output::Send {
            class: Class::Vital,
            to: from,
            body: Body::Join {
                nonce,
                token,
                asked: self.found_no_rival,
            },
            rumors: vec![outbox.own.introduction()],
        });
    }

    /// Whether this answers a question of this node's to a seed; then seeds are there.
    pub(crate) fn accept_answer(
        &mut self,
        outbox: &mut Outbox<'_>,
        from: SocketAddr,
        nonce: u64,
    ) -> bool {
        let is_expected = self.nonces.contains(&nonce) && self.seeds.contains(&from);
        if is_expected {
            self.answered = Some(outbox.ctx.now);
        } else {
            outbox.ctx.shared.counters.non_member_messages += 1;
        }
        is_expected
    }

    /// This node is let in, or alone; true if it was not yet.
    pub(crate) const fn admit(&mut self) -> bool {
        if self.is_admitted {
            return false;
        }
        self.is_admitted = true;
        self.found_no_rival = false;
        true
    }

    /// The next seed, in turn, at whose address no living member is.
    fn lost_seed(&mut self, members: &Members) -> Option<SocketAddr> {
        let (before, after) = self.seeds.split_at(self.turn % self.seeds.len());
        let is_lost = |seed: &&SocketAddr| {
            let mut living = members.all().filter(|member| member.state.is_living());
            !living.any(|member| member.addr == **seed)
        };
        let seed = after.iter().chain(before).find(is_lost).copied();
        self.turn = self.turn.wrapping_add(1);
        seed
    }
}
