//! The state that all components of the membership protocol share.

use core::net::SocketAddr;
use core::time::Duration;

use watchfire_wire::Time;
use watchfire_wire::message::PACKET_BYTES;
use watchfire_wire::message::swim::{Rumor, Swim as Body};

use super::config::SwimConfig;
use super::counters::SwimCounters;
use super::limits::SUSPICION_STRETCH_MAX;
use super::output::Output;
use crate::budget::{Allowance, Class};
use crate::mutations::Mutation;
use crate::rng::Rng;

/// The configuration, random number generator, counters and send allowance that all membership
/// components use. This state persists between calls.
#[derive(Clone, Debug)]
pub(crate) struct Shared {
    pub(crate) config: SwimConfig,
    pub(crate) rng: Rng,
    pub(crate) counters: SwimCounters,
    /// The part of the send budget that is currently available.
    pub(crate) allowance: Allowance,
    /// How overloaded this node is, as reported by the caller. Zero means not overloaded.
    pub(crate) overload_level: u32,
    /// The factor by which a lasting overload lengthens the gaps between tests and comparisons.
    pub(crate) slowdown: u32,
    /// The time that a ping and its ack may wait in sockets during a lasting overload.
    pub(crate) queueing_time: Duration,
    last_seq: u32,
}

/// The context of one call into the membership protocol: the current time, the shared state and the
/// output buffer.
pub(crate) struct Ctx<'a> {
    pub(crate) now: Time,
    pub(crate) shared: &'a mut Shared,
    pub(crate) out: &'a mut Vec<Output>,
}

impl Ctx<'_> {
    /// Outputs a packet without charging it to the send allowance.
    pub(crate) fn send(&mut self, class: Class, to: SocketAddr, body: Body, rumors: Vec<Rumor>) {
        self.out.push(Output::Send {
            class,
            to,
            body,
            rumors,
        });
    }
}

impl Shared {
    /// Creates the shared state. Ping sequence numbers start at a random value.
    pub(crate) fn new(config: SwimConfig, mut rng: Rng) -> Self {
        Self {
            config,
            counters: SwimCounters::default(),
            allowance: Allowance::FULL,
            overload_level: 0,
            slowdown: 1,
            queueing_time: Duration::ZERO,
            last_seq: rng.next_u32(),
            rng,
        }
    }

    /// Allocates the sequence number for the next ping.
    pub(crate) const fn next_ping_seq(&mut self) -> u32 {
        self.reserve_ping_seqs(1)
    }

    /// Allocates `count` consecutive ping sequence numbers and returns the first one.
    pub(crate) const fn reserve_ping_seqs(&mut self, count: u32) -> u32 {
        let first = self.last_seq.wrapping_add(1);
        self.last_seq = self.last_seq.wrapping_add(count);
        first
    }

    /// Returns the number of bytes that are available for rumors in one datagram.
    pub(crate) const fn rumor_capacity_bytes(&self) -> usize {
        self.config.datagram_bytes.saturating_sub(PACKET_BYTES)
    }

    /// Returns the protocol period, lengthened by the slowdown.
    pub(crate) fn slowed_period(&self) -> Duration {
        self.config.period * self.slowdown
    }

    /// Returns the factor by which this node lengthens suspicion timeouts because it is overloaded.
    pub(crate) fn suspicion_multiplier(&self) -> u32 {
        (self.overload_level + 1).min(SUSPICION_STRETCH_MAX)
    }

    /// Returns `true` if the seeded bug is active that lets suspicions expire even though this node
    /// was stalled, overloaded or isolated.
    pub(crate) const fn is_stall_protection_disabled(&self) -> bool {
        self.config
            .mutations
            .is_enabled(Mutation::SuspicionAfterStall)
    }
}
