//! The addresses that the integrations have announced, which outlast their connections.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Instant;

use watchfire_config::followed::Proxy;
use watchfire_table::link::{append_record, parse_records};

use super::peer::{Kind, Peer, parse_hosts};
use super::{Links, ProxyKind, State};
use crate::limits::ANNOUNCEMENT_RETENTION;

/// The number of the peer that stands for all links that declare pools.
const OWN_WORKERS: u64 = u64::MAX;

/// The hosts that one process of a proxy has in a pool.
pub(crate) struct PoolUse {
    pub(crate) hosts: BTreeSet<SocketAddr>,
    /// Whether another process of the proxy has started later.
    pub(crate) is_replaced: bool,
}

#[derive(Default)]
pub(super) struct Announcements {
    /// The records of closed connections by proxy and pool, each with its expiry.
    retained: BTreeMap<(ProxyKind, Box<str>), (Box<str>, Instant)>,
    changed_pools: BTreeSet<Box<str>>,
    is_unsaved: bool,
}

impl Announcements {
    /// Records that a connected integration has announced or withdrawn `pool`.
    pub(super) fn record_change(&mut self, proxy: ProxyKind, pool: &str) {
        self.retained.remove(&(proxy, pool.into()));
        self.changed_pools.insert(pool.into());
        self.is_unsaved = true;
    }

    fn retain(&mut self, proxy: ProxyKind, pool: &str, hosts: &str) {
        let record = (hosts.into(), Instant::now() + ANNOUNCEMENT_RETENTION);
        self.retained.insert((proxy, pool.into()), record);
    }
}

impl State {
    fn live_records<'a>(
        &'a self,
        proxy: ProxyKind,
        pool: &'a str,
    ) -> impl Iterator<Item = &'a str> {
        let peers = self.peers.values().rev();
        let peers = peers.filter(move |peer| peer.proxy == proxy);
        peers.filter_map(move |peer| peer.record(Kind::Addresses, pool))
    }

    /// Keeps the announcements of the disconnected `peer`, unless a successor has replaced them.
    pub(super) fn retain_announcements(&mut self, peer: &Peer) {
        for (pool, hosts) in peer.records(Kind::Addresses) {
            if self.live_records(peer.proxy, pool).next().is_none() {
                self.announcements.retain(peer.proxy, pool, hosts);
            } else {
                self.announcements.record_change(peer.proxy, pool);
            }
        }
    }
}

impl Links {
    /// Replaces the `hosts` that all workers of the own proxies announce for `pool`. If the announcement ends
    /// because its worker has disconnected, it `is_lost` and stays in use for a while.
    pub(crate) fn set_own_announcement(&self, pool: &str, hosts: &str, is_lost: bool) {
        let pool = &*pool.replace(char::is_control, "?");
        let mut state = self.lock();
        let peer = state.peers.entry(OWN_WORKERS);
        let peer = peer.or_insert_with(|| Peer::new(ProxyKind::Own, "", None));
        let before = peer
            .record(Kind::Addresses, pool)
            .unwrap_or_default()
            .to_owned();
        if before != hosts && peer.apply(&[(Kind::Addresses, pool, hosts)]) {
            state.announcements.record_change(ProxyKind::Own, pool);
            if is_lost {
                state.announcements.retain(ProxyKind::Own, pool, &before);
            }
            self.address_events.notify_one();
        }
    }

    /// Returns the addresses that `proxy` uses for `host` in `pool`, or `None` without an announcement.
    pub(crate) fn announced_addresses(
        &self,
        proxy: ProxyKind,
        pool: &str,
        host: &str,
    ) -> Option<Vec<SocketAddr>> {
        let state = self.lock();
        let mut records = Vec::from_iter(state.live_records(proxy, pool));
        if records.is_empty() {
            records.push(&state.announcements.retained.get(&(proxy, pool.into()))?.0);
        }
        let host = host.trim_end_matches('.');
        let is_host =
            |name: &str| name.is_empty() || name.trim_end_matches('.').eq_ignore_ascii_case(host);
        let servers = records.into_iter().flat_map(parse_hosts).flatten();
        let mut servers = servers.filter(|(name, _)| is_host(name)).peekable();
        servers.peek()?;
        Some(servers.filter_map(|(_, address)| address).collect())
    }

    /// Returns the hosts of `pool` in each connected process of `proxy` that has it.
    pub(crate) fn find_pool_uses(&self, proxy: Proxy, pool: &str) -> Vec<PoolUse> {
        let state = self.lock();
        let peers = state.peers.values();
        let peers = peers.filter(|peer| peer.proxy.stock() == Some(proxy));
        let start_of = |peer: &Peer| peer.load().map(|load| load.began_ms);
        let last_start = peers.clone().filter_map(start_of).max();
        let uses = peers.filter_map(|peer| {
            let hosts = parse_hosts(peer.record(Kind::Addresses, pool)?).flatten();
            Some(PoolUse {
                hosts: hosts.filter_map(|(_, address)| address).collect(),
                is_replaced: start_of(peer) < last_start,
            })
        });
        uses.collect()
    }

    /// Returns whether a trusted integration is still sending its first records, which can be large.
    pub(crate) fn is_integration_starting(&self) -> bool {
        let is_recent = |since: Instant| since.elapsed() < ANNOUNCEMENT_RETENTION;
        let is_starting =
            |it: &Peer| it.untrusted_user.is_none() && it.silent_since.is_some_and(is_recent);
        self.lock().peers.values().any(is_starting)
    }

    /// Returns the pools whose announcements have changed since the last call.
    pub(crate) fn take_changed_pools(&self) -> BTreeSet<Box<str>> {
        std::mem::take(&mut self.lock().announcements.changed_pools)
    }

    pub(crate) fn expire_announcements(&self) {
        let announcements = &mut self.lock().announcements;
        let now = Instant::now();
        for ((_, pool), _) in announcements.retained.extract_if(.., |_, it| it.1 <= now) {
            announcements.changed_pools.insert(pool);
            announcements.is_unsaved = true;
        }
    }

    /// Returns all announcements as text, if they have changed since the last call.
    pub(crate) fn export_announcements(&self) -> Option<String> {
        let mut state = self.lock();
        if !std::mem::take(&mut state.announcements.is_unsaved) {
            return None;
        }
        let mut text = String::new();
        for ((proxy, pool), (hosts, _)) in &state.announcements.retained {
            append_record(&mut text, proxy.key(), pool, hosts);
        }
        for peer in state.peers.values() {
            for (pool, hosts) in peer.records(Kind::Addresses) {
                append_record(&mut text, peer.proxy.key(), pool, hosts);
            }
        }
        Some(text)
    }

    /// Adopts the exported `text` of the previous run, until the integrations reconnect.
    pub(crate) fn import_announcements(&self, text: &str) {
        let mut state = self.lock();
        for [proxy, pool, hosts] in parse_records(text).flatten() {
            let proxy = ProxyKind::from_key(proxy);
            state.announcements.retain(proxy, pool, hosts);
        }
    }
}
