//! Keeps the seeds current: the addresses through which the agent joins the POP, and through which
//! separated parts of a POP merge.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::MissedTickBehavior;
use watchfire_config::{AgentConfig, GossipConfig, JoinName};
use watchfire_core::overrides::PersistedOverrides;
use watchfire_wire::timing::Backoff;

use crate::dns::resolve_join_name;
use crate::gossip::command::{Command, CommandSender};
use crate::limits::{JOIN_LOOKUPS, JOIN_RESOLVE_MAX, JOIN_RESOLVE_MIN, PEERS_PERSIST_INTERVAL};
use crate::state::peers::Peers;

/// The index of a name in `gossip.join`, and its addresses unless the lookup failed.
type Lookup = (usize, Option<Vec<SocketAddr>>);

/// Returns the seed addresses through which the agent joins the POP: the IP addresses in
/// `gossip.join`, followed by `resolved` and `persisted`. The list is empty if `gossip.join` is.
pub(super) fn combine_seeds(
    gossip: &GossipConfig,
    resolved: &[SocketAddr],
    persisted: &[SocketAddr],
) -> Vec<SocketAddr> {
    // An agent with an empty `gossip.join` is meant to start alone.
    if gossip.join.is_empty() && gossip.join_names.is_empty() {
        return Vec::new();
    }
    let mut seeds = Vec::new();
    for &seed in gossip.join.iter().chain(resolved).chain(persisted) {
        if seed != gossip.advertise && !seeds.contains(&seed) {
            seeds.push(seed);
        }
    }
    seeds
}

/// Persists the addresses of the live members, and sends the loaded peers that remain seeds to
/// `seeds`, until the gossip thread ends.
pub(super) async fn keep_peers_updated(
    mut peers: Peers,
    mut overrides: watch::Receiver<Arc<PersistedOverrides>>,
    mut departures: watch::Receiver<()>,
    seeds: watch::Sender<Vec<SocketAddr>>,
    commands: CommandSender,
) {
    let mut period = new_interval(PEERS_PERSIST_INTERVAL);
    loop {
        tokio::select! {
            _ = period.tick() => match commands.send_and_await_reply(Command::Peers).await {
                Some(members) => peers.apply_members(&members),
                None => return,
            },
            Ok(()) = departures.changed() => {
                let members = commands.send_and_await_reply(Command::Peers).await;
                peers.update_seeds(&members.unwrap_or_default());
            }
            Ok(()) = overrides.changed() => {
                let overrides = Arc::clone(&overrides.borrow_and_update());
                peers.apply_overrides(&overrides);
            }
        }
        seeds.send_if_modified(|old| std::mem::replace(old, peers.seeds()) != *old);
    }
}

/// Resolves the names in `gossip.join` repeatedly, and sends each new list of seed addresses to the
/// gossip thread. `persisted` holds the seeds among the addresses that the previous run saved.
pub(super) async fn keep_seeds_updated(
    config: Arc<AgentConfig>,
    mut persisted: watch::Receiver<Vec<SocketAddr>>,
    commands: CommandSender,
) {
    let gossip = &config.gossip;
    let (sender, mut lookups) = mpsc::channel(JOIN_LOOKUPS);
    let slots = Arc::new(Semaphore::new(JOIN_LOOKUPS));
    for index in 0..gossip.join_names.len() {
        let (config, slots) = (Arc::clone(&config), Arc::clone(&slots));
        tokio::spawn(resolve_name_periodically(
            config,
            index,
            slots,
            sender.clone(),
        ));
    }
    drop(sender);
    let mut latest: Vec<Option<Vec<SocketAddr>>> = vec![None; gossip.join_names.len()];
    let mut is_pending = vec![true; latest.len()];
    let mut sent = None;
    loop {
        tokio::select! {
            Some((index, addresses)) = lookups.recv() => {
                is_pending[index] = false;
                if addresses.is_some() {
                    latest[index] = addresses;
                }
            }
            Ok(()) = persisted.changed() => {}
            else => return,
        }
        let resolved: Vec<_> = latest.iter().flatten().flatten().copied().collect();
        let seeds = combine_seeds(gossip, &resolved, &persisted.borrow());
        // An empty list would make the agent start alone before a slower name has resolved.
        if seeds.is_empty() && is_pending.contains(&true) {
            continue;
        }
        let expects_peers =
            latest.contains(&None) || !combine_seeds(gossip, &resolved, &[]).is_empty();
        let update = (seeds.clone(), expects_peers);
        if sent.as_ref() != Some(&update) {
            sent = Some(update);
            let command = Command::Seeds {
                seeds,
                expects_peers,
            };
            commands.send(command).await;
        }
    }
}

/// Periodically resolves the host name at `index` in `gossip.join`, and sends the results to
/// `lookups` until that channel closes.
async fn resolve_name_periodically(
    config: Arc<AgentConfig>,
    index: usize,
    slots: Arc<Semaphore>,
    lookups: mpsc::Sender<Lookup>,
) {
    let mut delay = JOIN_RESOLVE_MIN;
    let mut previous = None;
    loop {
        let slot = slots.acquire().await;
        let shared = Arc::clone(&config);
        let lookup = tokio::task::spawn_blocking(move || {
            let gossip = &shared.gossip;
            resolve_join_name(&shared.resolver, gossip, &gossip.join_names[index])
        });
        let result = lookup.await.unwrap_or_else(|error| Err(error.to_string()));
        drop(slot);
        let addresses = result.clone().ok();
        // A name server may return another subset of the addresses each time.
        let count = addresses.as_ref().map(Vec::len);
        if previous.replace(count) != Some(count) {
            log_lookup(&config.gossip.join_names[index], &result);
        }
        if lookups.send((index, addresses)).await.is_err() {
            return;
        }
        tokio::time::sleep(delay).await;
        delay = Backoff::new(JOIN_RESOLVE_MIN, JOIN_RESOLVE_MAX).after(delay);
    }
}

fn log_lookup(name: &JoinName, result: &Result<Vec<SocketAddr>, String>) {
    let host = &name.host;
    match result {
        Ok(addresses) => tracing::info!(
            name = %host,
            other_addresses = addresses.len(),
            "resolved a name in gossip.join"
        ),
        Err(cause) => tracing::warn!(
            "failed to resolve {host} in gossip.join: {cause}; the agent keeps any previous \
             addresses and retries"
        ),
    }
}

pub(super) fn new_interval(period: Duration) -> tokio::time::Interval {
    let mut every = tokio::time::interval(period);
    every.set_missed_tick_behavior(MissedTickBehavior::Delay);
    every
}
