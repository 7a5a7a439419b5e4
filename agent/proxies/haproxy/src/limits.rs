//! Limits of the agent-check listener.

use std::time::Duration;

/// Timeout for one agent-check request and its reply. At the timeout, the connection is closed and
/// HAProxy keeps the server's current state.
pub const AGENT_CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum number of concurrent agent-check connections. At the limit, the oldest connection is
/// closed.
pub const AGENT_CHECK_CONNECTIONS: usize = 256;

/// Maximum number of concurrent agent-check connections from one IP address. At the limit, the
/// oldest connection from that address is closed.
pub const AGENT_CHECK_PER_ADDRESS: usize = 192;

/// Maximum number of origins that the agent-check listener tracks as draining. At the limit,
/// HAProxy is not told to drain further origins and keeps their current state.
pub const DRAINS_TRACKED_MAX: usize = 65_536;

/// Maximum number of origins that the agent-check listener tracks as reported down. At the limit,
/// the listener reports `up` for every name that is Unknown or not in the table.
pub const DOWNS_TRACKED_MAX: usize = 65_536;

const _: () = assert!(AGENT_CHECK_PER_ADDRESS <= AGENT_CHECK_CONNECTIONS);
