//! Parses `[reports]`, which enables the socket for failure reports.

use std::path::PathBuf;

use serde::Deserialize;

use super::source::Source;
use super::table::TableConfig;

/// The default path of the failure report socket for `watchfire origin report`. The guides use the
/// same path.
pub const REPORTS_SOCKET: &str = "/run/watchfire/reports.sock";

/// The socket on which the agent receives failure reports.
#[derive(Clone, Debug, PartialEq)]
pub struct ReportsConfig {
    /// The path of the Unix datagram socket.
    pub socket: PathBuf,
    /// The group that may write to the socket. `None` means the agent's primary group.
    pub group: Option<String>,
    /// The name or the ID of the user whose own proxy may announce addresses.
    pub announcer: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawReports {
    /// The path of the Unix datagram socket on which the agent receives failure reports. Put the
    /// socket in a directory that only the agent's user can write to.
    ///
    /// - Type: path
    /// - Default: required
    /// - Example: `"/run/watchfire/reports.sock"`
    socket: PathBuf,
    /// The group whose members may send failure reports. Root and the agent's user may always send
    /// reports, and all other users may not.
    ///
    /// - Type: string
    /// - Default: the value of `table.group`
    /// - Resolves to: `"proxies"`
    /// - Example: `"www-data"`
    group: Option<String>,
    /// The name or the ID of the user that runs [your own proxy](../proxies/own-proxy.md#host-names). That
    /// user may announce the addresses of host names, and gains no other access. An announcement directs
    /// the probes of an origin with `addresses = "announced"`, including their secrets, to any address
    /// that the address policy permits. Root and the agent's user may always announce addresses.
    ///
    /// - Type: string
    /// - Default: none
    /// - Example: `"www-data"`
    announcer: Option<String>,
}

impl RawReports {
    /// Resolves the socket's path, and applies the group of `table` as the default group.
    pub(super) fn resolve(self, source: &Source, table: &TableConfig) -> ReportsConfig {
        ReportsConfig {
            socket: source.resolve(self.socket),
            group: self.group.or_else(|| table.group.clone()),
            announcer: self.announcer,
        }
    }
}
