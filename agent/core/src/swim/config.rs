//! The configuration of the membership protocol.

use core::time::Duration;

use crate::mutations::Mutations;

/// The settings of the membership protocol. The defaults suit round-trip times below 1 ms.
#[derive(Clone, Debug, PartialEq)]
pub struct SwimConfig {
    /// The time between two rounds of failure detection.
    pub period: Duration,
    /// The time to wait for an ack before a ping is repeated, until a round-trip time has been
    /// measured. After that, the timeout follows the measured round-trip time.
    pub ping_timeout: Duration,
    /// The number of relays that are asked at once to ping an unresponsive member.
    pub indirect: usize,
    /// The scale of the suspicion timeout, which is at least `suspicion_mult × log10(members) ×
    /// period`. A suspicion reaches that minimum after `suspicion_mult - 2` confirmations.
    pub suspicion_mult: u32,
    /// The factor by which the timeout of an unconfirmed suspicion exceeds the base timeout that
    /// `suspicion_mult` determines.
    pub suspicion_max_mult: u32,
    /// The scale of the retransmit limit. Each rumor is piggybacked on about `retransmit_mult ×
    /// log10(members)` packets.
    pub retransmit_mult: u32,
    /// The number of members to which a node forwards each urgent rumor that it learns.
    pub fanout: usize,
    /// The interval between pings to dead members.
    pub dead_retry: Duration,
    /// The interval between attempts to contact a seed that is not a living member.
    pub seed_retry: Duration,
    /// The time for which a dead member is remembered and pinged. After that, only its epoch floor
    /// (the lowest epoch at which it may rejoin) is kept.
    pub dead_memory: Duration,
    /// The time for which a member that has left is remembered.
    pub left_memory: Duration,
    /// The maximum size of a datagram in bytes, including the frame overhead.
    pub datagram_bytes: usize,
    /// The seeded bugs to enable. Only test and simulator builds can enable any.
    pub mutations: Mutations,
}

impl Default for SwimConfig {
    fn default() -> Self {
        Self {
            period: Duration::from_millis(200),
            ping_timeout: Duration::from_millis(50),
            indirect: 3,
            suspicion_mult: 4,
            suspicion_max_mult: 6,
            retransmit_mult: 4,
            fanout: 6,
            dead_retry: Duration::from_secs(2),
            seed_retry: Duration::from_secs(10),
            dead_memory: Duration::from_secs(24 * 3600),
            left_memory: Duration::from_secs(600),
            datagram_bytes: watchfire_wire::limits::DATAGRAM_BYTES,
            mutations: Mutations::NONE,
        }
    }
}
