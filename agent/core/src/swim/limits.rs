//! Limits of membership and failure detection.
//!
//! A *period* is the failure detector's protocol period. A *round* is one attempt to reach one
//! member, directly and through relays. A *roll call* pings all members at once.

use core::time::Duration;

use watchfire_wire::limits::MEMBERS;

/// Maximum number of join addresses. Further addresses are ignored.
pub const SEEDS: usize = 64;

/// Maximum number of dead or departed members that are remembered by name. At the limit, only the
/// minimum accepted epoch of the longest-gone member is kept.
pub(crate) const REMEMBERED: usize = MEMBERS;

/// Maximum number of forgotten members whose minimum accepted epoch is remembered. At the limit,
/// the lowest entry is dropped. A stale update could then list that member again until it fails a
/// ping.
pub(crate) const FLOORS: usize = 4_096;

/// Highest epoch that an agent accepts. A membership update with a higher epoch is rejected, so
/// that a member can always move to a newer epoch.
pub(crate) const EPOCH_MAX: u64 = 1 << 62;

/// Maximum number of indirect pings that an agent performs for other members at once. Further
/// requests are dropped and counted.
pub(crate) const RELAYS: usize = 32;

/// Maximum number of pings that an agent sends for one indirect ping request.
pub(crate) const RELAY_TRIES: u32 = 4;

/// Maximum number of direct pings in one failure detection round, including the first.
pub(crate) const TRIES: u32 = 6;

/// Number of finished failure detection rounds for which a late acknowledgement is still accepted.
pub(crate) const PAST_ROUNDS: usize = 16;

/// Maximum length to which slow acknowledgements can extend a failure detection round. Below this
/// limit, a round lasts at least twice the expected round-trip time.
pub(crate) const WINDOW_MAX: Duration = Duration::from_secs(2);

/// Divisor that limits the backoff between direct pings. The wait is at most the round's length
/// divided by this number, or the acknowledgement timeout if that is longer.
pub(crate) const TRY_SPACING: u32 = 8;

/// Worst value of an agent's local health score (Lifeguard). At this score, the failure detector's
/// timeouts are nine times as long as normal.
pub(crate) const HEALTH_MAX: u32 = 8;

/// Maximum number of members counted as suspecting the same member. Further confirmations do not
/// shorten the suspicion timeout.
pub(crate) const ACCUSERS: usize = 8;

/// Minimum interval between broadcasts of membership updates. Updates that arrive in between are
/// batched.
pub(crate) const PUSH_GAP: Duration = Duration::from_millis(2);

/// Interval between broadcasts of membership updates for each tenth of the send budget that is
/// used, once at least two tenths are used.
pub(crate) const PUSH_GAP_LOW: Duration = Duration::from_millis(20);

/// Maximum number of membership updates queued for broadcast. Further updates are only piggybacked
/// on pings and acknowledgements.
pub(crate) const PUSH_QUEUE: usize = 2 * MEMBERS;

/// Maximum number of datagrams sent to one member in one broadcast of membership updates. The
/// remaining updates wait for the next broadcast.
pub(crate) const PUSH_DATAGRAMS: usize = 4;

/// Minimum interval between the member list summaries that an agent sends when a peer's membership
/// digest differs from its own.
pub(crate) const VIEW_GAP: Duration = Duration::from_millis(500);

/// Maximum time for which an agent postpones a comparison of member lists because batches are still
/// delivering changed profiles.
pub(crate) const VIEW_DEFERRAL_MAX: Duration = Duration::from_secs(2);

/// Minimum interval between member list summaries while the send budget is low.
pub(crate) const VIEW_GAP_BUSY: Duration = Duration::from_secs(1);

/// Maximum number of datagrams in one reply to a member list summary. The next comparison transfers
/// the remaining differences.
pub(crate) const ROSTER_DATAGRAMS: usize = 8;

/// Maximum number of datagrams in one reply to a member list summary while the send budget is low.
pub(crate) const ROSTER_DATAGRAMS_BUSY: usize = 3;

/// Maximum number of dead members that an agent pings again because one datagram from a peer lists
/// them as alive.
pub(crate) const DISPUTED: usize = 16;

/// Maximum number of datagrams in the member list that is sent to a joining agent. If the list is
/// incomplete, the joining agent fetches the rest by comparing member lists.
pub(crate) const WELCOME_DATAGRAMS: usize = 160;

/// Divisor that limits the member list for one joining agent to a fraction of the available send
/// budget.
pub(crate) const WELCOME_SHARE: usize = 2;

/// Time without any received gossip after which an agent tests its own connectivity, in half
/// periods of the failure detector.
pub(crate) const CONNECTIVITY_TEST_HALF_PERIODS: u32 = 3;

/// Number of recently active members that an agent pings, once per period, to test its own
/// connectivity.
pub(crate) const CONNECTIVITY_TEST_TARGETS: usize = 3;

/// Percentage of members that must be unresponsive, when an agent pings all members and some reply,
/// for the agent to assume a mass failure or a partition instead of packet loss.
pub(crate) const MASS_PERCENT: usize = 75;

/// Number of failure detection periods without any received gossip after which an agent assumes
/// that it is isolated. An isolated agent postpones declaring suspects dead.
pub(crate) const ISOLATION_PERIODS: u32 = 3;

/// Maximum time that an isolated agent postpones declaring suspects dead.
pub(crate) const ISOLATION_MAX: Duration = Duration::from_secs(10);

/// Maximum time that an isolated agent postpones declaring suspects dead if origins still answer
/// its probes.
pub(crate) const ISOLATION_MAX_IF_ORIGINS_ANSWER: Duration = Duration::from_secs(4);

/// Time for which an agent still counts as isolated after it receives gossip again, so that replies
/// to its pending pings can arrive.
pub(crate) const ISOLATION_LINGER: Duration = Duration::from_secs(2);

/// Minimum interval between roll calls, in which an agent pings all members at once.
pub(crate) const ROLL_CALL_GAP: Duration = Duration::from_secs(1);

/// Number of pings that a roll call normally sends to an unresponsive member.
pub(crate) const ROLL_CALL_TRIES: u32 = 2;

/// Maximum number of members that an agent suspects and pings again per second. The others are
/// pinged in later seconds.
pub(crate) const SUSPECTS_REPINGED: usize = 8;

/// Maximum factor by which an overloaded agent extends its suspicion timeouts.
pub(crate) const SUSPICION_STRETCH_MAX: u32 = 3;

/// Minimum suspicion timeout, in failure detection periods. The minimum prevents a host that pauses
/// for a second from being declared dead.
pub(crate) const SUSPICION_PERIODS_MIN: f64 = 7.5;

/// Maximum time for which an overloaded agent postpones an expired suspicion, so that the suspect
/// can answer a last ping. A lasting overload adds the time that the packets may wait in sockets.
pub(crate) const LATE_SUSPICION_MAX: Duration = Duration::from_secs(10);

/// Length of the time window for join tokens. A token is valid in the window in which it was issued
/// and in the next one.
pub(crate) const TOKEN_WINDOW: Duration = Duration::from_secs(5);

/// Maximum number of join addresses contacted in one join attempt.
pub(crate) const JOIN_SEEDS: usize = 3;

/// Initial backoff between join attempts. The backoff doubles after each attempt.
pub(crate) const JOIN_WAIT_MIN: Duration = Duration::from_millis(250);

/// Maximum backoff between join attempts.
pub(crate) const JOIN_WAIT_MAX: Duration = Duration::from_secs(2);

/// Number of unanswered pings, one per period, after which another agent with the same name is
/// considered gone.
pub(crate) const INQUIRY_TRIES: u32 = 5;

/// Number of failure detection periods that an agent waits for another agent with the same name and
/// a higher epoch to withdraw. If the other agent still responds after that, this agent withdraws.
pub(crate) const NAME_CONFLICT_PERIODS: u32 = 5;

/// Maximum number of duplicate names that an agent reports. A further one replaces the oldest.
pub const DUPLICATE_NAMES: usize = 16;

/// Time for which a duplicate name is reported after the last message from the second agent.
pub const DUPLICATE_NAME_MEMORY: Duration = Duration::from_secs(60);

/// Minimum interval between checks for another live agent with the same name.
pub(crate) const INQUIRY_GAP: Duration = Duration::from_secs(3);

/// Number of times that a stopping agent broadcasts its leave message.
pub(crate) const LEAVE_BROADCASTS: u32 = 3;
/// Interval between the broadcasts of a leave message.
pub(crate) const LEAVE_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum number of members that receive each broadcast of a leave message.
pub(crate) const LEAVE_FANOUT: usize = 16;

/// Delay in handling a failure detection timeout at which the timeout gets one grace period,
/// because the reply may be waiting unread in the socket.
pub(crate) const LATE: Duration = Duration::from_millis(20);

/// Interval at which expired records of dead and departed members are removed.
pub(crate) const SWEEP: Duration = Duration::from_secs(5);

const _: () = assert!(REMEMBERED <= FLOORS);
const _: () = assert!(CONNECTIVITY_TEST_HALF_PERIODS + 2 < 2 * ISOLATION_PERIODS);
