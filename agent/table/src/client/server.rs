//! The description of a pool's server, and the state that the pool keeps for it.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::str::FromStr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU8, AtomicU64};

use arrayvec::ArrayString;

use super::options::{InvalidSetting, parse};
use super::slow_start::Ramp;
use crate::routing::spelling::{
    canonical_address, canonical_target, is_host_name, split_host_name,
};
use crate::storage::layout::hash_name;
use crate::{Flags, Lookup, Rank, Reader, Server, ServerMatch, TryState};

/// One server of a [`Pool`](super::Pool). Its address, name and host identify it.
///
/// It can be created from an address, or parsed from text like nginx's `server` directive:
/// `192.0.2.10:80 weight=2 backup name=web1 host=shop.example tag=7`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PoolServer {
    /// The address to which the proxy connects.
    pub address: SocketAddr,
    /// The server's share of the requests, relative to the others. The default is 1, and 0 disables it.
    pub weight: u32,
    /// Whether the server is used only if no primary one is left.
    pub is_backup: bool,
    /// The name with which the server also matches the origin `POOL/NAME`. A name of the form
    /// `HOST:PORT` implies `host`.
    pub name: Option<Box<str>>,
    /// The host name from which the proxy has resolved the address. The client announces it to the agent,
    /// which then checks the address for an origin with `addresses = "announced"`. The server also matches
    /// the origin `POOL/HOST:PORT`.
    pub host: Option<Box<str>>,
    /// A value of the proxy's choice, which each [`Picked`](super::Picked) repeats. The default is 0.
    pub tag: u64,
}

impl PoolServer {
    /// Returns the host name under which the client announces the server's address.
    #[inline]
    pub(super) fn announced_host(&self) -> Option<&str> {
        let in_name = || Some(split_host_name(self.name.as_deref()?)?.0);
        self.host.as_deref().or_else(in_name)
    }

    /// Returns the other descriptions under which a polled list can have this server.
    fn list_aliases(&self) -> Box<[Alias]> {
        let address = canonical_address(self.address);
        if address == self.address && self.name.is_none() && self.host.is_none() {
            return Box::default();
        }
        let alias = |has_pool, name: &str| Alias {
            has_pool,
            name: name.into(),
            address: address.to_string().into(),
        };
        let name = self.name.as_deref().unwrap_or_default();
        let of_host = self
            .host
            .as_ref()
            .map(|host| format!("{host}:{}", address.port()));
        let targets = [Some(name), of_host.as_deref()].into_iter().flatten();
        let mut targets = Vec::from_iter(targets.filter_map(canonical_target));
        targets.dedup();
        let mut aliases = Vec::from_iter(targets.iter().map(|target| alias(true, target)));
        // A pool's only target also has the entries `POOL/ADDRESS`.
        if !targets.is_empty() || address != self.address {
            aliases.push(alias(true, ""));
        }
        aliases.retain(|alias| *alias.name != *name || address != self.address);
        aliases.extend(targets.iter().map(|target| alias(false, target)));
        aliases.into()
    }
}

/// A further description of a server, in the canonical spelling.
#[derive(Debug)]
struct Alias {
    /// Whether the origin's name starts with that of the pool. A list may name no pools.
    has_pool: bool,
    name: Box<str>,
    address: Box<str>,
}

impl From<SocketAddr> for PoolServer {
    fn from(address: SocketAddr) -> Self {
        Self {
            address,
            weight: 1,
            is_backup: false,
            name: None,
            host: None,
            tag: 0,
        }
    }
}

impl FromStr for PoolServer {
    type Err = InvalidSetting;

    fn from_str(text: &str) -> Result<Self, InvalidSetting> {
        let mut words = text.split_ascii_whitespace();
        let expected = "an IP address and a port, such as 192.0.2.10:80 or [2001:db8::10]:80";
        let address: SocketAddr = parse(words.next().unwrap_or_default(), text, expected)?;
        let mut server = Self::from(address);
        for word in words {
            match word.split_once('=') {
                Some(("weight", weight)) => server.weight = parse(weight, text, "a whole weight")?,
                Some(("name", name)) if !name.is_empty() => server.name = Some(name.into()),
                Some(("host", host)) if is_host_name(host) => server.host = Some(host.into()),
                Some(("tag", tag)) => server.tag = parse(tag, text, "a whole number as the tag")?,
                None if word == "backup" => server.is_backup = true,
                _ => {
                    let expected = "only weight=NUMBER, backup, name=NAME, host=HOST_NAME and tag=NUMBER after the address";
                    return Err(InvalidSetting::new(text, expected));
                }
            }
        }
        Ok(server)
    }
}

/// The state of a server, for a proxy's status page or log.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ServerStatus {
    /// The server's address.
    pub address: SocketAddr,
    /// The pool's preference for the server.
    pub rank: Rank,
    /// The name of the origin that the server matches, if there is one.
    pub origin: Option<String>,
    /// That origin's entry, which has the verdict and its reason.
    pub lookup: Option<Lookup>,
    /// Whether the origin is flagged as avoided. The pool uses it anyway if it cannot spare it.
    pub is_avoided: bool,
    /// The percentage of its usual requests that the server gets. It is 100, except during a slow start.
    pub share_percent: u8,
}

/// Returns `address` as text, without an allocation.
pub(super) fn format_address(address: SocketAddr) -> ArrayString<64> {
    let mut text = ArrayString::new();
    // The longest IPv6 address with a scope and a port has 58 bytes.
    let _ = write!(text, "{address}");
    text
}

/// A server with the results of its pool's last evaluation.
#[derive(Debug)]
pub(super) struct Member {
    pub(super) server: PoolServer,
    aliases: Box<[Alias]>,
    /// Identifies the pool's name and the server in every process. It is never zero.
    pub(super) key: u64,
    /// The [tag](crate::link::pools::entry_tag) of the server's check, if its pool declares one.
    pub(super) check_tag: Option<NonZeroU32>,
    rank: AtomicU8,
    try_state: AtomicU8,
    pub(super) ramp: Ramp,
    /// A node in the tree of the [rotation](super::rotation::Servers).
    pub(super) weight_sum: AtomicU64,
}

impl Member {
    pub(super) fn new(pool: &str, server: PoolServer) -> Self {
        let text = format_address(server.address);
        let key = hash_name(hash_name(0, pool.as_bytes()), text.as_bytes());
        let names = [&server.name, &server.host].into_iter().flatten();
        let key = names.fold(key, |key, name| hash_name(key, name.as_bytes()));
        Self {
            aliases: server.list_aliases(),
            server,
            key: key.max(1),
            check_tag: None,
            rank: AtomicU8::new(Rank::Unused as u8),
            try_state: AtomicU8::new(TryState::Normal as u8),
            ramp: Ramp::default(),
            weight_sum: AtomicU64::new(0),
        }
    }

    #[inline]
    pub(super) fn rank(&self) -> Rank {
        Rank::ALL[usize::from(self.rank.load(Relaxed))]
    }

    #[inline]
    pub(super) fn try_state(&self) -> TryState {
        TryState::ALL[usize::from(self.try_state.load(Relaxed))]
    }

    pub(super) fn set_results(&self, rank: Rank, try_state: TryState) {
        self.rank.store(rank as u8, Relaxed);
        self.try_state.store(try_state as u8, Relaxed);
    }

    /// Returns the descriptions by which the server matches an origin, in order of precedence. `address`
    /// is the text of its address.
    pub(super) fn describe<'a>(
        &'a self,
        pool: &'a str,
        address: &'a str,
    ) -> impl Iterator<Item = Server<'a>> {
        let name = self.server.name.as_deref().unwrap_or_default();
        let own = [pool, name, address];
        let aliases = self.aliases.iter().map(move |alias| {
            let pool = if alias.has_pool { pool } else { "" };
            [pool, &*alias.name, &*alias.address]
        });
        std::iter::once(own).chain(aliases).map(|names| {
            let [pool, name, address] = names.map(str::as_bytes);
            Server::new(pool, name, address)
        })
    }

    /// Returns the origin whose verdict applies to the server. If several entries of its pool describe
    /// it, one with an override has precedence.
    pub(super) fn find_origin(
        &self,
        pool: &str,
        table: Option<&Reader>,
        now_ns: u64,
    ) -> Option<ServerMatch> {
        let address = format_address(self.server.address);
        let (table, mut first) = (table?, None);
        for server in self.describe(pool, &address) {
            if first.is_some() && server.pool.is_empty() {
                break;
            }
            let found = match self.check_tag {
                Some(tag) if first.is_none() && !server.pool.is_empty() => {
                    table.find_declared(&server, tag, now_ns)
                }
                _ => table.find_match(&server, now_ns),
            };
            let entry = found.as_ref().and_then(|found| found.lookup.entry());
            if self.aliases.is_empty() || entry.is_some_and(|it| it.flags.contains(Flags::FORCED)) {
                return found;
            }
            first = first.or(found);
        }
        first
    }
}
