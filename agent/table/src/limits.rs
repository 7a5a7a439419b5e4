//! Limits of the shared-memory table.

/// Maximum length of an origin name, in bytes. The writer rejects a longer name, and a lookup
/// reports it as not in the table.
pub const NAME_BYTES: usize = 255;

/// Maximum length of an origin name that is stored inside its hash table slot, in bytes. A longer
/// name is stored separately and costs each lookup one more cache miss.
pub(crate) const INLINE_NAME_BYTES: usize = 72;

/// Maximum number of owners that one table can record. At the limit, the writer moves to a new file
/// that lists only the owners still in use. If that file is also full, further owners are recorded
/// as unknown (zero).
pub const OWNERS: usize = watchfire_wire::limits::MEMBERS;

/// Maximum number of hash table slots that one lookup visits. If a new name finds no free slot
/// within this distance, the writer moves to a new file with a different hash seed.
pub const PROBE_LIMIT: usize = 128;

/// Maximum number of hash seeds that the writer tries in order to insert one name. If all of them
/// fail, the name is rejected.
pub(crate) const SEED_ATTEMPTS: usize = 4;

/// Minimum capacity of a table, in origin names. A smaller requested capacity is rounded up.
pub const CAPACITY_MIN: usize = 64;

/// Maximum capacity of a table, in origin names (4 GiB of slots). A larger requested capacity is
/// rejected.
pub(crate) const CAPACITY_MAX: usize = 1 << 24;

/// Maximum number of attempts to read an entry that the writer is updating concurrently. At the
/// limit, the lookup returns "busy".
pub(crate) const READ_TRIES: usize = 64;

/// Maximum number of times that a lookup restarts because the reader switched to a new table file.
/// At the limit, the lookup returns "busy".
pub(crate) const MOVE_TRIES: usize = 16;

/// Maximum number of address ranges that a reader reserves for mapping table files. At the limit,
/// the reader stays on its current file, which becomes stale until the proxy reopens the table.
pub(crate) const MAPPED_RANGES_MAX: usize = 64;

/// Minimum interval between a reader's attempts to open the new file after the table has moved, in
/// nanoseconds.
pub(crate) const FOLLOW_MOVED_NS: u64 = 1_000_000;

/// Minimum interval at which the reader of a stale table checks whether the path names a new file,
/// in nanoseconds.
pub(crate) const FOLLOW_STALE_NS: u64 = 1_000_000_000;

/// Interval at which the writer checks that the table's path still names its file, in nanoseconds.
/// The writer recreates a deleted file within this interval plus one heartbeat.
pub const PATH_CHECK_NS: u64 = 1_000_000_000;

/// Maximum time that the table's heartbeat may be ahead of the reader's clock, in nanoseconds. A
/// later heartbeat is assumed to date from a previous boot, and the table counts as stale.
pub(crate) const CLOCK_SKEW_NS: u64 = 1_000_000_000;

/// Default heartbeat age after which readers treat the table as stale, in milliseconds.
pub(crate) const STALE_AFTER_MS: u64 = 3_000;

/// Number of recent writes that the table's change log records. A reader that falls further behind
/// evaluates all of its servers again.
pub(crate) const CHANGE_LOG_WRITES: usize = 4096;

/// Maximum number of problems that a table verification reports. Verification stops at the limit.
pub const PROBLEMS: usize = 100;

/// Minimum period over which the table's write rate is measured, in nanoseconds.
pub(crate) const RATE_WINDOW_NS: u64 = 1_000_000_000;

const _: () = assert!(INLINE_NAME_BYTES.is_multiple_of(8) && INLINE_NAME_BYTES < NAME_BYTES);
const _: () = assert!(NAME_BYTES < 1 << 16 && OWNERS < 1 << 16);
const _: () = assert!(PROBE_LIMIT <= 2 * CAPACITY_MIN);

/// Minimum time between two attempts of a proxy to open a missing or unreadable table, in
/// nanoseconds. The proxy uses every origin until an attempt succeeds.
pub const OPEN_RETRY_NS: u64 = 500_000_000;

/// Maximum size of a message between an integration and its agent, in bytes. The receiver rejects a
/// larger one, and closes the connection.
pub const LINK_MESSAGE_BYTES: usize = 64 << 20;

/// The time for which verdicts apply after a proxy's reload, while the agent verifies the new checks.
pub(crate) const LOAD_GRACE_NS: u64 = 3_000_000_000;

/// The addition to that time for each converted check.
pub(crate) const LOAD_GRACE_PER_CHECK_NS: u64 = 200_000;

/// The gaps between the proxy's own checks of a pool that Watchfire has emptied. The last one repeats.
pub(crate) const VERIFICATION_GAPS_MS: [u64; 4] = [10_000, 40_000, 160_000, 300_000];

/// Time after a maintenance for which the Down verdict of a hand-written origin is ignored, unless the
/// proxy's own check fails, in milliseconds. A converted check waits as long as its `rise` can take.
pub(crate) const MAINTENANCE_GRACE_MS: u32 = 10_000;

/// Maximum number of pools with a returned server that one heartbeat lists. `watchfire status` and the metric
/// omit the others.
pub(crate) const RETURNS_PER_HEARTBEAT: usize = 200;

/// Maximum number of a client's servers without an origin that it and `watchfire doctor` name. The others
/// are only counted.
pub(crate) const UNMATCHED_PER_HEARTBEAT: usize = 10;

/// Time for which the heartbeats list a pool after it has last used a returned server, in nanoseconds.
pub(crate) const RETURN_MEMORY_NS: u64 = 10_000_000_000;

/// Maximum size of a reader's heartbeat, in bytes. The agent ignores the rest.
pub const READER_HEARTBEAT_BYTES: usize = 64 << 10;

/// Time in which an origin that is Down must accept a connection after a reload of HAProxy, if a backup
/// can serve its pool. Otherwise, the origin stays Down.
pub const CONNECTION_TEST_TIMEOUT: core::time::Duration = core::time::Duration::from_millis(300);

/// Maximum number of servers that a pool picks for one request. At the limit, the request has no further try.
pub const TRIES_PER_REQUEST: usize = 15;

/// Default number of servers whose recent tries a client remembers. At the limit, some servers lose their
/// history, which makes their failure reports less precise.
pub(crate) const CLIENT_SERVERS: usize = 100_000;

/// Minimum time between two trial requests to a pool that is suspect or down, in all workers of a client.
pub(crate) const TRIAL_GAP_NS: u64 = 1_000_000_000;

/// Minimum time since the last trial for a request that a cache could answer with a stale object.
pub(crate) const TRIAL_GAP_WITH_STALE_NS: u64 = 8_000_000_000;

/// Time for which a successful try makes a pool healthy, although all its servers are avoided or Down.
pub(crate) const SUCCESS_MEMORY_NS: u64 = 2_000_000_000;

/// Maximum number of pools that one tick of a client evaluates. The others wait for a later tick, or for
/// their next request.
pub(crate) const POOLS_PER_TICK: usize = 2_000;

/// Interval at which a client sends its heartbeat.
pub(crate) const TICK_INTERVAL: core::time::Duration = core::time::Duration::from_secs(1);

/// Time after a client's first pick from which its heartbeat says that it never records a try, in nanoseconds.
pub(crate) const UNRECORDED_TRIES_NS: u64 = 10_000_000_000;

/// Time for which a client's heartbeat repeats the error of its last failure report, in nanoseconds.
pub(crate) const REPORT_ERROR_MEMORY_NS: u64 = 60_000_000_000;

/// Maximum number of servers in a pool that declares a check. The agent refuses a larger pool.
pub const DECLARED_SERVERS: usize = 2_048;

/// Maximum size of the keys and values of a declared check, in bytes. The agent refuses a larger check.
pub const DECLARED_CHECK_BYTES: usize = 512 << 10;

/// Size from which equal values of declared checks are stored and sent once, in bytes.
pub(crate) const SHARED_VALUE_BYTES: usize = 256;

/// Size at which a client ends the declarations of one tick, in bytes. The others wait for the next tick.
pub(crate) const DECLARATION_BYTES_PER_TICK: usize = 16 << 20;

/// Time after which a client connects again to an agent that does not accept its declarations, in nanoseconds.
pub(crate) const DECLARATION_RETRY_NS: u64 = 3_000_000_000;
