//! Expands [templates](crate::per_address) into address entries and fixed-address checks.
//!
//! The expansion rewrites each [`OriginChange`] before the host applies it, so the table and the
//! POP core handle an address entry like any other origin.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use smallvec::SmallVec;
use watchfire_probe_core::CheckSpec;
use watchfire_wire::{CheckId, Unmeasured};

use crate::origins::change::{OriginChange, Refusal};
use crate::origins::combine::{Combine, CombinedChecks, OriginChecks};
use crate::origins::declared::Declarations;
use crate::origins::group;
use crate::origins::per_address::{
    ENTRIES_PER_AGENT, entry_name, expand_templates, split_entry_name,
};
use crate::origins::records::Records;

/// The origins with `addresses = "each"`, and the table entries that they currently have for their
/// individual addresses.
#[derive(Debug, Default)]
pub(crate) struct Expansion {
    templates: HashMap<CheckId, Template>,
    origins: HashMap<Arc<str>, Expanded>,
    derived: HashMap<CheckId, Derived>,
    /// The unexpanded checks of each origin group that contains an origin with `addresses =
    /// "each"`.
    groups: BTreeMap<Arc<str>, CombinedChecks>,
    /// The number of address entries of all origins.
    entry_count: usize,
    /// Replaces [`ENTRIES_PER_AGENT`] in tests.
    entry_limit: Option<usize>,
    /// The origins that lack entries because of the limit, and those that are not yet reported.
    truncated: BTreeSet<Arc<str>>,
    pub(crate) newly_truncated: Vec<Arc<str>>,
    /// The templates whose addresses a proxy may announce, each with its unroutable addresses.
    pub(crate) announced: BTreeMap<CheckId, Box<[IpAddr]>>,
    /// The derived checks whose state has changed, until the host takes them.
    pub(crate) updates: BTreeMap<CheckId, AnnouncedCheck>,
}

/// The state of a derived check with respect to announcements.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum AnnouncedCheck {
    #[default]
    No,
    Routable,
    Unroutable,
}

#[derive(Debug)]
struct Template {
    spec: Arc<CheckSpec>,
    tenant: Option<Arc<str>>,
    addresses: Arc<[SocketAddr]>,
    origins: SmallVec<Arc<str>, 1>,
}

#[derive(Debug)]
struct Expanded {
    templates: OriginChecks,
    entries: Vec<(Arc<str>, OriginChecks)>,
}

/// The reference count of a per-address check that was derived from `addresses = "each"`.
#[derive(Debug, Default)]
struct Derived {
    entries: u32,
    /// Whether an origin with a literal IP address defines the same check.
    is_configured: bool,
    /// The state that the check's template requests.
    requested: AnnouncedCheck,
    applied: AnnouncedCheck,
}

impl Derived {
    /// Applies the requested state to the check `id`, unless it is also configured. Returns a new state.
    fn update(&mut self, id: CheckId, out: &mut OriginChange) -> Option<(CheckId, AnnouncedCheck)> {
        let state = if self.is_configured {
            AnnouncedCheck::No
        } else {
            self.requested
        };
        match (std::mem::replace(&mut self.applied, state), state) {
            (before, _) if before == state => return None,
            (_, AnnouncedCheck::Unroutable) => {
                let because = "this server has no route to the address; add one, or restrict the proxy's address family";
                let refusal = Refusal::new(Unmeasured::NetUnreachable, because);
                out.refused.push((id, refusal));
            }
            (AnnouncedCheck::Unroutable, _) => out.accepted.push(id),
            _ => {}
        }
        Some((id, state))
    }
}

impl Expansion {
    /// Returns whether `id` is the check of an announced address.
    pub(crate) fn is_announced(&self, id: CheckId) -> bool {
        let derived = self.derived.get(&id);
        derived.is_some_and(|derived| derived.applied != AnnouncedCheck::No)
    }

    pub(crate) fn is_derived(&self, id: CheckId) -> bool {
        self.derived.contains_key(&id)
    }

    /// Returns a copy of `change` in which each check with `addresses = "each"` is expanded into
    /// one check per address, or `None` if there is nothing to expand. `records` is the state
    /// before the change.
    pub(in crate::origins) fn expand_change(
        &mut self,
        change: &OriginChange,
        records: &Records,
        declared: &Declarations,
    ) -> Option<OriginChange> {
        for (id, spec) in change.added_templates() {
            self.templates.entry(*id).or_insert_with(|| Template {
                spec: Arc::clone(spec),
                tenant: None,
                addresses: Arc::default(),
                origins: SmallVec::new(),
            });
        }
        if self.templates.is_empty() {
            return None;
        }
        let mut out = change.clone();
        // The old entries are released last, so a check that stays in use is never removed.
        let mut old_entries = Vec::new();
        let mut stale = self.update_origins(&mut out, &mut old_entries);
        self.update_templates(&mut out, &mut stale);
        let removed: HashSet<_> = change.checks_removed.iter().copied().collect();
        let added: HashSet<_> = change.checks_added.iter().map(|(id, _)| *id).collect();
        for id in removed.iter().chain(&added) {
            if let Some(derived) = self.derived.get_mut(id) {
                derived.is_configured = added.contains(id);
                self.updates.extend(derived.update(*id, &mut out));
            }
        }
        let exists = |id| records.get(id).is_some() && !declared.is_only_declared(id);
        let is_configured = |id| added.contains(&id) || (exists(id) && !removed.contains(&id));
        for origin in &stale {
            old_entries.extend(self.expand_origin(origin, &mut out, &exists, &is_configured));
        }
        while let Some(origin) = self.truncated.first().filter(|_| self.room() > 0).cloned() {
            old_entries.extend(self.expand_origin(&origin, &mut out, &exists, &is_configured));
            stale.insert(origin);
        }
        let set = change.names_set.iter().map(|(name, _)| name);
        self.expand_groups(
            stale.iter().chain(set).chain(&change.names_removed),
            &mut out,
        );
        for (name, checks) in old_entries {
            self.release_checks(&checks, &mut out);
            out.names_removed.push(name);
        }
        self.cancel_removals_in_use(&mut out, records);
        Some(out)
    }

    /// Records the origins that the change `out` defines or removes. Takes the origins with
    /// `addresses = "each"` out of `out`, and returns their names for expansion.
    fn update_origins(
        &mut self,
        out: &mut OriginChange,
        old_entries: &mut Vec<(Arc<str>, OriginChecks)>,
    ) -> BTreeSet<Arc<str>> {
        let set = out.names_set.iter().map(|(name, _)| name);
        for name in out.names_removed.iter().chain(set) {
            self.groups.remove(name);
            let Some(old) = self.origins.remove(name) else {
                continue;
            };
            for id in old.templates.ids() {
                if let Some(template) = self.templates.get_mut(id) {
                    template.origins.retain(|other| other != name);
                }
            }
            self.entry_count -= old.entries.len();
            self.truncated.remove(name);
            old_entries.extend(old.entries);
        }
        let mut stale = BTreeSet::new();
        out.names_set.retain(|(name, checks)| {
            let is_template = |id: &CheckId| self.templates.contains_key(id);
            if let Some(group) = group::as_group(name, checks)
                && group.checks.iter().any(is_template)
            {
                self.groups.insert(Arc::clone(name), group.clone());
                return false;
            }
            if !checks.ids().iter().all(is_template) {
                return true;
            }
            for id in checks.ids() {
                if let Some(template) = self.templates.get_mut(id) {
                    template.origins.push(Arc::clone(name));
                }
            }
            let expanded = Expanded {
                templates: checks.clone(),
                entries: Vec::new(),
            };
            self.origins.insert(Arc::clone(name), expanded);
            stale.insert(Arc::clone(name));
            false
        });
        stale
    }

    /// Applies the address and tenant updates in `out` to the template checks, and adds the origins
    /// that must be expanded again to `stale`.
    fn update_templates(&mut self, out: &mut OriginChange, stale: &mut BTreeSet<Arc<str>>) {
        out.alternates.retain(|(id, addresses)| {
            let Some(template) = self.templates.get_mut(id) else {
                return true;
            };
            template.addresses = Arc::clone(addresses);
            stale.extend(template.origins.iter().cloned());
            false
        });
        for (id, tenant) in &out.tenants {
            if let Some(template) = self.templates.get_mut(id) {
                template.tenant = Some(Arc::clone(tenant));
                stale.extend(template.origins.iter().cloned());
            }
        }
        for id in &out.checks_removed {
            self.templates.remove(id);
        }
    }

    /// Adds one table entry per current address of `origin`, and the checks of those entries, to
    /// the change `out`. Returns the previous per-address entries of `origin`.
    fn expand_origin(
        &mut self,
        origin: &Arc<str>,
        out: &mut OriginChange,
        exists: &dyn Fn(CheckId) -> bool,
        is_configured: &dyn Fn(CheckId) -> bool,
    ) -> Vec<(Arc<str>, OriginChecks)> {
        let (room, was_truncated) = (self.room(), self.truncated.remove(origin));
        let Some(expanded) = self.origins.get_mut(origin) else {
            return Vec::new();
        };
        let ids = expanded.templates.ids().iter();
        let templates: Vec<_> = ids.filter_map(|id| self.templates.get(id)).collect();
        let inputs = templates.iter().map(|it| (&*it.spec, &*it.addresses));
        let unroutable = self.announced.get(&expanded.templates.ids()[0]);
        let mut wanted = expand_templates(&inputs.collect::<Vec<_>>());
        let mut entries = Vec::with_capacity(wanted.len());
        let mut addresses = Vec::new();
        // One address is always checked, so that no origin can take another's verdict away.
        let allowed = (room + expanded.entries.len()).max(1);
        if wanted.len() > allowed {
            wanted.truncate(allowed);
            self.truncated.insert(Arc::clone(origin));
            self.newly_truncated
                .extend((!was_truncated).then(|| Arc::clone(origin)));
        }
        self.entry_count = self.entry_count + wanted.len() - expanded.entries.len();
        for specs in wanted {
            let address = specs[0].target;
            let mut ids = Vec::new();
            for (spec, template) in specs.into_iter().zip(&templates) {
                let id = spec.id();
                ids.push(id);
                let derived = self.derived.entry(id).or_insert_with(|| {
                    let is_configured = is_configured(id);
                    if !is_configured && !exists(id) {
                        out.checks_added.push((id, Arc::new(spec)));
                    }
                    Derived {
                        is_configured,
                        ..Derived::default()
                    }
                });
                derived.entries += 1;
                derived.requested = match unroutable {
                    None => AnnouncedCheck::No,
                    Some(ips) if ips.contains(&address.ip()) => AnnouncedCheck::Unroutable,
                    _ => AnnouncedCheck::Routable,
                };
                self.updates.extend(derived.update(id, out));
                if let Some(tenant) = template.tenant.as_ref().filter(|_| !derived.is_configured) {
                    out.tenants.push((id, Arc::clone(tenant)));
                }
            }
            let checks = expanded.templates.with_ids(ids);
            entries.push((entry_name(origin, address).into(), checks));
            addresses.push(address);
        }
        // An origin without addresses shows the state of its templates.
        let combined = match entries.is_empty() {
            true => expanded.templates.clone(),
            false => combine_entry_checks(&addresses, &entries),
        };
        out.names_set.extend(entries.iter().cloned());
        out.names_set.push((Arc::clone(origin), combined));
        std::mem::replace(&mut expanded.entries, entries)
    }

    /// Adds each origin group that is or contains one of the `changed` origins to the change `out`,
    /// with per-address checks in place of its template checks.
    fn expand_groups<'a>(
        &self,
        changed: impl Iterator<Item = &'a Arc<str>>,
        out: &mut OriginChange,
    ) {
        let names = changed.flat_map(|name| {
            let parents = name.match_indices('/').map(|(end, _)| &name[..end]);
            parents.chain([&**name])
        });
        let groups = BTreeMap::from_iter(names.filter_map(|name| self.groups.get_key_value(name)));
        for (name, configured) in groups {
            let members = group::members_with_checks(configured).flat_map(|(member, templates)| {
                let entries = self.address_entries_of(member);
                let unexpanded = entries.is_empty().then_some(templates);
                let ids = entries.iter().map(|(_, it)| it.ids()).chain(unexpanded);
                ids.map(move |ids| (member, ids))
            });
            let checks = group::build_group_checks(members);
            out.names_set.push((Arc::clone(name), checks));
        }
    }

    /// Decrements the reference count of each of the per-address `checks`, and lists those that are
    /// no longer used as removed in `out`.
    fn release_checks(&mut self, checks: &OriginChecks, out: &mut OriginChange) {
        for id in checks.ids() {
            let Some(derived) = self.derived.get_mut(id) else {
                continue;
            };
            derived.entries -= 1;
            if derived.entries == 0 && self.derived.remove(id).is_some_and(|it| !it.is_configured) {
                out.checks_removed.push(*id);
                self.updates.insert(*id, AnnouncedCheck::No);
            }
        }
    }

    /// Cancels the removal of the names and checks in `out` that are still in use.
    fn cancel_removals_in_use(&self, out: &mut OriginChange, records: &Records) {
        let set: HashSet<_> = out.names_set.iter().map(|(name, _)| name).collect();
        out.names_removed.retain(|name| !set.contains(name));
        out.checks_removed.sort_unstable();
        out.checks_removed.dedup();
        out.checks_removed.retain(|id| {
            let is_used = self.derived.contains_key(id);
            // An address entry exists only for an address that this agent may probe.
            if is_used && records.get(*id).is_some_and(|it| it.refusal().is_some()) {
                out.accepted.push(*id);
            }
            !is_used
        });
    }

    fn room(&self) -> usize {
        (self.entry_limit.unwrap_or(ENTRIES_PER_AGENT)).saturating_sub(self.entry_count)
    }

    /// Returns the template checks from which the per-address checks of `origin` are derived, or
    /// `None` if `origin` does not use `addresses = "each"`.
    pub(crate) fn templates_of(&self, origin: &str) -> Option<&OriginChecks> {
        self.origins.get(origin).map(|it| &it.templates)
    }

    /// Returns each origin `NAME` that only repeats an origin `NAME/...`. Service discovery defines
    /// such an origin in place of a group, if the only member has `addresses = "each"`.
    pub(crate) fn single_member_groups(&self) -> impl Iterator<Item = &Arc<str>> {
        self.origins.iter().filter_map(|(member, expanded)| {
            member.match_indices('/').find_map(|(end, _)| {
                let (name, group) = self.origins.get_key_value(&member[..end])?;
                (group.templates == expanded.templates).then_some(name)
            })
        })
    }

    /// Returns the name and the checks of each per-address table entry of `origin`.
    pub(crate) fn address_entries_of(&self, origin: &str) -> &[(Arc<str>, OriginChecks)] {
        self.origins.get(origin).map_or(&[], |it| &it.entries)
    }

    /// Returns the origin to which the per-address table entry `name` (`ORIGIN/ADDRESS`) belongs.
    pub(crate) fn origin_of_entry(&self, name: &str) -> Option<&Arc<str>> {
        if self.origins.is_empty() {
            return None;
        }
        // The configuration reserves all names of this form for the origin.
        let (origin, _) = split_entry_name(name)?;
        self.origins.get_key_value(origin).map(|(origin, _)| origin)
    }

    /// Returns the number of configured checks with `addresses = "each"`.
    pub(crate) fn template_count(&self) -> usize {
        self.templates.len()
    }
}

/// Merges the checks of the per-address `entries` into the checks of the origin as a whole, which
/// is Up if any of them passes.
fn combine_entry_checks(
    addresses: &[SocketAddr],
    entries: &[(Arc<str>, OriginChecks)],
) -> OriginChecks {
    let mut checks = Vec::with_capacity(entries.len());
    let mut entry_labels = Vec::<Arc<str>>::with_capacity(entries.len());
    for (address, (_, entry)) in addresses.iter().zip(entries) {
        checks.extend(entry.ids());
        match entry {
            OriginChecks::One(_) => entry_labels.push(address.to_string().into()),
            OriginChecks::Several(several) => {
                let names = several.check_names.iter();
                entry_labels.extend(names.map(|name| format!("{address} {name}").into()));
            }
        }
    }
    OriginChecks::Several(Arc::new(CombinedChecks {
        combine: Combine::Any,
        checks: checks.into(),
        check_names: entry_labels.into(),
    }))
}
