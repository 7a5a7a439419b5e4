//! Limits of `watchfire sync haproxy`.

use std::time::Duration;

/// Interval at which `watchfire sync haproxy` polls the table for changes.
pub(crate) const TABLE_POLL_INTERVAL: Duration = Duration::from_millis(40);

/// Interval at which `watchfire sync haproxy` reads HAProxy's process ID to detect a reload. A
/// failed connection is retried at the same interval, without a limit on the number of attempts.
pub(crate) const RELOAD_POLL_INTERVAL: Duration = Duration::from_millis(80);

/// Interval at which `watchfire sync haproxy` retries a table that cannot be opened.
pub(crate) const TABLE_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Minimum interval between two log lines that list the unmatched servers.
pub(crate) const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Minimum default interval at which `watchfire sync haproxy` reads the state of all servers.
pub(crate) const RECONCILE_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// Default reconciliation interval per HAProxy server. The cost of reading the state grows with the
/// number of servers, so a proportional interval keeps the CPU usage constant.
pub(crate) const RECONCILE_INTERVAL_PER_SERVER: Duration = Duration::from_millis(1);

/// Timeout for one request to HAProxy's runtime socket. At the timeout, the connection is closed,
/// and the state of all servers is read again as soon as HAProxy responds.
pub const SOCKET_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum size of HAProxy's response to one request, in bytes. A larger response is an error.
pub const RESPONSE_BYTES: usize = 256 << 20;

/// Maximum number of commands that are sent to HAProxy before their responses are read.
pub(crate) const PIPELINED_COMMANDS: usize = 256;

/// Maximum number of servers or backends that one log line names. The line counts the others.
pub(crate) const LOGGED_NAMES: usize = 20;

/// Maximum number of characters of an unexpected response that an error message quotes.
pub(crate) const QUOTED_CHARS: usize = 120;

/// Interval at which `watchfire sync haproxy` sends a heartbeat to the agent and to the service
/// manager's watchdog.
pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);

/// Maximum size of a heartbeat, in bytes. The description of a problem is truncated to fit.
pub(crate) const HEARTBEAT_BYTES: usize = 1_024;

/// Interval at which `watchfire sync haproxy` reads the failure counters of HAProxy's backends.
pub const COUNTER_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Interval per HAProxy backend at which `--reports` reads those counters, if that is longer.
pub(crate) const COUNTER_POLL_INTERVAL_PER_BACKEND: Duration = Duration::from_millis(5);

/// Maximum number of backends whose servers `--reports` reads immediately after a poll. Failed
/// connections come first, and all other backends that have had requests are queued.
pub(crate) const BACKENDS_READ_PER_POLL: usize = 32;

/// Number of rows of `show stat` at which `--reports` adds no more queued backends to a request.
pub(crate) const QUEUED_ROWS_PER_REQUEST: u32 = 256;

/// Pause per row after such a request, which limits the CPU usage.
pub(crate) const QUEUED_ROW_PAUSE: Duration = Duration::from_micros(400);

/// Number of reconciliations for which a server is left to HAProxy after HAProxy has rejected a
/// command for it. A reload ends this period early.
pub(crate) const REJECTED_RECONCILIATIONS: u8 = 30;

/// Minimum interval at which the results of HAProxy's own checks are read while a decision waits for
/// them, in milliseconds.
pub(super) const RESULT_POLL_MS: u64 = 200;

/// Number of servers whose results are read per millisecond, if that gives a longer interval.
pub(super) const RESULTS_PER_MS: u64 = 3;

/// Maximum number of disputed servers that are reported to the agent. The log counts all of them.
pub(super) const REPORTED_DISPUTES: usize = 1_000;

/// Number of consecutive commands for one server that must have no effect before that is a problem.
pub(super) const INEFFECTIVE_COMMANDS: u8 = 3;

/// Time after which the agent's test of a connection counts as failed if it has no result, in milliseconds.
pub(super) const CONNECTION_REPLY_MS: u64 =
    watchfire_table::limits::CONNECTION_TEST_TIMEOUT.as_millis() as u64 + 100;
