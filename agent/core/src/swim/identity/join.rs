//! The joiner's side of a join: a node requests a token from a seed, returns the token to prove its
//! address, and receives the member list.
//!
//! After it has joined, a member continues to contact the seeds that are not live members, at a
//! low rate, so that separated parts of a POP merge. The list of seeds can change at run time.

use core::net::SocketAddr;
use core::time::Duration;

use watchfire_wire::Time;
use watchfire_wire::message::swim::Swim as Body;
use watchfire_wire::timing::Backoff;

use crate::budget::Class;
use crate::rng::Rng;
use crate::swim::limits::{JOIN_SEEDS, JOIN_WAIT_MAX, JOIN_WAIT_MIN, SEEDS};
use crate::swim::members::Members;
use crate::swim::outbox::Outbox;

/// The state of this node's attempts to join the POP through its seeds.
#[derive(Clone, Debug)]
pub(crate) struct Joining {
    seeds: Vec<SocketAddr>,
    /// Whether the first seed list is still pending, in which case an empty list does not mean that
    /// this node is alone.
    awaits_seeds: bool,
    /// The number of remaining join attempts that use the shortest interval, one per newly added
    /// seed.
    quick_attempts: usize,
    /// Whether this node has joined the POP or is running alone.
    is_admitted: bool,
    /// The nonces of the last two attempts, because a reply may arrive late.
    nonces: [u64; 2],
    next: Time,
    backoff: Duration,
    next_seed_index: usize,
    /// The nonce of the join attempt for which this node has echoed a seed's token. It echoes only
    /// one token per attempt.
    proved_nonce: Option<u64>,
    /// Whether another holder of this node's name was pinged and did not answer.
    found_no_conflict: bool,
    /// The time of the last valid reply from a seed.
    last_seed_reply: Option<Time>,
    replies: Option<JoinReplies>,
}

/// The latest series of replies to this node's join requests.
#[derive(Clone, Copy, Debug)]
pub(crate) struct JoinReplies {
    /// The source of the last reply, and whether that is the address of a seed.
    pub(crate) from: SocketAddr,
    pub(crate) is_from_seed: bool,
    pub(crate) since: Time,
    last: Time,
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
            nonces: [rng.next_u64(), rng.next_u64()],
            next: now,
            backoff: JOIN_WAIT_MIN,
            next_seed_index: 0,
            proved_nonce: None,
            found_no_conflict: false,
            last_seed_reply: None,
            replies: None,
        }
    }

    /// Prevents this node from starting as a one-member POP before [`Self::set_seeds`] is first
    /// called.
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
            self.next_seed_index = 0;
            self.quick_attempts = added;
            self.retry_immediately(now);
        }
    }

    /// Returns the time of the next join attempt.
    pub(crate) const fn next_deadline(&self) -> Time {
        self.next
    }

    /// Returns `true` if this node has joined the POP, or is running alone because it has no seeds.
    pub(crate) const fn is_admitted(&self) -> bool {
        self.is_admitted
    }

    /// Returns the time of the last valid reply from a seed.
    pub(crate) const fn last_seed_reply(&self) -> Option<Time> {
        self.last_seed_reply
    }

    /// Returns the replies to the join requests, if they keep arriving without admitting this node.
    pub(crate) fn unfinished(&self, now: Time) -> Option<JoinReplies> {
        (self.replies).filter(|it| {
            !self.is_admitted && now.saturating_duration_since(it.last) < JOIN_WAIT_MAX * 5
        })
    }

    /// Schedules the next join attempt for `now` and resets the backoff.
    pub(crate) const fn retry_immediately(&mut self, now: Time) {
        self.next = now;
        self.backoff = JOIN_WAIT_MIN;
    }

    /// Retries the join immediately. The next join message states that the other holder of this
    /// node's name did not answer.
    pub(crate) const fn retry_without_conflict(&mut self, now: Time) {
        self.found_no_conflict = true;
        self.retry_immediately(now);
    }

    /// Sends join requests and schedules the next attempt. Before admission, contacts a few seeds
    /// at a time. After admission, contacts one seed that is not a living member. Returns `false`
    /// if this node is alone, because it has no seeds and expects none.
    pub(crate) fn contact_seeds(&mut self, outbox: &mut Outbox<'_>) -> bool {
        if self.seeds.is_empty() {
            self.next = Time::NEVER;
            return self.awaits_seeds;
        }
        let now = outbox.ctx.now;
        let shared = &mut *outbox.ctx.shared;
        let targets: Vec<SocketAddr> = if self.is_admitted {
            let retry = shared.config.seed_retry;
            self.next = now
                + if self.quick_attempts > 0 {
                    JOIN_WAIT_MIN
                } else {
                    retry
                };
            self.quick_attempts = self.quick_attempts.saturating_sub(1);
            self.next_unconnected_seed(outbox.members)
                .into_iter()
                .collect()
        } else {
            // Jitter keeps nodes that started together from retrying together.
            let wait_us = self.backoff.as_micros() as usize;
            let jitter_us = shared.rng.random_below(wait_us / 2 + 1) as u64;
            self.next = now + self.backoff + Duration::from_micros(jitter_us);
            self.backoff = Backoff::new(JOIN_WAIT_MIN, JOIN_WAIT_MAX).after(self.backoff);
            let mut seeds = self.seeds.clone();
            shared.rng.shuffle(&mut seeds);
            // Seeds that reply without admitting this node are low on send budget, so contact only
            // one of them.
            let are_seeds_responsive = self
                .last_seed_reply
                .is_some_and(|at| now.saturating_duration_since(at) < JOIN_WAIT_MAX * 2);
            seeds.truncate(if are_seeds_responsive && self.backoff == JOIN_WAIT_MAX {
                1
            } else {
                JOIN_SEEDS
            });
            seeds
        };
        if targets.is_empty() {
            return true;
        }
        let nonce = shared.rng.next_u64();
        self.nonces = [nonce, self.nonces[0]];
        for seed in targets {
            outbox.ctx.shared.counters.join_asks += 1;
            // The request carries no rumors. It must be at least as large as the reply, but it need
            // not be larger.
            outbox.send_without_rumors(Class::Vital, seed, Body::JoinRequest { nonce });
        }
        true
    }

    /// Returns `token` to the seed at `from` in a join message, which proves this node's address.
    /// Ignores unexpected tokens and all but the first token of an attempt.
    pub(crate) fn send_address_proof(
        &mut self,
        outbox: &mut Outbox<'_>,
        from: SocketAddr,
        nonce: u64,
        token: u64,
    ) {
        if !self.accept_seed_reply(outbox, from, nonce) || self.proved_nonce == Some(nonce) {
            return;
        }
        self.proved_nonce = Some(nonce);
        let body = Body::Join {
            nonce,
            token,
            found_no_conflict: self.found_no_conflict,
        };
        let rumors = vec![outbox.local.alive_rumor()];
        outbox.ctx.send(Class::Vital, from, body, rumors);
    }

    /// Returns `true` if `from` is a seed and `nonce` belongs to a recent join attempt. Records the
    /// time of such a reply, and counts any other reply as a message from a non-member.
    pub(crate) fn accept_seed_reply(
        &mut self,
        outbox: &mut Outbox<'_>,
        from: SocketAddr,
        nonce: u64,
    ) -> bool {
        let is_expected = self.nonces.contains(&nonce) && self.seeds.contains(&from);
        if self.nonces.contains(&nonce) {
            let now = outbox.ctx.now;
            self.replies = Some(JoinReplies {
                from,
                is_from_seed: is_expected,
                since: self.unfinished(now).map_or(now, |earlier| earlier.since),
                last: now,
            });
        }
        if is_expected {
            self.last_seed_reply = Some(outbox.ctx.now);
        } else {
            outbox.ctx.shared.counters.non_member_messages += 1;
        }
        is_expected
    }

    /// Marks this node as admitted. Returns `true` if it was not admitted before.
    pub(crate) const fn mark_admitted(&mut self) -> bool {
        if self.is_admitted {
            return false;
        }
        self.is_admitted = true;
        self.found_no_conflict = false;
        true
    }

    /// Returns the next seed, in round-robin order, whose address belongs to no living member.
    fn next_unconnected_seed(&mut self, members: &Members) -> Option<SocketAddr> {
        let (before, after) = self.seeds.split_at(self.next_seed_index % self.seeds.len());
        let is_unconnected = |seed: &&SocketAddr| {
            let mut living = members.iter().filter(|member| member.state.is_living());
            !living.any(|member| member.addr == **seed)
        };
        let seed = after.iter().chain(before).find(is_unconnected).copied();
        self.next_seed_index = self.next_seed_index.wrapping_add(1);
        seed
    }
}
