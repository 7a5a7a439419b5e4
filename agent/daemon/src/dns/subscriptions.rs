//! Relates the templates to the pools whose announcements supply their addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use watchfire_config::followed::AddressFamily;
use watchfire_host::Origins;
use watchfire_host::per_address::AddressMode;
use watchfire_wire::CheckId;

use crate::links::ProxyKind;

/// A server with a host name, and one of its templates.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Subscription {
    pub(crate) template: CheckId,
    pub(crate) pool: Arc<str>,
    /// The proxy whose announcements apply, or `None` if its integration cannot announce the server.
    pub(crate) proxy: Option<ProxyKind>,
    /// Whether the proxy checks an address itself if that has no entry.
    pub(crate) can_keep_own_check: bool,
    /// The server's port, or 0 if it is not fixed.
    pub(crate) port: u16,
    pub(crate) family: AddressFamily,
}

#[derive(Default)]
pub(super) struct Subscriptions {
    followed: Vec<Arc<[Subscription]>>,
    /// The subscriptions of each origin that has `addresses = "announced"`.
    written: BTreeMap<Arc<str>, Vec<Subscription>>,
    /// All subscriptions in order, and their indexes in the order of their pools.
    all: Arc<[Subscription]>,
    by_pool: Vec<usize>,
    /// The templates whose sources must be derived again.
    pub(super) outdated: BTreeSet<CheckId>,
}

impl Subscriptions {
    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(super) fn set_followed(&mut self, followed: Vec<Arc<[Subscription]>>) {
        if std::mem::replace(&mut self.followed, followed) != self.followed {
            self.rebuild();
        }
    }

    /// Replaces the subscriptions of the `previous` origins with those of `origins`.
    pub(super) fn replace_written(&mut self, previous: &Origins, origins: &Origins) {
        let mut has_changed = false;
        for name in previous.names.keys() {
            has_changed |= self.written.remove(name).is_some();
        }
        let templates = origins
            .checks
            .iter()
            .filter(|(_, spec)| AddressMode::of(spec) == AddressMode::Announced);
        let templates = BTreeSet::from_iter(templates.map(|(id, _)| id));
        for (name, checks) in &origins.names {
            for &template in checks.ids().iter().filter(|id| templates.contains(id)) {
                let pool = Arc::<str>::from(name.split_once('/').map_or(&**name, |(pool, _)| pool));
                let subscribe = |proxy| Subscription {
                    template,
                    pool: pool.clone(),
                    proxy: Some(proxy),
                    can_keep_own_check: false,
                    port: 0,
                    family: AddressFamily::Any,
                };
                self.written
                    .entry(name.clone())
                    .or_default()
                    .extend(ProxyKind::all().map(subscribe));
                has_changed = true;
            }
        }
        if has_changed {
            self.rebuild();
        }
    }

    fn rebuild(&mut self) {
        let mut all = self.followed.concat();
        all.extend(self.written.values().flatten().cloned());
        all.sort_unstable();
        all.dedup();
        for (one, other) in [(&*all, &*self.all), (&self.all, &all)] {
            let differing = one
                .iter()
                .filter(|entry| other.binary_search(entry).is_err());
            self.outdated.extend(differing.map(|entry| entry.template));
        }
        self.by_pool = (0..all.len()).collect();
        self.by_pool.sort_unstable_by_key(|&index| &all[index].pool);
        // Usually one file has all subscriptions, and its list can be shared.
        let shared = self.followed.iter().find(|list| ***list == all).cloned();
        self.all = shared.unwrap_or_else(|| all.into());
    }

    pub(super) fn invalidate_pool(&mut self, pool: &str) {
        let first = (self.by_pool).partition_point(|&index| *self.all[index].pool < *pool);
        let entries = self.by_pool[first..].iter().map(|&index| &self.all[index]);
        let entries = entries.take_while(|entry| *entry.pool == *pool);
        self.outdated.extend(entries.map(|entry| entry.template));
    }

    pub(super) fn invalidate_all(&mut self) {
        self.outdated
            .extend(self.all.iter().map(|entry| entry.template));
    }

    pub(super) fn of_template(&self, template: CheckId) -> &[Subscription] {
        let rest = &self.all[self.all.partition_point(|entry| entry.template < template)..];
        &rest[..rest.partition_point(|entry| entry.template == template)]
    }
}
