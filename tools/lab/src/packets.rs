//! Counts each agent's gossip packets and injects packet loss, using nftables.
//!
//! The rules match only traffic between agents. In the layout "shared", they use the input hook,
//! because a drop in the output hook would return an error to the sender, which loss in a real
//! network does not.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use anyhow::{Context as _, Result};
use serde_json::Value;

use crate::action::CutDirection;
use crate::net::{self, AGENT_NET, Layout, Namespaces};
use crate::shell;

/// The name of the relay's TUN device. A packet counts as sent when it enters the device, and as
/// received when it leaves the device.
pub(crate) const RELAY: &str = "relay";

/// The family and name of the nftables table that holds the rules.
const TABLE: &str = "inet lab";

/// The cumulative gossip traffic of one agent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Traffic {
    /// The gossip datagrams that the agent sent.
    pub(crate) udp_out: Count,
    /// The gossip datagrams that the agent received.
    pub(crate) udp_in: Count,
    /// The TCP segments of bulk transfers that the agent sent.
    pub(crate) tcp_out: Count,
    /// The TCP segments of bulk transfers that the agent received.
    pub(crate) tcp_in: Count,
}

/// A packet counter and a byte counter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Count {
    /// The number of packets.
    pub(crate) packets: u64,
    /// The total size of the packets in bytes, including IP headers.
    pub(crate) bytes: u64,
}

impl Count {
    /// Returns the increase of both counters since `earlier`.
    pub(crate) const fn increase_since(self, earlier: Self) -> Self {
        Self {
            packets: self.packets.saturating_sub(earlier.packets),
            bytes: self.bytes.saturating_sub(earlier.bytes),
        }
    }
}

impl Traffic {
    /// Returns the increase of all counters since `earlier`.
    pub(crate) const fn increase_since(self, earlier: Self) -> Self {
        Self {
            udp_out: self.udp_out.increase_since(earlier.udp_out),
            udp_in: self.udp_in.increase_since(earlier.udp_in),
            tcp_out: self.tcp_out.increase_since(earlier.tcp_out),
            tcp_in: self.tcp_in.increase_since(earlier.tcp_in),
        }
    }
}

/// The nftables rules that count and drop the gossip packets of one run.
#[derive(Clone, Debug)]
pub(crate) struct Packets {
    namespace: String,
    agents: usize,
}

impl Packets {
    /// Installs the rules for `agents` agents in the hub namespace of `net`.
    ///
    /// # Errors
    /// Fails if `nft` is not installed or rejects the rules.
    pub(crate) fn start(net: &Namespaces, agents: usize) -> Result<Self> {
        let packets = Self {
            namespace: net.hub_namespace(),
            agents,
        };
        packets.apply_rules(&table_definition(net.layout(), agents))?;
        Ok(packets)
    }

    /// Returns the cumulative traffic counters, indexed by agent.
    pub(crate) fn read_traffic(&self) -> Result<Vec<Traffic>> {
        let net = format!("--net=/run/netns/{}", self.namespace);
        let text = shell::run(&["nsenter", &net, "nft", "-j", "list", "table", "inet", "lab"])?;
        parse_counters(&text, self.agents)
    }

    /// Drops all gossip packets from and to `agent`. This simulates a dead machine, whose kernel
    /// does not send "port unreachable" errors either.
    pub(crate) fn blackhole_agent(&self, agent: usize) -> Result<()> {
        let address = net::agent_address(agent);
        self.apply_rules(&format!("add element {TABLE} dead {{ {address} }}\n"))
    }

    /// Stops dropping the gossip packets from and to `agent`.
    pub(crate) fn unblackhole_agent(&self, agent: usize) -> Result<()> {
        let address = net::agent_address(agent);
        // The address is added first, because nftables fails to delete an element that is not in
        // the set.
        self.apply_rules(&format!(
            "add element {TABLE} dead {{ {address} }}\ndelete element {TABLE} dead {{ {address} }}\n"
        ))
    }

    /// Drops `percent` percent of the gossip packets at random. A value of 0 disables the loss.
    pub(crate) fn set_loss_percent(&self, percent: f64) -> Result<()> {
        let per_thousand = (percent * 10.0).round() as u32;
        let mut text = format!("flush chain {TABLE} loss\n");
        if per_thousand > 0 {
            let _ = writeln!(
                text,
                "add rule {TABLE} loss numgen random mod 1000 < {per_thousand} drop"
            );
        }
        self.apply_rules(&text)
    }

    /// Partitions `agents` from all other agents, replacing any earlier partition. An empty list
    /// removes the partition.
    pub(crate) fn set_partition(&self, agents: &[usize], way: CutDirection) -> Result<()> {
        let mut text = format!("flush chain {TABLE} cut\nflush set {TABLE} side\n");
        let list: Vec<String> = agents
            .iter()
            .map(|&agent| net::agent_address(agent).to_string())
            .collect();
        if !list.is_empty() {
            let _ = writeln!(text, "add element {TABLE} side {{ {} }}", list.join(", "));
            if way != CutDirection::In {
                let _ = writeln!(
                    text,
                    "add rule {TABLE} cut ip saddr @side ip daddr != @side drop"
                );
            }
            if way != CutDirection::Out {
                let _ = writeln!(
                    text,
                    "add rule {TABLE} cut ip saddr != @side ip daddr @side drop"
                );
            }
        }
        self.apply_rules(&text)
    }

    fn apply_rules(&self, rules: &str) -> Result<()> {
        net::apply_nft_rules(&self.namespace, rules)
    }
}

/// Returns the definition of the nftables table, with counters for `agents` agents.
fn table_definition(layout: Layout, agents: usize) -> String {
    let addresses: Vec<String> = (0..agents)
        .map(|agent| net::agent_address(agent).to_string())
        .collect();
    let addresses = addresses.join(", ");
    let mut text = format!("table {TABLE} {{\n");
    for set in ["udp_out", "udp_in", "tcp_out", "tcp_in"] {
        let _ = writeln!(
            text,
            "set {set} {{ type ipv4_addr; counter; elements = {{ {addresses} }}; }}"
        );
    }
    let (hook, sent, arrives) = match layout {
        Layout::Shared => ("input", String::new(), String::new()),
        Layout::Apart => (
            "forward",
            format!("iifname != \"{RELAY}\" "),
            format!("oifname != \"{RELAY}\" "),
        ),
    };
    let between = format!("ip saddr {AGENT_NET} ip daddr {AGENT_NET}");
    let _ = write!(
        text,
        "set dead {{ type ipv4_addr; }}\n\
         set side {{ type ipv4_addr; }}\n\
         chain loss {{\n}}\n\
         chain cut {{\n}}\n\
         chain sent {{\n\
         ip saddr @dead drop\n\
         meta l4proto udp ip saddr @udp_out\n\
         meta l4proto tcp ip saddr @tcp_out\n\
         jump cut\n\
         jump loss\n\
         }}\n\
         chain arrives {{\n\
         ip daddr @dead drop\n\
         meta l4proto udp ip daddr @udp_in\n\
         meta l4proto tcp ip daddr @tcp_in\n\
         }}\n\
         chain watch {{\n\
         type filter hook {hook} priority 0; policy accept;\n\
         {sent}{between} jump sent\n\
         {arrives}{between} jump arrives\n\
         }}\n}}\n"
    );
    text
}

/// Extracts each agent's traffic counters from the output of `nft -j list table`.
fn parse_counters(text: &str, agents: usize) -> Result<Vec<Traffic>> {
    let answer: Value = serde_json::from_str(text).context("nft's answer is no JSON")?;
    let objects = answer["nftables"]
        .as_array()
        .context("nft named no objects")?;
    let mut sets: BTreeMap<&str, &Value> = BTreeMap::new();
    for object in objects {
        if let Some(name) = object["set"]["name"].as_str() {
            sets.insert(name, &object["set"]["elem"]);
        }
    }
    let mut traffic = vec![Traffic::default(); agents];
    for (name, elements) in sets {
        for element in elements.as_array().into_iter().flatten() {
            let element = &element["elem"];
            let Some(agent) = element["val"]
                .as_str()
                .and_then(|text| text.parse().ok())
                .and_then(net::agent_index_of)
                .filter(|&agent| agent < agents)
            else {
                continue;
            };
            let counter = &element["counter"];
            let count = Count {
                packets: counter["packets"].as_u64().unwrap_or(0),
                bytes: counter["bytes"].as_u64().unwrap_or(0),
            };
            let of = &mut traffic[agent];
            match name {
                "udp_out" => of.udp_out = count,
                "udp_in" => of.udp_in = count,
                "tcp_out" => of.tcp_out = count,
                "tcp_in" => of.tcp_in = count,
                _ => {}
            }
        }
    }
    Ok(traffic)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_are_read_by_address() {
        let text = r#"{"nftables": [{"metainfo": {}}, {"set": {"name": "udp_out", "elem": [
            {"elem": {"val": "10.77.0.2", "counter": {"packets": 6, "bytes": 228}}},
            {"elem": {"val": "10.1.1.1", "counter": {"packets": 1, "bytes": 1}}}]}},
            {"set": {"name": "dead"}}]}"#;
        let read = parse_counters(text, 3).unwrap();
        assert_eq!(
            read[1].udp_out,
            Count {
                packets: 6,
                bytes: 228
            }
        );
        assert_eq!(read[0], Traffic::default());
    }

    #[test]
    fn nft_output_without_objects_is_an_error() {
        assert!(parse_counters("{}", 1).is_err());
    }
}
