//! Announces the addresses of the pools' host names to the agent, from one of the client's workers.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

use super::ClientState;
use super::pool::PoolState;
use super::server::Member;
use crate::link::Link;

type Hosts = Vec<(Box<str>, SocketAddr)>;

#[derive(Debug, Default)]
pub(super) struct Announcer {
    /// The servers that have a host name, by the name and the ID of their pool. A pool's successor can
    /// exist beside it for a while.
    hosts: BTreeMap<(Box<str>, usize), Hosts>,
    /// The link, while this worker holds the lease.
    link: Option<Link>,
    /// Identifies this client among those of its process, once it has needed the lease.
    number: u32,
    /// The process that has opened the link. A forked child must not use its parent's.
    pid: u32,
}

impl Announcer {
    /// Replaces the servers of `pool`.
    pub(super) fn update(&mut self, pool: &PoolState, members: &[Member]) {
        let servers = members.iter().map(|member| &member.server);
        let hosts =
            servers.filter_map(|server| Some((server.announced_host()?.into(), server.address)));
        let hosts = Hosts::from_iter(hosts);
        let key = (pool.name.clone(), pool.id);
        if !hosts.is_empty() {
            self.hosts.insert(key, hosts);
        } else if self.hosts.remove(&key).is_none() {
            return;
        }
        if let Some(link) = &mut self.link {
            announce(link, &self.hosts, &pool.name);
        }
    }

    /// Sends the pending announcements, unless another worker is responsible for them.
    pub(super) fn tick(&mut self, client: &ClientState, now_ns: u64) {
        static NEXT_NUMBER: AtomicU32 = AtomicU32::new(1);
        if self.hosts.is_empty() && self.link.is_none() {
            return;
        }
        if self.number == 0 {
            self.number = NEXT_NUMBER.fetch_add(1, Relaxed);
        }
        let pid = std::process::id();
        let worker = u64::from(pid) << 32 | u64::from(self.number);
        let has_lease = client.shared.renew_link_lease(worker, now_ns);
        if std::mem::replace(&mut self.pid, pid) != pid || !has_lease {
            self.link = None;
        }
        if !has_lease {
            return;
        }
        let link = self.link.get_or_insert_with(|| {
            let mut link = Link::new(client.table.path(), "own", &client.name, "");
            for (pool, _) in self.hosts.keys() {
                announce(&mut link, &self.hosts, pool);
            }
            link
        });
        link.poll(now_ns);
    }
}

fn announce(link: &mut Link, hosts: &BTreeMap<(Box<str>, usize), Hosts>, pool: &str) {
    let versions = hosts.range((pool.into(), 0)..=(pool.into(), usize::MAX));
    let servers = versions.flat_map(|(_, servers)| servers);
    link.announce(
        pool,
        servers.map(|(host, address)| (&**host, Some(*address))),
    );
}
