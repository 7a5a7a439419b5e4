//! Counts the packets at the origin farm's port with nftables, independently of the prober's own
//! counters.

use std::io::Write as _;
use std::process::{Command, Stdio};

use serde_json::Value;

use crate::Result;

/// A set of nftables packet counters in the current network namespace. Dropping the value removes
/// them.
pub(super) struct PacketCounter;

/// The numbers of packets counted at the origin server's port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Counted {
    /// The number of SYNs sent to the origins.
    pub(super) connections: u64,
    /// The number of packets sent to the origins.
    pub(super) to_farm: u64,
    /// The number of packets sent by the origins.
    pub(super) from_farm: u64,
}

impl PacketCounter {
    /// Starts counting the TCP packets to and from `port`.
    ///
    /// # Errors
    ///
    /// Fails if `nft` is not installed or the process is not permitted to use it.
    pub(super) fn count(port: u16) -> Result<Self> {
        let mut nft = Command::new("nft")
            .args(["-f", "-"])
            .stdin(Stdio::piped())
            .spawn()
            .map_err(|error| format!("cannot start nft ({error}); install nftables"))?;
        let rules = format!(
            "table inet {TABLE} {{\n counter connections {{ }}\n counter to_farm {{ }}\n \
             counter from_farm {{ }}\n chain input {{\n \
             type filter hook input priority 0;\n \
             tcp dport {port} tcp flags syn / syn,ack counter name connections\n \
             tcp dport {port} counter name to_farm\n \
             tcp sport {port} counter name from_farm\n }}\n}}\n"
        );
        if let Some(mut input) = nft.stdin.take() {
            input.write_all(rules.as_bytes())?;
        }
        if nft.wait()?.success() {
            Ok(Self)
        } else {
            Err("nft took no counters".into())
        }
    }

    /// Returns the current values of the packet counters.
    pub(super) fn read(&self) -> Result<Counted> {
        let output = Command::new("nft")
            .args(["-j", "list", "counters", "table", "inet", TABLE])
            .output()?;
        counted(&serde_json::from_slice(&output.stdout)?).ok_or_else(|| "nft lists less".into())
    }
}

impl Drop for PacketCounter {
    fn drop(&mut self) {
        // A failure is harmless, because the table disappears with the namespace.
        let _ = Command::new("nft")
            .args(["delete", "table", "inet", TABLE])
            .status();
    }
}

const TABLE: &str = "watchfire_bench";

fn counted(listed: &Value) -> Option<Counted> {
    let counter = |name: &str| {
        let all = listed.get("nftables")?.as_array()?;
        let mut counters = all.iter().filter_map(|it| it.get("counter"));
        counters.find(|it| it["name"] == name)?["packets"].as_u64()
    };
    Some(Counted {
        connections: counter("connections")?,
        to_farm: counter("to_farm")?,
        from_farm: counter("from_farm")?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_are_told_apart() {
        let listed = serde_json::json!({"nftables": [
            {"metainfo": {}},
            {"counter": {"name": "to_farm", "packets": 3, "bytes": 9}},
            {"counter": {"name": "connections", "packets": 1, "bytes": 9}},
            {"counter": {"name": "from_farm", "packets": 2, "bytes": 9}},
        ]});
        let wanted = Counted {
            connections: 1,
            to_farm: 3,
            from_farm: 2,
        };
        assert_eq!(counted(&listed), Some(wanted));
        assert_eq!(counted(&serde_json::json!({})), None);
    }
}
