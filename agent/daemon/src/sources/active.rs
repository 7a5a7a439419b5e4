//! Holds the active origins in little memory.
//!
//! Only the checks that can change by themselves stay in the set, such as those with a host name. A
//! reload restores the others that it affects from the stored files.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use watchfire_config::{OriginSet, Scope, merge};
use watchfire_host::{OriginChange, Origins};
use watchfire_probe::{Tenant, ThrottledDestinations};
use watchfire_probe_core::demand::{Demand, Limits};

use crate::declarations::Declarations;
use crate::file_list::{ExaminedFiles, FileList};
use crate::limits::RATE_LIMIT_WARNINGS_MAX;

#[derive(Default)]
pub(super) struct ActiveOrigins {
    /// The merged origins, without the *fixed* checks, which only a reload can change, and without
    /// most origin names.
    pub(super) set: OriginSet,
    /// The files that `set` was merged from, in order.
    files: FileList,
    pub(super) origin_count: usize,
    pub(super) check_count: usize,
    /// The destinations of the fixed checks, by tenant and shortest interval.
    fixed: BTreeMap<(Tenant, Duration), Destinations>,
}

struct Destinations {
    tenant: Option<Arc<str>>,
    addresses: Vec<IpAddr>,
}

impl ActiveOrigins {
    /// Returns the active origins of `scope`, with their current addresses and refusals.
    /// `examined` are the files of the read that has this scope.
    pub(super) fn select(&self, scope: &Scope, examined: &ExaminedFiles) -> OriginSet {
        let files = self.files.replaced_by(examined).into_iter();
        let files = files.filter(|file| file.is_in(scope));
        let files: Vec<_> = files.map(|it| it.select(scope)).collect();
        let merged = merge(&Vec::from_iter(&files), &|_| None);
        let mut part = merged.expect("the active files were merged without a conflict");
        self.set.copy_state_to(&mut part.origins);
        part
    }

    /// Replaces `old`, a result of [`select`](Self::select), with `new`, which is the same scope of
    /// `files`. Returns whether the demand on any destination has changed.
    pub(super) fn replace(
        &mut self,
        old: OriginSet,
        new: OriginSet,
        files: &ExaminedFiles,
    ) -> bool {
        self.files.apply(files);
        self.replace_part(old, new)
    }

    /// Adds `part` of the current files, which has nothing in common with the active origins.
    /// `register` may modify it first. Returns the change for the gossip thread.
    pub(super) fn add_deferred(
        &mut self,
        mut part: OriginSet,
        register: impl FnOnce(&mut Origins),
    ) -> OriginChange {
        let before = Origins {
            references: self.set.origins.references.clone(),
            followed_pools: Arc::clone(&self.set.origins.followed_pools),
            ..Origins::default()
        };
        part.origins.references.clone_from(&before.references);
        part.origins.followed_pools = Arc::clone(&before.followed_pools);
        register(&mut part.origins);
        let change = OriginChange::between(Some(&before), &part.origins);
        self.replace_part(OriginSet::default(), part);
        change
    }

    fn replace_part(&mut self, mut old: OriginSet, mut new: OriginSet) -> bool {
        let is_same = old.origins.checks.len() == new.origins.checks.len()
            && sorted_demands(&old.origins) == sorted_demands(&new.origins);
        self.origin_count = self.origin_count + new.origin_count() - old.origin_count();
        self.check_count = self.check_count + new.origins.checks.len() - old.origins.checks.len();
        let added = new.take_fixed();
        self.set.replace_part(&old.origins, new);
        let removed = old.take_fixed();
        if !is_same || sorted_demands(&removed) != sorted_demands(&added) {
            self.remove_fixed(&removed);
            self.add_fixed(&added);
        }
        !is_same
    }

    fn add_fixed(&mut self, checks: &Origins) {
        let names = index_tenants(checks.tenants.values());
        for demand in checks.destination_demands() {
            let class = self.fixed.entry((demand.tenant, demand.interval));
            let class = class.or_insert_with(|| Destinations {
                tenant: names.get(&demand.tenant).copied().cloned(),
                addresses: Vec::new(),
            });
            class.addresses.push(demand.addr);
        }
    }

    fn remove_fixed(&mut self, checks: &Origins) {
        let mut removed: BTreeMap<_, BTreeMap<IpAddr, usize>> = BTreeMap::new();
        for it in checks.destination_demands() {
            let class = removed.entry((it.tenant, it.interval)).or_default();
            *class.entry(it.addr).or_default() += 1;
        }
        for (key, mut counts) in removed {
            let Some(class) = self.fixed.get_mut(&key) else {
                continue;
            };
            class.addresses.retain(|addr| {
                let count = counts.get_mut(addr).filter(|it| **it > 0);
                count.map(|it| *it -= 1).is_none()
            });
            if class.addresses.is_empty() {
                self.fixed.remove(&key);
            }
        }
    }

    /// Returns the destinations whose checks exceed `limits`, together with the `declared` ones.
    pub(super) fn rate_limited_destinations(
        &self,
        declared: &Declarations,
        limits: &Limits,
    ) -> ThrottledDestinations {
        let variable = self.set.origins.destination_demands();
        let fixed = self.fixed.iter().flat_map(|(&(tenant, interval), it)| {
            it.addresses.iter().map(move |&addr| Demand {
                addr,
                tenant,
                interval,
            })
        });
        declared.throttle(fixed.chain(variable.iter().copied()), limits)
    }

    /// Logs a warning for each destination and tenant in `throttled`, with the longest interval first.
    /// `declared` has the tenants of the declared pools.
    pub(super) fn log_throttled(&self, throttled: &ThrottledDestinations, declared: &[Arc<str>]) {
        let fixed = self.fixed.values().filter_map(|it| it.tenant.as_ref());
        let variable = self.set.origins.tenants.values();
        let names = index_tenants(fixed.chain(variable).chain(declared));
        let mut all: Vec<_> = throttled.iter().collect();
        all.sort_by_key(|&(addr, tenant, gap)| (Reverse(gap), addr, tenant));
        for (addr, tenant, gap) in all.iter().take(RATE_LIMIT_WARNINGS_MAX) {
            let tenant_name = names.get(tenant).map_or("nobody", |name| name);
            tracing::warn!(
                "the checks for {addr} exceed the POP's probe rate limit for that destination, so \
                 each check of tenant \"{}\" is probed at most once every {gap:?}",
                tenant_name.escape_debug()
            );
        }
        if let more @ 1.. = all.len().saturating_sub(RATE_LIMIT_WARNINGS_MAX) {
            tracing::warn!(
                "probe rate limits also slow down the checks of {more} more combinations of \
                 destination and tenant"
            );
        }
    }
}

/// Maps the ID of each tenant to its name. `names` may contain duplicates.
fn index_tenants<'a>(names: impl Iterator<Item = &'a Arc<str>>) -> HashMap<Tenant, &'a Arc<str>> {
    let distinct = BTreeSet::from_iter(names).into_iter();
    distinct.map(|it| (Tenant::from_name(it), it)).collect()
}

fn sorted_demands(origins: &Origins) -> Vec<(IpAddr, Tenant, Duration)> {
    let demands = origins.destination_demands().into_iter();
    let mut all: Vec<_> =
        (demands.map(|demand| (demand.addr, demand.tenant, demand.interval))).collect();
    all.sort_unstable();
    all
}
