//! Keeps the earlier versions of Envoy's clusters that still serve traffic.
//!
//! After a hot restart, the old process serves its connections with the old file. In a CDS update,
//! Envoy rejects each invalid cluster separately, and keeps its predecessor. Every process announces
//! the hosts of its clusters, and those show which version it runs.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::conversion::{Conversion, Server};
use crate::links::PoolUse;

/// The time for which an unused version stays, in which a restarted agent's links reconnect.
const UNUSED_GRACE: Duration = Duration::from_secs(5);

/// The number of hosts from which an announcement may be incomplete.
const ANNOUNCED_HOSTS: usize = 128;

/// How well the hosts of a running cluster match one version of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum HostMatch {
    None,
    /// The version has host names, which can have any address.
    Possible,
    Exact,
}

/// The endpoints of one version of a cluster.
#[derive(Debug, Default, Deserialize, PartialEq, Serialize)]
struct Endpoints {
    addresses: BTreeSet<SocketAddr>,
    /// The origins of the endpoints that have a host name.
    names: BTreeSet<String>,
}

impl Endpoints {
    fn new<'a>(servers: impl IntoIterator<Item = &'a Server>) -> Self {
        let mut endpoints = Self::default();
        for server in servers {
            // The name ends with the host's address, while the check may have another port.
            match server.name.rsplit('/').next().map(str::parse) {
                Some(Ok(address)) => endpoints.addresses.insert(address),
                _ => endpoints.names.insert(server.name.clone()),
            };
        }
        endpoints
    }

    fn compare(&self, hosts: &BTreeSet<SocketAddr>) -> HostMatch {
        let is_complete = hosts.len() < ANNOUNCED_HOSTS;
        if is_complete && !self.addresses.is_subset(hosts) {
            HostMatch::None
        } else if !self.names.is_empty() {
            HostMatch::Possible
        } else if hosts.is_subset(&self.addresses) {
            HostMatch::Exact
        } else {
            HostMatch::None
        }
    }
}

/// An earlier version of a cluster.
#[derive(Deserialize, Serialize)]
struct Version {
    servers: Vec<Server>,
    #[serde(skip)]
    unused_since: Option<Instant>,
}

#[derive(Default, Deserialize, Serialize)]
struct Cluster {
    /// The earlier versions, oldest first.
    versions: Vec<Version>,
    /// The endpoints in the loaded file, unless it lacks the cluster.
    newest: Option<Endpoints>,
    /// Whether no process runs the loaded file's version.
    is_rejected: bool,
}

impl Cluster {
    /// Returns whether a process runs each of `versions`, and updates `is_rejected`.
    fn find_used_versions(&mut self, uses: &[PoolUse]) -> Vec<bool> {
        let earlier = Vec::from_iter(self.versions.iter().map(|it| Endpoints::new(&it.servers)));
        let mut is_used = vec![false; earlier.len()];
        self.is_rejected = self.newest.is_some() && !uses.is_empty();
        for PoolUse { hosts, is_replaced } in uses {
            let newest = self.newest.as_ref().map(|newest| newest.compare(hosts));
            let newest = newest.unwrap_or(HostMatch::None);
            let fits = Vec::from_iter(earlier.iter().map(|version| version.compare(hosts)));
            let best = fits.iter().copied().max().unwrap_or(HostMatch::None);
            let runs_earlier = best > newest || *is_replaced && best == HostMatch::Possible;
            for (is_used, fit) in is_used.iter_mut().zip(fits) {
                *is_used |= runs_earlier && fit == best;
            }
            self.is_rejected &= runs_earlier && newest == HostMatch::None && !is_replaced;
        }
        is_used
    }
}

/// The clusters of which an earlier version may be in use. The state directory holds them as JSON.
#[derive(Default, Deserialize, Serialize)]
pub(super) struct Retained(BTreeMap<String, Cluster>);

fn group_by_pool(conversion: &Conversion) -> BTreeMap<&str, Vec<&Server>> {
    let pools = conversion
        .pools
        .iter()
        .map(|pool| (pool.as_str(), Vec::new()));
    let mut pools = BTreeMap::from_iter(pools);
    for server in &conversion.servers {
        pools.entry(&server.pool).or_default().push(server);
    }
    pools
}

impl Retained {
    /// Records that `new` replaces `old`. `find_uses` returns the running clusters with a given name.
    pub(super) fn replace(
        &mut self,
        old: &Conversion,
        new: &Conversion,
        find_uses: impl Fn(&str) -> Vec<PoolUse>,
    ) {
        let new = group_by_pool(new);
        let find_newest = |pool: &str| Some(Endpoints::new(new.get(pool)?.iter().copied()));
        for (pool, cluster) in &mut self.0 {
            cluster.newest = find_newest(pool);
        }
        for (pool, servers) in group_by_pool(old) {
            let newest = find_newest(pool);
            if newest == Some(Endpoints::new(servers.iter().copied())) {
                continue;
            }
            let cluster = self.0.entry(pool.to_owned()).or_default();
            cluster.newest = newest;
            cluster.versions.push(Version {
                servers: servers.into_iter().cloned().collect(),
                unused_since: None,
            });
            if cluster.find_used_versions(&find_uses(pool)).last() == Some(&false) {
                cluster.versions.pop();
            }
        }
        self.0.retain(|_, cluster| !cluster.versions.is_empty());
    }

    /// Removes the versions that no process runs any more. Returns whether the origins change.
    pub(super) fn update(
        &mut self,
        now: Instant,
        find_uses: impl Fn(&str) -> Vec<PoolUse>,
    ) -> bool {
        let mut has_changed = false;
        for (pool, cluster) in &mut self.0 {
            let before = (cluster.versions.len(), cluster.is_rejected);
            let mut is_used = cluster.find_used_versions(&find_uses(pool)).into_iter();
            cluster.versions.retain_mut(|version| {
                if is_used.next() == Some(true) {
                    version.unused_since = None;
                    return true;
                }
                now - *version.unused_since.get_or_insert(now) < UNUSED_GRACE
            });
            has_changed |= before != (cluster.versions.len(), cluster.is_rejected);
        }
        self.0.retain(|_, cluster| !cluster.versions.is_empty());
        has_changed
    }

    /// Adds the servers of the earlier versions to `conversion`, and removes its rejected clusters.
    pub(super) fn merge_into(&self, conversion: &mut Conversion) {
        if self.0.is_empty() {
            return;
        }
        let is_rejected = |pool: &str| self.0.get(pool).is_some_and(|cluster| cluster.is_rejected);
        let servers = &mut conversion.servers;
        servers.retain(|server| !is_rejected(&server.pool));
        let mut names: HashSet<_> = servers.iter().map(|server| server.name.clone()).collect();
        for (pool, cluster) in &self.0 {
            conversion.pools.insert(pool.clone());
            let earlier = cluster.versions.iter().rev().flat_map(|it| &it.servers);
            let further = earlier.filter(|server| names.insert(server.name.clone()));
            servers.extend(further.cloned());
            if cluster.is_rejected {
                conversion.warnings.push(format!(
                    "Envoy still runs an earlier version of the cluster {pool:?}, so its origins are \
                     unchanged; find the cause of the rejection in Envoy's log"
                ));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a conversion with the cluster `shop`, unless `hosts` is empty.
    fn convert(hosts: &str) -> Conversion {
        let servers = hosts.split_whitespace().map(|host| {
            let host = host.parse::<u8>().map_or(host.to_owned(), |number| format!("192.0.2.{number}"));
            serde_json::json!({"name": format!("shop/{host}:80"), "pool": "shop", "keys": {}, "has_check": false})
        });
        let json =
            serde_json::json!({"servers": Vec::from_iter(servers), "pools": [], "warnings": []});
        serde_json::from_str(&json.to_string()).unwrap()
    }

    /// Returns the uses of processes that have the given hosts. The last process is the newest.
    fn run(processes: &[&[u8]]) -> Vec<PoolUse> {
        let uses = processes.iter().enumerate().map(|(index, hosts)| PoolUse {
            hosts: hosts
                .iter()
                .map(|&number| ([192, 0, 2, number], 80).into())
                .collect(),
            is_replaced: index + 1 < processes.len(),
        });
        uses.collect()
    }

    fn list_origins(retained: &Retained, hosts: &str) -> BTreeSet<String> {
        let mut conversion = convert(hosts);
        retained.merge_into(&mut conversion);
        conversion
            .servers
            .into_iter()
            .map(|server| server.name)
            .collect()
    }

    #[test]
    fn the_origins_are_those_of_the_running_versions() {
        let cases: [(&str, &str, &[&[u8]], &str); 9] = [
            // Envoy accepts the update.
            ("1 2", "1 3", &[&[1, 3]], "1 3"),
            ("a b", "a c", &[&[1, 3]], "a c"),
            ("1 2", "", &[], ""),
            // Envoy rejects it.
            ("1 2", "1 3", &[&[1, 2]], "1 2"),
            ("a", "3", &[&[1, 2]], "a"),
            ("1 2", "1 c", &[&[1, 2]], "1 2 c"),
            ("1 2", "", &[&[1, 2]], "1 2"),
            // An old process is draining.
            ("1 2", "1 3", &[&[1, 2], &[1, 3]], "1 2 3"),
            ("a b", "a c", &[&[1, 2], &[1, 3]], "a b c"),
        ];
        for (old, new, processes, expected) in cases {
            let mut retained = Retained::default();
            retained.replace(&convert(old), &convert(new), |_| run(processes));
            let mut retained: Retained =
                serde_json::from_str(&serde_json::to_string(&retained).unwrap()).unwrap();
            let now = Instant::now();
            assert!(!retained.update(now + UNUSED_GRACE, |_| run(processes)));
            let none = Retained::default();
            assert_eq!(
                list_origins(&retained, new),
                list_origins(&none, expected),
                "{old} to {new}"
            );

            retained.update(now + UNUSED_GRACE, |_| Vec::new());
            retained.update(now + 2 * UNUSED_GRACE, |_| Vec::new());
            assert_eq!(
                list_origins(&retained, new),
                list_origins(&none, new),
                "{old} to {new}"
            );
        }
    }
}
