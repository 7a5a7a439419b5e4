//! Records the probes of silent IPv4 origins, which never reach the access log.
//!
//! nftables adds each connection to a set once, and the element's remaining lifetime gives its age.

use std::time::Duration;

use anyhow::Result;

use crate::analysis::deciding::STATUS_ABANDONED;
use crate::analysis::probes::LoggedProbe;
use crate::clock::{self, Micros};
use crate::net::{self, Namespaces};
use crate::shell;

const LIFETIME: Duration = Duration::from_secs(86_400);

/// Starts a new recording.
pub(crate) fn start(net: &Namespaces) -> Result<()> {
    let rules = format!(
        "table inet origins {{\n\
         set dropped {{ type ipv4_addr . ipv4_addr . inet_service; size 1000000; flags dynamic; timeout {}s; }}\n\
         chain record {{\ntype filter hook input priority -1\n\
         ip daddr @silent4 tcp flags == syn add @dropped {{ ip saddr . ip daddr . tcp sport }}\n}}\n}}\n\
         flush set inet origins dropped\n",
        LIFETIME.as_secs()
    );
    net::apply_nft_rules(&net.origins_namespace(), &rules)
}

/// Returns the recorded probes, each at the end of its `timeout`. The times are early by the time that
/// `nft` needs to read the set, so a delay that is measured from them is never too short.
pub(crate) fn read(net: &Namespaces, timeout: Duration) -> Result<Vec<LoggedProbe>> {
    let namespace = format!("--net=/run/netns/{}", net.origins_namespace());
    let newest_ends_at = clock::now() + clock::to_micros(timeout);
    let listing = shell::run(&[
        "nsenter",
        &namespace,
        "nft",
        "list set inet origins dropped",
    ])?;
    Ok(parse_set(&listing, newest_ends_at))
}

fn parse_set(listing: &str, newest_ends_at: Micros) -> Vec<LoggedProbe> {
    let parse_element = |element: &str| {
        let [agent, ".", origin, .., "expires", remaining] =
            Vec::from_iter(element.split_whitespace())[..]
        else {
            return None;
        };
        let age = LIFETIME.saturating_sub(humantime::parse_duration(remaining).ok()?);
        Some(LoggedProbe {
            at: newest_ends_at - clock::to_micros(age),
            origin: net::origin_index_of(origin.parse().ok()?)? as u32,
            agent: net::agent_index_of(agent.parse().ok()?)? as u16,
            status: STATUS_ABANDONED,
            changed: false,
            ipv6: false,
            https: false,
        })
    };
    listing
        .split(['{', ',', '}'])
        .filter_map(parse_element)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_remaining_lifetime_dates_a_probe() {
        let pair = format!("{} . {}", net::agent_address(2), net::origin_address(7));
        let listing = format!(
            "set dropped {{ timeout 1d\nelements = {{ {pair} . 4000 expires 23h59m58s500ms,\n{pair} . 4002 expires 1d }} }}"
        );
        let probes = parse_set(&listing, 9_000_000);
        let found = Vec::from_iter(
            probes
                .iter()
                .map(|probe| (probe.agent, probe.origin, probe.at)),
        );
        assert_eq!(found, [(2, 7, 7_500_000), (2, 7, 9_000_000)]);
    }
}
