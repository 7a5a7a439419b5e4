//! Matches a proxy's servers to origins, so that no integration needs a mapping file.
//!
//! A [`Server`] matches the first of these names that is in the table:
//!
//! | Name | Defined by |
//! | --- | --- |
//! | `pool/name/address` | one address of the origin `pool/name`, with `addresses = "each"` |
//! | `pool/name` | `watchfire config convert` |
//! | `pool/address` | `watchfire config convert`, or the origin `pool` with `addresses = "each"` |
//! | `address` | an origin that is named after its address |
//!
//! If the server has no pool, the first two names lack that part and the third is skipped. If the
//! operator specifies an origin, only `origin/address` and `origin` are tried.
//!
//! `pool/name` is the only name that does not imply the server's address. Its verdict applies only
//! if the origin's checks probe that address; see [`AddressMatch`].

use std::io::Write as _;
use std::net::SocketAddr;
use std::num::NonZeroU32;

use crate::limits::NAME_BYTES;
use crate::routing::reader::Reader;
use crate::routing::rule::{self, PoolRule, Usage};
use crate::storage::address::AddressMatch;
use crate::storage::backend::HeapReader;
use crate::storage::entry::{Flags, TableVerdict};
use crate::storage::entry_name::TAG_BYTES;
use crate::storage::extension::Mark;
use crate::storage::view::{Lookup, View};

/// The names by which a proxy identifies one of its servers. A field is empty if the proxy has no
/// value for it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Server<'a> {
    /// The name of the upstream, backend or cluster that contains the server.
    pub pool: &'a [u8],
    /// The server's name in the proxy's configuration.
    pub name: &'a [u8],
    /// The IP address and port, such as `192.0.2.10:80` or `[2001:db8::10]:80`.
    pub address: &'a [u8],
    /// The origin name that the operator specified in place of `pool` and `name`.
    pub origin: &'a [u8],
    /// The IP address and port at which the proxy's configuration has the server checked.
    pub check_address: &'a [u8],
}

/// The origin that a server matches by name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ServerMatch {
    /// The origin's name.
    pub origin: OriginName,
    /// The origin's entry.
    pub lookup: Lookup,
    /// Whether the entry describes the server's address.
    pub address: AddressMatch,
    /// Whether the entry's Up or Down verdict is not current: its check has lost its owner, its
    /// failure is held back, or this host reaches no origin in the server's address family. A proxy
    /// that has its own check of the server should then use that check, and otherwise the verdict.
    pub is_unverified: bool,
    /// Whether the origin is Up and current, but its last probes have failed or are overdue. Prefer
    /// other servers only if the pool can spare this one, as a [`Pool`](crate::Pool) does.
    pub is_avoided: bool,
    /// Whether the origin is degraded only because it answers a guessed health path with a 4xx status. That
    /// says little about its requests, so prefer other servers only if they have most of the pool's weight.
    pub lacks_health_path: bool,
    /// Whether the origin is Down by a check that Watchfire has chosen for a proxy that has none.
    #[doc(hidden)]
    pub fails_default_check: bool,
}

impl<'a> Server<'a> {
    /// Creates a server that is matched by its pool, name and address.
    #[must_use]
    pub const fn new(pool: &'a [u8], name: &'a [u8], address: &'a [u8]) -> Self {
        Self {
            pool,
            name,
            address,
            origin: &[],
            check_address: &[],
        }
    }

    /// Returns a copy of this server that can match only the origin named `origin`. An empty
    /// `origin` has no effect.
    #[must_use]
    pub const fn with_origin(self, origin: &'a [u8]) -> Self {
        Self { origin, ..self }
    }

    /// Returns a copy of this server that also matches an origin that probes `check_address`.
    #[must_use]
    #[doc(hidden)]
    pub const fn with_check_address(self, check_address: &'a [u8]) -> Self {
        Self {
            check_address,
            ..self
        }
    }

    /// Returns the origin names under which this server is looked up in the table, in order of
    /// precedence.
    pub fn candidate_names(&self) -> impl Iterator<Item = OriginName> {
        self.candidates().map(|(name, _)| name)
    }

    /// Returns each candidate name, and whether the name leaves the probed address open.
    fn candidates(&self) -> impl Iterator<Item = (OriginName, bool)> {
        let (address, origin) = (self.address, self.origin);
        let (pool, name) = match origin {
            [] => (self.pool, self.name),
            _ => (&[][..], origin),
        };
        let has_name = !name.is_empty() && (name != address || !origin.is_empty());
        let has_address = !address.is_empty();
        let by_address = has_address && origin.is_empty();
        let candidates: [(bool, [&[u8]; 3]); 4] = [
            (has_name && has_address, [pool, name, address]),
            (has_name, [pool, name, &[]]),
            (by_address && !pool.is_empty(), [pool, address, &[]]),
            (by_address, [address, &[], &[]]),
        ];
        let applicable = candidates.into_iter().filter(|(applies, _)| *applies);
        applicable.filter_map(move |(_, parts)| {
            let is_by_name = origin.is_empty() && has_name && parts == [pool, name, &[]];
            Some((OriginName::join(parts)?, is_by_name))
        })
    }
}

/// An origin name that is stored without an allocation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OriginName {
    bytes: [u8; NAME_BYTES],
    length: usize,
}

impl OriginName {
    /// Joins the non-empty `parts` with slashes. Returns `None` if the result is not a valid length
    /// for an origin name.
    fn join(parts: [&[u8]; 3]) -> Option<Self> {
        let (mut bytes, mut length) = ([0; NAME_BYTES], 0);
        for part in parts.into_iter().filter(|part| !part.is_empty()) {
            if length > 0 {
                *bytes.get_mut(length)? = b'/';
                length += 1;
            }
            let end = length + part.len();
            bytes.get_mut(length..end)?.copy_from_slice(part);
            length = end;
        }
        Some(Self { bytes, length })
    }

    /// Returns the name's bytes.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes[..self.length]
    }
}

impl Reader {
    /// Returns the name and the entry of the origin that `server` matches, unless there is none or
    /// its checks probe [another host](AddressMatch::Other).
    #[must_use]
    pub fn find_server_origin(
        &self,
        server: &Server<'_>,
        now_ns: u64,
    ) -> Option<(OriginName, Lookup)> {
        let found = self.find_match(server, now_ns)?;
        Some((found.origin, found.lookup))
    }

    /// Returns the whole match of the origin that [`find_server_origin`](Self::find_server_origin) finds.
    #[inline]
    #[must_use]
    #[doc(hidden)]
    pub fn find_match(&self, server: &Server<'_>, now_ns: u64) -> Option<ServerMatch> {
        self.match_server(server, now_ns)
            .filter(|found| found.address != AddressMatch::Other)
    }

    /// Works like [`find_match`](Self::find_match) for a server whose pool declares a check. If `POOL/ADDRESS`
    /// has another check, the entry with the server's `tag` replaces it.
    pub(crate) fn find_declared(
        &self,
        server: &Server<'_>,
        tag: NonZeroU32,
        now_ns: u64,
    ) -> Option<ServerMatch> {
        let plain = OriginName::join([server.pool, server.address, &[]])?;
        let found = self.find_match(server, now_ns);
        if found.is_some_and(|found| {
            ![plain.as_bytes(), server.address].contains(&found.origin.as_bytes())
        }) {
            return found;
        }
        let mut tagged = plain;
        let rest = tagged.bytes.get_mut(plain.length..plain.length + TAG_BYTES);
        if rest.is_none_or(|mut rest| write!(rest, "#{tag:08x}").is_err()) {
            return found;
        }
        tagged.length += TAG_BYTES;
        let own = match_name(self, tagged, now_ns);
        own.map(|own| add_marks(self, own, server)).or(found)
    }

    /// Returns the origin that `server` matches by name, and whether it probes the server's
    /// address. An origin that probes another host is returned only if no later name matches.
    #[must_use]
    pub fn match_server(&self, server: &Server<'_>, now_ns: u64) -> Option<ServerMatch> {
        match_server(self, server, now_ns)
    }

    /// Returns whether this host reaches practically no origin, for IPv4 and for IPv6. The table's
    /// Up verdicts for that family are then not current. Both are `false` during a freeze.
    #[must_use]
    #[doc(hidden)]
    pub fn unreachable_families(&self) -> [bool; 2] {
        unreachable_families(self)
    }

    /// Returns `false` if no server can be [avoided](ServerMatch::is_avoided), which saves the lookups.
    #[must_use]
    #[doc(hidden)]
    pub fn has_avoided_origins(&self) -> bool {
        self.read(|view| view.avoided_bits().map(|_| ())).is_some()
    }

    /// Decides whether to use each of a pool's `servers`, as [`Reader::pool`] does for names. A
    /// server that matches no origin is used. Returns `true` if the pool is in panic mode.
    ///
    /// # Panics
    /// Panics if `usages` is shorter than `servers`.
    pub fn route_servers(
        &self,
        servers: &[Server<'_>],
        now_ns: u64,
        rule: &PoolRule,
        usages: &mut [Usage],
    ) -> bool {
        let lookup = |at: usize| Some(self.find_server_origin(&servers[at], now_ns)?.1);
        rule::pool(rule, lookup, &mut usages[..servers.len()])
    }
}

impl HeapReader {
    /// Matches `server` like [`Reader::match_server`].
    #[must_use]
    pub fn match_server(&self, server: &Server<'_>, now_ns: u64) -> Option<ServerMatch> {
        match_server(&self.view(), server, now_ns)
    }
}

/// A table in which servers can be matched, in a file or on the heap.
trait Table {
    fn lookup(&self, name: &[u8], now_ns: u64) -> Lookup;

    /// Returns the result of `read`, or `None` if the table kept moving to new files.
    fn read<T>(&self, read: impl FnMut(&View<'_>) -> Option<T>) -> Option<T>;
}

impl Table for Reader {
    fn lookup(&self, name: &[u8], now_ns: u64) -> Lookup {
        self.get(name, now_ns)
    }

    fn read<T>(&self, read: impl FnMut(&View<'_>) -> Option<T>) -> Option<T> {
        self.read_consistent(read)?
    }
}

impl Table for View<'_> {
    fn lookup(&self, name: &[u8], now_ns: u64) -> Lookup {
        self.get(name, now_ns)
    }

    fn read<T>(&self, mut read: impl FnMut(&View<'_>) -> Option<T>) -> Option<T> {
        read(self)
    }
}

fn match_server(table: &impl Table, server: &Server<'_>, now_ns: u64) -> Option<ServerMatch> {
    let mut of_other_host = None;
    for (name, is_by_name) in server.candidates() {
        let Some(mut found) = match_name(table, name, now_ns) else {
            continue;
        };
        if is_by_name {
            found = compare_address(table, found, server, now_ns);
        }
        if found.address != AddressMatch::Other {
            return Some(add_marks(table, found, server));
        }
        of_other_host = Some(found);
    }
    of_other_host
}

/// Completes `found`, which applies to `server`, with the marks of its entry.
fn add_marks(table: &impl Table, mut found: ServerMatch, server: &Server<'_>) -> ServerMatch {
    let entry = found
        .lookup
        .entry()
        .filter(|it| !it.flags.contains(Flags::FORCED));
    let family = usize::from(server.address.starts_with(b"["));
    found.is_unverified = match entry.map(|it| it.verdict) {
        Some(TableVerdict::Up) => found.is_unverified || unreachable_families(table)[family],
        Some(TableVerdict::Down) => found.is_unverified,
        _ => false,
    };
    found.is_avoided = entry.is_some_and(|entry| {
        entry.verdict == TableVerdict::Up && !entry.flags.contains(Flags::FROZEN)
    }) && found.lookup.freshness().fresh
        && !found.is_unverified
        && table.read(|view| view.is_avoided(found.origin.as_bytes())) == Some(true);
    let is_degraded = entry.is_some_and(|entry| entry.flags.contains(Flags::DEGRADED));
    let is_down = entry.is_some_and(|entry| entry.verdict == TableVerdict::Down);
    let is_guessed = (is_degraded || is_down)
        && table.read(|view| view.has_mark(found.origin.as_bytes(), Mark::GuessedCheck))
            == Some(true);
    found.lacks_health_path = is_guessed && is_degraded;
    found.fails_default_check = is_guessed && is_down && !probes_other_port(table, &found, server);
    found
}

/// Returns whether the origin `found` is checked at a separate port, which may be closed to drain `server`.
fn probes_other_port(table: &impl Table, found: &ServerMatch, server: &Server<'_>) -> bool {
    let probed = table.read(|view| view.probed_address(found.origin.as_bytes())?.port());
    let own = parse_address(server.address).map(|address| address.port());
    probed.is_some() && probed != own
}

fn parse_address(text: &[u8]) -> Option<SocketAddr> {
    str::from_utf8(text).ok()?.parse().ok()
}

fn unreachable_families(table: &impl Table) -> [bool; 2] {
    let families = table.read(|view| Some(view.extension().ok()?.unreachable()));
    families.unwrap_or_default()
}

fn match_name(table: &impl Table, origin: OriginName, now_ns: u64) -> Option<ServerMatch> {
    // The agent writes a new verdict before it marks the entry as current, so this is read first.
    let is_unverified = table.read(|view| view.is_unverified(origin.as_bytes()));
    match table.lookup(origin.as_bytes(), now_ns) {
        Lookup::NotInTable { .. } => None,
        lookup => Some(ServerMatch {
            origin,
            lookup,
            address: AddressMatch::Same,
            is_unverified: is_unverified == Some(true),
            is_avoided: false,
            lacks_health_path: false,
            fails_default_check: false,
        }),
    }
}

/// Compares the address that the origin `found` probes with the addresses of `server`. For an
/// origin with `addresses = "each"`, returns the entry of the server's host if there is one.
fn compare_address(
    table: &impl Table,
    found: ServerMatch,
    server: &Server<'_>,
    now_ns: u64,
) -> ServerMatch {
    let name = found.origin.as_bytes();
    let Some(probed) = table.read(|view| view.probed_address(name)) else {
        return found;
    };
    let addresses = [server.check_address, server.address].map(parse_address);
    let addresses = || addresses.into_iter().flatten();
    let entry_at = |address: SocketAddr| {
        let at = SocketAddr::new(address.ip(), probed.port().unwrap_or(address.port()));
        let entry = OriginName::join([name, at.to_string().as_bytes(), &[]])?;
        let relation = match addresses().any(|it| it == at) {
            true => AddressMatch::Same,
            false => AddressMatch::Unknown,
        };
        Some((match_name(table, entry, now_ns)?, relation))
    };
    let entry = probed
        .is_per_address()
        .then(|| addresses().find_map(entry_at));
    let (found, address) = entry.flatten().unwrap_or_else(|| {
        let best = addresses().map(|it| probed.compare(it)).max();
        (found, best.unwrap_or(AddressMatch::Unknown))
    });
    match found.lookup.entry() {
        Some(entry) if entry.flags.contains(Flags::FORCED) => found,
        _ => ServerMatch { address, ..found },
    }
}
