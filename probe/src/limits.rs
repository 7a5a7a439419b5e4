//! Limits of the probe threads.

use core::time::Duration;

use watchfire_probe_core::engine::SocketMode;

/// Capacity of the command queue to one probe thread. Further commands wait at the sender, merged
/// by check.
pub(crate) const COMMAND_QUEUE_CAPACITY: usize = 4_096;

/// Capacity of the result queue from one probe thread. Further results wait in the thread, merged
/// by check.
pub(crate) const REPORT_QUEUE_CAPACITY: usize = 4_096;

/// Maximum number of commands that a probe thread handles in one loop iteration. The rest wait, so
/// that a large reload does not delay probes.
pub(crate) const COMMANDS_PER_ITERATION: usize = 512;

/// Maximum time that a probe thread sleeps while it waits for I/O.
pub(crate) const WAIT_MAX: Duration = PUBLISH_EVERY;

/// Maximum time that a probe thread waits to batch I/O completions after it has contacted several
/// origins. Batching can add up to twice this time to the measured latency of an HTTP probe.
pub(crate) const BATCH_WAIT: Duration = Duration::from_micros(500);

/// Maximum number of I/O completions that a probe thread waits for in one batch. At the limit, the
/// thread wakes immediately.
pub(crate) const BATCH_EVENTS_MAX: usize = 32;

/// Time after which a probe thread retries delivering results if its result queue was full.
pub(crate) const REPORT_RETRY: Duration = Duration::from_millis(5);

/// Interval at which a probe thread publishes its statistics.
pub(crate) const PUBLISH_EVERY: Duration = Duration::from_secs(1);

/// Time without a loop iteration after which a probe thread is reported as stuck.
pub(crate) const STUCK_AFTER: Duration = Duration::from_secs(10);

/// Maximum time that a probe thread waits for its connections to close at shutdown.
pub(crate) const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// Number of file descriptors that the probe threads leave for the rest of the agent. If the limit
/// on open files is too low, probe concurrency is reduced.
pub const FILES_BESIDE: u64 = 700;

/// Divisor that gives probes a minimum share of the limit on open files when that limit is too low
/// to reserve [`FILES_BESIDE`] descriptors.
pub(crate) const FILES_SHARE_DIVISOR: u64 = 4;

/// Maximum number of disconnected sockets that one probe thread keeps for reuse. Each uses about 4
/// KB of kernel memory. Further sockets are closed after their probe.
pub(crate) const POOLED_SOCKETS_MAX: usize = 4_096;

/// Maximum number of local ports that one probe tries if the agent selects ports instead of the
/// kernel. If all are in use, the probe is reported as not measured.
pub(crate) const PORT_ATTEMPTS: usize = 64;

/// Number of per-destination rate limiters above which the limiters that no check uses are removed.
pub(crate) const RATE_LIMITERS_BEFORE_SWEEP: usize = 4_096;

/// Maximum number of second-opinion requests that wait for space in one probe thread's command
/// queue. A further request is answered immediately without a vote.
pub(crate) const PROBE_REQUESTS_WAITING: usize = 10_000;

/// Maximum number of egress configurations for which one probe thread caches socket options. At the
/// limit, the cache is cleared and rebuilt on demand.
pub(crate) const CACHED_EGRESSES_MAX: usize = 1_024;

/// Number of socket option sets for one egress configuration: one for each combination of socket
/// mode, address family and port range.
pub(crate) const PLANS_PER_EGRESS: usize = SocketMode::ALL.len() * 2 * 3;

/// Minimum mean interval between polls of the network interfaces' link state.
pub(crate) const LINK_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The number of polls of the link state that may follow each other without a pause.
pub(crate) const LINK_POLL_BURST: u32 = 16;

/// Time after the return of a link for which its unanswered probes are still not measured. The
/// kernel can take a second to enable the interface's queue, and another to repeat an ARP request.
pub(crate) const LINK_RECOVERY: Duration = Duration::from_secs(2);

/// Maximum number of stacked interfaces that are searched for a lost link. The kernel has the same
/// limit.
pub(crate) const LINK_DEPTH_MAX: usize = 8;

/// Minimum interval between polls of the conntrack table by one probe thread.
pub(crate) const CONNTRACK_POLL: Duration = Duration::from_millis(200);

/// Usage of the conntrack table, in percent, at or above which the kernel may be dropping
/// connections. After the table has been full, the kernel evicts entries down to this level.
pub(crate) const CONNTRACK_PRESSURE_PERCENT: u64 = 95;

/// Minimum interval between log messages about the same full table or lost link.
pub(crate) const FAULT_LOG_EVERY: Duration = Duration::from_secs(60);

/// Maximum number of lost links that one probe thread reports. Probes through further links are
/// still not measured.
pub(crate) const FAULTS_MAX: usize = 16;

/// Time after its last overflow for which a neighbour table is reported as full.
pub(crate) const NEIGHBOUR_FAULT_HOLD: Duration = Duration::from_secs(30);

/// Size at which the allocator returns a freed block to the operating system at once, in bytes. The
/// same limit applies to the free memory at the end of each thread's heap.
#[cfg(target_env = "gnu")]
pub(crate) const HEAP_RETAINED_BYTES: i32 = 256 << 10;

/// Maximum number of checks that a benchmark creates to reach its rate. At the limit, it shortens
/// their interval instead.
pub(crate) const BENCH_CHECKS_MAX: usize = 500_000;
