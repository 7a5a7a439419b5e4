//! Detects that the server was renumbered while the agent runs on a detected gossip address.

use std::net::IpAddr;

use watchfire_config::{GossipConfig, LocalAddress};

use crate::gossip::command::{Command, CommandSender};
use crate::limits::ADDRESS_DETECTION_INTERVAL;

/// Waits until auto-detection selects a different gossip IP address, and returns that address.
///
/// An agent with live peers keeps its current address for as long as the host still has it. If the
/// configuration sets the address explicitly, the future never completes.
pub(super) async fn wait_for_address_change(
    gossip: &GossipConfig,
    commands: &CommandSender,
) -> IpAddr {
    let (Some(detection), Some(current)) = (&gossip.detection, gossip.detected_ip()) else {
        return std::future::pending().await;
    };
    let mut candidate = None;
    loop {
        tokio::time::sleep(ADDRESS_DETECTION_INTERVAL).await;
        let addresses = LocalAddress::list().unwrap_or_default();
        let selected = detection.select_unique(&addresses);
        let previous = std::mem::replace(&mut candidate, selected);
        let Some(new) = selected.filter(|ip| *ip != current && previous == selected) else {
            continue;
        };
        if addresses.iter().all(|address| address.ip != current) {
            return new;
        }
        let peers = commands.send_and_await_reply(Command::Peers).await;
        if peers.is_some_and(|peers| peers.is_empty()) {
            return new;
        }
    }
}
