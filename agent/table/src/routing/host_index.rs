//! Finds the entries of servers whose host names the integration does not know, as in Envoy.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};

use crate::limits::NAME_BYTES;
use crate::storage::entry_name::{EntryName, split_last};
use crate::storage::layout::hash_name;
use crate::{Cursor, Reader, monotonic_ns};

/// The pause after a scan of the table, as a multiple of the scan's duration.
const SCAN_PAUSE_FACTOR: u64 = 200;

/// The hash of a pool's name, the IP address of an address entry, and the server's port.
type Key = (u64, Option<IpAddr>, u16);

/// An index of the origins that are named `POOL/HOSTNAME:PORT`, and of their address entries.
#[derive(Debug, Default)]
pub struct HostIndex {
    names: HashMap<Key, Box<[u8]>>,
    scanned_version: u64,
    next_scan_ns: u64,
}

impl HostIndex {
    /// Returns the name of the entry for the server of `pool` at `address`. If that `is_only_server`,
    /// its origin matches even without an entry for the address.
    pub fn find(
        &mut self,
        table: &Reader,
        pool: &[u8],
        address: SocketAddr,
        is_only_server: bool,
        now_ns: u64,
    ) -> Option<&[u8]> {
        let version = table.version(now_ns);
        if version != self.scanned_version && now_ns >= self.next_scan_ns {
            let began_ns = monotonic_ns();
            if let Some(names) = scan(table) {
                self.names = names;
                self.scanned_version = version;
            }
            self.next_scan_ns = began_ns + SCAN_PAUSE_FACTOR * (monotonic_ns() - began_ns);
        }
        let find = |ip| {
            self.names
                .get(&(hash_name(0, pool), ip, address.port()))
                .map(|name| &**name)
        };
        find(Some(address.ip())).or_else(|| find(None).filter(|_| is_only_server))
    }
}

/// Returns the indexed names, or `None` if the table has moved meanwhile.
fn scan(table: &Reader) -> Option<HashMap<Key, Box<[u8]>>> {
    let mut names = HashMap::new();
    let mut cursor = Cursor::default();
    let mut buffer = [0; NAME_BYTES];
    while let Some((length, _)) = table.next(&mut cursor, &mut buffer).ok()? {
        let name = &buffer[..length];
        names.extend(derive_key(name).map(|key| (key, name.into())));
    }
    Some(names)
}

fn derive_key(name: &[u8]) -> Option<Key> {
    let entry = EntryName::parse(name);
    let (pool, host) = split_last(entry.map_or(name, |entry| entry.origin.as_bytes()))?;
    // An entry has the port of the check, which can differ from the port of the server.
    let port = host.rsplit_once(':')?.1.parse().ok()?;
    Some((
        hash_name(0, pool.as_bytes()),
        entry.map(|entry| entry.address.ip()),
        port,
    ))
}
