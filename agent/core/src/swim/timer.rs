//! The timers of the membership protocol.

/// A timer of the membership protocol. `Router::timer_deadline` returns its deadline, and
/// `Router::on_timer_expired` handles its expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Timer {
    /// Repeats the leave announcement, or completes the departure.
    Leave,
    /// Repeats the current round's ping, or ends the round as failed.
    Ping,
    /// Starts the next failure detection round.
    Round,
    /// Pings the members that have not answered a roll call again, or ends the roll call.
    RollCall,
    /// Pings some of the members that this node suspects again.
    RepingSuspects,
    /// Declares a member dead because its suspicion has timed out.
    Suspicion,
    /// Repeats an indirect ping for another member, or sends that member a nack.
    Relay,
    /// Pings another process with this node's name again, or concludes that the process is gone.
    NameConflict,
    /// Sends join requests to seeds.
    Join,
    /// Pings one dead member to detect whether it has returned.
    DeadMember,
    /// Tests this node's connectivity after a silence by pinging the most recent senders.
    ConnectivityTest,
    /// Forgets dead and departed members whose retention time has passed.
    Sweep,
    /// Broadcasts the queued urgent rumors.
    Push,
}

// A timer that is missing from `ALL` would never expire.
const _: () = assert!(Timer::ALL.len() == Timer::Push as usize + 1);

impl Timer {
    /// All timers, in the order in which they are handled when several are due. Rounds come before
    /// suspicions, because a failed round can confirm a suspicion. The push comes last, so that it
    /// includes the rumors that the other timers produce.
    pub(crate) const ALL: [Self; 13] = [
        Self::Leave,
        Self::Ping,
        Self::Round,
        Self::RollCall,
        Self::RepingSuspects,
        Self::Suspicion,
        Self::Relay,
        Self::NameConflict,
        Self::Join,
        Self::DeadMember,
        Self::ConnectivityTest,
        Self::Sweep,
        Self::Push,
    ];
}
