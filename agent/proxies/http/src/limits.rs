//! Limits of `watchfire serve`.

use std::time::Duration;

/// Maximum number of connections that `watchfire serve` keeps open between requests. At the limit,
/// it closes each further connection after one response.
pub const SERVE_KEEP_ALIVE_CONNECTIONS: usize = 512;

/// Maximum number of connections to `watchfire serve` that have not yet received a response. At the
/// limit, new connections wait in the listen backlog. A low limit on open files reduces this number.
pub const SERVE_NEW_CONNECTIONS: usize = 8_192;

/// Number of file descriptors that `watchfire serve` reserves for the table, the log and the runtime.
pub(crate) const SERVE_RESERVED_FILES: usize = 64;

/// Length of the listen backlog of `watchfire serve`. The kernel caps it at `net.core.somaxconn`.
pub(crate) const SERVE_BACKLOG: u32 = 16_384;

/// Timeout for the first request on a connection to `watchfire serve`.
pub const SERVE_REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout for the first request on a connection to `watchfire serve` while other connections wait
/// in the listen backlog.
pub(crate) const SERVE_OVERLOAD_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum time between two requests on a keep-alive connection to `watchfire serve`.
pub const SERVE_IDLE_TIMEOUT: Duration = Duration::from_secs(100);

/// Maximum size of the request line and headers that `watchfire serve` accepts, in bytes. A larger
/// request receives status 431.
pub const SERVE_HEAD_BYTES: usize = 16_384;

/// Maximum number of servers that `watchfire serve` tracks. A further server receives the result
/// for its own origin, but it does not count towards a pool and is not listed as unmatched.
pub const SERVE_SERVERS: usize = 65_536;

/// Maximum number of unmatched servers that one log line of `watchfire serve` lists.
pub(crate) const SERVE_UNMATCHED_LOGGED: usize = 20;

/// Maximum number of unmatched servers that the status of `watchfire serve` lists.
pub(crate) const SERVE_UNMATCHED_LISTED: usize = 1_000;

/// Interval at which `watchfire serve` retries a missing table, expires servers and logs changes.
pub(crate) const SERVE_MAINTENANCE_INTERVAL: Duration = Duration::from_secs(1);

/// Delay before `watchfire serve` retries after it failed to accept a connection.
pub(crate) const SERVE_ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// Maximum time for which a socket-activated `watchfire serve` continues after a stop signal, to
/// close each keep-alive connection with a response.
pub(crate) const SERVE_DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum time for which it then waits for the requests of the connections that it has accepted.
/// New connections wait in the listen backlog meanwhile.
pub(crate) const SERVE_LAST_REQUEST_TIMEOUT: Duration = Duration::from_millis(250);
