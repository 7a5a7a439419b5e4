//! The conditions of an agent's process and of its host.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A fault of this server because of which the agent cannot measure some origins.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize, ToSchema)]
pub struct HostFaultStatus {
    /// The kind of fault: `conntrack_table_full`, `neighbour_table_full` or `link_lost`.
    pub cause: String,
    /// The affected table (`conntrack`, `IPv4` or `IPv6`), or the name of the interface.
    pub subject: String,
    /// A description of the fault and of its effect.
    pub text: String,
    /// The action that ends the fault.
    pub remedy: String,
}

/// The results of the tests of `watchfire doctor` that depend on the agent's process.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize, ToSchema)]
pub struct HostDiagnosis {
    /// The agent's process ID in its own PID namespace.
    pub pid: u32,
    /// The findings about the agent's limits, its sandbox and its network namespace.
    pub findings: Vec<HostFinding>,
    /// The device and inode numbers of the configuration file, or null if the agent failed to load it.
    pub config_file_id: Option<String>,
    /// The settings in that file that the agent's process cannot apply.
    pub config_findings: Vec<HostFinding>,
}

/// The result of one test.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize, ToSchema)]
pub struct HostFinding {
    /// The subject of the test, such as `open files`.
    #[serde(rename = "what")]
    pub subject: String,
    /// The severity: `ok`, `advice` or `wrong`.
    pub weight: String,
    /// A description of the observed state.
    pub found: String,
    /// The remedy, or null if no action is needed.
    pub next: Option<String>,
}
