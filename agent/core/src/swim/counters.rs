//! The counters of the membership protocol, for metrics and tests.

crate::counters::counters! {
    /// Counts of membership events since startup. They do not affect the protocol.
    pub struct SwimCounters as "swim_" {
        /// Membership pings sent, including retries and pings on behalf of other members.
        pub pings: u64,
        /// Acknowledgements sent in reply to membership pings.
        pub acks: u64,
        /// Requests sent to other members to ping an unresponsive member (indirect pings).
        pub ping_reqs: u64,
        /// Negative acknowledgements sent because a member did not answer an indirect ping.
        pub nacks: u64,
        /// Failure detection rounds in which the pinged member answered neither directly nor
        /// indirectly.
        pub failed_rounds: u64,
        /// Failure detection rounds in which only an indirect ping was answered, which suggests a
        /// fault on the direct path.
        pub saved_by_relay: u64,
        /// Times that this agent pinged all members at once because a member and its relays were
        /// all unresponsive.
        pub roll_calls: u64,
        /// Pings sent to test this agent's own connectivity after a period with no gossip from any
        /// member.
        pub ear_tests: u64,
        /// Times that this agent's own failure detector marked a member as suspect.
        pub accusations: u64,
        /// Times that this agent declared a member dead.
        pub deaths: u64,
        /// Times that this agent refuted a report that it was suspect or dead.
        pub refutations: u64,
        /// Times that this agent was stalled for at least one failure detection period.
        pub stalls: u64,
        /// Datagrams sent to broadcast urgent membership updates.
        pub pushes: u64,
        /// Membership broadcasts that were cut short by the send rate limit. The updates were
        /// piggybacked on pings instead.
        pub pushes_withheld: u64,
        /// Membership datagrams, other than broadcasts, that were not sent because of the send rate
        /// limit.
        pub withheld: u64 as "swim_datagrams_withheld",
        /// Ping acknowledgements that arrived after their failure detection round had ended.
        pub late_acks: u64,
        /// Times that this agent skipped pinging all members at once because it was overloaded or
        /// at its send rate limit.
        pub roll_calls_withheld: u64,
        /// Member list summaries sent to peers whose member list differed from this agent's.
        pub views: u64,
        /// Datagrams of member records sent in reply to a peer's member list summary.
        pub rosters: u64,
        /// Pings sent to dead members to detect whether they have returned.
        pub dead_retries: u64,
        /// Join requests sent to seed addresses.
        pub join_asks: u64,
        /// Join requests from other agents that this agent accepted.
        pub admitted: u64,
        /// Join requests that were deferred because the joining agent needs a higher epoch or its
        /// name is already in use.
        pub joins_deferred: u64,
        /// Join requests that were rejected because they lacked the sender's member record, or the
        /// token that proves the sender's address.
        pub bad_joins: u64,
        /// Join requests that were rejected because the POP has reached its member limit.
        pub crowded: u64,
        /// Membership messages that were ignored because the sender is not a member.
        pub non_member_messages: u64,
        /// Membership updates that were rejected because of an implausible epoch, a name that does
        /// not match its id, or the member limit.
        pub rumors_refused: u64,
        /// Indirect ping requests that were dropped because too many were already in progress.
        pub relays_refused: u64,
        /// Times that this agent needed a higher epoch (the number that identifies an agent
        /// instance) to be accepted by the POP.
        pub epochs_needed: u64,
        /// Times that this agent withdrew from the POP because another live agent has the same
        /// name.
        pub conflicts: u64,
    }
}
