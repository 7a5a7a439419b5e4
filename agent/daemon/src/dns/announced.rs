//! Derives the source of each template's addresses from the proxies' announcements.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use nix::errno::Errno;
use socket2::{Domain, Socket, Type};
use watchfire_config::AgentConfig;
use watchfire_host::Origins;
use watchfire_host::dns::AddressFamily;
use watchfire_host::dns::check_addresses::{AddressSource, CheckAddresses};
use watchfire_host::per_address::ENTRIES;
use watchfire_host::resolve::ADDRESSES;
use watchfire_probe_core::CheckSpec;
use watchfire_wire::CheckId;

use super::subscriptions::Subscriptions;
use crate::bridges::Bridges;
use crate::limits::{ANNOUNCEMENT_WAIT, NAME_CHANGES_PER_TURN};
use crate::links::Links;
use crate::state::background;

/// The number of templates whose missing routes are tested again per second.
const ROUTE_TESTS: usize = 256;

/// The arguments for [`Host::set_announced`](watchfire_host::Host::set_announced).
pub(crate) type TemplateMarks = BTreeMap<CheckId, Option<Box<[IpAddr]>>>;

pub(super) struct Announced {
    pub(super) links: Links,
    file: PathBuf,
    pub(super) subscriptions: Subscriptions,
    /// The new templates without an announcement, each with the number of ticks until DNS replaces it.
    awaited: BTreeMap<CheckId, u64>,
    /// The templates with unroutable addresses, and the position of the next test among them.
    unroutable: BTreeSet<CheckId>,
    next_test: usize,
    bridges: Bridges,
    /// The templates whose unchecked addresses have been logged.
    logged: BTreeSet<CheckId>,
    /// The marks that the gossip thread has not received yet.
    pub(super) marks: TemplateMarks,
}

impl Announced {
    pub(super) fn load(config: &AgentConfig, links: Links) -> Self {
        let file = config.state_dir.join(format!("{}.announced", config.name));
        // Without the file, the address entries are only missing until the integrations reconnect.
        links.import_announcements(&std::fs::read_to_string(&file).unwrap_or_default());
        Self {
            links,
            file,
            subscriptions: Subscriptions::default(),
            awaited: BTreeMap::new(),
            unroutable: BTreeSet::new(),
            next_test: 0,
            bridges: Bridges::current(),
            logged: BTreeSet::new(),
            marks: BTreeMap::new(),
        }
    }

    pub(super) fn persist(&self) {
        if !self.subscriptions.is_empty()
            && let Some(text) = self.links.export_announcements()
        {
            background::write_or_warn(&self.file, text);
        }
    }

    /// Sets the sources of the templates that `origins` adds to `previous`, and clears the removed ones.
    pub(super) fn register(
        &mut self,
        previous: &Origins,
        origins: &Origins,
        addresses: &mut CheckAddresses,
    ) {
        self.subscriptions.replace_written(previous, origins);
        self.collect_changes();
        for (id, _) in templates_only_in(previous, origins) {
            self.store_source(id, None, addresses);
        }
        for (id, spec) in templates_only_in(origins, previous) {
            self.subscriptions.outdated.remove(&id);
            self.awaited.insert(id, ANNOUNCEMENT_WAIT.as_secs() + 1);
            self.store_source(id, self.derive_source(id, spec), addresses);
        }
    }

    fn collect_changes(&mut self) {
        for pool in self.links.take_changed_pools() {
            self.subscriptions.invalidate_pool(&pool);
        }
    }

    /// Handles the deadlines, and looks for new routes. Call it once a second.
    pub(super) fn tick(&mut self, addresses: &CheckAddresses) {
        self.links.expire_announcements();
        if !self.subscriptions.is_empty() && self.bridges.update() {
            self.subscriptions.invalidate_all();
        }
        // Counting ticks excludes the time for loading the origins.
        let elapsed_s = u64::from(!self.links.is_integration_starting());
        self.awaited.retain(|id, remaining_s| {
            *remaining_s -= elapsed_s;
            if *remaining_s == 0 {
                self.subscriptions.outdated.insert(*id);
            }
            *remaining_s > 0
        });
        let untested = self.unroutable.iter().skip(self.next_test);
        let mut tested = untested
            .take(ROUTE_TESTS)
            .filter_map(|id| addresses.source(*id))
            .flat_map(|source| &source.unroutable);
        if tested.any(|ip| !lacks_route(SocketAddr::new(*ip, 80))) {
            self.subscriptions.outdated.extend(&self.unroutable);
        }
        self.next_test += ROUTE_TESTS;
        if self.next_test >= self.unroutable.len() {
            self.next_test = 0;
        }
    }

    /// Updates a batch of outdated sources, and returns the templates whose source has changed.
    pub(super) fn refresh(
        &mut self,
        origins: &Origins,
        addresses: &mut CheckAddresses,
    ) -> Vec<CheckId> {
        self.collect_changes();
        let outdated = &mut self.subscriptions.outdated;
        let mut batch =
            Vec::from_iter(std::iter::from_fn(|| outdated.pop_first()).take(NAME_CHANGES_PER_TURN));
        if !outdated.is_empty() {
            self.links.address_events.notify_one();
        }
        batch.retain(|&id| {
            origins
                .checks
                .get(&id)
                .is_some_and(|spec| self.store_source(id, self.derive_source(id, spec), addresses))
        });
        batch
    }

    fn derive_source(&self, template: CheckId, spec: &CheckSpec) -> Option<AddressSource> {
        let servers = self.subscriptions.of_template(template);
        let host = spec.name.as_ref()?.as_str();
        let families = servers.iter().map(|server| server.family);
        let mut source = AddressSource {
            family: families.reduce(AddressFamily::union)?,
            ..AddressSource::default()
        };
        if servers.iter().any(|server| server.proxy.is_none()) {
            return Some(source);
        }
        let lists = Vec::from_iter(servers.iter().filter_map(|server| {
            let mut addresses =
                self.links
                    .announced_addresses(server.proxy?, &server.pool, host)?;
            addresses.retain(|address| server.port == 0 || address.port() == server.port);
            addresses.retain(|address| {
                !server.can_keep_own_check || !self.bridges.contains(address.ip())
            });
            Some(addresses)
        }));
        if lists.is_empty() {
            source.is_awaited = self.awaited.contains_key(&template);
            return Some(source);
        }
        // Only an SRV name leaves the port to the proxy.
        let port_of = |address: &SocketAddr| {
            spec.service()
                .map_or(spec.target.port(), |_| address.port())
        };
        let mut seen = BTreeSet::new();
        let all = lists
            .iter()
            .flatten()
            .map(|address| SocketAddr::new(address.ip().to_canonical(), port_of(address)));
        let all =
            Arc::<[_]>::from_iter(all.filter(|address| seen.insert(*address)).take(ADDRESSES));
        // A check with its own source address, interface or mark can have other routes.
        let unroutable = all
            .iter()
            .filter(|address| spec.egress.is_none() && lacks_route(**address));
        source.unroutable = unroutable.map(SocketAddr::ip).collect();
        source.announced = Some(all);
        Some(source)
    }

    /// Returns whether `source` differs from the previous one.
    fn store_source(
        &mut self,
        template: CheckId,
        source: Option<AddressSource>,
        addresses: &mut CheckAddresses,
    ) -> bool {
        let before = addresses.replace_source(template, source.clone());
        let [old_mark, mark] =
            [&before, &source].map(|source| Some(source.as_ref()?.unroutable.clone()));
        match mark.as_deref() {
            Some([_, ..]) => self.unroutable.insert(template),
            _ => self.unroutable.remove(&template),
        };
        if mark != old_mark {
            self.marks.insert(template, mark);
        }
        if source.as_ref().is_none_or(|source| !source.is_awaited) {
            self.awaited.remove(&template);
        }
        if source.is_none() {
            self.logged.remove(&template);
        }
        before != source
    }

    /// Logs once for each of `templates` that some of its announced addresses have no entry.
    pub(super) fn log_unchecked<'a>(
        &mut self,
        templates: impl Iterator<Item = &'a CheckId>,
        origins: &Origins,
        addresses: &CheckAddresses,
    ) {
        for id in templates {
            if let Some(announced) = addresses.source(*id).and_then(|it| it.announced.as_deref())
                && let Some(checked) = origins.alternates.get(id)
                && checked.len() < announced.len()
                && self.logged.insert(*id)
            {
                let cause = match checked.len() {
                    ENTRIES => "that is the limit; divide the addresses between several names",
                    _ => "it may not probe the others; see probe.allow and probe.deny",
                };
                let name = origins.checks[id].authority();
                tracing::warn!(
                    "the agent checks only {} of the proxy's addresses of {name}, because {cause}",
                    checked.len()
                );
            }
        }
    }
}

fn templates_only_in<'a>(
    one: &'a Origins,
    other: &Origins,
) -> impl Iterator<Item = (CheckId, &'a CheckSpec)> {
    let templates = one
        .templates()
        .filter(|(id, _)| !other.checks.contains_key(id));
    templates.map(|(id, spec)| (*id, &**spec))
}

/// Returns `true` only if the kernel reports that it cannot reach `address`. No packet is sent.
fn lacks_route(address: SocketAddr) -> bool {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, None);
    let result = socket.and_then(|socket| socket.connect(&address.into()));
    let code = result.err().and_then(|error| error.raw_os_error());
    matches!(
        code.map(Errno::from_raw),
        Some(Errno::ENETUNREACH | Errno::EHOSTUNREACH | Errno::EADDRNOTAVAIL | Errno::EAFNOSUPPORT)
    )
}
