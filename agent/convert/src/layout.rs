//! The facts about a configuration that decide how Watchfire's integration is added to it.

use std::path::PathBuf;

/// The layout of a configuration. Only the fields of the converted program are filled.
#[derive(Clone, Debug, Default)]
pub struct Layout {
    /// HAProxy's Unix sockets with `level admin`.
    pub admin_sockets: Vec<AdminSocket>,
    /// The main context of nginx.
    pub nginx: NginxLayout,
    /// Envoy's clusters that have a health check.
    pub clusters: Vec<EnvoyCluster>,
    /// Whether the input is the output of Envoy's `/config_dump`.
    pub is_envoy_dump: bool,
    /// Whether the VCL passes `dry_run` to `watchfire.attach()`.
    pub has_dry_run: bool,
}

/// A `stats socket` of HAProxy.
#[derive(Clone, Debug, Default)]
pub struct AdminSocket {
    /// The socket's path.
    pub path: String,
    /// The permission bits, if the line sets them.
    pub mode: Option<u32>,
    /// The name or the ID of the group, if the line sets one.
    pub group: Option<String>,
}

/// The directives in nginx's main context.
#[derive(Clone, Debug, Default)]
pub struct NginxLayout {
    /// Whether the input is the output of `nginx -T`.
    pub is_dump: bool,
    /// The user of the worker processes, if the configuration sets one.
    pub user: Option<String>,
    /// The argument of `pid`, if the configuration has that directive.
    pub pid: Option<String>,
    /// The arguments of `load_module`.
    pub modules: Vec<String>,
    /// The patterns of the `include` directives.
    pub includes: Vec<PathBuf>,
    /// The blocks, such as `events` and `http`, in the order in which nginx reads them.
    pub blocks: Vec<NginxBlock>,
}

/// A block in nginx's main context.
#[derive(Clone, Debug, Default)]
pub struct NginxBlock {
    /// The block's directive.
    pub name: String,
    /// The file that contains the block.
    pub file: PathBuf,
    /// The line of the directive in `file`.
    pub line: usize,
    /// The line of the opening brace in `file`.
    pub brace_line: usize,
    /// The patterns of the block's own `include` directives.
    pub includes: Vec<PathBuf>,
    /// The names of the block's own directives of Watchfire's module.
    pub module_directives: Vec<String>,
    /// Whether an upstream of the block ignores verdicts, without having `watchfire off;`.
    pub lacks_module: bool,
}

/// The settings of an Envoy cluster that interact with Watchfire's module.
#[derive(Clone, Debug, Default)]
pub struct EnvoyCluster {
    /// The cluster's name.
    pub name: String,
    /// Whether the cluster's health check is the module.
    pub uses_module: bool,
    /// The effective `healthy_panic_threshold`, in percent.
    pub panic_percent: u8,
    /// Whether panic mode depends on more than the health checks of the cluster's hosts, for
    /// example on priorities or on outlier detection.
    pub has_complex_panic: bool,
    /// The number of endpoints whose priority is not 0.
    pub backups: usize,
    /// The `overprovisioning_factor` of `load_assignment`, if that is in the cluster and sets one.
    pub overprovisioning_factor: Option<u64>,
    /// The fields of `common_lb_config` that the module does not need to change, as `KEY: VALUE` in YAML.
    pub load_balancing: Vec<String>,
    /// The fields of the health check that select its event log, in the same form.
    pub event_log: Vec<String>,
    /// The same for `outlier_detection`, if the cluster has it. If passed checks end the cluster's
    /// ejections, the durations are shortened to have that effect.
    pub outlier_detection: Option<Vec<String>>,
}
