//! Creates the network namespaces of the agents and the origins, and the links between them.
//!
//! In the layout "apart", each agent has a namespace with one veth link to a hub namespace. The hub
//! routes instead of bridging, because a bridge floods every ARP request to all ports. The kernel's
//! neighbour table (1,024 entries) is shared by all namespaces, and 168 agents that resolve each
//! other's addresses would overflow it.
//!
//! In the layout "shared", all agents run in the hub namespace and communicate over its loopback
//! interface, each from its own address.
//!
//! In both layouts, the origins have their own namespace behind a router, which represents the
//! POP's uplink. Gossip does not pass through that router.

use std::fmt::Write as _;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::process::Command;

use anyhow::Result;
use serde::Deserialize;

use crate::action::UplinkState;
use crate::shell;

/// The prefix of the names of all namespaces that the lab creates.
pub(crate) const PREFIX: &str = "wflab";

/// The port that agents gossip on.
pub(crate) const GOSSIP_PORT: u16 = 7946;

/// The port that origins listen on.
pub(crate) const ORIGIN_PORT: u16 = 8080;

/// The port on which origins serve client traffic. A separate port distinguishes proxied requests
/// from probes.
pub(crate) const ORIGIN_TRAFFIC_PORT: u16 = 8081;

/// The port that origins serve HTTPS on.
pub(crate) const ORIGIN_TLS_PORT: u16 = 8443;

/// The network that contains the agents' addresses.
pub(crate) const AGENT_NET: &str = "10.77.0.0/16";

/// The network that contains the origins' addresses.
pub(crate) const ORIGIN_NET: &str = "10.80.0.0/16";

/// The IPv6 counterparts of [`AGENT_NET`] and [`ORIGIN_NET`]; see [`to_lab_ipv6`].
const AGENT_NET_V6: &str = "fd00:4d::/32";
pub(crate) const ORIGIN_NET_V6: &str = "fd00:50::/32";

/// The IP address and the MAC address of the default gateway in each agent's namespace.
const GATEWAY: &str = "169.254.1.1";
const GATEWAY_MAC: &str = "02:00:00:00:00:01";

/// The addresses of the two links that connect the router to the hub and to the origins.
const HUB_TO_ROUTER: &str = "10.79.0.1";
const ROUTER_TO_HUB: &str = "10.79.0.2";
const ROUTER_TO_ORIGINS: &str = "10.79.0.5";
const ORIGINS_TO_ROUTER: &str = "10.79.0.6";

/// The maximum number of checks in a scenario, which the origins' address range limits.
pub(crate) const CHECKS_MAX: usize = 60_000;

/// The number of agents in each /24. The last octet ranges from 1 to 250.
const PER_BLOCK: usize = 250;

/// The number of /24 networks to which the origins are assigned in rotation. With 1,000 origins,
/// each network has four.
const NETWORKS: usize = 250;

/// The maximum number of origins in one /24 network.
const PER_NETWORK: usize = CHECKS_MAX / NETWORKS;

/// The arrangement of the agents in network namespaces.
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

/// The network namespaces of one run.
#[derive(Clone, Debug)]
pub(crate) struct Namespaces {
    id: String,
    layout: Layout,
    ipv6: bool,
}

/// Returns the IPv4 address of the agent with the index `agent`.
pub(crate) fn agent_address(agent: usize) -> Ipv4Addr {
    Ipv4Addr::new(
        10,
        77,
        (agent / PER_BLOCK) as u8,
        (agent % PER_BLOCK + 1) as u8,
    )
}

/// Returns the IPv4 address of the origin with the index `origin`.
pub(crate) fn origin_address(origin: usize) -> Ipv4Addr {
    Ipv4Addr::new(
        10,
        80,
        (origin % NETWORKS) as u8,
        (origin / NETWORKS + 1) as u8,
    )
}

/// Returns the reference address with the index `reference`. Each one is in its own /24, after the
/// networks of the origins.
pub(crate) fn reference_address(reference: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 80, (NETWORKS + reference) as u8, 1)
}

/// Returns the IPv6 counterpart of an agent's or an origin's address: `10.B.C.D` becomes
/// `fd00:B:C::D`, so that each /24 corresponds to a /48.
pub(crate) fn to_lab_ipv6(address: Ipv4Addr) -> Ipv6Addr {
    let [_, b, c, d] = address.octets().map(u16::from);
    Ipv6Addr::new(0xfd00, b, c, 0, 0, 0, 0, d)
}

/// Reverses [`to_lab_ipv6`]. Returns an IPv4 address unchanged.
pub(crate) fn to_lab_ipv4(address: IpAddr) -> Option<Ipv4Addr> {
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

/// Returns the index of the agent that has `address`, or `None` if it is not an agent's address.
pub(crate) fn agent_index_of(address: Ipv4Addr) -> Option<usize> {
    let [10, 77, block, place] = address.octets() else {
        return None;
    };
    let place = usize::from(place).checked_sub(1)?;
    (place < PER_BLOCK).then(|| usize::from(block) * PER_BLOCK + place)
}

/// Returns the index of the origin that has `address`, or `None` if it is not an origin's address.
pub(crate) fn origin_index_of(address: Ipv4Addr) -> Option<usize> {
    let [10, 80, network, place] = address.octets() else {
        return None;
    };
    let (network, place) = (usize::from(network), usize::from(place).checked_sub(1)?);
    (network < NETWORKS && place < PER_NETWORK).then(|| place * NETWORKS + network)
}

impl Namespaces {
    /// Creates the namespaces of the run `id`, with addresses for `agents` agents.
    ///
    /// # Errors
    /// Fails without root privileges, or if the kernel rejects the configuration.
    pub(crate) fn create(id: &str, layout: Layout, agents: usize) -> Result<Self> {
        let net = Self {
            id: id.to_owned(),
            layout,
            ipv6: false,
        };
        net.create_hub_router_and_origins()?;
        match layout {
            Layout::Shared => net.add_loopback_addresses(agents)?,
            Layout::Apart => (0..agents).try_for_each(|agent| net.add_agent_namespace(agent))?,
        }
        Ok(net)
    }

    /// Adds IPv6 connectivity between the first `agents` agents and the origins. The agents must
    /// share one network namespace (`pop.layout = "shared"`).
    pub(crate) fn add_ipv6(&mut self, agents: usize) -> Result<()> {
        let (hub, router, origins) = (
            self.hub_namespace(),
            self.router_namespace(),
            self.origins_namespace(),
        );
        apply_sysctl(&router, "net.ipv6.conf.all.forwarding=1")?;
        apply_sysctl(&origins, "net.ipv6.ip_nonlocal_bind=1")?;
        // On both links the router is fe80::1 and its neighbour is fe80::2. Duplicate address
        // detection would leave the addresses unusable for a second.
        let via_router = |network: &str| {
            format!(
                "addr add fe80::2/64 dev uplink nodad\nroute add {network} via fe80::1 dev uplink\n"
            )
        };
        let mut lines = via_router(ORIGIN_NET_V6);
        for address in (0..agents).map(agent_address).map(to_lab_ipv6) {
            let _ = writeln!(lines, "addr add {address}/128 dev lo nodad");
        }
        run_ip_batch(&hub, &lines)?;
        for (link, network) in [("hub", AGENT_NET_V6), ("org", ORIGIN_NET_V6)] {
            let lines = format!(
                "addr add fe80::1/64 dev {link} nodad\nroute add {network} via fe80::2 dev {link}\n"
            );
            run_ip_batch(&router, &lines)?;
        }
        let local = format!("route add local {ORIGIN_NET_V6} dev lo\n");
        run_ip_batch(&origins, &(via_router(AGENT_NET_V6) + &local))?;
        self.ipv6 = true;
        Ok(())
    }

    /// Returns whether the agents reach the origins over IPv6 too.
    pub(crate) const fn has_ipv6(&self) -> bool {
        self.ipv6
    }

    /// Returns the name of the hub: the network namespace in which gossip packets are counted and
    /// dropped. With `pop.layout = "shared"`, the agents also run there.
    pub(crate) fn hub_namespace(&self) -> String {
        format!("{}-hub", self.id)
    }

    /// Returns the name of the namespace of the router between the agents and the origins.
    pub(crate) fn router_namespace(&self) -> String {
        format!("{}-rtr", self.id)
    }

    /// Returns the name of the origins' namespace.
    pub(crate) fn origins_namespace(&self) -> String {
        format!("{}-org", self.id)
    }

    /// Returns the name of the namespace in which `agent` runs.
    pub(crate) fn agent_namespace(&self, agent: usize) -> String {
        match self.layout {
            Layout::Shared => self.hub_namespace(),
            Layout::Apart => format!("{}-a{agent}", self.id),
        }
    }

    /// Returns whether the agents share a namespace or each have their own.
    pub(crate) const fn layout(&self) -> Layout {
        self.layout
    }

    fn create_hub_router_and_origins(&self) -> Result<()> {
        let (hub, router, origins) = (
            self.hub_namespace(),
            self.router_namespace(),
            self.origins_namespace(),
        );
        for name in [&hub, &router, &origins] {
            shell::run(&["ip", "netns", "add", name])?;
        }
        run_ip_batch(
            &hub,
            &format!(
                "link set lo up\n\
                 link add uplink type veth peer name hub netns {router}\n\
                 addr add {HUB_TO_ROUTER}/30 dev uplink\n\
                 link set uplink up\n\
                 route add {ORIGIN_NET} via {ROUTER_TO_HUB}\n"
            ),
        )?;
        run_ip_batch(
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
        run_ip_batch(
            &origins,
            &format!(
                "link set lo up\n\
                 addr add {ORIGINS_TO_ROUTER}/30 dev uplink\n\
                 link set uplink up\n\
                 route add {AGENT_NET} via {ROUTER_TO_ORIGINS}\n\
                 route add local {ORIGIN_NET} dev lo\n"
            ),
        )?;
        // The backlogs are large, because an overflow during a burst of probes would look like an
        // origin failure. ICMP rate limiting is off, so that the router sends an error for every
        // unroutable packet.
        let settings = "net.ipv4.ip_forward=1 net.core.somaxconn=16384 \
                        net.ipv4.tcp_max_syn_backlog=16384 net.ipv4.tcp_tw_reuse=1 \
                        net.ipv4.icmp_ratelimit=0";
        for name in [&hub, &router, &origins] {
            apply_sysctl(name, settings)?;
        }
        Ok(())
    }

    fn add_loopback_addresses(&self, agents: usize) -> Result<()> {
        let lines = (0..agents).fold(String::new(), |mut lines, agent| {
            let _ = writeln!(lines, "addr add {}/32 dev lo", agent_address(agent));
            lines
        });
        run_ip_batch(&self.hub_namespace(), &lines)
    }

    fn add_agent_namespace(&self, agent: usize) -> Result<()> {
        let name = self.agent_namespace(agent);
        let address = agent_address(agent);
        let mac = format!("02:00:00:01:{:02x}:{:02x}", agent >> 8, agent & 0xff);
        shell::run(&["ip", "netns", "add", &name])?;
        run_ip_batch(
            &self.hub_namespace(),
            &format!(
                "link add a{agent} address {GATEWAY_MAC} type veth \
                 peer name eth0 netns {name} address {mac}\n\
                 link set a{agent} up\n\
                 route add {address} dev a{agent}\n\
                 neigh add {address} lladdr {mac} dev a{agent} nud permanent\n"
            ),
        )?;
        run_ip_batch(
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

    /// Sets how the router treats packets to and from the origins.
    ///
    /// # Errors
    /// Fails if `sysctl`, `ip` or `nft` fails.
    pub(crate) fn set_uplink_state(&self, how: UplinkState) -> Result<()> {
        let router = self.router_namespace();
        let forwards = u8::from(how != UplinkState::Dead);
        apply_sysctl(&router, &format!("net.ipv4.ip_forward={forwards}"))?;
        let route = if how == UplinkState::Unreachable {
            format!("route replace unreachable {ORIGIN_NET}\n")
        } else {
            format!("route replace {ORIGIN_NET} via {ORIGINS_TO_ROUTER}\n")
        };
        run_ip_batch(&router, &route)?;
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
        apply_nft_rules(&router, &rules)
    }

    /// Removes all remaining namespaces of the run `id`.
    pub(crate) fn remove(id: &str) {
        for name in namespaces_of_run(id) {
            // The namespace may have been removed already.
            let _ = shell::run(&["ip", "netns", "del", &name]);
        }
    }
}

/// Returns the names of the existing namespaces of the run `id`.
fn namespaces_of_run(id: &str) -> Vec<String> {
    list_lab_namespaces()
        .into_iter()
        .filter(|name| {
            name.strip_prefix(id)
                .is_some_and(|rest| rest.starts_with('-'))
        })
        .collect()
}

/// Returns the names of the existing namespaces of all lab runs on this machine.
pub(crate) fn list_lab_namespaces() -> Vec<String> {
    let Ok(entries) = std::fs::read_dir("/run/netns") else {
        return Vec::new();
    };
    entries
        .filter_map(|entry| entry.ok()?.file_name().into_string().ok())
        .filter(|name| name.starts_with(PREFIX))
        .collect()
}

/// Returns a command prefix that runs a program in `namespace`. The program is killed when the
/// spawning thread exits.
///
/// `ip netns exec` is not used because it mounts /sys for each process, which is noticeably slow
/// with 168 agents.
pub(crate) fn command_in_namespace(namespace: &str) -> Command {
    let mut command = Command::new("nsenter");
    command
        .arg(format!("--net=/run/netns/{namespace}"))
        .args(["setpriv", "--pdeathsig", "KILL"]);
    command
}

/// Runs `lines` as a batch of `ip` commands in `namespace`.
pub(crate) fn run_ip_batch(namespace: &str, lines: &str) -> Result<()> {
    shell::run_with_input(&["ip", "-n", namespace, "-batch", "-"], lines).map(|_| ())
}

/// Applies `settings`, a space-separated list of `KEY=VALUE`, in `namespace`.
pub(crate) fn apply_sysctl(namespace: &str, settings: &str) -> Result<()> {
    let mut command = vec!["ip", "netns", "exec", namespace, "sysctl", "-qw"];
    command.extend(settings.split_whitespace());
    shell::run(&command).map(drop)
}

/// Applies the nftables `rules` in `namespace`.
pub(crate) fn apply_nft_rules(namespace: &str, rules: &str) -> Result<()> {
    let net = format!("--net=/run/netns/{namespace}");
    shell::run_with_input(&["nsenter", &net, "nft", "-f", "-"], rules).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_name_one_agent_or_origin() {
        for index in [0, 1, 249, 250, 5_000, 59_999] {
            assert_eq!(origin_index_of(origin_address(index)), Some(index));
        }
        for index in [0, 167, 250, 999] {
            assert_eq!(agent_index_of(agent_address(index)), Some(index));
        }
        assert_eq!(agent_index_of(origin_address(3)), None);
        assert_eq!(origin_index_of(Ipv4Addr::new(10, 80, 0, 0)), None);
        assert_eq!(origin_index_of(reference_address(0)), None);
    }
}
