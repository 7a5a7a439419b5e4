//! Parses `[reports]`, which enables the socket for failure reports.

use std::path::{Path, PathBuf};

use serde::Deserialize;

use super::table::TableConfig;

/// The default path of the failure report socket for `watchfire origin report`. The guides use the
/// same path.
pub const REPORTS_SOCKET: &str = "/run/watchfire/reports.sock";

/// The socket on which the agent receives failure reports.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct ReportsConfig {
    /// The path of the Unix datagram socket.
    pub socket: PathBuf,
    /// The group that may write to the socket. `None` means the agent's primary group.
    pub group: Option<String>,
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
}

impl RawReports {
    /// Resolves the path from `base`, and applies the group of `table` as the default group.
    pub(super) fn resolve(self, base: &Path, table: &TableConfig) -> ReportsConfig {
        ReportsConfig {
            socket: base.join(self.socket),
            group: self.group.or_else(|| table.group.clone()),
        }
    }
}
