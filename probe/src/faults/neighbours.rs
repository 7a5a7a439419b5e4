//! Reads the kernel's neighbour tables (ARP and NDP).
//!
//! If a table is full, the kernel drops every packet whose next hop has no entry. TCP reports no
//! error for that, so the probe times out exactly as if the origin were gone.

use std::{fs, io};

use watchfire_wire::Time;

use super::netlink::{Request, encode_address, find_attribute, malformed, read, read_u32};
use super::next_hop::NextHop;
use crate::host::{sum_statistics, warn_once};

/// The sizes of `struct ndmsg` and `struct ndtmsg`.
const NDMSG_BYTES: usize = 12;
const NDTMSG_BYTES: usize = 4;

const NDA_MASTER: u16 = 9;
const NDTA_THRESH3: u16 = 4;
const NDTA_CONFIG: u16 = 5;
const NDTA_STATS: u16 = 7;

/// The offsets of `ndtc_entries` in `struct ndt_config`, and of `ndts_table_fulls` in `struct ndt_stats`.
const ENTRIES_OFFSET: usize = 4;
const TABLE_FULLS_OFFSET: usize = 80;

/// The usage of the neighbour table of one address family. All network namespaces share the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NeighbourTable {
    /// The number of entries, including the permanent ones, to which the limit does not apply.
    pub count: u32,
    /// The maximum number of entries (`gc_thresh3`).
    pub max: u32,
    /// The number of entries that the kernel has failed to create because the table was full.
    pub overflows: u64,
}

impl NeighbourTable {
    /// Reads the table of IPv6 if `v6` is set, and otherwise that of IPv4. Returns `None` if the
    /// kernel lacks that family.
    ///
    /// # Errors
    ///
    /// Fails if this process may not use netlink sockets.
    pub fn read(v6: bool) -> io::Result<Option<Self>> {
        let family = if v6 { libc::AF_INET6 } else { libc::AF_INET };
        let request = Request::new(libc::RTM_GETNEIGHTBL, &[family as u8, 0, 0, 0]);
        match request.dump_first() {
            Ok(table) => Self::parse(&table).map(Some).ok_or_else(malformed),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn parse(table: &[u8]) -> Option<Self> {
        let attribute = |kind| find_attribute(table, NDTMSG_BYTES, kind);
        Some(Self {
            count: read_u32(attribute(NDTA_CONFIG)?, ENTRIES_OFFSET)?,
            max: read_u32(attribute(NDTA_THRESH3)?, 0)?,
            overflows: u64::from_ne_bytes(read(attribute(NDTA_STATS)?, TABLE_FULLS_OFFSET)?),
        })
    }
}

/// Watches the overflow counter of one neighbour table.
#[derive(Debug)]
pub(super) struct OverflowWatch {
    pub(super) v6: bool,
    overflows: Option<u64>,
    pub(super) polled_at: Time,
    /// The time of the last poll at which the counter had grown.
    pub(super) overflowed_at: Option<Time>,
}

impl OverflowWatch {
    pub(super) fn new(v6: bool, now: Time) -> Self {
        Self {
            v6,
            overflows: read_overflows(v6),
            polled_at: now,
            overflowed_at: None,
        }
    }

    pub(super) fn poll(&mut self, now: Time) {
        self.polled_at = now;
        if let Some(overflows) = read_overflows(self.v6)
            && (self.overflows.replace(overflows)).is_some_and(|before| before != overflows)
        {
            self.overflowed_at = Some(now);
        }
    }
}

/// Reads the overflow counter. Unlike netlink, the file does not wait for the kernel's lock on the
/// network configuration, but it exists only in the initial network namespace.
fn read_overflows(v6: bool) -> Option<u64> {
    let name = if v6 { "ndisc_cache" } else { "arp_cache" };
    if let Ok(statistics) = fs::read_to_string(format!("/proc/net/stat/{name}")) {
        return sum_statistics(&statistics, &["table_fulls"]);
    }
    let log = |error: &io::Error| {
        warn_once!(
            "failed to read the neighbour table: {error}; if it fills up, healthy origins may \
             be reported Down. Allow netlink sockets (systemd: add AF_NETLINK to \
             RestrictAddressFamilies=)"
        );
    };
    let table = NeighbourTable::read(v6).inspect_err(log).ok()??;
    Some(table.overflows)
}

/// Returns whether the neighbour table is known to have no entry for `hop`. An entry whose
/// resolution has failed counts as an entry, because the kernel could send the request.
pub(super) fn lacks_entry(hop: NextHop) -> bool {
    get_entry(hop).is_err_and(|error| error.raw_os_error() == Some(libc::ENOENT))
}

/// Returns the index of the port on which `bridge` has learned the MAC address of `hop`.
pub(super) fn find_bridge_port(hop: NextHop, bridge: u32) -> Option<u32> {
    let entry = get_entry(hop).ok()?;
    let mac = find_attribute(&entry, NDMSG_BYTES, libc::NDA_LLADDR)?;
    let request = start_request(libc::AF_BRIDGE as u8, 0)
        .with(libc::NDA_LLADDR, mac)
        .with(NDA_MASTER, &bridge.to_ne_bytes());
    read_u32(&request.get().ok()?, 4)
}

fn get_entry(hop: NextHop) -> io::Result<Vec<u8>> {
    let (family, address) = encode_address(hop.address);
    let request = start_request(family, hop.interface);
    request.with(libc::NDA_DST, &address).get()
}

fn start_request(family: u8, interface: u32) -> Request {
    let mut head = [0; NDMSG_BYTES];
    head[0] = family;
    head[4..8].copy_from_slice(&interface.to_ne_bytes());
    Request::new(libc::RTM_GETNEIGH, &head)
}
