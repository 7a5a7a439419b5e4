//! Limits of the loop that runs a host, with what happens at each. The agent's gossip thread
//! and the simulator's go by the same.

use core::time::Duration;

/// Datagrams that one turn of the gossip loop reads before it looks at timers
/// and probe reports again. The rest waits in the socket's buffer.
pub const DATAGRAMS_PER_TURN: usize = 256;

/// Probe reports that one turn takes before it looks at the sockets again.
/// The rest waits in the probe threads' queues, coalesced per check.
pub const REPORTS_PER_TURN: usize = 4_096;

/// Names and checks of a changed configuration that the gossip thread takes at once, some
/// milliseconds' work. The rest is for its next turns.
pub const CHANGES_PER_TURN: usize = 250;

/// Time that datagrams, reports, streams or commands may take in one turn, each for itself, before
/// the loop looks at the others: whether this thread or another had the processor,
/// they waited. (CPU time would be a system call in every turn.)
pub const TIME_PER_TURN: Duration = Duration::from_millis(2);

/// Datagrams or reports from one look at that time to the next.
pub const PIECES_PER_LOOK: usize = 8;

/// While datagrams are left unread timers are looked at no more often: what
/// would stop them may be among those datagrams.
pub const TICK_WHILE_UNREAD: Duration = Duration::from_millis(10);

/// From one heartbeat of the table to the next, at the least. Readers call a table
/// stale after many of them.
pub const TABLE_HEARTBEAT: Duration = Duration::from_millis(100);

/// A heartbeat is a store, and the wake-up for it what it costs: until so long after
/// the last it waits for a turn that has another reason.
pub const TABLE_HEARTBEAT_LATEST: Duration = Duration::from_millis(250);

/// Percent of a core that the loop may take on average, whatever the number of members and
/// checks. Beyond it streams are seen to once in [`BULK_PACE`], and that is counted. What
/// [never waits](crate::CpuBudget) can take more.
pub const CPU_PERCENT: u32 = 5;

/// CPU time that the loop may take at once after a calm.
pub const CPU_BURST: Duration = Duration::from_secs(1);

/// Of what it takes beyond that, so much is remembered: five seconds' worth.
pub const CPU_DEBT: Duration = Duration::from_millis(250);

/// From one turn of the streams to the next while the loop has no CPU time left.
pub const BULK_PACE: Duration = Duration::from_millis(50);

// Streams at that pace stay within the share; and what a loop takes at full speed from one
// heartbeat to the next, at which it is charged, is not forgiven.
const _: () =
    assert!(TIME_PER_TURN.as_micros() * 100 < BULK_PACE.as_micros() * CPU_PERCENT as u128);
const _: () = assert!(TABLE_HEARTBEAT.as_micros() < CPU_DEBT.as_micros());
