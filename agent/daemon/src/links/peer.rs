//! Validates and stores the records of one integration.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Instant;

use watchfire_api::Dispute;
use watchfire_config::followed::{Proxy, ProxyFiles};
use watchfire_table::link::parse_records;

use super::ProxyKind;
use crate::limits::LINK_STATE_BYTES;

/// A successful load of a proxy's configuration.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Load {
    pub(crate) proxy: Proxy,
    /// HAProxy's socket, the main file of nginx or Varnish, or an empty string.
    pub(crate) instance: String,
    /// The device and the inode of nginx's main file, if its module reports them.
    pub(crate) file_id: Option<[u64; 2]>,
    /// Whether another of the proxy's loaded configurations is the active one.
    pub(crate) is_standby: bool,
    /// The Unix times between which the proxy read its files, in milliseconds.
    pub(crate) began_ms: u64,
    pub(crate) ended_ms: u64,
    /// Whether each assumption about the proxy's environment holds.
    pub(crate) assumptions: BTreeMap<String, bool>,
}

impl Load {
    /// Returns whether this load names the main file of `proxy`.
    pub(crate) fn has_path_of(&self, proxy: &ProxyFiles) -> bool {
        let resolve = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
        resolve(&proxy.mounts.to_agent(self.instance.as_ref())) == resolve(&proxy.files[0])
    }

    /// Returns whether this load has read the main file of `proxy`, under any path.
    pub(crate) fn has_inode_of(&self, proxy: &ProxyFiles) -> bool {
        let file = proxy.files[0].metadata();
        file.is_ok_and(|file| self.file_id == Some([file.dev(), file.ino()]))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Load,
    Variable,
    Dispute,
    Memory,
    Addresses,
    Property,
    Figures,
    EmptyPool,
    Connect,
}

/// A valid record. An empty value deletes the key.
pub(super) type Record<'a> = (Kind, &'a str, &'a str);

/// Returns the known records of `message`, or `None` if any record is malformed.
pub(super) fn parse(message: &str) -> Option<Vec<Record<'_>>> {
    let mut records = Vec::new();
    for record in parse_records(message) {
        let [kind, key, value] = record?;
        let (kind, is_valid) = match kind {
            "load" => (Kind::Load, parse_times(value).is_some()),
            "variable" => (Kind::Variable, value.parse::<bool>().is_ok()),
            "dispute" => (Kind::Dispute, parse_dispute((key, value)).is_some()),
            "addresses" => (
                Kind::Addresses,
                parse_hosts(value).all(|host| host.is_some()),
            ),
            "property" => (Kind::Property, !value.contains(char::is_control)),
            "figures" => (
                Kind::Figures,
                value.split(' ').all(|figure| figure.parse::<u64>().is_ok()),
            ),
            "empty" => (Kind::EmptyPool, !key.contains(char::is_control)),
            "connect" => (Kind::Connect, value.parse::<u64>().is_ok()),
            "memory" => (Kind::Memory, true),
            _ => continue,
        };
        if !is_valid && !value.is_empty() {
            return None;
        }
        records.push((kind, key, value));
    }
    Some(records)
}

/// Returns the host name and the address of each server in `value`, or `None` for a malformed one.
pub(super) fn parse_hosts(value: &str) -> impl Iterator<Item = Option<(&str, Option<SocketAddr>)>> {
    value
        .split('\t')
        .map(|server| match server.split_once(' ')? {
            (host, "") => Some((host, None)),
            (host, address) => Some((host, Some(address.parse().ok()?))),
        })
}

fn parse_times(value: &str) -> Option<(u64, u64)> {
    let (began, ended) = value.split_once(' ')?;
    let (began, ended) = (began.parse::<u64>().ok()?, ended.parse::<u64>().ok()?);
    (began <= ended).then_some((began, ended))
}

fn parse_dispute((server, value): (&str, &str)) -> Option<Dispute> {
    let mut fields = [server].into_iter().chain(value.split('\t'));
    let mut next = || fields.next().filter(|it| !it.contains(char::is_control));
    Some(Dispute {
        server: next()?.to_owned(),
        origin: next()?.to_owned(),
        proxy: next()?.to_owned(),
        watchfire: next()?.to_owned(),
    })
}

pub(super) struct Peer {
    pub(super) proxy: ProxyKind,
    /// The name in the integration's heartbeats.
    pub(super) name: String,
    pub(super) untrusted_user: Option<u32>,
    records: BTreeMap<Kind, BTreeMap<Box<str>, Box<str>>>,
    bytes: usize,
    /// The time of the connection, until the first records arrive.
    pub(super) silent_since: Option<Instant>,
}

impl Peer {
    pub(super) fn new(proxy: ProxyKind, name: &str, untrusted_user: Option<u32>) -> Self {
        Self {
            proxy,
            name: name.to_owned(),
            untrusted_user,
            records: BTreeMap::new(),
            bytes: 0,
            silent_since: Some(Instant::now()),
        }
    }

    /// Applies all `records`. Returns `false`, and applies none, if they may exceed the size limit.
    pub(super) fn apply(&mut self, records: &[Record<'_>]) -> bool {
        let added: usize = records
            .iter()
            .map(|(_, key, value)| key.len() + value.len())
            .sum();
        if self.bytes + added > LINK_STATE_BYTES {
            return false;
        }
        self.silent_since = None;
        for &(kind, key, value) in records {
            let known = self.records.entry(kind).or_default();
            self.bytes -= known.remove(key).map_or(0, |old| key.len() + old.len());
            if !value.is_empty() {
                self.bytes += key.len() + value.len();
                known.insert(key.into(), value.into());
            }
        }
        // Records arrive in order, which leaves the nodes of a tree half empty.
        let trees = self.records.values_mut();
        for known in trees.filter(|known| known.len() <= records.len()) {
            *known = std::mem::take(known).into_iter().collect();
        }
        true
    }

    pub(super) fn record(&self, kind: Kind, key: &str) -> Option<&str> {
        self.records.get(&kind)?.get(key).map(|value| &**value)
    }

    pub(super) fn records(&self, kind: Kind) -> impl Iterator<Item = (&str, &str)> {
        let records = self.records.get(&kind).into_iter().flatten();
        records.map(|(key, value)| (&**key, &**value))
    }

    pub(super) fn load(&self) -> Option<Load> {
        let (instance, times) = self.records(Kind::Load).next()?;
        let (began_ms, ended_ms) = parse_times(times)?;
        let assumptions = self
            .records(Kind::Variable)
            .map(|(key, value)| (key.to_owned(), value == "true"));
        let file = self.record(Kind::Property, "file");
        Some(Load {
            proxy: self.proxy.stock()?,
            instance: file.unwrap_or(instance).to_owned(),
            file_id: self.figures("file"),
            is_standby: self.is_standby(),
            began_ms,
            ended_ms,
            assumptions: assumptions.collect(),
        })
    }

    /// Returns a value that is lowest for the link that is needed least, or `None` before the first
    /// records. A replaced VCL is on standby and announces nothing.
    pub(super) fn importance(&self) -> Option<(bool, bool, u64)> {
        if self.silent_since.is_some() {
            return None;
        }
        let announces = self.records(Kind::Addresses).next().is_some();
        let load = self.records(Kind::Load).find_map(|it| parse_times(it.1));
        let (began_ms, _) = load.unwrap_or_default();
        Some((!self.is_standby(), announces, began_ms))
    }

    pub(super) fn is_standby(&self) -> bool {
        self.record(Kind::Property, "standby").is_some()
    }

    /// Returns the first `N` numbers of the figures `name`.
    pub(super) fn figures<const N: usize>(&self, name: &str) -> Option<[u64; N]> {
        let numbers = self
            .record(Kind::Figures, name)?
            .split(' ')
            .flat_map(str::parse);
        Vec::from_iter(numbers.take(N)).try_into().ok()
    }

    pub(super) fn is_dry_run(&self) -> bool {
        self.record(Kind::Figures, "trial").is_some()
    }

    pub(super) fn disputes(&self) -> impl Iterator<Item = Dispute> {
        self.records(Kind::Dispute).filter_map(parse_dispute)
    }
}
