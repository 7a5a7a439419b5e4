//! Measures the propagation time and the traffic of successive changes, for Watchfire's replication
//! and for the `chitchat` crate, which replicates key-value maps by Scuttlebutt reconciliation.
//!
//! Both run in virtual time and store the same number of values. For Watchfire, a change is the
//! failure of an origin, so its traffic includes the second opinions.

mod deprecated;

pub use self::deprecated::*;

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use chitchat::transport::ChannelTransport;
use chitchat::{
    ChitchatConfig, ChitchatHandle, ChitchatId, FailureDetectorConfig, ProtocolVersion,
    spawn_chitchat,
};
use tokio::time::{Instant, sleep};

use crate::action::{Action, OriginHealth, Phase, Plan};
use crate::clock::SECOND_US;
use crate::driver;
use crate::options::Options;
use crate::stats::Sample;
use crate::trace::History;
use crate::world::World;

/// The propagation time and the traffic of replicated changes.
#[derive(Clone, Debug, Default)]
pub struct ChangeCosts {
    /// The time from each change until the last replica has it, in milliseconds.
    pub spread_ms: Sample,
    /// The bytes per second that a node sends while nothing changes, including headers.
    pub idle_bytes_per_s: f64,
    /// The bytes that all nodes send in excess of the idle traffic, per change and replica.
    pub bytes_per_change: f64,
}

/// The time that a cluster gets to form, in seconds.
const SETTLE_S: u64 = 20;
/// The time between two replicated changes, in seconds. The idle baseline runs for the same total
/// time.
const PACE_S: u64 = 2;
/// The time that a run continues after the last origin fails, in seconds. It allows for the three
/// probes that change the verdict.
const LAST_S: u64 = 4;
/// The size of the IP and UDP headers of a datagram.
const UDP_HEADER_BYTES: u64 = 28;

/// Measures Watchfire while `changes` origins fail one after another, in a POP with `nodes` nodes
/// and `values` checks.
#[must_use]
pub fn measure_watchfire(nodes: usize, values: usize, changes: usize, seed: u64) -> ChangeCosts {
    let options = Options {
        nodes,
        checks: values,
        ..Options::default()
    };
    let run = |failures: usize| {
        let plan = plan_origin_failures(nodes, failures, changes);
        let mut world = World::new(options, seed, History::default());
        driver::run_plan(&mut world, plan);
        world
    };
    let (idle, changed) = (run(0), run(changes));
    let sent = |world: &World| world.hosts.iter().map(|host| host.bytes_sent).sum::<u64>();
    let seconds = PACE_S * changes as u64 + LAST_S;
    let replicas = (nodes * changes) as f64;
    ChangeCosts {
        spread_ms: changed.measures.spread_ms.clone(),
        idle_bytes_per_s: sent(&idle) as f64 / (nodes as u64 * seconds) as f64,
        bytes_per_change: sent(&changed).saturating_sub(sent(&idle)) as f64 / replicas,
    }
}

/// Returns a plan in which all nodes start and then the first `failures` origins fail one by one.
/// The plan's duration depends only on `changes`, so that an idle run is comparable.
///
/// The plan enters `Phase::Mass` to reset the traffic counters, and then `Phase::Single` to enable
/// the measurement of verdict changes.
fn plan_origin_failures(nodes: usize, failures: usize, changes: usize) -> Plan {
    let mut plan: Plan = vec![(0, Action::Phase(Phase::Settle))];
    plan.extend((0..nodes).map(|host| (1_000 * host as u64, Action::Boot { host })));
    let mut at_us = SETTLE_S * SECOND_US;
    plan.push((at_us, Action::Phase(Phase::Mass)));
    plan.push((at_us, Action::Phase(Phase::Single)));
    for check in 0..changes {
        if check < failures {
            let origins = Action::Origins {
                checks: vec![check as u32],
                health: OriginHealth::Refusing,
                why: None,
            };
            plan.push((at_us, origins));
        }
        at_us += PACE_S * SECOND_US;
    }
    plan.push((at_us + LAST_S * SECOND_US, Action::Phase(Phase::Rest)));
    plan
}

/// Measures chitchat with `changes` changes in a map of `values` values, and with one gossip round
/// per `period`. The nodes use chitchat's in-memory transport, which has no latency.
///
/// # Errors
///
/// Returns an error if the runtime or a node cannot be started.
pub fn measure_chitchat(
    nodes: usize,
    values: usize,
    changes: usize,
    period: Duration,
) -> anyhow::Result<ChangeCosts> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()?;
    runtime.block_on(async {
        let network = ChannelTransport::default();
        let mut peers = Vec::new();
        for node in 0..nodes {
            let own = (node..values).step_by(nodes);
            let values = own
                .map(|value| (origin_key(value), "up".to_owned()))
                .collect();
            peers.push(spawn_chitchat(chitchat_config(node, period), values, &network).await?);
        }
        let sent = || {
            let so_far = network.statistics();
            so_far.num_bytes_total + so_far.num_messages_total * UDP_HEADER_BYTES
        };
        sleep(Duration::from_secs(SETTLE_S)).await;
        let stretch = Duration::from_secs(PACE_S * changes as u64);
        let before = sent();
        sleep(stretch).await;
        let idle = sent() - before;
        let mut found = ChangeCosts::default();
        let (began, before) = (Instant::now(), sent());
        for change in 0..changes {
            let author = &peers[change % nodes];
            author
                .with_chitchat(|node| node.self_node_state().set(origin_key(change), "down"))
                .await;
            let at = Instant::now();
            wait_until_replicated(&peers, author.chitchat_id(), &origin_key(change)).await;
            found.spread_ms.push(at.elapsed().as_secs_f64() * 1e3);
            let next = began + Duration::from_secs(PACE_S) * (change as u32 + 1);
            tokio::time::sleep_until(next).await;
        }
        let share = began.elapsed().as_secs_f64() / stretch.as_secs_f64();
        let extra = (sent() - before) as f64 - idle as f64 * share;
        found.idle_bytes_per_s = idle as f64 / stretch.as_secs_f64() / nodes as f64;
        found.bytes_per_change = extra / (nodes * changes) as f64;
        Ok(found)
    })
}

fn chitchat_config(node: usize, period: Duration) -> ChitchatConfig {
    let addr = |node: usize| SocketAddr::from((Ipv4Addr::LOCALHOST, 1_000 + node as u16));
    ChitchatConfig {
        chitchat_id: ChitchatId::new(format!("edge-{node}"), 0, addr(node)),
        cluster_id: "pop".to_owned(),
        gossip_interval: period,
        listen_addr: addr(node),
        seed_nodes: vec![addr(0).to_string()],
        failure_detector_config: FailureDetectorConfig::default(),
        marked_for_deletion_grace_period: Duration::from_secs(3_600),
        catchup_callback: None,
        extra_liveness_predicate: None,
        protocol_version: ProtocolVersion::V1,
    }
}

fn origin_key(value: usize) -> String {
    format!("origin-{value}")
}

async fn wait_until_replicated(peers: &[ChitchatHandle], author: &ChitchatId, key: &str) {
    for peer in peers {
        let has = || async {
            peer.with_chitchat(|node| {
                let known = node.node_state(author);
                known.is_some_and(|known| known.get(key) == Some("down"))
            })
            .await
        };
        while !has().await {
            sleep(Duration::from_millis(1)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_implementations_replicate_every_change() {
        let ours = measure_watchfire(8, 40, 3, 1);
        let theirs = measure_chitchat(8, 40, 3, Duration::from_secs(1)).unwrap();
        assert_eq!((ours.spread_ms.len(), theirs.spread_ms.len()), (3, 3));
        assert!(ours.spread_ms.percentile(1.0) < theirs.spread_ms.percentile(1.0));
        assert!(ours.bytes_per_change > 0.0 && theirs.idle_bytes_per_s > 0.0);
    }
}
