//! Determines which of a proxy's servers Watchfire steers, and why it does not steer the others.
//!
//! `watchfire init` evaluates the table that an agent would write, and the agent evaluates its real
//! table, so all displays give the same answer.

use std::cell::LazyCell;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::hash::{DefaultHasher, Hasher as _};
use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use watchfire_api::{Coverage, IntegrationStatus, Status, UncoveredServer};
use watchfire_config::followed::Proxy;
use watchfire_config::proxy_source::PoolTemplate;
use watchfire_table::{
    AddressMatch, Entry, EntryName, Flags, Reader, Server, ServerMatch, TableVerdict, monotonic_ns,
};
use watchfire_wire::Unmeasured;

pub use super::inventory::Inventory;
use super::inventory::Listed;
use super::pools::PoolIndex;
use crate::bridges::Bridges;

/// The port that represents the ports of an SRV name's targets.
const PLACEHOLDER_PORT: u16 = 80;

const ON_BRIDGE: &str =
    "the address is on a local container bridge, so only the proxy's own check can be right";

const IN_KEPT_CLUSTER: &str = "another host of the cluster needs Envoy's own check";

/// A reason why an origin's verdict will not apply, which its entry does not show yet.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Forecast {
    Denied,
    /// The agent may not probe some of the addresses of the origin's host name.
    PartlyDenied,
    OnBridge,
    /// The proxy's check has changed since the origin's snapshot.
    Changed,
}

/// An agent's table, and the settings that decide which servers have an entry in it.
pub struct Agent<'a> {
    pub match_server: &'a dyn Fn(&Server<'_>) -> Option<ServerMatch>,
    pub list_entries: &'a dyn Fn() -> Vec<(Vec<u8>, Entry)>,
    /// The forecasts by the name of their origin, if the agent is not running.
    pub forecasts: &'a HashMap<String, Forecast>,
    /// Returns whether an origin's last probe is known to have got a 3xx status.
    pub is_redirected: &'a dyn Fn(&str) -> bool,
    pub pools: &'a [PoolTemplate],
    /// Whether an integration is running, which proves that it has found a socket.
    pub has_integration: bool,
    /// Whether the proxy has loaded the module, but the module cannot work.
    pub is_module_inactive: bool,
    pub bridges: Bridges,
}

/// The result of [`Inventory::evaluate`].
pub struct Evaluation {
    pub coverage: Coverage,
    /// The number of servers whose converted check has no effect.
    pub wasted: usize,
    /// The Envoy clusters in which a shared verdict can be right for every host. The module replaces the check of a
    /// whole cluster, so the other clusters must keep their own.
    pub replaceable_clusters: HashSet<String>,
    /// The hosts that need Envoy's own check, in the clusters that no longer have it.
    unchecked_hosts: Vec<(UncoveredServer, Obstacle)>,
}

/// The kind of reason why a server needs the proxy's own check.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Obstacle {
    /// No origin matches the server.
    Unmatched,
    /// The server's address is not probed, or is another origin on each server of the POP.
    Address,
}

/// The reason why a server is not steered.
enum Cause {
    /// The configuration leaves the server out, or a setup step is still to be done.
    Expected(String),
    /// The server's check was converted, but no verdict applies.
    Wasted(String),
    /// The server's check was converted, but the agent does not probe its address.
    Refused(Unmeasured),
    OnBridge,
}

impl Cause {
    fn description(&self) -> &str {
        match self {
            Self::Expected(words) | Self::Wasted(words) => words,
            Self::Refused(reason) => reason.words(),
            Self::OnBridge => ON_BRIDGE,
        }
    }
}

impl Inventory {
    /// Matches each server to the table of `agent`, as the integration of `proxy` does. If the
    /// configuration does not use the module yet, the result predicts the state after the trial.
    pub fn evaluate(&self, proxy: Proxy, agent: &Agent<'_>) -> Evaluation {
        let mut coverage = Coverage::default();
        let mut wasted = 0;
        // The hosts that need Envoy's own check, each with its cluster.
        let mut dependent = Vec::new();
        for [server, cause, cluster] in self.servers_without_origin() {
            if !cluster.is_empty() {
                let host = UncoveredServer::new(server, cause);
                dependent.push((cluster, host, Obstacle::Unmatched));
            }
            // The sync process also steers a server without `check` if the operator defines its origin.
            let by_name = Server::new(b"", b"", b"").with_origin(server.as_bytes());
            if proxy == Proxy::Haproxy && (agent.match_server)(&by_name).is_some() {
                coverage.covered += 1;
            } else {
                coverage.uncovered.push(UncoveredServer::new(server, cause));
            }
        }
        let causes = self.find_causes(proxy, agent, &mut coverage);

        let mut replaceable = HashSet::new();
        if proxy == Proxy::Envoy {
            // A host that the configuration takes out of service needs no check.
            for (server, cause) in causes.iter().filter(|it| !it.0.details.is_disabled) {
                let Some(cause) = cause else {
                    replaceable.insert(server.pool);
                    continue;
                };
                let obstacle = match cause {
                    Cause::Refused(_) | Cause::OnBridge => Obstacle::Address,
                    Cause::Expected(_) | Cause::Wasted(_) => Obstacle::Unmatched,
                };
                let host = UncoveredServer::new(server.origin, cause.description());
                dependent.push((server.pool, host, obstacle));
            }
            for (cluster, ..) in &dependent {
                replaceable.remove(cluster);
            }
        }
        for (server, cause) in causes {
            let keeps_check = proxy == Proxy::Envoy
                && server.details.lacks_module
                && !replaceable.contains(server.pool);
            let cause = match cause {
                None if keeps_check => Some(Cause::Expected(IN_KEPT_CLUSTER.to_owned())),
                None => self.find_missing_step(proxy, agent, &server),
                cause => cause,
            };
            let Some(cause) = cause else {
                coverage.covered += 1;
                continue;
            };
            if matches!(cause, Cause::Wasted(_) | Cause::Refused(_)) {
                wasted += 1;
            }
            coverage
                .uncovered
                .push(UncoveredServer::new(server.origin, cause.description()));
        }
        Evaluation {
            coverage,
            wasted,
            replaceable_clusters: replaceable.into_iter().map(str::to_owned).collect(),
            unchecked_hosts: dependent
                .into_iter()
                .filter(|(cluster, ..)| self.replaced_clusters.contains(*cluster))
                .map(|(_, host, obstacle)| (host, obstacle))
                .collect(),
        }
    }

    /// Returns each converted server, with the reason why no verdict can apply to it. Adds the results of the
    /// guessed health paths to `coverage`.
    fn find_causes(
        &self,
        proxy: Proxy,
        agent: &Agent<'_>,
        coverage: &mut Coverage,
    ) -> Vec<(Listed<'_>, Option<Cause>)> {
        let addresses = LazyCell::new(|| find_one_address_per_origin(proxy, agent));
        let pools = PoolIndex::new(agent.pools);
        let mut failing_pools = BTreeSet::new();
        let mut passing_pools = BTreeSet::new();
        let mut causes = Vec::new();
        for server in self.servers() {
            let resolve = |host: &str, port| match host.parse() {
                Ok(ip) => SocketAddr::new(ip, port),
                Err(_) => match addresses.get(server.origin) {
                    Some(&address) if port == 0 => address,
                    Some(address) if server.is_probed_host(host) => {
                        SocketAddr::new(address.ip(), port)
                    }
                    _ => placeholder_address(host, port),
                },
            };
            // nginx has no check of its own, and neither has a Varnish backend without a probe.
            let needs_local_check = match proxy {
                Proxy::Envoy => !server.details.is_disabled,
                _ => proxy != Proxy::Nginx && !server.details.is_unchecked,
            };
            if needs_local_check && !agent.bridges.is_empty() {
                let (host, port) = server.check.unwrap_or((server.host, 0));
                if agent.bridges.contains_address(host)
                    || agent.bridges.contains(resolve(host, port).ip())
                    || agent.forecasts.get(server.origin) == Some(&Forecast::OnBridge)
                {
                    causes.push((server, Some(Cause::OnBridge)));
                    continue;
                }
            }
            let found = server.find_origin(agent, &resolve);
            if server.details.has_health_path
                && let Some(found) = &found
                && let Some(entry) = found.lookup.entry()
            {
                let is_degraded = entry.flags.contains(Flags::DEGRADED);
                coverage
                    .without_health_path
                    .extend(is_degraded.then(|| server.origin.to_owned()));
                let origin = String::from_utf8_lossy(found.origin.as_bytes());
                if is_degraded
                    || entry.verdict == TableVerdict::Down
                    || (agent.is_redirected)(&origin)
                {
                    failing_pools.insert(server.pool);
                } else if entry.verdict == TableVerdict::Up {
                    passing_pools.insert(server.pool);
                }
            }
            let cause = match found {
                Some(found) => server.find_obstacle(proxy, agent, &found),
                None => {
                    Some(server.explain_missing_origin(proxy, server.is_skipped(&pools, agent)))
                }
            };
            causes.push((server, cause));
        }
        coverage.without_success = failing_pools
            .difference(&passing_pools)
            .map(|pool| (*pool).to_owned())
            .collect();
        causes
    }

    /// Adds the hosts to `status` whose check Envoy's module has replaced, although `table` can have no right verdict
    /// for them.
    pub(crate) fn add_unchecked_hosts(&self, table: &Reader, status: &mut Status) {
        if self.replaced_clusters.is_empty() {
            return;
        }
        // A failure leaves the last table in use.
        let _ = table.refresh();
        let now_ns = monotonic_ns();
        let agent = Agent {
            match_server: &|server| table.match_server(server, now_ns),
            list_entries: &|| table.entries(),
            forecasts: &HashMap::new(),
            is_redirected: &|_| false,
            pools: &[],
            has_integration: true,
            is_module_inactive: false,
            bridges: Bridges::current(),
        };
        // A running module knows better which hosts match, because its settings can name their origins, and a host
        // name can have no address.
        let is_envoy = |it: &&IntegrationStatus| it.kind.as_deref() == Some(Proxy::Envoy.key());
        let modules = Vec::from_iter(status.integrations.iter().filter(is_envoy));
        let are_all_matched =
            !modules.is_empty() && modules.iter().all(|it| it.matched >= it.servers);
        for (host, obstacle) in self.evaluate(Proxy::Envoy, &agent).unchecked_hosts {
            if obstacle == Obstacle::Address || !are_all_matched {
                status.local.unchecked_hosts.push(host);
            }
        }
    }

    /// Returns the part of the proxy's setup that is missing for `server`, if there is one.
    fn find_missing_step(
        &self,
        proxy: Proxy,
        agent: &Agent<'_>,
        server: &Listed<'_>,
    ) -> Option<Cause> {
        let cause = if server.details.lacks_socket && !agent.has_integration {
            "HAProxy has no Unix socket with `level admin` yet"
        } else if agent.is_module_inactive {
            "the module is inactive; `watchfire doctor` gives the cause"
        } else if server.details.lacks_module && self.uses_module {
            match proxy {
                Proxy::Nginx => {
                    "neither the upstream nor its `http` or `stream` block has `watchfire;`"
                }
                Proxy::Varnish => {
                    "the VCL neither wraps the backend nor calls `watchfire.attach()`"
                }
                _ => "the cluster does not use the module",
            }
        } else {
            return None;
        };
        Some(Cause::Expected(cause.to_owned()))
    }
}

impl Listed<'_> {
    /// Returns whether the check probes the server's host name `host`, and not another one.
    fn is_probed_host(&self, host: &str) -> bool {
        self.check.is_none_or(|(checked, _)| checked == host)
    }

    fn find_origin(
        &self,
        agent: &Agent<'_>,
        resolve: &dyn Fn(&str, u16) -> SocketAddr,
    ) -> Option<ServerMatch> {
        let [address, check] = [self.details.port.map(|port| (self.host, port)), self.check]
            .map(|it| it.map_or_else(String::new, |(host, port)| resolve(host, port).to_string()));
        let (pool, name) = (self.pool.as_bytes(), self.name.as_bytes());
        let server = Server::new(pool, name, address.as_bytes())
            .with_origin(self.explicit_origin.as_bytes())
            .with_check_address(check.as_bytes());
        (agent.match_server)(&server)
    }

    fn is_skipped(&self, pools: &PoolIndex<'_>, agent: &Agent<'_>) -> bool {
        let pool = Some(self.pool).filter(|pool| !pool.is_empty());
        let index = pools.find(pool.unwrap_or(self.origin));
        index.is_some_and(|index| agent.pools[index].skip)
    }

    fn explain_missing_origin(&self, proxy: Proxy, is_skipped: bool) -> Cause {
        if is_skipped {
            Cause::Expected("[[origins.follow.pool]] skips the pool".to_owned())
        } else if let Some(cause) = &self.disabled_reason {
            Cause::Expected(format!("the origin is omitted: {cause}"))
        } else if self.details.is_unchecked && proxy != Proxy::Nginx {
            let remedy = "add one to the proxy's configuration or to [[origins.follow.pool]]";
            Cause::Expected(format!("the server has no check; {remedy}"))
        } else {
            Cause::Wasted("no origin that the agent loads matches the server".to_owned())
        }
    }

    /// Returns the reason why the entry `found` does not decide for this server, if there is one.
    fn find_obstacle(&self, proxy: Proxy, agent: &Agent<'_>, found: &ServerMatch) -> Option<Cause> {
        let entry_name = String::from_utf8_lossy(found.origin.as_bytes());
        let per_address = EntryName::parse(&*entry_name);
        let origin = per_address.map_or(&*entry_name, |name| name.origin);
        let forecast = agent.forecasts.get(origin);
        if let Some(reason) = found.lookup.entry().and_then(|entry| find_refusal(&entry)) {
            return Some(Cause::Refused(reason));
        }
        let cause = match (forecast, found.address, proxy) {
            (Some(Forecast::Denied), ..) | (Some(Forecast::PartlyDenied), _, Proxy::Envoy) => {
                return Some(Cause::Refused(Unmeasured::Denied));
            }
            (_, AddressMatch::Other, _) => "the origin probes another address",
            (_, AddressMatch::Unknown, Proxy::Haproxy | Proxy::Varnish)
                if !self.details.is_unchecked =>
            {
                "the origin probes another port, or a host name without addresses = \"each\", so \
                 the proxy's own check decides"
            }
            (_, AddressMatch::Unknown, _)
                if self.details.needs_address_entries && per_address.is_none() =>
            {
                "the origin lacks addresses = \"each\""
            }
            (Some(Forecast::Changed), ..) => "the check has changed since the snapshot",
            _ => self.obstacle?,
        };
        Some(Cause::Wasted(cause.to_owned()))
    }
}

/// Returns the reason why the agent never probes the origin of `entry`, if there is one.
fn find_refusal(entry: &Entry) -> Option<Unmeasured> {
    let refusals = [Unmeasured::Denied, Unmeasured::Unsupported];
    let is_cause = |reason: &Unmeasured| {
        entry.verdict == TableVerdict::Unknown && entry.reason == reason.cause()
    };
    refusals.into_iter().find(is_cause)
}

/// Returns one address for each origin that has an entry per address. If possible, that is an address which is probed.
/// Envoy needs a verdict for every address, so it gets one that can have none, if there is such an address.
fn find_one_address_per_origin(proxy: Proxy, agent: &Agent<'_>) -> HashMap<String, SocketAddr> {
    let mut addresses = HashMap::new();
    for (name, entry) in &(agent.list_entries)() {
        let Some(name) = EntryName::parse(name) else {
            continue;
        };
        let is_usable = find_refusal(entry).is_none() && !agent.bridges.contains(name.address.ip());
        let is_preferred = if proxy == Proxy::Envoy {
            !is_usable
        } else {
            is_usable
        };
        if is_preferred || !addresses.contains_key(name.origin) {
            addresses.insert(name.origin.to_owned(), name.address);
        }
    }
    addresses
}

/// Returns the address of `host`. A host name gets an address of its own in the discard prefix, on
/// the assumption that the proxy and the agent resolve it alike, so no DNS query is needed.
pub fn placeholder_address(host: &str, port: u16) -> SocketAddr {
    let ip: IpAddr = host.parse().unwrap_or_else(|_| {
        let mut hasher = DefaultHasher::new();
        hasher.write(host.trim_end_matches('.').to_ascii_lowercase().as_bytes());
        Ipv6Addr::from(0x100 << 112 | u128::from(hasher.finish())).into()
    });
    SocketAddr::new(ip, if port == 0 { PLACEHOLDER_PORT } else { port })
}
