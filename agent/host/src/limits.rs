//! Limits of the gossip loop, which apply to both the agent and the simulator.

use core::time::Duration;

/// Maximum number of datagrams that the gossip loop reads in one iteration before it handles timers
/// and probe results. The rest wait in the socket buffer.
pub const DATAGRAMS_PER_TURN: usize = 256;

/// Maximum number of probe results that the gossip loop handles in one iteration. The rest wait in
/// the probe threads' queues, merged by check.
pub const REPORTS_PER_TURN: usize = 4_096;

/// Maximum number of changed origins and checks that the gossip loop applies in one iteration
/// during a reload. The rest wait for later iterations.
pub const CHANGES_PER_TURN: usize = 250;

/// Maximum wall-clock time that one iteration of the gossip loop spends on each kind of work:
/// datagrams, probe results, streams or commands. The remaining work waits for the next iteration.
pub const TIME_PER_TURN: Duration = Duration::from_millis(2);

/// Number of datagrams or probe results that the gossip loop handles between checks of
/// [`TIME_PER_TURN`].
pub const ITEMS_PER_TIME_CHECK: usize = 8;

/// Minimum interval at which the gossip loop runs timers while datagrams are waiting to be read,
/// because one of those datagrams may cancel a timeout.
pub const TICK_WHILE_UNREAD: Duration = Duration::from_millis(10);

/// Minimum interval between the heartbeats that the agent writes to the table.
pub const TABLE_HEARTBEAT: Duration = Duration::from_millis(100);

/// Maximum interval between the heartbeats that the agent writes to the table. An idle gossip loop
/// wakes up after this time to write one.
pub const TABLE_HEARTBEAT_LATEST: Duration = Duration::from_millis(250);

/// Average CPU budget of the gossip loop, in percent of one core. Over budget, the loop services
/// TCP replication streams only once per [`BULK_PACE`]. Work that cannot be deferred may exceed the
/// budget.
pub(crate) const CPU_PERCENT: u32 = 5;

/// CPU time that the gossip loop may use in a burst before [`CPU_PERCENT`] applies.
pub(crate) const CPU_BURST: Duration = Duration::from_secs(1);

/// Maximum CPU time over budget that the gossip loop has to pay back, which takes five seconds.
/// Further excess is not counted.
pub(crate) const CPU_DEBT: Duration = Duration::from_millis(250);

/// Interval at which the gossip loop services TCP replication streams while it is over its CPU
/// budget.
pub(crate) const BULK_PACE: Duration = Duration::from_millis(50);

/// Period over which the agent averages the factor by which overload stretches probe intervals.
pub(crate) const STRETCH_WINDOW: Duration = Duration::from_secs(2);

/// Length of the probe intervals, in percent of the configured length, from which an agent counts
/// as overloaded.
pub const OVERLOAD_PERCENT: u32 = 105;

/// Time for which an agent must be overloaded before it logs a warning.
pub(crate) const OVERLOAD_AFTER: Duration = Duration::from_secs(5);

/// Time for which an agent must be on schedule before it logs the end of an overload.
pub(crate) const OVERLOAD_ENDS_AFTER: Duration = Duration::from_secs(30);

// Throttled streams must stay within the CPU budget. The debt limit must also cover the CPU time
// that a fully busy loop uses between two heartbeats, which is when that time is charged.
const _: () =
    assert!(TIME_PER_TURN.as_micros() * 100 < BULK_PACE.as_micros() * CPU_PERCENT as u128);
const _: () = assert!(TABLE_HEARTBEAT.as_micros() < CPU_DEBT.as_micros());

/// Time for which a tenant can save its unused probe rate quota for probes that failure reports
/// trigger. Beyond that, reports trigger probes only at the unused rate.
pub(crate) const TRIGGER_QUOTA_BURST: Duration = Duration::from_secs(10);

/// Maximum number of checks to which one failure report applies. A report about a name with more
/// checks applies to the first ones.
pub const CHECKS_PER_REPORT: usize = 64;

/// Maximum number of checks that an agent tracks for local verdicts. Isolated error responses can
/// fill half of them, and other error responses three quarters. At the limit, reports about other checks cause no local probe.
pub const LOCAL_CHECKS: usize = 16_384;

/// Maximum number of local checks that are failing, degraded or Down. At the limit, further failures are
/// ignored.
pub const LOCAL_CHECKS_FAILING: usize = 1_024;

/// Maximum number of probes of local checks that an agent starts per second.
pub const LOCAL_PROBES_PER_S: u32 = 200;

/// Maximum number of local probes per second that reports of error responses cause.
pub const LOCAL_RESPONSE_PROBES_PER_S: u32 = 50;

/// Time between two local probes of an origin that is reported continuously and keeps passing.
pub(crate) const LOCAL_BACKOFF_MAX: Duration = Duration::from_secs(60);

/// Maximum time for which a local Down waits for a path test. The
/// check then starts again with the next report.
pub(crate) const LOCAL_CLEARANCE_WAIT: Duration = Duration::from_secs(30);

/// Maximum time for which a local Down lasts while a quota or a local problem prevents its probes.
/// The POP's verdict then applies again.
pub const LOCAL_UNMEASURED_MAX: Duration = Duration::from_secs(120);

/// Maximum number of probes per second with which an agent confirms early avoidance, including those
/// that it requests from other members. The burst is twice that. At the limit, an origin stays in use
/// until its next bad probe.
pub const AVOIDANCE_PROBES_PER_S: u32 = 10;

/// Maximum number of members that are asked in turn to confirm one bad probe.
pub const AVOIDANCE_VOTERS: usize = 2;

/// Maximum number of checks whose bad probes an agent tracks. At the limit, further origins are not
/// avoided.
pub const AVOIDANCE_CHECKS: usize = 4_096;

/// Maximum number of intervals after a bad probe for which an agent remembers how the origin's
/// avoidances have ended.
pub const AVOIDANCE_BACKOFF_INTERVALS: u32 = 16;

/// Maximum time for which an origin stays avoided because requests failed again after its last
/// avoidance.
pub const AVOIDANCE_BACKOFF_MAX: Duration = Duration::from_secs(16);

/// Maximum number of extra probes with which an agent looks for the recovery of an avoided origin.
/// Afterwards, the next regular pass ends the avoidance.
pub const AVOIDANCE_RETRIES: u32 = 6;

/// Maximum number of those extra probes per second. At the limit, a probe is skipped.
pub const AVOIDANCE_RETRIES_PER_S: u32 = 50;

/// Maximum number of recent avoidances that an agent keeps for `watchfire why`. At the limit, the
/// oldest one is dropped.
pub const AVOIDANCE_HISTORY: usize = 256;

/// Time for which the table keeps the verdict of a declared server after its pool was closed, or after its
/// proxy or the agent has stopped.
pub const DECLARED_VERDICT_MEMORY: Duration = Duration::from_secs(60);

/// Maximum number of those verdicts. At the limit, the oldest one leaves the table.
pub const REMEMBERED_VERDICTS: usize = 500_000;

/// Time for which the owner of a declared check keeps probing it after a change of its pool has replaced it,
/// because other members may still have it.
pub const REPLACED_CHECK_LINGER: Duration = Duration::from_secs(5);
