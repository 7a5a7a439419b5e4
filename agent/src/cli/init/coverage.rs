//! Determines which of a proxy's servers will have a verdict, and why the others will not.

use std::collections::{BTreeMap, HashMap};
use std::hash::{DefaultHasher, Hasher as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;

use serde::Serialize;
use watchfire_config::{AgentConfig, OriginSet, Source};
use watchfire_convert::{Converted, Program, ProxyServer, Uncovered};
use watchfire_host::Origins;
use watchfire_host::dns::Hosts;
use watchfire_host::per_address::{is_template, split_entry_name};
use watchfire_probe::CheckSpec;
use watchfire_table::{AddressMatch, HeapReader, Server};

use crate::cli::text::count_with_noun;
use crate::cli::transcript::escape_for_terminal;
use crate::daemon::check_config;
use crate::sources::loader::Sources;

/// The maximum number of names that the text lists for one cause. `--json` lists all of them.
const NAMES_SHOWN: usize = 20;

/// The port that represents the ports of an SRV name's targets.
const PLACEHOLDER_PORT: u16 = 80;

#[derive(Serialize)]
pub(super) struct Coverage {
    /// The number of servers that match a probed origin, whose verdict then decides for them.
    covered: usize,
    uncovered: Vec<Uncovered>,
    /// The nginx upstreams that ignore verdicts until the configuration enables the module.
    pools_without_module: Vec<String>,
}

/// The origins that an agent with the written configuration loads.
pub(super) struct Loaded {
    /// The agent's table, in which each host name has its [placeholder](placeholder_address).
    table: HeapReader,
    /// The reason why the agent does not probe an origin, by the origin's name.
    denied: HashMap<String, String>,
}

impl Coverage {
    /// Matches each server in `converted` to the `loaded` origins, as the integration of `program`
    /// does. Appends a warning if a server is not covered although it was converted.
    pub(super) fn new(
        program: Program,
        converted: &Converted,
        loaded: Option<&Loaded>,
        warnings: &mut Vec<String>,
    ) -> Self {
        let mut coverage = Self {
            covered: 0,
            uncovered: converted.uncovered.clone(),
            pools_without_module: converted.pools_without_module.clone(),
        };
        let mut unmatched = 0;
        for origin in &converted.origins {
            let obstacle = match loaded {
                Some(loaded) => loaded.find_obstacle(program, &origin.server),
                None => Some("the agent cannot load its configuration".to_owned()),
            };
            let cause = match (obstacle, &origin.off) {
                (Some(_), Some(why)) => format!("the origin is commented out: {why}"),
                (Some(obstacle), None) => {
                    unmatched += 1;
                    obstacle
                }
                // The next steps include this socket, so it causes no warning.
                (None, _) if origin.server.lacks_socket => {
                    "HAProxy has no Unix socket with `level admin` yet".to_owned()
                }
                (None, _) => {
                    coverage.covered += 1;
                    continue;
                }
            };
            coverage.uncovered.push(Uncovered::new(&origin.name, cause));
        }
        if unmatched > 0 {
            let servers = count_with_noun(unmatched, "converted server");
            let program = program.name();
            warnings.push(format!(
                "{program} will not use verdicts for {servers}\n  help: the summary lists the causes"
            ));
        }
        coverage
    }

    pub(super) fn print(&self) {
        let total = count_with_noun(self.covered + self.uncovered.len(), "server");
        outln!("\nSummary: Watchfire covers {} of {total}.", self.covered);
        let mut by_cause: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for it in &self.uncovered {
            by_cause.entry(&it.cause).or_default().push(&it.server);
        }
        for (cause, servers) in by_cause {
            let cause = escape_for_terminal(cause.as_bytes());
            outln!("Not covered, because {cause}:");
            print_names(&servers);
        }
        if !self.pools_without_module.is_empty() {
            outln!(
                "These upstreams ignore verdicts until their `http` or `stream` block has `watchfire;`:"
            );
            print_names(&Vec::from_iter(&self.pools_without_module));
        }
    }
}

fn print_names(names: &[&String]) {
    for name in names.iter().take(NAMES_SHOWN) {
        outln!("    {}", escape_for_terminal(name.as_bytes()));
    }
    if names.len() > NAMES_SHOWN {
        outln!(
            "    and {} more; --json lists all",
            names.len() - NAMES_SHOWN
        );
    }
}

impl Loaded {
    /// Returns the reason why no verdict decides for `server`, if there is one.
    fn find_obstacle(&self, program: Program, server: &ProxyServer) -> Option<String> {
        let format = |host: &str, port| placeholder_address(host, port).to_string();
        let address = server.port.map(|port| format(&server.host, port));
        let check = (server.check.as_ref()).map(|(host, port)| format(host, *port));
        let (address, check) = (address.unwrap_or_default(), check.unwrap_or_default());
        let [pool, name, address] = [&server.pool, &server.name, &address].map(|it| it.as_bytes());
        let described = Server::new(pool, name, address)
            .with_origin(server.origin.as_bytes())
            .with_check_address(check.as_bytes());
        let Some(found) = self.table.match_server(&described, 0) else {
            return Some("no origin that the agent loads matches the server".to_owned());
        };
        let entry = String::from_utf8_lossy(found.origin.as_bytes());
        let parent = || self.denied.get(split_entry_name(&entry)?.0);
        if let Some(denial) = self.denied.get(&*entry).or_else(parent) {
            return Some(denial.clone());
        }
        let obstacle = match (found.address, program) {
            (AddressMatch::Other, _) => Some("the origin probes another address"),
            (AddressMatch::Unknown, Program::Haproxy | Program::Varnish) => Some(
                "the origin probes another port, or a host name without addresses = \"each\", so \
                 the proxy's own check decides",
            ),
            (AddressMatch::Unknown, _)
                if server.needs_address_entries && split_entry_name(&entry).is_none() =>
            {
                Some("the origin lacks addresses = \"each\"")
            }
            _ => server.obstacle,
        };
        obstacle.map(str::to_owned)
    }
}

/// Returns the address of `host`. A host name gets an address of its own in the discard prefix, on
/// the assumption that the proxy and the agent resolve it alike, so no DNS query is needed.
fn placeholder_address(host: &str, port: u16) -> SocketAddr {
    let ip = host.parse().unwrap_or_else(|_| {
        let mut hasher = DefaultHasher::new();
        hasher.write(host.trim_end_matches('.').to_ascii_lowercase().as_bytes());
        Ipv6Addr::from(0x100 << 112 | u128::from(hasher.finish())).into()
    });
    SocketAddr::new(ip, if port == 0 { PLACEHOLDER_PORT } else { port })
}

/// Appends the problems that an agent with the file `config` would have on this server to
/// `warnings`. Returns the origins that it would load, together with those in `followed`, which is
/// the text of an origins file that the agent will generate. Returns `None` if it would load none.
pub(super) fn check_written_config(
    config: &Path,
    followed: Option<&str>,
    warnings: &mut Vec<String>,
) -> Option<Loaded> {
    let reading = check_config(config).map_or_else(
        |errors| {
            warnings.extend(errors.0.iter().map(ToString::to_string));
            // A problem of this host, such as a missing directory, does not affect the origins.
            let agent = AgentConfig::load(config).ok()?;
            Some(Sources::load_initial(agent, None, Vec::new()).ok()?.1)
        },
        Some,
    )?;
    let (agent, mut set) = (reading.agent, OriginSet::default());
    if let Some(read) = reading.read {
        for error in read.held.iter().flat_map(|held| &held.errors) {
            if !warnings.contains(&error.to_string()) {
                warnings.push(error.to_string());
            }
        }
        set = read.origins;
    }
    if let Some(text) = followed {
        let source = Source::from_text(
            &config.with_file_name("(followed origins)"),
            text.to_owned(),
        )
        .ok()?;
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
    let by_name = find_denied_host_names(&agent, &set);
    let shown = by_name.iter().take(NAMES_SHOWN);
    warnings.extend(shown.map(|(name, why)| format!("origin {name:?} is not probed: {why}")));
    let by_address = set.denied.iter();
    let by_address = by_address.map(|it| (it.name.to_string(), it.because.to_string()));
    let denied = by_address.chain(by_name).collect();

    let mut origins = set.origins;
    for (id, spec) in origins.checks.iter().filter(|(_, spec)| is_template(spec)) {
        let address = |name: &str| placeholder_address(name, spec.target.port());
        let addresses = spec.name.iter().map(|name| address(name.as_str()));
        origins.alternates.insert(*id, addresses.collect());
    }
    let table = watchfire_host::preview_table(&origins).ok()?;
    Some(Loaded { table, denied })
}

/// Returns the origins whose host name has only denied addresses, each with the reason. Only names
/// that need no DNS query are examined: those in the hosts file, and those under `localhost`.
fn find_denied_host_names(agent: &AgentConfig, set: &OriginSet) -> Vec<(String, String)> {
    let text = std::fs::read(&agent.resolver.hosts_file).unwrap_or_default();
    let hosts = Hosts::parse(&String::from_utf8_lossy(&text));
    let denial = |spec: &CheckSpec| {
        let name = spec.name.as_ref()?.as_str();
        let is_local = name.trim_end_matches('.').rsplit('.').next() == Some("localhost");
        let loopback = [IpAddr::from(Ipv4Addr::LOCALHOST)];
        let addresses = hosts.get(name).or(is_local.then_some(&loopback))?;
        let verify_address =
            |ip: &IpAddr| agent.policy.judge(SocketAddr::new(*ip, spec.target.port()));
        let denials: Option<Vec<_>> = addresses
            .iter()
            .map(|it| verify_address(it).err())
            .collect();
        Some(denials?.first()?.to_string())
    };
    let origins = &set.origins;
    let denied = origins.names.iter().filter_map(|(name, checks)| {
        let mut specs = checks.ids().iter().filter_map(|id| origins.checks.get(id));
        Some((name.to_string(), specs.find_map(|it| denial(it))?))
    });
    denied.collect()
}
