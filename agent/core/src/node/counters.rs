//! What a node itself counts; its parts count for themselves.

crate::counters::counters! {
    /// What went out and came in.
    pub struct TransportCounters as "" {
        /// Bytes of datagrams that came, whatever they were.
        pub bytes_in: u64,
        /// Bytes of datagrams of membership that went out.
        pub bytes_out_swim: u64,
        /// Bytes of datagrams of replication that went out.
        pub bytes_out_replica: u64,
        /// Bytes of frames on bulk streams that went out.
        pub bytes_out_bulk: u64,
        /// Bytes of frames on bulk streams that came.
        pub bytes_in_bulk: u64,
        /// Datagrams that went out.
        pub datagrams_out: u64,
        /// Datagrams that came.
        pub datagrams_in: u64,
        /// Bodies that could not be encoded or were too large, not sent.
        pub unsendable: u64,
    }
}

crate::counters::counters! {
    /// What the node did with it.
    pub struct NodeCounters as "" {
        /// Authentic replication bodies of others than living members, dropped.
        pub non_member_messages: u64,
        /// Datagrams of members that were put out of the POP, dropped.
        pub evicted: u64 as "datagrams_of_evicted",
        /// Epochs taken after the first.
        pub epochs_taken: u64,
        /// Logs of departed lives collected.
        pub logs_collected: u64,
    }
}
