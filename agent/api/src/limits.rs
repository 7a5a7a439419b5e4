//! Limits of the admin API's client.

use std::time::Duration;

/// Timeout of `watchfire check --everywhere`, which waits for every member to probe an origin. If
/// the agent has not responded by then, the subcommand fails.
pub const QUERY_ANSWER: Duration = Duration::from_secs(90);

/// Timeout of a subcommand's request to the admin API. If the agent has not responded by then, the
/// subcommand fails.
pub const TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum size of an admin API response that a subcommand reads, in bytes. If the response is
/// larger, the subcommand fails.
pub(crate) const ANSWER_BYTES: usize = 512 << 20;
