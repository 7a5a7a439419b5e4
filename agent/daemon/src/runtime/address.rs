//! Selects the IP version of a detected gossip address, and notices when that address changes.

use std::net::IpAddr;
use std::path::Path;

use watchfire_config::{AgentConfig, ConfigErrors, GossipConfig, IpVersion, LocalAddress};
use watchfire_core::swim::State;

use crate::dns::resolve_join_version;
use crate::gossip::command::{Command, CommandSender};
use crate::limits::{ADDRESS_DETECTION_INTERVAL, JOIN_RESOLVE_MAX};
use crate::state::peers::Peers;

/// Loads `agent.toml`. If the gossip address could have either IP version, selects that of the
/// persisted peers, or else that of the names in `gossip.join`, which blocks until they resolve.
pub fn load_agent_config(file: &Path) -> Result<AgentConfig, ConfigErrors> {
    let config = AgentConfig::load(file)?;
    if !has_both_versions(&config.gossip) {
        return Ok(config);
    }
    let version = IpVersion::shared_by(Peers::read(&config).iter().map(|peer| peer.ip()))
        .or_else(|| resolve_join_version(&config.resolver, &config.gossip.join_names));
    version.map_or(Ok(config), |version| {
        AgentConfig::load_preferring(file, version)
    })
}

fn has_both_versions(gossip: &GossipConfig) -> bool {
    gossip.detection.as_ref().is_some_and(|detection| {
        detection.depends_on_version(&LocalAddress::list().unwrap_or_default())
    })
}

/// Waits until a restart would select a different gossip IP address, and returns that address. If
/// the configuration sets the address explicitly, the future never completes.
pub(super) async fn wait_for_address_change(
    config: &AgentConfig,
    commands: &CommandSender,
) -> IpAddr {
    tokio::select! {
        ip = wait_for_renumbering(&config.gossip, commands) => ip,
        ip = wait_for_version_change(config, commands) => ip,
    }
}

/// Waits until the agent is alone and the names in `gossip.join` have only the other IP version,
/// for example because they did not resolve at the start.
async fn wait_for_version_change(config: &AgentConfig, commands: &CommandSender) -> IpAddr {
    let gossip = &config.gossip;
    if gossip.join_names.is_empty() || !has_both_versions(gossip) {
        return std::future::pending().await;
    }
    let current = gossip.detected_ip().map(IpVersion::of);
    loop {
        tokio::time::sleep(JOIN_RESOLVE_MAX).await;
        if !is_alone(commands).await {
            continue;
        }
        let config = config.clone();
        let select = move || {
            let version = resolve_join_version(&config.resolver, &config.gossip.join_names)
                .filter(|version| Some(*version) != current)?;
            let ip = (AgentConfig::load_preferring(&config.file, version)
                .ok()?
                .gossip)
                .detected_ip()
                .filter(|ip| IpVersion::of(*ip) == version)?;
            // The persisted peers would select the old version again.
            Peers::discard(&config).then_some(ip)
        };
        if let Ok(Some(ip)) = tokio::task::spawn_blocking(select).await {
            return ip;
        }
    }
}

async fn is_alone(commands: &CommandSender) -> bool {
    let peers = commands.send_and_await_reply(Command::Peers).await;
    peers.is_some_and(|peers| peers.iter().all(|peer| peer.state != State::Alive))
}

/// Waits until the detection selects a different address. An agent with live peers keeps its
/// current address for as long as the host still has it.
async fn wait_for_renumbering(gossip: &GossipConfig, commands: &CommandSender) -> IpAddr {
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
        if addresses.iter().all(|address| address.ip != current) || is_alone(commands).await {
            return new;
        }
    }
}
