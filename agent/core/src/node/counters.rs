//! Defines the counters of the node and its transport. Other components define their own.

crate::counters::counters! {
    /// Counts the gossip traffic that a node has sent and received.
    pub struct TransportCounters as "" {
        /// Bytes received in gossip datagrams, including invalid datagrams.
        pub bytes_in: u64,
        /// Bytes sent in membership datagrams.
        pub bytes_out_swim: u64,
        /// Bytes sent in replication datagrams.
        pub bytes_out_replica: u64,
        /// Bytes sent on TCP replication streams.
        pub bytes_out_bulk: u64,
        /// Bytes received on TCP replication streams.
        pub bytes_in_bulk: u64,
        /// Gossip datagrams sent.
        pub datagrams_out: u64,
        /// Gossip datagrams received.
        pub datagrams_in: u64,
        /// Gossip messages that were not sent because they were too large or could not be encoded.
        pub unsendable: u64,
    }
}

crate::counters::counters! {
    /// Counts a node's dropped messages, epoch changes and garbage-collected logs.
    pub struct NodeCounters as "" {
        /// Authenticated replication messages that were dropped because the sender is not a live
        /// member.
        pub non_member_messages: u64,
        /// Gossip datagrams that were dropped because the sender is evicted from the POP.
        pub evicted: u64 as "datagrams_of_evicted",
        /// Times that this agent moved to a higher epoch (the number that identifies an agent
        /// instance) after it started.
        pub epochs_taken: u64,
        /// Replication logs of former agent instances that were garbage-collected.
        pub logs_collected: u64,
    }
}
