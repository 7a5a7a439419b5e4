//! The configuration and counters of replication.

use core::time::Duration;

use watchfire_wire::limits::DATAGRAM_BYTES;

use crate::limits;

/// The tuning parameters of replication. The defaults suit round-trip times below 1 ms.
#[derive(Clone, Debug, PartialEq)]
pub struct ReplicaConfig {
    /// The minimum timeout for the reply to a pull (replication request). The timeout grows with
    /// the measured reply time, and is doubled for a retry.
    pub pull_timeout: Duration,
    /// The maximum number of attempts of one pull to one peer. All attempts share one ID, so a
    /// reply to any of them is accepted, even a late one.
    pub pull_tries: u8,
    /// The timeout for receiving the next frame of a reply over TCP.
    pub bulk_timeout: Duration,
    /// The minimum interval between two sends of queued updates. Multiplied by the number of
    /// members, it is also the minimum interval between two batches.
    pub notify_spacing: Duration,
    /// The upper limit of the interval between two batches, and the minimum interval between two
    /// notifications during pull rounds.
    pub mass_spacing: Duration,
    /// The delay of a pull round that must wait for the reply to an earlier one.
    pub batch_interval: Duration,
    /// The upper limit of the random delay that keeps authors from all replacing a collector.
    pub repeat_interval: Duration,
    /// The time for which a peer's digest must differ from this node's, without any local change,
    /// before the two compare their version vectors.
    pub mismatch_grace_period: Duration,
    /// The minimum interval between two comparisons of version vectors with a peer (anti-entropy).
    pub sync_spacing: Duration,
    /// The time without a comparison of version vectors after which the next comparison gets a
    /// higher priority than update notifications.
    pub sync_overdue: Duration,
    /// The maximum number of datagrams in one reply. A larger reply is sent over TCP.
    pub max_parts: usize,
    /// The minimum quota of verdict records per member for checks that this node has not
    /// configured.
    pub min_foreign_quota: usize,
    /// The maximum size of a datagram, in bytes.
    pub datagram_bytes: usize,
}

impl Default for ReplicaConfig {
    fn default() -> Self {
        Self {
            pull_timeout: Duration::from_millis(100),
            pull_tries: 2,
            bulk_timeout: Duration::from_secs(10),
            notify_spacing: Duration::from_millis(4),
            mass_spacing: Duration::from_millis(100),
            batch_interval: Duration::from_millis(20),
            repeat_interval: Duration::from_millis(60),
            mismatch_grace_period: Duration::from_millis(10),
            sync_spacing: Duration::from_millis(100),
            sync_overdue: Duration::from_secs(2),
            max_parts: limits::PARTS,
            min_foreign_quota: limits::FOREIGN_SLOTS_MIN,
            datagram_bytes: DATAGRAM_BYTES,
        }
    }
}

crate::counters::counters! {
    /// Counts replication activity since the node started.
    pub struct ReplicaCounters as "" {
        /// Replication requests (pulls) sent, including retries.
        pub pulls: u64,
        /// Replication requests (pulls) that were abandoned after all retries.
        pub pulls_failed: u64,
        /// Replication requests (pulls) whose reply arrived after the timeout and was still
        /// applied.
        pub late_answers: u64 as "pulls_answered_late",
        /// Replication requests (pulls) from other members that this agent answered.
        pub answers: u64 as "pulls_answered",
        /// Replication requests (pulls) from other members that were dropped because they had
        /// expired or a queue or rate limit was reached.
        pub pulls_dropped: u64,
        /// Replication requests (pulls) that this agent answered by offering a TCP stream.
        pub offers: u64 as "bulk_offers",
        /// TCP replication streams that this agent served.
        pub bulk_served: u64,
        /// Notifications sent to tell other members that a replication log has new records.
        pub notifies: u64,
        /// Datagrams of batches with new verdict records that this agent started down the tree.
        pub batches: u64,
        /// Full comparisons of all replication log positions with a peer.
        pub syncs: u64,
        /// Verdict records (slots) that this agent received through replication and stored.
        pub slots_taken: u64,
        /// Replication logs that were replaced by a snapshot because their content differed from a
        /// peer's at the same position.
        pub repairs: u64,
        /// Replication replies that were rejected because they match no pending request or
        /// contradict the request.
        pub refused: u64 as "replica_bodies_refused",
        /// Replication updates (deltas) that were rejected because the limit on stored logs or
        /// records was reached.
        pub full: u64 as "deltas_refused_full",
        /// Replication updates (deltas) that were rejected because a record's logical timestamp
        /// (term) is too far in the future.
        pub implausible: u64 as "deltas_implausible",
        /// Replication updates (deltas) that were rejected because their author has too many
        /// records for checks that are not configured on this agent.
        pub foreign: u64 as "deltas_foreign",
        /// Incoming TCP replication streams that were rejected because their token was unknown or
        /// too many streams were open.
        pub bulk_refused: u64 as "bulk_tokens_refused",
    }
}
