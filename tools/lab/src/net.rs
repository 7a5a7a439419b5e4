//! The namespaces: agents, origins and the hub between them.
//!
//! In layout "apart" each agent has a namespace with one wire to a hub that
//! routes. It is no bridge on purpose: a bridge floods every ARP request to all
//! ports, and the kernel's table of neighbours (1,024 entries) is one for all
//! namespaces, which 168 agents that know each other would overflow. In layout
//! "shared" all agents live in one namespace and talk over its loopback, each
//! from an address of its own. The origins have a namespace of their own in
//! both, behind a router that only probes pass: the POP's uplink.

use std::fmt::Write as _;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::process::Command;

use anyhow::Result;
use serde::Deserialize;

use crate::act::UplinkState;
use crate::shell;

/// What the names of all namespaces of all labs begin with.
pub(crate) const PREFIX: &str = "wflab";

/// The port that agents gossip on.
pub(crate) const GOSSIP_PORT: u16 = 7946;

/// The port that origins listen on.
pub(crate) const ORIGIN_PORT: u16 = 8080;

/// The port that origins serve client traffic on, which distinguishes tries from probes.
pub(crate) const ORIGIN_TRAFFIC_PORT: u16 = 8081;

/// The port that origins serve HTTPS on.
pub(crate) const ORIGIN_TLS_PORT: u16 = 8443;

/// The agents' addresses.
pub(crate) const AGENT_NET: &str = "10.77.0.0/16";

/// The origins' addresses.
pub(crate) const ORIGIN_NET: &str = "10.80.0.0/16";

/// The IPv6 counterparts of [`AGENT_NET`] and [`ORIGIN_NET`]; see [`ipv6_of`].
const AGENT_NET_V6: &str = "fd00:4d::/32";
pub(crate) const ORIGIN_NET_V6: &str = "fd00:50::/32";

/// The gateway that every agent's namespace has, and its hardware address.
const GATEWAY: &str = "169.254.1.1";
const GATEWAY_MAC: &str = "02:00:00:00:00:01";

/// The wire between hub and router, and that between router and origins.
const HUB_TO_ROUTER: &str = "10.79.0.1";
const ROUTER_TO_HUB: &str = "10.79.0.2";
const ROUTER_TO_ORIGINS: &str = "10.79.0.5";
const ORIGINS_TO_ROUTER: &str = "10.79.0.6";

/// Most checks that a scenario may have: the addresses of the origins.
pub(crate) const CHECKS: usize = 60_000;

/// Agents per last byte: 1 to 250.
const PER_BLOCK: usize = 250;

/// The networks that origins are dealt out to, one after the other. A thousand
/// have four in each.
const NETWORKS: usize = 250;

/// Origins in one of them, at most.
const PER_NETWORK: usize = CHECKS / NETWORKS;

/// How the namespaces lie.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, serde::Serialize, clap::ValueEnum,
)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Layout {
    /// All agents share one namespace and communicate over loopback, which uses the least CPU time.
    #[default]
    Shared,
    /// Each agent has its own namespace and a link to a central router.
    Apart,
}

/// The namespaces of one run.
#[derive(Clone, Debug)]
pub(crate) struct Namespaces {
    id: String,
    layout: Layout,
    ipv6: bool,
}

/// The address of an agent.
pub(crate) fn agent_address(agent: usize) -> Ipv4Addr {
    Ipv4Addr::new(
        10,
        77,
        (agent / PER_BLOCK) as u8,
        (agent % PER_BLOCK + 1) as u8,
    )
}

/// The address of an origin.
pub(crate) fn origin_address(origin: usize) -> Ipv4Addr {
    Ipv4Addr::new(
        10,
        80,
        (origin % NETWORKS) as u8,
        (origin / NETWORKS + 1) as u8,
    )
}

/// The address of a reference: in a network of its own, past those of the origins.
pub(crate) fn reference_address(reference: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 80, (NETWORKS + reference) as u8, 1)
}

/// Returns the IPv6 counterpart of an agent's or an origin's address: `10.B.C.D` becomes
/// `fd00:B:C::D`, so that each /24 corresponds to a /48.
pub(crate) fn ipv6_of(address: Ipv4Addr) -> Ipv6Addr {
    let [_, b, c, d] = address.octets().map(u16::from);
    Ipv6Addr::new(0xfd00, b, c, 0, 0, 0, 0, d)
}

/// Reverses [`ipv6_of`]. Returns an IPv4 address unchanged.
pub(crate) fn ipv4_of(address: IpAddr) -> Option<Ipv4Addr> {
    let segments = match address {
        IpAddr::V4(address) => return Some(address),
        IpAddr::V6(address) => address.segments(),
    };
    let [0xfd00, b, c, 0, 0, 0, 0, d] = segments else {
        return None;
    };
    let [b, c, d] = [b, c, d].map(|segment| u8::try_from(segment).ok());
    Some(Ipv4Addr::new(10, b?, c?, d?))
}

/// Which agent has this address.
pub(crate) fn agent_of(address: Ipv4Addr) -> Option<usize> {
    let [10, 77, block, place] = address.octets() else {
        return None;
    };
    let place = usize::from(place).checked_sub(1)?;
    (place < PER_BLOCK).then(|| usize::from(block) * PER_BLOCK + place)
}

/// Which origin has this address.
pub(crate) fn origin_of(address: Ipv4Addr) -> Option<usize> {
    let [10, 80, network, place] = address.octets() else {
        return None;
    };
    let (network, place) = (usize::from(network), usize::from(place).checked_sub(1)?);
    (network < NETWORKS && place < PER_NETWORK).then(|| place * NETWORKS + network)
}

impl Namespaces {
    /// Makes the namespaces for so many agents. `id` names the run.
    ///
    /// # Errors
    /// Not root, or the kernel refuses.
    pub(crate) fn make(id: &str, layout: Layout, agents: usize) -> Result<Self> {
        let net = Self {
            id: id.to_owned(),
            layout,
            ipv6: false,
        };
        net.make_core()?;
        match layout {
            Layout::Shared => net.add_addresses(agents)?,
            Layout::Apart => (0..agents).try_for_each(|agent| net.add_agent(agent))?,
        }
        Ok(net)
    }

    /// Adds IPv6 between the first `agents` agents and the origins, in layout "shared".
    pub(crate) fn add_ipv6(&mut self, agents: usize) -> Result<()> {
        let (hub, router, origins) = (self.hub(), self.router(), self.origins());
        sysctl(&router, "net.ipv6.conf.all.forwarding=1")?;
        sysctl(&origins, "net.ipv6.ip_nonlocal_bind=1")?;
        // On both links the router is fe80::1 and its neighbour is fe80::2. Duplicate address
        // detection would leave the addresses unusable for a second.
        let via_router = |network: &str| {
            format!(
                "addr add fe80::2/64 dev uplink nodad\nroute add {network} via fe80::1 dev uplink\n"
            )
        };
        let mut lines = via_router(ORIGIN_NET_V6);
        for address in (0..agents).map(agent_address).map(ipv6_of) {
            let _ = writeln!(lines, "addr add {address}/128 dev lo nodad");
        }
        batch(&hub, &lines)?;
        for (link, network) in [("hub", AGENT_NET_V6), ("org", ORIGIN_NET_V6)] {
            let lines = format!(
                "addr add fe80::1/64 dev {link} nodad\nroute add {network} via fe80::2 dev {link}\n"
            );
            batch(&router, &lines)?;
        }
        let local = format!("route add local {ORIGIN_NET_V6} dev lo\n");
        batch(&origins, &(via_router(AGENT_NET_V6) + &local))?;
        self.ipv6 = true;
        Ok(())
    }

    /// Returns whether the agents reach the origins over IPv6 too.
    pub(crate) const fn has_ipv6(&self) -> bool {
        self.ipv6
    }

    /// The namespace whose packets are counted and lost: the agents' own in
    /// layout "shared", the hub in layout "apart".
    pub(crate) fn hub(&self) -> String {
        format!("{}-hub", self.id)
    }

    /// The namespace of the router between agents and origins.
    pub(crate) fn router(&self) -> String {
        format!("{}-rtr", self.id)
    }

    /// The origins' namespace.
    pub(crate) fn origins(&self) -> String {
        format!("{}-org", self.id)
    }

    /// The namespace of an agent.
    pub(crate) fn agent(&self, agent: usize) -> String {
        match self.layout {
            Layout::Shared => self.hub(),
            Layout::Apart => format!("{}-a{agent}", self.id),
        }
    }

    /// How the namespaces lie.
    pub(crate) const fn layout(&self) -> Layout {
        self.layout
    }

    fn make_core(&self) -> Result<()> {
        let (hub, router, origins) = (self.hub(), self.router(), self.origins());
        for name in [&hub, &router, &origins] {
            shell::run(&["ip", "netns", "add", name])?;
        }
        batch(
            &hub,
            &format!(
                "link set lo up\n\
                 link add uplink type veth peer name hub netns {router}\n\
                 addr add {HUB_TO_ROUTER}/30 dev uplink\n\
                 link set uplink up\n\
                 route add {ORIGIN_NET} via {ROUTER_TO_HUB}\n"
            ),
        )?;
        batch(
            &router,
            &format!(
                "link set lo up\n\
                 addr add {ROUTER_TO_HUB}/30 dev hub\n\
                 link set hub up\n\
                 route add {AGENT_NET} via {HUB_TO_ROUTER}\n\
                 link add org type veth peer name uplink netns {origins}\n\
                 addr add {ROUTER_TO_ORIGINS}/30 dev org\n\
                 link set org up\n\
                 route add {ORIGIN_NET} via {ORIGINS_TO_ROUTER}\n"
            ),
        )?;
        batch(
            &origins,
            &format!(
                "link set lo up\n\
                 addr add {ORIGINS_TO_ROUTER}/30 dev uplink\n\
                 link set uplink up\n\
                 route add {AGENT_NET} via {ROUTER_TO_ORIGINS}\n\
                 route add local {ORIGIN_NET} dev lo\n"
            ),
        )?;
        // A queue of connections that a mass event fills is the lab's fault,
        // not an origin's. The router tells everybody what it cannot reach.
        let settings = "net.ipv4.ip_forward=1 net.core.somaxconn=16384 \
                        net.ipv4.tcp_max_syn_backlog=16384 net.ipv4.tcp_tw_reuse=1 \
                        net.ipv4.icmp_ratelimit=0";
        for name in [&hub, &router, &origins] {
            sysctl(name, settings)?;
        }
        Ok(())
    }

    fn add_addresses(&self, agents: usize) -> Result<()> {
        let lines = (0..agents).fold(String::new(), |mut lines, agent| {
            let _ = writeln!(lines, "addr add {}/32 dev lo", agent_address(agent));
            lines
        });
        batch(&self.hub(), &lines)
    }

    fn add_agent(&self, agent: usize) -> Result<()> {
        let name = self.agent(agent);
        let address = agent_address(agent);
        let mac = format!("02:00:00:01:{:02x}:{:02x}", agent >> 8, agent & 0xff);
        shell::run(&["ip", "netns", "add", &name])?;
        batch(
            &self.hub(),
            &format!(
                "link add a{agent} address {GATEWAY_MAC} type veth \
                 peer name eth0 netns {name} address {mac}\n\
                 link set a{agent} up\n\
                 route add {address} dev a{agent}\n\
                 neigh add {address} lladdr {mac} dev a{agent} nud permanent\n"
            ),
        )?;
        batch(
            &name,
            &format!(
                "link set lo up\n\
                 addr add {address}/32 dev eth0\n\
                 link set eth0 up\n\
                 neigh add {GATEWAY} lladdr {GATEWAY_MAC} dev eth0 nud permanent\n\
                 route add {GATEWAY} dev eth0\n\
                 route add default via {GATEWAY} dev eth0 src {address}\n"
            ),
        )
    }

    /// What the router does from now on with packets to and from the origins.
    ///
    /// # Errors
    /// It cannot be set.
    pub(crate) fn uplink(&self, how: UplinkState) -> Result<()> {
        let router = self.router();
        let forwards = u8::from(how != UplinkState::Dead);
        sysctl(&router, &format!("net.ipv4.ip_forward={forwards}"))?;
        let route = if how == UplinkState::Unreachable {
            format!("route replace unreachable {ORIGIN_NET}\n")
        } else {
            format!("route replace {ORIGIN_NET} via {ORIGINS_TO_ROUTER}\n")
        };
        batch(&router, &route)?;
        let loss = match how {
            UplinkState::Lossy => "numgen random mod 100 < 30 drop",
            UplinkState::Alive | UplinkState::Dead | UplinkState::Unreachable => "",
        };
        let rules = format!(
            "table ip uplink\n\
             delete table ip uplink\n\
             table ip uplink {{\n\
             chain forward {{ type filter hook forward priority 0; {loss}\n}}\n}}\n"
        );
        nft(&router, &rules)
    }

    /// Removes the namespaces of a run, whatever is left of them.
    pub(crate) fn remove(id: &str) {
        for name in names(id) {
            // What is gone already needs no removing.
            let _ = shell::run(&["ip", "netns", "del", &name]);
        }
    }
}

/// The namespaces of a run that are there.
fn names(id: &str) -> Vec<String> {
    all_names()
        .into_iter()
        .filter(|name| {
            name.strip_prefix(id)
                .is_some_and(|rest| rest.starts_with('-'))
        })
        .collect()
}

/// The namespaces of all labs.
pub(crate) fn all_names() -> Vec<String> {
    let Ok(entries) = std::fs::read_dir("/run/netns") else {
        return Vec::new();
    };
    entries
        .filter_map(|entry| entry.ok()?.file_name().into_string().ok())
        .filter(|name| name.starts_with(PREFIX))
        .collect()
}

/// A command that runs in a namespace, and dies with the thread that starts it.
/// (`ip netns exec` would mount a /sys for each; 168 of those are felt.)
pub(crate) fn inside(namespace: &str) -> Command {
    let mut command = Command::new("nsenter");
    command
        .arg(format!("--net=/run/netns/{namespace}"))
        .args(["setpriv", "--pdeathsig", "KILL"]);
    command
}

/// Runs `ip` commands in a namespace.
pub(crate) fn batch(namespace: &str, lines: &str) -> Result<()> {
    shell::feed(&["ip", "-n", namespace, "-batch", "-"], lines).map(|_| ())
}

/// Applies `settings`, a space-separated list of `KEY=VALUE`, in `namespace`.
pub(crate) fn sysctl(namespace: &str, settings: &str) -> Result<()> {
    let mut command = vec!["ip", "netns", "exec", namespace, "sysctl", "-qw"];
    command.extend(settings.split_whitespace());
    shell::run(&command).map(drop)
}

/// Applies the nftables `rules` in `namespace`.
pub(crate) fn nft(namespace: &str, rules: &str) -> Result<()> {
    let net = format!("--net=/run/netns/{namespace}");
    shell::feed(&["nsenter", &net, "nft", "-f", "-"], rules).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_name_one_agent_or_origin() {
        for index in [0, 1, 249, 250, 5_000, 59_999] {
            assert_eq!(origin_of(origin_address(index)), Some(index));
        }
        for index in [0, 167, 250, 999] {
            assert_eq!(agent_of(agent_address(index)), Some(index));
        }
        assert_eq!(agent_of(origin_address(3)), None);
        assert_eq!(origin_of(Ipv4Addr::new(10, 80, 0, 0)), None);
        assert_eq!(origin_of(reference_address(0)), None);
    }
}
