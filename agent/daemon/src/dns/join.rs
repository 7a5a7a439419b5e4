//! Resolves a DNS name in `gossip.join` to the gossip addresses of other members.

use std::net::SocketAddr;

use watchfire_config::{GossipConfig, IpVersion, JoinName, LocalAddress, ResolverConfig};
use watchfire_host::dns::LocalNames;
use watchfire_host::resolve::Resolution;

use super::resolve_once;
use crate::limits::JOIN_LOOKUPS;

/// Returns the addresses of `name` that may belong to other members. The result is empty if the
/// name refers only to this agent. The call blocks until the name servers answer or time out.
///
/// # Errors
///
/// Returns the cause if the name has no address that the gossip socket can reach.
pub fn resolve_join_name(
    resolver: &ResolverConfig,
    gossip: &GossipConfig,
    name: &JoinName,
) -> Result<Vec<SocketAddr>, String> {
    let known = resolve(resolver, name).map_err(|error| error.to_string())?;
    let resolved = known.addresses.iter().chain(&*known.backups);
    let mut addresses: Vec<_> = resolved
        .map(|it| SocketAddr::new(it.ip().to_canonical(), name.port))
        .collect();
    let Some(&first) = addresses.first() else {
        return Err(known.failing.as_deref().unwrap_or("no such host").into());
    };
    addresses.retain(|addr| gossip.can_send_to(*addr));
    if addresses.is_empty() {
        return Err(format!(
            "its addresses, such as {}, have a different IP version than this agent's address {}; \
             set gossip.interface to a network of the same version",
            first.ip(),
            gossip.advertise.ip()
        ));
    }
    let mut own = vec![gossip.bind, gossip.advertise];
    if gossip.bind.ip().is_unspecified() {
        let local = LocalAddress::list().unwrap_or_default().into_iter();
        own.extend(local.map(|it| SocketAddr::new(it.ip, gossip.bind.port())));
    }
    // Debian's hosts file maps the host's own name to 127.0.1.1.
    let is_on_network = !gossip.advertise.ip().is_loopback();
    addresses.retain(|addr| !(own.contains(addr) || is_on_network && addr.ip().is_loopback()));
    Ok(addresses)
}

/// Returns the IP version of the first [`JOIN_LOOKUPS`] `names`, if their addresses have only one.
/// The call blocks until the name servers answer or time out.
pub fn resolve_join_version(resolver: &ResolverConfig, names: &[JoinName]) -> Option<IpVersion> {
    let resolutions: Vec<_> = std::thread::scope(|scope| {
        let start = |name| scope.spawn(move || resolve(resolver, name));
        let lookups: Vec<_> = names.iter().take(JOIN_LOOKUPS).map(start).collect();
        let results = lookups.into_iter().map(|lookup| lookup.join().ok()?.ok());
        results.flatten().collect()
    });
    // If the query for one version is unanswered, the name may have both.
    let complete = resolutions
        .iter()
        .filter(|known| !known.is_pending && known.failing.is_none());
    let ips = complete
        .flat_map(|known| known.addresses.iter())
        .map(|address| address.ip().to_canonical());
    IpVersion::shared_by(ips.filter(|ip| !ip.is_loopback()))
}

fn resolve(resolver: &ResolverConfig, name: &JoinName) -> std::io::Result<Resolution> {
    // `resolver.local_names` restricts origins, not the operator's own `agent.toml`.
    let mut resolver = resolver.clone();
    resolver.cache.local_names = LocalNames::Operator;
    resolve_once(&resolver, &name.host)
}
