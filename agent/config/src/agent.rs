//! Loads `agent.toml`. Most sections are parsed by a module of the same name.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Deserialize;
use toml::Spanned;
use watchfire_core::ownership::BrakeConfig;
use watchfire_host::Refusal;
use watchfire_host::dns::LocalNames;
use watchfire_probe::{self as probe, CheckSpec, HostCapabilities};
use watchfire_probe_core::policy::Policy;

use super::admin::{AdminTcp, RawAdmin};
use super::brake::{RawBrake, parse_brake_config};
use super::declarations::RawDeclarations;
use super::events::{EventsConfig, RawEvents, parse_events_config};
use super::followed::{Followed, RawFollowed, parse_followed};
use super::gossip::{GossipConfig, IpVersion, RawGossip, parse_gossip_config};
use super::node::{RawNode, check_host_name, host_name};
use super::origins::{OriginDefaults, refusal_reason};
use super::probe::{RawProbe, parse_address_policy, parse_probe_options};
use super::proxy_source::{ProxySource, RawProxySource, parse_proxy_sources};
use super::quota::{Quotas, RawQuotas, parse_quotas};
use super::remote::{RawRemote, Remote, parse_remote_config};
use super::reports::{RawReports, ReportsConfig};
use super::resolver::{RawResolver, ResolverConfig, parse_resolver_config};
use super::source::{
    ConfigError, ConfigErrors, Result, Source, parse_socket_address, validate_range,
};
use super::table::{RawTable, TableConfig, parse_table_config};
use crate::metrics::{MetricsOrigins, RawMetrics, parse_origin_patterns};

/// The default of `origins.removals_max_percent`. An accidentally emptied file removes most or all
/// origins, whereas a normal rollout removes only some.
const REMOVALS_MAX_PERCENT: u8 = 50;

/// The default of `node.state_dir`.
pub const STATE_DIR: &str = "/var/lib/watchfire";

/// The directory of the default `origins.files` pattern, relative to `agent.toml`.
const ORIGINS_DIR: &str = "origins.d";

/// The validated content of `agent.toml`.
#[derive(Clone, Debug)]
pub struct AgentConfig {
    /// The path from which the configuration was loaded.
    pub file: PathBuf,
    /// The node's name, unique in the POP.
    pub name: String,
    /// The name of the POP, which is only a label.
    pub pop: Option<String>,
    /// Whether `name` is the host name, because the file does not set `node.name`.
    pub is_host_name: bool,
    /// The errors from detecting this host's node name and gossip address. They prevent the agent
    /// from starting. A subcommand that only needs a path from `agent.toml`, such as the admin
    /// socket's, can ignore them.
    pub host_errors: Vec<ConfigError>,
    /// The agent's weight in rendezvous hashing. An agent with capacity 0 owns no checks.
    pub capacity: u16,
    /// The directory in which the agent persists data, such as its epoch, across restarts.
    pub state_dir: PathBuf,
    /// The limits of the history in that directory.
    pub history: crate::HistoryConfig,
    /// The settings of the membership and replication protocols.
    pub gossip: GossipConfig,
    /// The settings of the probe threads.
    pub probe: probe::Options,
    /// The policy that determines which addresses the agent may probe.
    pub policy: Policy,
    /// The DNS settings for origins that have host names.
    pub resolver: ResolverConfig,
    /// The settings of the brake, which suspends new Down verdicts during a mass failure.
    pub brake: BrakeConfig,
    /// The time that a starting agent waits for another member before it probes alone.
    pub join_patience: Duration,
    /// Whether an origin that only this server cannot reach is Down in this server's table.
    pub local_verdicts: bool,
    /// The settings of the shared-memory verdict table.
    pub table: TableConfig,
    /// The path of the Unix socket that serves the admin API.
    pub admin_socket: PathBuf,
    /// The group that has read-only access to the admin socket. Root and the agent's user always
    /// have full access.
    pub admin_group: Option<String>,
    /// The TCP listener of the admin API, if it is enabled.
    pub admin_tcp: Option<AdminTcp>,
    /// The address of the Prometheus endpoint, if it is enabled.
    pub metrics_listen: Option<SocketAddr>,
    /// The origins that have per-origin metrics even while they are Up.
    pub metrics_origins: MetricsOrigins,
    /// The file and the network destinations that receive transitions as events.
    pub events: EventsConfig,
    /// The address of the listener for HAProxy's agent checks, if it is enabled.
    pub agent_check_listen: Option<SocketAddr>,
    /// The socket for failure reports, if it is enabled.
    pub reports: Option<ReportsConfig>,
    /// The names or IDs of the further users that may declare checks.
    pub declarers: Vec<String>,
    /// The paths or glob patterns of the origins files, relative to [`AgentConfig::base_dir`].
    pub origins: Vec<String>,
    /// The control plane from which the agent fetches additional origins, if one is configured.
    pub remote: Option<Remote>,
    /// The running proxies that the agent polls for their server lists, to check those servers as
    /// origins.
    pub proxy_sources: Vec<ProxySource>,
    /// The proxy configurations that the agent converts to origins.
    pub followed: Vec<Followed>,
    /// The limits on each tenant's checks.
    pub quotas: Quotas,
    /// Whether the agent reloads changed origins files automatically.
    pub watch_origins: bool,
    /// The largest percentage of origins that a reload may remove without `--allow-removals`.
    pub removals_max_percent: u8,
    /// The default values for keys that neither an origin nor its file sets.
    pub defaults: OriginDefaults,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Raw {
    /// The `[node]` section identifies this agent within the POP.
    ///
    /// - Default: none
    #[serde(default)]
    node: RawNode,
    /// The `[gossip]` section configures how this agent communicates with the other members of the
    /// POP.
    ///
    /// - Default: required
    gossip: RawGossip,
    /// The `[probe]` section configures the probe threads and restricts the addresses that they may
    /// probe.
    ///
    /// - Default: none
    #[serde(default)]
    probe: RawProbe,
    /// The `[resolver]` section configures DNS resolution for origins whose address is a host name.
    ///
    /// - Default: none
    #[serde(default)]
    resolver: RawResolver,
    /// The `[brake]` section configures the brake, which stops new Down verdicts while so many
    /// origins fail at once that the POP's own uplink may be the cause.
    ///
    /// - Default: none
    #[serde(default)]
    brake: RawBrake,
    /// Each `[tenants.NAME]` section sets the quota of one tenant. `[tenants.default]` applies to
    /// every tenant that has no section of its own. A tenant's own section does not inherit any key
    /// from `[tenants.default]`. If a change to an origins file would exceed a quota, the agent
    /// rejects the change and keeps the file's last valid content.
    ///
    /// - Default: none
    #[serde(default)]
    tenants: RawQuotas,
    /// The `[table]` section configures the shared-memory file from which proxies read verdicts.
    ///
    /// - Default: none
    table: Option<RawTable>,
    /// The `[admin]` section configures the admin API, which subcommands such as `watchfire status`
    /// use to reach the running agent.
    ///
    /// - Default: none
    admin: Option<RawAdmin>,
    /// The `[metrics]` section enables the Prometheus metrics endpoint.
    ///
    /// - Default: none
    metrics: Option<RawMetrics>,
    /// The `[agent_check]` section enables the listener for HAProxy's agent-check protocol.
    ///
    /// - Default: none
    agent_check: Option<RawListen>,
    /// The `[reports]` section enables the socket on which the local proxy
    /// [reports failed requests](../proxies/reports.md). A report brings the origin's next probe forward.
    ///
    /// - Default: none
    reports: Option<RawReports>,
    /// The `[declarations]` section controls which proxies may declare the checks of their pools.
    ///
    /// - Default: none
    #[serde(default)]
    declarations: RawDeclarations,
    /// The `[events]` section configures a file to which the agent appends one JSON line for each
    /// change of verdict.
    ///
    /// - Default: none
    #[serde(default)]
    events: RawEvents,
    /// The `[origins]` section specifies where the agent loads origins from.
    ///
    /// - Default: none
    origins: Option<RawOrigins>,
    /// The `[defaults]` section sets default values of [origin keys](origin-keys.md) for all
    /// origins. A value in an origins file takes precedence over a value in this section.
    ///
    /// - Default: none
    #[serde(default)]
    defaults: OriginDefaults,
}

impl Raw {
    /// Returns whether `agent.toml` is an explicit file, which is one that has `node.name`,
    /// `gossip.bind`, `[table]` and `[origins]`. Every file for the first release has all four, so
    /// in such a file an omitted `table.group` or `origins.files` must keep meaning "none".
    const fn is_explicit(&self) -> bool {
        self.node.name.is_some()
            && self.gossip.bind.is_some()
            && self.table.is_some()
            && self.origins.is_some()
    }

    /// Returns the node name. A reload keeps the host name with which the agent started.
    fn node_name(&self, running: Option<&AgentConfig>) -> String {
        match (&self.node.name, running) {
            (Some(name), _) => name.get_ref().clone(),
            (None, Some(running)) if running.is_host_name => running.name.clone(),
            (None, _) => host_name(),
        }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawListen {
    /// The TCP address on which the agent answers HAProxy agent checks. HAProxy sends the name of
    /// an origin, and the agent replies with that origin's verdict. The listener does not
    /// authenticate clients.
    ///
    /// - Type: IP address and port
    /// - Default: required
    /// - Example: `"127.0.0.1:5778"`
    listen: Spanned<String>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawOrigins {
    /// The paths or glob patterns of the origins files to load. A pattern with a wildcard skips
    /// hidden files, directories, FIFOs, sockets, and the backup files of editors and package
    /// managers. The default applies if the directory `origins.d` exists. It does not apply to an
    /// [explicit file](#explicit-files) that has an `[origins.remote]` section.
    ///
    /// - Type: list of strings
    /// - Default: `["origins.d/*.toml"]`
    /// - Example: `["origins.d/*.toml", "/srv/tenants/*.toml"]`
    files: Option<Vec<String>>,
    /// The `[origins.remote]` section makes the agent fetch origins from an HTTP control plane, in
    /// addition to the origins in `origins.files`.
    ///
    /// - Default: none
    remote: Option<RawRemote>,
    /// Each `[[origins.proxy]]` section makes the agent check the servers of a running HAProxy or
    /// Envoy, and follow changes of that list.
    ///
    /// - Default: none
    #[serde(default)]
    proxy: Vec<RawProxySource>,
    /// Each `[[origins.follow]]` section makes the agent convert a proxy's configuration, and
    /// [follow the changes](../origins/follow.md) that the proxy has loaded.
    ///
    /// - Default: none
    #[serde(default)]
    follow: Vec<RawFollowed>,
    /// If `watch` is true, the agent automatically reloads changed origins files, the gossip key
    /// file and the trusted certificates. If `watch` is false, changes to these files take effect
    /// at the next `watchfire reload`. The same applies to the lists that the agent fetches from a
    /// control plane or a proxy, and to a followed configuration.
    ///
    /// - Type: boolean
    /// - Default: `true`
    /// - Example: `false`
    watch: Option<bool>,
    /// The largest percentage of all origins that one reload may remove. The limit protects against
    /// files that were truncated or deleted by accident. If a change would remove more origins, the
    /// agent keeps them until you run `watchfire reload --allow-removals`. Removing the agent's
    /// last origin, or emptying an origins file, requires that command at any percentage. For an
    /// `[[origins.proxy]]` or `[[origins.follow]]` section, the percentage applies to the proxy's
    /// pools instead of its servers.
    ///
    /// - Type: integer
    /// - Range: `0` to `100`
    /// - Default: `50`
    /// - Example: `20`
    removals_max_percent: Option<Spanned<u8>>,
}

impl RawOrigins {
    /// Returns `origins.files`, or its default. `is_explicit` is the result of [`Raw::is_explicit`].
    fn file_patterns(&self, source: &Source, is_explicit: bool) -> Vec<String> {
        let is_remote_only = is_explicit && self.remote.is_some();
        let is_missing = || matches!(source.resolve(ORIGINS_DIR).try_exists(), Ok(false));
        match &self.files {
            Some(files) => files.clone(),
            None if is_remote_only || is_missing() => Vec::new(),
            None => vec![format!("{ORIGINS_DIR}/*.toml")],
        }
    }
}

impl AgentConfig {
    /// Returns a function that gives the reason why this agent cannot probe a check, or `None` if
    /// it can. The function considers the address policy, and whether this host currently supports
    /// the check's egress settings and protocol.
    pub fn refusal_checker(&self) -> impl Fn(&CheckSpec) -> Option<Refusal> {
        let ability = HostCapabilities::new(&self.probe);
        move |spec| refusal_reason(&self.policy, &ability, spec)
    }

    /// Returns whether the configuration shows that other users than the operator may own origins files.
    pub fn expects_tenants(&self) -> bool {
        !self.quotas.is_empty() || self.resolver.cache.local_names != LocalNames::Operator
    }

    /// Loads `agent.toml` from `path`. Does not load the origins files or the gossip key file.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be read or parsed, or has invalid values. The errors of all
    /// sections are returned together.
    pub fn load(path: &Path) -> Result<Self, ConfigErrors> {
        Self::parse(&Source::read(path)?, None, None)
    }

    /// Parses `source` as `agent.toml`. The file does not have to exist.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`load`](Self::load).
    pub fn from_source(source: &Source) -> Result<Self, ConfigErrors> {
        Self::parse(source, None, None)
    }

    /// Loads `agent.toml` like [`load`](Self::load), but detects a gossip address of `version` if
    /// the host has one and the file specifies no other version.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`load`](Self::load).
    pub fn load_preferring(path: &Path, version: IpVersion) -> Result<Self, ConfigErrors> {
        Self::parse(&Source::read(path)?, None, Some(version))
    }

    /// Reads the file again for a running agent. Unless the file changes them, the result has the
    /// node name and the gossip address that the agent detected at its start.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`load`](Self::load), and the result's `host_errors`. Also fails if the file
    /// may be truncated, and has lost a source of origins.
    pub fn reload(&self) -> Result<Self, ConfigErrors> {
        let source = Source::read(&self.file)?;
        let config = Self::parse(&source, Some(self), self.gossip.preferred_version())?;
        if source.is_unterminated() && config.lacks_sources_of(self) {
            let message = "the file ends in the middle of a line and would lose a source of origins, so it may be truncated";
            let hint = "if the file is complete, end it with a newline";
            return Err(ConfigError::for_file(&self.file, message, hint).into());
        }
        if config.host_errors.is_empty() {
            Ok(config)
        } else {
            Err(ConfigErrors(config.host_errors))
        }
    }

    fn parse(
        source: &Source,
        running: Option<&Self>,
        version: Option<IpVersion>,
    ) -> Result<Self, ConfigErrors> {
        let path = source.path();
        let raw: Raw = source.parse()?;
        let (name, is_explicit) = (raw.node_name(running), raw.is_explicit());
        let origins = raw.origins.unwrap_or_default();
        let mut errors = Errors::default();
        errors.0.extend(raw.defaults.find_unknown_key(source));
        errors.record(raw.node.validate_name(source));
        let history = errors.record(raw.node.parse_history(source));
        let pop = errors.record(raw.node.parse_pop(source)).flatten();
        let (running, mut host_errors) = (running.map(|it| &it.gossip), Vec::new());
        let gossip = parse_gossip_config(source, &raw.gossip, running, version, &mut host_errors);
        let gossip = errors.record(gossip);
        let probe = errors.record(parse_probe_options(source, &raw.probe, &name));
        let policy = errors.record(parse_address_policy(source, &raw.probe, gossip.as_ref()));
        let table = errors.record(parse_table_config(source, raw.table, is_explicit));
        let brake = errors.record(parse_brake_config(source, &raw.brake));
        let resolver = errors.record(parse_resolver_config(source, &raw.resolver));
        let quotas = (errors.record(parse_quotas(source, &raw.tenants))).unwrap_or_default();
        let mut listen = |raw: Option<&_>| errors.record(parse_socket_address(source, raw?));
        let metrics_listen = listen(raw.metrics.as_ref().map(|raw| &raw.listen));
        let agent_check_listen = listen(raw.agent_check.as_ref().map(|raw| &raw.listen));
        let admin = raw.admin.unwrap_or_default();
        let admin_tcp = errors.record(admin.parse_tcp(source)).flatten();
        let events = errors.record(parse_events_config(source, &raw.events));
        let patterns = raw.metrics.as_ref().map_or(&[][..], |raw| &raw.origins);
        let metrics_origins = errors.record(parse_origin_patterns(source, patterns));
        let removals = &origins.removals_max_percent;
        let removals = validate_range(source, removals, 0..=100, "removals_max_percent");
        let removals = errors.record(removals).flatten();
        let remote = origins.remote.as_ref().and_then(|raw| {
            let roots = probe.as_ref().and_then(|(it, _)| it.tls_roots.clone());
            errors.record(parse_remote_config(source, raw, roots))
        });
        let proxy_sources = errors.record(parse_proxy_sources(source, &origins.proxy));
        let followed = errors.record(parse_followed(source, &origins.follow));
        let parts = gossip
            .zip(probe)
            .zip(policy.zip(table))
            .zip(brake.zip(resolver));
        let Some((((gossip, (probe, join_patience)), (policy, table)), (brake, resolver))) =
            parts.filter(|_| errors.0.is_empty())
        else {
            return Err(ConfigErrors(errors.0));
        };
        if raw.node.name.is_none() {
            host_errors.extend(check_host_name(source, &name, gossip.joins_others()).err());
        }
        Ok(Self {
            file: path.to_owned(),
            capacity: raw.node.capacity.unwrap_or(100),
            state_dir: source.resolve(raw.node.state_dir.unwrap_or(STATE_DIR.into())),
            history: history.unwrap_or_default(),
            gossip,
            probe,
            policy,
            resolver,
            brake,
            join_patience,
            local_verdicts: raw.probe.local_verdicts.unwrap_or(true),
            reports: raw.reports.map(|it| it.resolve(source, &table)),
            declarers: raw.declarations.users,
            // By default, the group that may read the table may also query the admin API.
            admin_group: (admin.group.or_else(|| table.group.clone()))
                .filter(|name| !name.is_empty()),
            table,
            admin_socket: source
                .resolve(admin.socket.unwrap_or("/run/watchfire/admin.sock".into())),
            admin_tcp,
            metrics_listen,
            metrics_origins: metrics_origins.unwrap_or_default(),
            events: events.unwrap_or_default(),
            agent_check_listen,
            removals_max_percent: removals.unwrap_or(REMOVALS_MAX_PERCENT),
            origins: origins.file_patterns(source, is_explicit),
            remote,
            proxy_sources: proxy_sources.unwrap_or_default(),
            followed: followed.unwrap_or_default(),
            watch_origins: origins.watch.unwrap_or(true),
            defaults: raw.defaults.in_agent_file(path, quotas.default_timeouts()),
            quotas,
            is_host_name: raw.node.name.is_none(),
            host_errors,
            name,
            pop,
        })
    }

    /// Returns whether `other` has more sources of origins of some kind, or a pattern of files that this lacks.
    fn lacks_sources_of(&self, other: &Self) -> bool {
        let lacks_pattern = |pattern| !self.origins.contains(pattern);
        self.followed.len() < other.followed.len()
            || self.proxy_sources.len() < other.proxy_sources.len()
            || self.remote.is_none() && other.remote.is_some()
            || other.origins.iter().any(lacks_pattern)
    }

    /// Returns the directory of `agent.toml`, from which relative paths are resolved.
    pub fn base_dir(&self) -> &Path {
        self.file.parent().unwrap_or(Path::new("."))
    }
}

/// Collects the validation errors of all sections, so that they can be reported together.
#[derive(Default)]
struct Errors(Vec<ConfigError>);

impl Errors {
    /// Returns the value of `read`, or records its error and returns `None`.
    fn record<T>(&mut self, read: Result<T>) -> Option<T> {
        read.map_err(|error| self.0.push(error)).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reload_accepts_a_missing_final_newline_unless_a_source_of_origins_is_lost() {
        const HEAD: &str = "[node]\nname = 'a'\n[gossip]\nbind = '127.0.0.1:7946'";
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("agent.toml");
        let whole = format!("{HEAD}\n[[origins.follow]]\nkind = 'haproxy'\nfiles = ['a.cfg']");
        std::fs::write(&file, &whole).unwrap();
        let running = AgentConfig::load(&file).unwrap();
        for (text, is_accepted) in [
            (whole, true),
            (HEAD.to_owned(), false),
            (format!("{HEAD}\n"), true),
        ] {
            std::fs::write(&file, &text).unwrap();
            let result = running.reload();
            let is_truncated = result.is_err_and(|errors| errors.to_string().contains("truncated"));
            assert_eq!(!is_truncated, is_accepted, "{text}");
        }
    }
}
