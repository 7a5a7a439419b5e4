//! The findings of `watchfire doctor` about `gossip.join`.

use std::net::{SocketAddr, UdpSocket};

use watchfire_config::{AgentConfig, GossipConfig};
use watchfire_daemon::dns::resolve_join_name;

use super::finding::Finding;
use crate::cli::text::count_with_noun;

/// Resolves the names in `gossip.join`, and verifies that this host has a route to each address.
pub(super) fn diagnose_join_addresses(agent: &AgentConfig) -> Vec<Finding> {
    let gossip = &agent.gossip;
    let mut others = gossip.join.clone();
    let mut failures = Vec::new();
    std::thread::scope(|scope| {
        let start = |name| scope.spawn(move || resolve_join_name(&agent.resolver, gossip, name));
        let lookups: Vec<_> = gossip.join_names.iter().map(start).collect();
        for (name, lookup) in gossip.join_names.iter().zip(lookups) {
            match lookup.join().unwrap_or(Err("internal error".to_owned())) {
                Ok(addresses) => others.extend(addresses),
                Err(cause) => failures.push(format!(
                    "failed to resolve {} in gossip.join: {cause}",
                    name.host
                )),
            }
        }
    });
    others.retain(|addr| *addr != gossip.advertise);
    others.sort_unstable();
    others.dedup();
    let remedy = "add the addresses of the POP's servers to that name in DNS or /etc/hosts, or \
                  correct gossip.join";
    let describe = |failure| match others.is_empty() {
        true => Finding::problem("join", failure, remedy),
        false => Finding::advice("join", failure, remedy),
    };
    let mut findings: Vec<_> = failures.into_iter().map(describe).collect();
    if findings.is_empty() || !others.is_empty() {
        findings.push(check_routes(gossip, &others));
    }
    findings
}

/// Checks that this host has a route to each address in `others`, without sending a packet.
fn check_routes(gossip: &GossipConfig, others: &[SocketAddr]) -> Finding {
    if others.is_empty() {
        return Finding::advice(
            "join",
            "gossip.join lists no other member",
            "to form a POP, list the same few members in gossip.join on every server",
        );
    }
    let unreachable = others.iter().find_map(|seed| {
        let socket = UdpSocket::bind((gossip.bind.ip(), 0)).ok()?;
        Some((seed, socket.connect(seed).err()?))
    });
    let members = count_with_noun(others.len(), "other member");
    match unreachable {
        None => Finding::ok(
            "join",
            format!("gossip.join lists {members}, and this host has a route to each"),
        ),
        Some((seed, error)) => Finding::problem(
            "join",
            format!("no route to {seed} from {}: {error}", gossip.bind.ip()),
            format!("check the route with `ip route get {}`", seed.ip()),
        ),
    }
}
