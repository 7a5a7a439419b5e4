//! Limits of `agent.toml` and origins files.

use std::time::Duration;

/// Maximum size of `agent.toml` or of one origins file, in bytes. A larger file is rejected.
pub const FILE_BYTES: u64 = 64 * 1_024 * 1_024;

/// Maximum number of tokens, such as words, values and separators, in a proxy's configuration, in a
/// list of targets in YAML, or in a TOML file. An included file counts each time that it is
/// included. Larger input is rejected. An origins file whose `[[origin]]` tables follow all other
/// tables is exempt, because it is parsed in parts.
pub const TOKENS: usize = 5_000_000;

/// Maximum number of origins that one agent loads from all sources together. The origins file that
/// exceeds the limit is rejected. An agent accepts as many declared checks in addition.
pub const ORIGINS: usize = 500_000;

/// Maximum number of checks of one origin. An origins file that gives an origin more checks is
/// rejected.
pub const CHECKS_PER_ORIGIN: usize = 16;

/// Maximum total size of the string values and referenced files in the checks of one origins file,
/// in bytes. A default value counts once for each check that uses it. An origins file that exceeds
/// the limit is rejected.
pub const EXPANDED_BYTES: usize = 64 * 1_024 * 1_024;

/// Maximum number of errors that are reported for one origins file. At the limit, the parser skips
/// the remaining origins of the rejected file.
pub const ERRORS_PER_FILE: usize = 20;

/// Maximum size of a `headers_file`, in bytes. A configuration that refers to a larger file is
/// rejected.
pub const HEADERS_FILE_BYTES: u64 = 64 * 1_024;

/// Maximum size of a PEM file that a check refers to, or of the NATS client certificate or key, in
/// bytes. A configuration that refers to a larger file is rejected.
pub const PEM_FILE_BYTES: u64 = 256 * 1_024;

/// Maximum number of certificate, key and header files that the agent watches for one origins file.
/// A change to any further file takes effect at the next `watchfire reload`.
pub const WATCHED_FILES: usize = 1_024;

/// Maximum duration that any key accepts. A configuration with a longer duration is rejected.
pub(crate) const DURATION_MAX: Duration = Duration::from_secs(24 * 3_600);

/// Maximum number of `[tenants.NAME]` sections in `agent.toml`. A configuration with more sections
/// is rejected.
pub const TENANT_QUOTAS: usize = 10_000;

/// Maximum number of name servers in `resolver.nameservers`. A configuration with more name servers
/// is rejected.
pub const NAMESERVERS: usize = 8;

/// Maximum value of `resolver.queries_per_s`, in DNS queries per second. A configuration with a
/// larger value is rejected.
pub(crate) const QUERIES_PER_S_MAX: i64 = 100_000;

/// Minimum interval between requests to the control plane (`origins.remote.every`). A configuration
/// with a shorter interval is rejected.
pub(crate) const POLL_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// Maximum number of `[[origins.proxy]]` sections in `agent.toml`, and of `[[origins.follow]]`
/// sections. A configuration with more sections is rejected.
pub const PROXY_SOURCES: usize = 64;

/// The most DNS names in `gossip.join`. A longer list is an error.
pub(crate) const JOIN_NAMES: usize = 64;
