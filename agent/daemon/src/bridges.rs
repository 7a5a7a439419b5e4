//! Recognizes the addresses on this server's Docker and Podman bridges.
//!
//! Every server gives its own containers the same addresses, so a shared verdict for one of them
//! describes another server's container.

use std::collections::HashSet;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use watchfire_config::LocalAddress;
use watchfire_host::Origins;
use watchfire_probe_core::policy::Network;
use watchfire_table::{EntryName, Reader};

/// The time for which one listing of the interfaces is reused.
const LIFETIME: Duration = Duration::from_secs(5);

pub const REMEDY: &str = "give the bridge another subnet on each server, publish the \
    containers' ports on the server's own address, or leave these origins to the proxy";

/// The networks of the bridges.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Bridges(Arc<[Network]>);

impl Bridges {
    /// Returns the bridges that existed at most [`LIFETIME`] ago.
    pub fn current() -> Self {
        static LAST: Mutex<Option<(Instant, Bridges)>> = Mutex::new(None);
        let mut last = LAST.lock().unwrap_or_else(PoisonError::into_inner);
        let (listed_at, mut bridges) = last
            .take()
            .map_or_else(Default::default, |it| (Some(it.0), it.1));
        let listed_at = listed_at.filter(|at| at.elapsed() < LIFETIME);
        // `watchfire doctor` reports a failure to list the interfaces.
        if listed_at.is_none()
            && let Ok(addresses) = LocalAddress::list()
        {
            bridges = Self(
                addresses
                    .iter()
                    .filter_map(LocalAddress::container_network)
                    .collect(),
            );
        }
        *last = Some((listed_at.unwrap_or_else(Instant::now), bridges.clone()));
        bridges
    }

    /// Adopts the [current](Self::current) bridges, and returns whether they differ.
    pub(crate) fn update(&mut self) -> bool {
        std::mem::replace(self, Self::current()) != *self
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn contains(&self, ip: IpAddr) -> bool {
        self.0
            .iter()
            .any(|network| network.contains(ip.to_canonical()))
    }

    /// Returns whether `text` is an IP address on a bridge, with or without a port.
    pub(crate) fn contains_address(&self, text: &str) -> bool {
        let ip = || {
            text.parse()
                .or_else(|_| text.parse().map(|it: SocketAddr| it.ip()))
        };
        !self.is_empty() && ip().is_ok_and(|ip| self.contains(ip))
    }

    /// Returns the names of the `origins` that probe a fixed address on a bridge.
    pub fn find_origins<'a>(&self, origins: &'a Origins) -> Vec<&'a str> {
        let is_on_bridge = |id| {
            let spec = origins.checks.get(id);
            spec.is_some_and(|spec| spec.name.is_none() && self.contains(spec.target.ip()))
        };
        let names = origins.names.iter();
        let found = names.filter(|(_, checks)| checks.ids().iter().any(is_on_bridge));
        found.map(|(name, _)| &**name).collect()
    }

    /// Returns the host names among `origins` for which the `table` has an address on a bridge.
    pub fn find_resolved<'a>(&self, origins: &'a Origins, table: &Path) -> Vec<&'a str> {
        if self.is_empty() {
            return Vec::new();
        }
        // Without a table, the agent has resolved no name yet.
        let Ok(reader) = Reader::open(table) else {
            return Vec::new();
        };
        let entries = reader.entries();
        let on_bridge: HashSet<_> = entries
            .iter()
            .filter_map(|(name, _)| EntryName::parse(name))
            .filter(|entry| self.contains(entry.address.ip()))
            .map(|entry| entry.origin)
            .collect();
        let names = origins.names.keys().map(|name| &**name);
        names.filter(|name| on_bridge.contains(name)).collect()
    }
}

/// Describes the probed origins with these `names`, or returns `None` if there are none.
pub fn describe(names: &[impl AsRef<str>]) -> Option<String> {
    let (first, others) = names.split_first()?;
    let subject = match others.len() {
        0 => format!("origin {:?} is", first.as_ref()),
        count => format!("origin {:?} and {count} more are", first.as_ref()),
    };
    Some(format!(
        "{subject} on a local container bridge; if other servers use the same addresses, their \
         different containers share one verdict"
    ))
}
