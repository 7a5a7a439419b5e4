//! The send budget: token buckets that limit a node's datagrams and bulk bytes, regardless of the
//! node's state and the POP's size.
//!
//! Every datagram has a [`Class`]. The datagram bucket is full in steady state. As it empties,
//! classes are withheld in order of increasing priority, and vital traffic continues until the
//! bucket is empty. Acks may overdraw the bucket, because a node that does not answer is suspected,
//! which costs the POP more traffic than the ack. Withheld datagrams are not queued. Their sender
//! retries later and can then batch more data into fewer datagrams.

use core::net::SocketAddr;
use std::collections::BTreeMap;

use watchfire_wire::Time;
use watchfire_wire::timing::TokenBucket;

use crate::limits::{
    ACK_BURST_PER_PEER, ACK_DEBT, ACKS_PER_PEER_PER_SECOND, BULK_BURST, BULK_BYTES_PER_SECOND,
    DATAGRAM_BURST, DATAGRAM_COST_BYTES, DATAGRAMS_PER_SECOND, SMALL_POP_TENTHS, TREE_HEADS,
};

/// The traffic class of a datagram. Variants are ordered from the lowest priority to the highest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Class {
    /// Repeats of pushed overrides, sent in case the first was lost. If they are withheld, a later
    /// digest comparison finds the override.
    Echo,
    /// Comparisons that repair differences in replicated state. The repair can safely happen later.
    Repair,
    /// Pushed membership rumors, batches of deltas and notifications. If they are withheld, the
    /// updates still spread by piggybacking and digest comparison.
    Update,
    /// Repeated pings, indirect pings and roll calls.
    Retry,
    /// Replication requests (pulls) and their replies.
    Pull,
    /// Second-opinion requests and votes. They outrank pulls, because an owner waits for the votes
    /// before it writes the verdict that others would pull.
    Opinion,
    /// Comparisons of member lists, at a few datagrams per second. A node with a wrong member list
    /// assigns checks to the wrong owners, and its pulls for those checks are wasted.
    View,
    /// The first ping of a round, join messages and their replies, and leave announcements.
    Vital,
    /// Replies to pings.
    Ack,
}

impl Class {
    /// All traffic classes, from the lowest priority to the highest.
    pub(crate) const ALL: [Self; 9] = [
        Self::Echo,
        Self::Repair,
        Self::Update,
        Self::Retry,
        Self::Pull,
        Self::Opinion,
        Self::View,
        Self::Vital,
        Self::Ack,
    ];

    /// Returns the metric label of this class, and the name of its counter of withheld datagrams.
    #[must_use]
    pub(crate) const fn metric_names(self) -> (&'static str, &'static str) {
        match self {
            Self::Echo => ("echo", "datagrams_withheld_echo"),
            Self::Repair => ("repair", "datagrams_withheld_repair"),
            Self::Opinion => ("opinion", "datagrams_withheld_opinion"),
            Self::Update => ("news", "datagrams_withheld_news"),
            Self::Retry => ("retry", "datagrams_withheld_retry"),
            Self::Pull => ("pull", "datagrams_withheld_pull"),
            Self::View => ("view", "datagrams_withheld_view"),
            Self::Vital => ("vital", "datagrams_withheld_vital"),
            Self::Ack => ("ack", "datagrams_withheld_ack"),
        }
    }

    /// Returns the bucket level that this class must leave for higher priorities, in thousandths of
    /// a datagram. The level is negative for acks, which may overdraw the bucket.
    const fn reserved_milli_tokens(self) -> i64 {
        let burst = to_milli_tokens(DATAGRAM_BURST);
        match self {
            Self::Echo => burst / 20 * 14,
            Self::Repair => burst / 20 * 12,
            Self::Update => burst / 20 * 8,
            Self::Retry => burst / 20 * 3,
            Self::Pull => burst / 40 * 5,
            Self::Opinion => burst / 40 * 4,
            Self::View => burst / 40 * 3,
            Self::Vital => 0,
            Self::Ack => -to_milli_tokens(ACK_DEBT),
        }
    }
}

/// A snapshot of the datagram bucket's level. Protocol components spend from a copy while they
/// decide what to send, and the node charges the actual datagrams to its [`Budget`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Allowance {
    milli_tokens: i64,
}

impl Allowance {
    /// The allowance of a full bucket.
    pub(crate) const FULL: Self = Self {
        milli_tokens: to_milli_tokens(DATAGRAM_BURST),
    };

    /// Returns `true` if a datagram of `class` may be sent.
    #[must_use]
    pub(crate) const fn allows(self, class: Class) -> bool {
        self.milli_tokens > class.reserved_milli_tokens()
    }

    /// Returns `true` if the bucket is at least 85% full, so that an extra datagram against packet
    /// loss deprives no class.
    #[must_use]
    pub(crate) const fn is_nearly_full(self) -> bool {
        self.milli_tokens >= to_milli_tokens(DATAGRAM_BURST) / 20 * 17
    }

    /// Deducts one datagram if `class` may send one. Returns `true` if the datagram may be sent.
    #[must_use]
    pub(crate) const fn try_spend(&mut self, class: Class) -> bool {
        let granted = self.allows(class);
        if granted {
            self.milli_tokens -= to_milli_tokens(1);
        }
        granted
    }

    /// Deducts one datagram, regardless of the remaining allowance.
    pub(crate) const fn force_spend(&mut self) {
        self.milli_tokens -= to_milli_tokens(1);
    }

    /// Returns the number of datagrams of `class` that may be sent now.
    #[must_use]
    pub(crate) fn available_datagrams(self, class: Class) -> usize {
        let above = (self.milli_tokens - class.reserved_milli_tokens()).max(0);
        usize::try_from(above / to_milli_tokens(1)).unwrap_or(0)
    }

    /// Returns the bucket's fill level in tenths, from 0 (empty) to 10 (full).
    #[must_use]
    pub(crate) fn fill_tenths(self) -> u32 {
        let tenths = self.milli_tokens.max(0) * 10 / to_milli_tokens(DATAGRAM_BURST);
        u32::try_from(tenths).unwrap_or(10)
    }

    /// Returns the bucket's fill level in tenths, adjusted for a POP with `peers` other members.
    /// Replication slows down as this level drops. The bucket is sized for the largest POP, so a
    /// small POP may spend more of it on a burst of verdicts first.
    #[must_use]
    pub(crate) fn fill_tenths_for_pop_size(self, peers: usize) -> u32 {
        let unneeded = if peers < TREE_HEADS {
            SMALL_POP_TENTHS
        } else {
            0
        };
        (self.fill_tenths() * 10 / (10 - unneeded)).min(10)
    }
}

/// The token buckets that limit one node's datagrams, acks per peer and bulk bytes. The datagram
/// bucket and the bulk bucket are always refilled together.
#[derive(Clone, Debug)]
pub(crate) struct Budget {
    /// The bucket for datagrams, in thousandths of a datagram.
    datagrams: TokenBucket,
    /// The bucket for bulk streams, in bytes.
    bulk: TokenBucket,
    acks: BTreeMap<SocketAddr, TokenBucket>,
    pub(crate) withheld: [u64; Class::ALL.len()],
    /// The number of times that a bulk frame had to wait for the bulk bucket.
    pub(crate) bulk_deferred: u64,
}

impl Budget {
    /// Creates a budget whose buckets are full.
    #[must_use]
    pub(crate) const fn new() -> Self {
        Self {
            datagrams: datagram_bucket(DATAGRAMS_PER_SECOND, DATAGRAM_BURST),
            bulk: TokenBucket::metered(BULK_BYTES_PER_SECOND as i64, 1_000_000, BULK_BURST as i64),
            acks: BTreeMap::new(),
            withheld: [0; Class::ALL.len()],
            bulk_deferred: 0,
        }
    }

    /// Refills the buckets, and returns the datagram allowance at `now`.
    #[inline]
    pub(crate) fn allowance(&mut self, now: Time) -> Allowance {
        self.bulk.refill(now);
        Allowance {
            milli_tokens: self.datagrams.refill(now),
        }
    }

    /// Charges a sent datagram of size `bytes` to the datagram bucket.
    pub(crate) fn charge_datagram(&mut self, now: Time, bytes: usize) {
        self.bulk.refill(now);
        self.datagrams.spend(now, datagram_cost_milli(bytes));
    }

    /// Takes a token from the ack bucket of `to`, and returns `true` if the ack may be sent. Each
    /// address has its own bucket, so that a peer that floods this node with pings cannot use up
    /// the acks of other peers.
    pub(crate) fn try_grant_ack(&mut self, now: Time, to: SocketAddr) -> bool {
        let full = to_milli_tokens(ACK_BURST_PER_PEER);
        if self.acks.len() >= crate::limits::ACK_BUCKETS && !self.acks.contains_key(&to) {
            // A full bucket is equivalent to a missing one, so it can be dropped.
            self.acks.retain(|_, bucket| bucket.level_at(now) < full);
            if self.acks.len() >= crate::limits::ACK_BUCKETS {
                self.record_withheld(Class::Ack);
                return false;
            }
        }
        let unused = datagram_bucket(ACKS_PER_PEER_PER_SECOND, ACK_BURST_PER_PEER);
        let bucket = self.acks.entry(to).or_insert(unused);
        let is_granted = bucket.try_spend(now, to_milli_tokens(1));
        if !is_granted {
            self.record_withheld(Class::Ack);
        }
        is_granted
    }

    /// Returns `true` if a frame may be sent on a bulk stream at `now`, and counts a deferral
    /// otherwise. One frame may overdraw the bucket, in which case the next frame waits.
    pub(crate) fn try_grant_bulk_frame(&mut self, now: Time) -> bool {
        self.datagrams.refill(now);
        let is_granted = self.bulk.refill(now) > 0;
        if !is_granted {
            self.bulk_deferred += 1;
        }
        is_granted
    }

    /// Charges a sent bulk frame of size `bytes` to the bulk bucket.
    pub(crate) fn charge_bulk_frame(&mut self, now: Time, bytes: usize) {
        let cost = i64::try_from(bytes).unwrap_or(i64::MAX);
        self.datagrams.refill(now);
        self.bulk.spend(now, cost);
    }

    /// Returns the earliest time at which the next bulk frame may be sent.
    #[must_use]
    pub(crate) fn next_bulk_send_time(&self) -> Time {
        if self.bulk.level_at(Time::ZERO) > 0 {
            return Time::ZERO;
        }
        self.bulk.exceeds_at(1)
    }

    /// Counts a datagram of `class` that was not sent because the budget did not allow it.
    pub(crate) const fn record_withheld(&mut self, class: Class) {
        self.withheld[class as usize] += 1;
    }
}

/// Returns a full bucket for `per_s` datagrams per second, which counts thousandths of a datagram.
const fn datagram_bucket(per_s: u64, burst: u64) -> TokenBucket {
    TokenBucket::metered(to_milli_tokens(per_s), 1_000_000, to_milli_tokens(burst))
}

const fn to_milli_tokens(datagrams: u64) -> i64 {
    datagrams as i64 * 1_000
}

/// Returns the cost of a datagram of size `bytes`, in thousandths of a datagram. A datagram larger
/// than [`DATAGRAM_COST_BYTES`] costs proportionally more than one.
fn datagram_cost_milli(bytes: usize) -> i64 {
    let by_bytes = bytes as u64 * 1_000 / DATAGRAM_COST_BYTES;
    i64::try_from(by_bytes)
        .unwrap_or(i64::MAX)
        .max(to_milli_tokens(1))
}

#[cfg(test)]
mod tests {
    use core::time::Duration;

    use proptest::prelude::*;

    use super::*;

    fn try_send(budget: &mut Budget, now: Time, class: Class, bytes: usize) -> bool {
        let granted = budget.allowance(now).allows(class);
        if granted {
            budget.charge_datagram(now, bytes);
        }
        granted
    }

    fn peer_addr(n: u64) -> SocketAddr {
        let port = u16::try_from(n % 60_000).expect("below 2^16") + 1;
        ([127, 0, 0, u8::try_from(n / 60_000).expect("small")], port).into()
    }

    #[test]
    fn classes_are_withheld_in_priority_order() {
        let now = Time::from_millis(1);
        let mut budget = Budget::new();
        let mut counts = Vec::new();
        for class in Class::ALL {
            let mut sent = 0;
            while try_send(&mut budget, now, class, 100) {
                sent += 1;
            }
            counts.push(sent);
        }
        let total: u64 = counts.iter().sum();
        assert_eq!(total, DATAGRAM_BURST + ACK_DEBT);
        assert!(counts.iter().all(|&sent| sent > 0), "{counts:?}");
        let allowance = budget.allowance(now);
        assert!(Class::ALL.iter().all(|&class| !allowance.allows(class)));
        assert_eq!(allowance.fill_tenths(), 0);
    }

    #[test]
    fn one_member_cannot_use_up_the_acks_of_others() {
        let now = Time::from_millis(1);
        let mut budget = Budget::new();
        let granted = (0..1_000)
            .filter(|_| budget.try_grant_ack(now, peer_addr(1)))
            .count();
        assert_eq!(granted as u64, ACK_BURST_PER_PEER);
        assert!(budget.try_grant_ack(now, peer_addr(2)));
        let later = now + Duration::from_secs(1);
        let granted = (0..1_000)
            .filter(|_| budget.try_grant_ack(later, peer_addr(1)))
            .count();
        assert_eq!(granted as u64, ACKS_PER_PEER_PER_SECOND);
    }

    #[test]
    fn the_number_of_ack_buckets_is_bounded() {
        let now = Time::from_millis(1);
        let mut budget = Budget::new();
        let many = crate::limits::ACK_BUCKETS as u64 + 10;
        let granted = (0..many)
            .filter(|&n| budget.try_grant_ack(now, peer_addr(n)))
            .count();
        assert_eq!(granted, crate::limits::ACK_BUCKETS);
        assert!(budget.try_grant_ack(now + Duration::from_secs(60), peer_addr(many)));
    }

    #[test]
    fn a_bulk_frame_waits_while_the_bucket_is_overdrawn() {
        let now = Time::from_millis(1);
        let mut budget = Budget::new();
        assert!(budget.try_grant_bulk_frame(now));
        budget.charge_bulk_frame(now, BULK_BURST as usize + 1_000);
        assert!(!budget.try_grant_bulk_frame(now));
        let at = budget.next_bulk_send_time();
        assert!(at > now && at < now + Duration::from_millis(50));
        assert!(budget.try_grant_bulk_frame(at));
    }

    proptest! {
        /// For any sequence of requests, the traffic in any time window is at most the burst size
        /// plus the ack overdraft plus the refill during that window.
        #[test]
        fn no_time_window_exceeds_the_send_budget(
            requests in prop::collection::vec(
                (0_u64..40_000, 0_usize..Class::ALL.len(), 40_usize..9_000),
                1..600,
            )
        ) {
            let mut now = Time::from_millis(5);
            let mut budget = Budget::new();
            let mut sent: Vec<(Time, usize)> = Vec::new();
            for (wait_us, class, bytes) in requests {
                now += Duration::from_micros(wait_us);
                if try_send(&mut budget, now, Class::ALL[class], bytes) {
                    sent.push((now, bytes));
                }
            }
            for first in 0..sent.len() {
                let mut datagrams = 0;
                let mut bytes_sent = 0;
                for &(at, bytes) in &sent[first..] {
                    datagrams += 1;
                    bytes_sent += bytes as u64;
                    let seconds = at.saturating_duration_since(sent[first].0).as_secs_f64();
                    let limit = (DATAGRAM_BURST + ACK_DEBT) as f64
                        + seconds * DATAGRAMS_PER_SECOND as f64 + 8.0;
                    prop_assert!(f64::from(datagrams) <= limit);
                    prop_assert!(bytes_sent as f64 <= limit * DATAGRAM_COST_BYTES as f64 * 1.01);
                }
            }
        }
    }
}
