//! Predicts which of a proxy's servers will have a verdict, and prints the summary.

use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;

use serde::Serialize;
use watchfire_api::UncoveredServer;
use watchfire_config::proxy_source::PoolTemplate;
use watchfire_config::{AgentConfig, OriginSet, Source};
use watchfire_convert::{Converted, Program};
use watchfire_daemon::bridges::{self, Bridges};
use watchfire_daemon::overview::coverage::{format_count, group_by_cause};
use watchfire_daemon::runtime::check_adjusted_config;
use watchfire_daemon::sources::follow::conversion::proxy_of;
use watchfire_daemon::sources::follow::coverage::{
    Agent, Forecast, Inventory, placeholder_address,
};
use watchfire_daemon::sources::loader::Sources;
use watchfire_daemon::sources::remote::list::ListedOrigin;
use watchfire_host::Origins;
use watchfire_host::dns::Hosts;
use watchfire_probe::CheckSpec;
use watchfire_table::{HeapReader, Server};

use crate::cli::text::count_with_noun;
use crate::cli::transcript::escape_for_terminal;

/// The cause for every server if the written configuration has no origins.
const CANNOT_LOAD: &str = "the agent cannot load its configuration";

/// The maximum number of names that the text lists for one cause. `--json` lists all of them.
pub(super) const NAMES_SHOWN: usize = 20;

#[derive(Default, Serialize)]
pub(super) struct Coverage {
    #[serde(flatten)]
    servers: watchfire_api::Coverage,
    /// The nginx upstreams that ignore verdicts until the configuration enables the module.
    pools_without_module: Vec<String>,
    #[serde(skip)]
    replaceable_clusters: HashSet<String>,
}

/// The origins that an agent with the written configuration loads.
pub(super) struct Loaded {
    /// The agent's table, in which each host name has its [placeholder](placeholder_address).
    table: HeapReader,
    /// The reasons why verdicts will not apply, by the name of their origin.
    forecasts: HashMap<String, Forecast>,
}

impl Coverage {
    /// Matches each server in `converted` to the `loaded` origins. `pools` are the agent's settings
    /// for these servers. Appends a warning if a server is not covered although it was converted.
    pub(super) fn new(
        program: Program,
        converted: &Converted,
        loaded: Option<&Loaded>,
        pools: &[PoolTemplate],
        warnings: &mut Vec<String>,
    ) -> Self {
        let no_forecasts = HashMap::new();
        let agent = Agent {
            match_server: &|server| loaded?.table.match_server(server, 0),
            list_entries: &|| loaded.map_or_else(Vec::new, |it| it.table.view().entries()),
            forecasts: loaded.map_or(&no_forecasts, |loaded| &loaded.forecasts),
            is_redirected: &|_| false,
            pools,
            // The steps add any missing socket.
            has_integration: true,
            is_module_inactive: false,
            bridges: Bridges::current(),
        };
        let mut evaluation = Inventory::new(converted).evaluate(proxy_of(program), &agent);
        if loaded.is_none() {
            for server in &mut evaluation.coverage.uncovered[converted.uncovered.len()..] {
                *server = UncoveredServer::new(&server.server, CANNOT_LOAD);
            }
        }
        if evaluation.wasted > 0 {
            let servers = count_with_noun(evaluation.wasted, "converted server");
            let program = program.name();
            warnings.push(format!(
                "{program} will not use verdicts for {servers}\n  help: the summary lists the causes"
            ));
        }
        Self {
            servers: evaluation.coverage,
            pools_without_module: converted.pools_without_module.clone(),
            replaceable_clusters: evaluation.replaceable_clusters,
        }
    }

    /// Matches each of `origins` to the `loaded` ones, as a proxy does that knows its pool and its target.
    /// Appends a warning if one is not covered.
    pub(super) fn of_targets(
        origins: &[ListedOrigin],
        loaded: Option<&Loaded>,
        warnings: &mut Vec<String>,
    ) -> Self {
        let find_obstacle = |origin: &ListedOrigin| {
            let Some(loaded) = loaded else {
                return Some(CANNOT_LOAD);
            };
            if origin.target.contains("://") {
                return Some(
                    "a proxy finds a URL only in a named pool in which no other target has its address",
                );
            }
            let pool = origin.pool.as_deref().unwrap_or_default();
            let server = Server::new(pool.as_bytes(), &[], origin.target.as_bytes());
            if loaded.table.match_server(&server, 0).is_none() {
                Some("the agent has no origin of that name")
            } else if loaded.forecasts.get(&origin.name) == Some(&Forecast::Denied) {
                Some("the agent may not probe the address")
            } else {
                None
            }
        };
        let mut servers = watchfire_api::Coverage::default();
        for origin in origins {
            match find_obstacle(origin) {
                Some(cause) => servers
                    .uncovered
                    .push(UncoveredServer::new(&origin.name, cause)),
                None => servers.covered += 1,
            }
        }
        if !servers.uncovered.is_empty() {
            let count = count_with_noun(servers.uncovered.len(), "server");
            warnings.push(format!(
                "the proxy will not get verdicts for {count}\n  help: the summary lists the causes"
            ));
        }
        Self {
            servers,
            ..Self::default()
        }
    }

    /// Returns whether a shared verdict can be right for every host of the Envoy cluster `name`.
    pub(super) fn covers_cluster(&self, name: &str) -> bool {
        self.replaceable_clusters.contains(name)
    }

    pub(super) fn uncovered(&self) -> &[UncoveredServer] {
        &self.servers.uncovered
    }

    pub(super) fn print(&self) {
        let count = format_count(&self.servers);
        outln!("\nSummary: Watchfire covers {count}.");
        for (cause, servers) in group_by_cause(&self.servers) {
            outln!("Not covered, because {}:", escape_for_terminal(cause));
            print_names(&servers);
        }
    }
}

pub(super) fn print_names(names: &[&str]) {
    for name in names.iter().take(NAMES_SHOWN) {
        outln!("    {}", escape_for_terminal(name));
    }
    print_omitted_count(names.len());
}

/// Prints the number of names that a list omits, if its `total` exceeds [`NAMES_SHOWN`].
pub(super) fn print_omitted_count(total: usize) {
    if let Some(more @ 1..) = total.checked_sub(NAMES_SHOWN) {
        outln!("    and {more} more; --json lists all");
    }
}

/// The text of an origins file that the agent will generate.
#[derive(Clone, Copy)]
pub(super) enum Generated<'a> {
    Followed(&'a str),
    Polled(&'a str),
}

/// Appends the problems that an agent with the file `config` would have on this server to
/// `warnings`. Returns the origins that it would load, together with those in `generated`.
/// Returns `None` if it would load none.
pub(super) fn check_written_config(
    config: &Path,
    generated: Option<Generated<'_>>,
    warnings: &mut Vec<String>,
) -> Option<Loaded> {
    // Converting the proxy's files again could only reveal an exceeded quota.
    let omit_followed = |agent: &mut AgentConfig| {
        let is_converted = matches!(generated, Some(Generated::Followed(_)));
        if is_converted && agent.followed.len() == 1 && agent.quotas.is_empty() {
            agent.followed.clear();
        }
    };
    let reading = check_adjusted_config(config, omit_followed).map_or_else(
        |errors| {
            warnings.extend(errors.0.iter().map(ToString::to_string));
            // A problem of this host, such as a missing directory, does not affect the origins.
            let mut agent = AgentConfig::load(config).ok()?;
            omit_followed(&mut agent);
            Some(Sources::load_initial(agent, None, Vec::new()).ok()?.1)
        },
        Some,
    )?;
    let changed = reading.briefing.list_changed_servers();
    let mut forecasts: HashMap<_, _> = changed
        .map(|(_, name)| (name.to_owned(), Forecast::Changed))
        .collect();
    let (agent, mut set) = (reading.agent, OriginSet::default());
    if let Some(read) = reading.read {
        for error in read.held.iter().flat_map(|held| &held.errors) {
            if !warnings.contains(&error.to_string()) {
                warnings.push(error.to_string());
            }
        }
        set = read.origins;
    }
    if let Some(Generated::Followed(text) | Generated::Polled(text)) = generated {
        let path = config.with_file_name("(followed origins)");
        let source = Source::from_text(&path, text.to_owned());
        let file = watchfire_config::parse(&source, &agent.defaults).ok()?;
        let mut part = watchfire_config::merge(&[&file], &agent.refusal_checker()).ok()?;
        // An origins file takes precedence over a generated origin.
        let is_new = |name: &str| !set.origins.names.contains_key(name);
        part.origins.names.retain(|name, _| is_new(name));
        part.denied.retain(|it| is_new(&it.name));
        set.denied.append(&mut part.denied);
        set.replace_part(&Origins::default(), part);
    }
    set.log_denied(None, |line| warnings.push(line));
    let mut origins = set.origins;
    let bridges = Bridges::current();
    let on_bridge = bridges.find_origins(&origins);
    for &name in &on_bridge {
        forecasts.insert(name.to_owned(), Forecast::OnBridge);
    }
    forecasts.extend(forecast_host_names(&agent, &origins, &bridges, warnings));
    let denied = set.denied.iter();
    forecasts.extend(denied.map(|denied| (denied.name.to_string(), Forecast::Denied)));
    let on_bridge = bridges::describe(&on_bridge);
    warnings.extend(on_bridge.map(|found| format!("{found}\n  help: {}", bridges::REMEDY)));
    let placeholders = Vec::from_iter(origins.templates().map(|(id, spec)| {
        let names = spec.name.iter();
        let addresses = names.map(|name| placeholder_address(name.as_str(), spec.target.port()));
        (*id, addresses.collect())
    }));
    origins.alternates.extend(placeholders);
    let table = watchfire_host::preview_table(&origins).ok()?;
    Some(Loaded { table, forecasts })
}

/// Returns the origins whose host name has a denied address or one on `bridges`, and appends a warning for those that
/// are not probed at all. Only names that need no DNS query are examined: those in the hosts file, and those under
/// `localhost`.
fn forecast_host_names(
    agent: &AgentConfig,
    origins: &Origins,
    bridges: &Bridges,
    warnings: &mut Vec<String>,
) -> Vec<(String, Forecast)> {
    let text = std::fs::read(&agent.resolver.hosts_file).unwrap_or_default();
    let hosts = Hosts::parse(&watchfire_config::decode_text(&text).0);
    let mut unprobed = Vec::new();
    let mut forecast = |origin: &str, spec: &CheckSpec| {
        let name = spec.name.as_ref()?.as_str();
        let is_local = name.trim_end_matches('.').rsplit('.').next() == Some("localhost");
        let loopback = [IpAddr::from(Ipv4Addr::LOCALHOST)];
        let addresses = hosts.get(name).or(is_local.then_some(&loopback))?;
        let find_denial = |ip: &IpAddr| {
            let address = SocketAddr::new(*ip, spec.target.port());
            agent.policy.verify_for(address, spec.tenant_uid).err()
        };
        let denials = Vec::from_iter(addresses.iter().filter_map(find_denial));
        match denials.first() {
            Some(why) if denials.len() == addresses.len() => {
                unprobed.push(format!("origin {origin:?} is not probed: {why}"));
                Some(Forecast::Denied)
            }
            _ if addresses.iter().any(|ip| bridges.contains(*ip)) => Some(Forecast::OnBridge),
            Some(_) => Some(Forecast::PartlyDenied),
            None => None,
        }
    };
    let forecasts = Vec::from_iter(origins.names.iter().filter_map(|(name, checks)| {
        let mut specs = checks.ids().iter().filter_map(|id| origins.checks.get(id));
        let found = specs.find_map(|spec| forecast(name, spec))?;
        Some((name.to_string(), found))
    }));
    warnings.extend(unprobed.into_iter().take(NAMES_SHOWN));
    forecasts
}
