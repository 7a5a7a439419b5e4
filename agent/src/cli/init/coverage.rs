//! Determines which of a proxy's servers will have a verdict, and why the others will not.

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;

use serde::Serialize;
use watchfire_config::{AgentConfig, OriginSet};
use watchfire_convert::{Converted, Uncovered};
use watchfire_host::dns::Hosts;
use watchfire_probe::CheckSpec;

use crate::cli::text::count_with_noun;
use crate::cli::transcript::escape_for_terminal;
use crate::daemon::check_config;

/// The maximum number of names that the text lists for one cause. `--json` lists all of them.
const NAMES_SHOWN: usize = 20;

/// The reason why the agent does not probe an origin, by the origin's name.
pub(super) type Denied = HashMap<String, String>;

#[derive(Serialize)]
pub(super) struct Coverage {
    /// The number of servers whose origins the agent probes.
    covered: usize,
    uncovered: Vec<Uncovered>,
    /// The nginx upstreams that ignore verdicts until the configuration enables the module.
    pools_without_module: Vec<String>,
}

impl Coverage {
    pub(super) fn new(converted: &Converted, denied: &Denied) -> Self {
        let inactive = converted.origins.iter().filter_map(|origin| {
            let off = origin.off.as_ref();
            let off = off.map(|why| format!("the origin is commented out: {why}"));
            let cause = off.or_else(|| denied.get(&origin.name).cloned())?;
            Some(Uncovered::new(&origin.name, cause))
        });
        let inactive = Vec::from_iter(inactive);
        Self {
            covered: converted.origins.len() - inactive.len(),
            uncovered: [converted.uncovered.clone(), inactive].concat(),
            pools_without_module: converted.pools_without_module.clone(),
        }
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

/// Appends the problems that an agent with the file `config` would have on this server to
/// `warnings`. Returns the origins that it would not probe.
pub(super) fn check_written_config(config: &Path, warnings: &mut Vec<String>) -> Denied {
    let reading = match check_config(config) {
        Ok(reading) => reading,
        Err(errors) => {
            warnings.extend(errors.0.iter().map(ToString::to_string));
            return Denied::new();
        }
    };
    let Some(read) = reading.read else {
        return Denied::new();
    };
    let errors = read.held.iter().flat_map(|held| &held.errors);
    warnings.extend(errors.map(ToString::to_string));
    read.origins.log_denied(None, |line| warnings.push(line));
    let by_name = find_denied_host_names(&reading.agent, &read.origins);
    let shown = by_name.iter().take(NAMES_SHOWN);
    warnings.extend(shown.map(|(name, why)| format!("origin {name:?} is not probed: {why}")));
    let by_address = read.origins.denied.iter();
    let by_address = by_address.map(|it| (it.name.to_string(), it.because.to_string()));
    by_address.chain(by_name).collect()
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
        let judge = |ip: &IpAddr| agent.policy.judge(SocketAddr::new(*ip, spec.target.port()));
        let denials: Option<Vec<_>> = addresses.iter().map(|it| judge(it).err()).collect();
        Some(denials?.first()?.to_string())
    };
    let origins = &set.origins;
    let denied = origins.names.iter().filter_map(|(name, checks)| {
        let mut specs = checks.ids().iter().filter_map(|id| origins.checks.get(id));
        Some((name.to_string(), specs.find_map(|it| denial(it))?))
    });
    denied.collect()
}
