//! Names the servers of a client that match no origin.

use super::ClientState;
use super::registry::Registry;
use crate::limits::UNMATCHED_PER_HEARTBEAT;

impl ClientState {
    /// Returns the first servers that match no origin, each as `POOL/ADDRESS` with its name or host.
    pub(super) fn list_unmatched(&self, registry: &Registry, now_ns: u64) -> Vec<String> {
        let mut names = Vec::new();
        for pool in registry.incomplete_pools() {
            let servers = pool.servers.load();
            let unmatched = (servers.members.iter()).filter(|member| {
                member
                    .find_origin(&pool.name, self.table.opened(), now_ns)
                    .is_none()
            });
            let described = unmatched.map(|member| {
                let (server, pool) = (&member.server, &pool.name);
                match (&server.name, &server.host) {
                    (Some(name), _) => format!("{pool}/{} (name={name})", server.address),
                    (_, Some(host)) => format!("{pool}/{} (host={host})", server.address),
                    _ => format!("{pool}/{}", server.address),
                }
            });
            names.extend(described.take(UNMATCHED_PER_HEARTBEAT - names.len()));
            if names.len() == UNMATCHED_PER_HEARTBEAT {
                break;
            }
        }
        names
    }

    /// Returns a warning if some servers match no origin.
    pub(super) fn describe_unmatched(&self, registry: &Registry, now_ns: u64) -> Option<String> {
        let names = self.list_unmatched(registry, now_ns);
        (!names.is_empty()).then(|| {
            format!(
                "{} of its {} servers match no origin and get no verdict; the agent needs origins for {}",
                (registry.servers - registry.matched).max(names.len()),
                registry.servers,
                names.join(", ")
            )
        })
    }
}
