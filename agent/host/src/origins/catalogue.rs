//! The active configuration: the origin names that proxies look up, and their checks. Many origins
//! may share one check.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use watchfire_core::compact::Interner;
use watchfire_core::io::{Carried, CheckMeta, Published};
use watchfire_probe_core::check::{CheckPacker, CheckSpec, PackedCheck};
use watchfire_table::ProbedAddress;
use watchfire_wire::{CheckId, NodeId, Time, Verdict};

use super::addresses::Expansion;
use super::addresses::per_address::is_template;
use super::change::{OriginChange, Refusal};
use super::check_record::CheckRecord;
use super::combine::{CombinedChecks, Decided, OriginChecks, combine_verdicts};
use super::declared::{Declarations, DeclaredPool, Effects};
use super::group;
use super::per_address::split_entry_name;
use super::records::Records;

/// The configured origins and their checks, indexed by origin name and by check ID.
#[derive(Debug, Default)]
pub struct Catalogue {
    records: Records,
    packer: CheckPacker,
    tenants: Interner<Arc<str>>,
    /// The last reported verdict of each origin that has several checks.
    reported_verdicts: BTreeMap<Arc<str>, Verdict>,
    pub(crate) references: BTreeSet<CheckId>,
    followed_pools: Arc<BTreeSet<String>>,
    pub(crate) expansion: Expansion,
    pub(crate) declared: Declarations,
    /// The checks and the templates that only origins have which have left a polled list.
    pub(crate) departed: BTreeSet<CheckId>,
    /// Maps the name of each origin that belongs to a [`group`] to the name of that group.
    groups: BTreeMap<Arc<str>, Arc<str>>,
}

/// The verdicts that a combination is based on, as seen by the member that it contains.
#[derive(Clone, Copy)]
pub(crate) enum Viewpoint<'a> {
    /// The verdicts of the POP.
    Pop(NodeId),
    /// The verdicts of the POP, with this server's local Downs in their place.
    Local(NodeId, &'a dyn Fn(CheckId) -> Option<Published>),
}

impl Catalogue {
    /// Returns the checks of the origin `name`, or `None` if it is not configured.
    #[must_use]
    pub fn checks_of(&self, name: &str) -> Option<&OriginChecks> {
        self.records.checks_of(name)
    }

    /// Returns the IDs of the checks of the origin `name`, or none if it is not configured.
    pub(crate) fn check_ids_of(&self, name: &str) -> &[CheckId] {
        self.checks_of(name).map_or(&[], OriginChecks::ids)
    }

    /// Returns the full definition of the check `id`. Definitions are stored packed, so this
    /// usually allocates.
    #[must_use]
    pub fn unpack_spec(&self, id: CheckId) -> Option<Arc<CheckSpec>> {
        Some(self.records.get(id)?.spec().unpack())
    }

    /// Returns whether the POP core receives the check `id`, which excludes templates and denied checks.
    pub(crate) fn belongs_in_core(&self, id: CheckId) -> bool {
        self.check_settings(id).is_some_and(|it| !is_template(it))
            && self.refusal(id).is_none_or(Refusal::accepts_peer_verdicts)
    }

    /// Returns whether `id` is a template, which stands for its host name while that has no address.
    pub(crate) fn awaits_expansion(&self, id: CheckId) -> bool {
        self.check_settings(id).is_some_and(is_template)
    }

    /// Returns the [settings](PackedCheck::template) of a check, without unpacking it.
    pub(crate) fn check_settings(&self, id: CheckId) -> Option<&CheckSpec> {
        Some(self.records.get(id)?.spec().template())
    }

    /// Returns the names of the origins whose only check is `id`.
    #[must_use]
    pub fn single_check_origins_of(&self, id: CheckId) -> &[Arc<str>] {
        self.records
            .get(id)
            .map_or(&[], CheckRecord::single_check_origins)
    }

    /// Returns the names of all origins that use the check `id`, including origins with several
    /// checks.
    pub fn origins_using_check(&self, id: CheckId) -> impl Iterator<Item = &Arc<str>> {
        let record = self.records.get(id).into_iter();
        record.flat_map(|it| it.names.as_slice().iter().chain(it.multi_check_origins()))
    }

    /// Returns the reason why this agent does not probe the check `id`, if there is one.
    #[must_use]
    pub fn refusal(&self, id: CheckId) -> Option<&Refusal> {
        self.records.get(id)?.refusal()
    }

    /// Returns the verdict that the table shows for the check `id`. If the check's host name has no
    /// address, this can be an earlier verdict that the POP core no longer holds.
    #[must_use]
    pub fn published_verdict(&self, id: CheckId) -> Option<Published> {
        self.records.get(id)?.published
    }

    /// Returns the name of the tenant that the check `id` belongs to, if known.
    #[must_use]
    pub fn tenant(&self, id: CheckId) -> Option<&Arc<str>> {
        self.records.get(id)?.tenant.as_deref()
    }

    /// Returns the number of configured checks that this agent does not probe because of a
    /// [`Refusal`].
    #[must_use]
    pub fn refused_check_count(&self) -> usize {
        let record = self.records.iter();
        record.filter(|record| record.refusal().is_some()).count()
    }

    /// Returns the probes per hour that the intervals of all permitted checks add up to.
    #[must_use]
    pub fn scheduled_probes_per_hour(&self) -> u64 {
        self.sum_probes_per_hour(|_| true)
    }

    /// Returns the probes per hour of the permitted checks that `is_counted` accepts.
    pub(crate) fn sum_probes_per_hour(&self, is_counted: impl Fn(CheckId) -> bool) -> u64 {
        let permitted = self.records.iter().filter(|record| {
            record.refusal().is_none()
                && !is_template(record.spec().template())
                && is_counted(record.id())
        });
        let rates = permitted.map(|record| {
            let spec = record.spec().template();
            let is_down = record.published.map(|it| it.verdict) == Some(Verdict::Down);
            let interval = spec.down_interval.filter(|_| is_down);
            3_600.0 / interval.unwrap_or(spec.interval).as_secs_f64()
        });
        rates.sum::<f64>().round() as u64
    }

    /// Returns the origin names of the reference checks, which test the POP's uplink. Skips a
    /// reference check that another origin uses as its only check.
    pub fn reference_names(&self) -> impl Iterator<Item = &Arc<str>> {
        let ids = self.references.iter();
        ids.filter_map(|id| match self.single_check_origins_of(*id) {
            [name] => Some(name),
            _ => None,
        })
    }

    /// Returns the number of configured origin names.
    #[must_use]
    pub fn origin_count(&self) -> usize {
        self.records.origin_count()
    }

    /// Returns those [names](Self::origin_names) whose table entries belong to a [`group`], and so
    /// describe servers that have other entries too.
    #[must_use]
    pub fn group_entries(&self) -> BTreeSet<Arc<str>> {
        let groups = self.multi_check_origins();
        let groups = groups.filter(|(name, several)| group::is_group(name, several));
        let mut names = BTreeSet::from_iter(groups.map(|(name, _)| Arc::clone(name)));
        for name in self.expansion.single_member_groups() {
            names.insert(Arc::clone(name));
            names.extend(self.address_entries_of(name).cloned());
        }
        names
    }

    /// Returns the names of all origins, in arbitrary order.
    pub fn origin_names(&self) -> impl Iterator<Item = &Arc<str>> {
        self.records.origin_names()
    }

    /// Returns the number of configured checks. For `addresses = "each"`, the per-address checks
    /// count, but the templates from which they are derived do not.
    #[must_use]
    pub fn check_count(&self) -> usize {
        self.records
            .check_count()
            .saturating_sub(self.expansion.template_count())
    }

    /// Returns the template checks from which the per-address checks of `origin` are derived, or
    /// `None` if `origin` does not use `addresses = "each"`.
    #[must_use]
    pub fn templates_of(&self, origin: &str) -> Option<&OriginChecks> {
        self.expansion.templates_of(origin)
    }

    /// Returns the names of the per-address table entries (`ORIGIN/ADDRESS`) of `origin`.
    pub fn address_entries_of(&self, origin: &str) -> impl Iterator<Item = &Arc<str>> {
        let entries = self.expansion.address_entries_of(origin).iter();
        entries.map(|(name, _)| name)
    }

    /// Returns the origin to which the per-address table entry `name` (`ORIGIN/ADDRESS`) belongs.
    #[must_use]
    pub fn origin_of_entry(&self, name: &str) -> Option<&Arc<str>> {
        self.expansion.origin_of_entry(name)
    }

    /// Returns the address that the verdict of the origin `name` describes.
    pub(crate) fn probed_address(&self, name: &str) -> ProbedAddress {
        if self.templates_of(name).is_some() {
            let entries = self.address_entries_of(name);
            let ports = entries.filter_map(|it| Some(split_entry_name(it)?.1.port()));
            let port = only_value(ports).filter(|port| *port != 0);
            return ProbedAddress::PerAddress { port };
        }
        let targets = self.check_ids_of(name).iter().map(|id| {
            let spec = self.records.get(*id)?.spec();
            spec.template().name.is_none().then(|| spec.target())
        });
        let Some(Some(ip)) = only_value(targets.clone().map(|it| Some(it?.ip()))) else {
            return ProbedAddress::Unknown;
        };
        let port = only_value(targets.flatten().map(|it| it.port()));
        let port = port.filter(|port| *port != 0 && !self.is_followed(name));
        ProbedAddress::Fixed { ip, port }
    }

    /// Returns whether the origin `name` is in a pool whose servers a proxy lists. If its port differs
    /// from the server's, the operator has chosen that port.
    fn is_followed(&self, name: &str) -> bool {
        let pool = name.split_once('/');
        pool.is_some_and(|(pool, _)| self.followed_pools.contains(pool))
    }

    /// Replaces the followed pools. Returns the origins whose probed address this can change.
    pub(crate) fn set_followed_pools(&mut self, pools: &Arc<BTreeSet<String>>) -> Vec<Arc<str>> {
        let before = std::mem::replace(&mut self.followed_pools, Arc::clone(pools));
        let changed: BTreeSet<_> = before.symmetric_difference(pools).map(|it| &**it).collect();
        let is_affected = |name: &str| {
            name.split_once('/')
                .is_some_and(|it| changed.contains(it.0))
        };
        (self.origin_names().filter(|it| is_affected(it)).cloned()).collect()
    }

    /// Returns the origin whose override also applies to `name`. For a per-address entry, this is
    /// the entry's origin. For an origin in a [`group`], it is the group, and for a declared server its pool.
    #[must_use]
    pub fn override_parent_of<'a>(&'a self, name: &'a str) -> Option<&'a str> {
        let configured = self.origin_of_entry(name).or_else(|| self.group_of(name));
        (configured.map(|it| &**it)).or_else(|| self.declared.override_parent_of(name))
    }

    /// Returns the name of the origin group that contains the origin `name`, if any.
    pub(crate) fn group_of(&self, name: &str) -> Option<&Arc<str>> {
        self.groups.get(name)
    }

    /// Returns the checks of all origins in the group `name`, or `None` if `name` is not a group.
    pub(crate) fn group_checks(&self, name: &str) -> Option<&CombinedChecks> {
        group::as_group(name, self.checks_of(name)?)
    }

    /// Returns the origins in the group `name`, each followed by its per-address table entries.
    pub(crate) fn group_members_and_entries(&self, name: &str) -> Vec<Arc<str>> {
        let group = self.group_checks(name).into_iter();
        let members = group.flat_map(group::members_with_checks);
        let names =
            members.flat_map(|(it, _)| std::iter::once(it).chain(self.address_entries_of(it)));
        names.cloned().collect()
    }

    /// Returns a copy of `change` in which each check with `addresses = "each"` is expanded into
    /// one check per address, or `None` if there is nothing to expand. The caller must apply the
    /// result before any other change.
    pub(crate) fn expand_templates(&mut self, change: &OriginChange) -> Option<OriginChange> {
        self.expansion
            .expand_change(change, &self.records, &self.declared)
    }

    /// Extends the expanded `change` with the declared `pools`; see [`Declarations::apply`].
    pub(crate) fn add_declarations(
        &mut self,
        now: Time,
        pools: &[DeclaredPool],
        expired: &[Arc<str>],
        change: &mut OriginChange,
    ) -> Effects {
        self.declared
            .apply(now, pools, expired, change, &self.records)
    }

    /// See [`Declarations::linger`].
    pub(crate) fn linger(
        &mut self,
        now: Time,
        pool: &DeclaredPool,
        is_probed: impl Fn(CheckId) -> bool,
    ) {
        self.declared.linger(now, pool, &self.records, is_probed);
    }

    /// Returns a change that has no effect.
    pub(crate) fn empty_change(&self) -> OriginChange {
        OriginChange {
            references: self.references.clone(),
            ..OriginChange::default()
        }
    }

    /// Returns whether other members may lack the check `id`, because it comes from the local proxy or its
    /// origin has left a polled list.
    pub(crate) fn is_unlisted(&self, id: CheckId) -> bool {
        self.declared.is_only_declared(id)
            || self.expansion.is_announced(id)
            || self.departed.contains(&id)
    }

    /// Returns the checks and the templates of `origins`, except for those that another origin has too.
    pub(crate) fn list_exclusive_checks(&self, origins: &BTreeSet<Arc<str>>) -> BTreeSet<CheckId> {
        let is_included = |name: &Arc<str>| {
            origins.contains(self.origin_of_entry(name).unwrap_or(name))
                || self.group_checks(name).is_some()
        };
        let names = origins.iter();
        let names = names.flat_map(|name| self.address_entries_of(name).chain([name]));
        let checks = names.flat_map(|name| [self.checks_of(name), self.templates_of(name)]);
        let ids = checks.flatten().flat_map(OriginChecks::ids).copied();
        BTreeSet::from_iter(ids.filter(|id| self.origins_using_check(*id).all(is_included)))
    }

    /// Returns the IP addresses of the address entries that are Down.
    #[must_use]
    pub fn failing_entry_addresses(&self) -> BTreeSet<IpAddr> {
        let down = self.records.iter().filter(|record| {
            record.verdict() == Verdict::Down && self.expansion.is_derived(record.id())
        });
        down.map(|record| record.spec().target().ip()).collect()
    }

    /// Returns the IDs and definitions of all checks, in arbitrary order.
    pub(crate) fn all_checks(&self) -> impl Iterator<Item = (CheckId, Arc<CheckSpec>)> + '_ {
        let all = self.records.iter_by_hash();
        all.map(|record| (record.id(), record.spec().unpack()))
    }

    pub(crate) fn contains_origin(&self, name: &str) -> bool {
        self.checks_of(name).is_some()
    }

    pub(crate) fn check_record(&self, id: CheckId) -> Option<&CheckRecord> {
        self.records.get(id)
    }

    pub(crate) fn check_record_mut(&mut self, id: CheckId) -> Option<&mut CheckRecord> {
        self.records.get_mut(id)
    }

    pub(crate) fn check_records(&self) -> impl Iterator<Item = &CheckRecord> {
        self.records.iter()
    }

    pub(crate) fn add_check(&mut self, id: CheckId, spec: &Arc<CheckSpec>) {
        if self.records.get(id).is_none() {
            let spec = self.pack_spec(spec);
            self.records.insert(CheckRecord::new(id, spec));
        }
    }

    pub(crate) fn set_spec(&mut self, id: CheckId, spec: &Arc<CheckSpec>) {
        let spec = self.pack_spec(spec);
        if let Some(record) = self.records.get_mut(id) {
            record.spec = spec;
        }
    }

    fn pack_spec(&mut self, spec: &Arc<CheckSpec>) -> PackedCheck {
        match spec.name {
            // The DNS cache needs the unpacked check, so packing it would only add a copy.
            Some(_) => Arc::clone(spec).into(),
            None => self.packer.pack(spec),
        }
    }

    pub(crate) fn set_tenant(&mut self, id: CheckId, tenant: &Arc<str>) {
        if let Some(record) = self.records.get_mut(id) {
            record.tenant = Some(self.tenants.intern(Arc::clone(tenant)));
        }
    }

    pub(crate) fn remove_check(&mut self, id: CheckId) {
        self.records.remove(id);
    }

    pub(crate) fn remove_origin(&mut self, name: &Arc<str>) {
        self.reported_verdicts.remove(name);
        self.detach_origin(name);
    }

    /// Removes the origin `name` from the records of its checks. If `name` is a group, also removes
    /// the group membership of its origins.
    fn detach_origin(&mut self, name: &Arc<str>) {
        let checks = self.records.checks_of(name);
        let group = checks.and_then(|checks| group::as_group(name, checks));
        for (member, _) in group.into_iter().flat_map(group::members_with_checks) {
            self.groups.remove(member);
        }
        self.records.remove_origin(name);
    }

    /// Adds the origin `name` with `checks`, or replaces its checks.
    pub(crate) fn set_origin_checks(&mut self, name: &Arc<str>, checks: &OriginChecks) {
        match self.checks_of(name) {
            Some(before) if before == checks => return,
            Some(_) => self.detach_origin(name),
            None => {}
        }
        let group = group::as_group(name, checks);
        for (member, _) in group.into_iter().flat_map(group::members_with_checks) {
            self.groups.insert(Arc::clone(member), Arc::clone(name));
        }
        // The caller's name lies between temporary allocations, and retaining it would keep their pages
        // resident. It is therefore copied, unless the expansion retains it anyway.
        let is_retained = self.templates_of(name).is_some() || self.origin_of_entry(name).is_some();
        let stored = if is_retained {
            Arc::clone(name)
        } else {
            Arc::from(&**name)
        };
        self.records.insert_origin(stored, checks);
        match checks {
            OriginChecks::One(_) => drop(self.reported_verdicts.remove(name)),
            OriginChecks::Several(_) => {
                self.reported_verdicts.entry(Arc::clone(name)).or_default();
            }
        }
    }

    /// Returns each origin that has several checks, together with those checks.
    pub(crate) fn multi_check_origins(&self) -> impl Iterator<Item = (&Arc<str>, &CombinedChecks)> {
        let names = self.reported_verdicts.keys();
        names.filter_map(|name| Some((name, self.checks_of(name)?.several()?)))
    }

    /// Combines the verdicts of `several`, the checks of the origin `name`. A refused check without
    /// a verdict counts as Unknown, attributed to this agent (`me`).
    pub(crate) fn combined_verdict(
        &self,
        name: &str,
        several: &CombinedChecks,
        from: Viewpoint<'_>,
    ) -> Decided {
        if group::is_group(name, several) {
            return self.combine_member_verdicts(several, from);
        }
        let entries = self.expansion.address_entries_of(name);
        let Some((_, OriginChecks::Several(first))) = entries.first() else {
            return self.combine_check_verdicts(several, from);
        };
        // Each address combines its own checks first. `several` lists them address by address.
        let combine = |checks: &OriginChecks| self.combine_check_verdicts(checks.several()?, from);
        let of_entries = entries.iter().map(|(_, checks)| combine(checks).unzip());
        let (indices, verdicts): (Vec<_>, Vec<_>) = of_entries.unzip();
        let (entry, published) = combine_verdicts(several.combine, &verdicts)?;
        Some((entry * first.checks.len() + indices[entry]?, published))
    }

    /// Combines the verdicts of the origins in `group` into the group's verdict. An origin with
    /// several checks contributes its own combined verdict.
    fn combine_member_verdicts(&self, group: &CombinedChecks, from: Viewpoint<'_>) -> Decided {
        let verdict = |member: &str, ids: &[CheckId]| {
            if let [id] = ids {
                return Some((0, self.verdict_of(*id, from)?));
            }
            // During a reload, a member and its group can change in different steps.
            let checks = self.checks_of(member).filter(|it| it.ids() == ids)?;
            self.combined_verdict(member, checks.several()?, from)
        };
        let (mut indices, mut verdicts, mut offset) = (Vec::new(), Vec::new(), 0);
        for (member, ids) in group::members_with_checks(group) {
            let (index, published) = verdict(member, ids).unzip();
            indices.push(offset + index.unwrap_or(0));
            verdicts.push(published);
            offset += ids.len();
        }
        let (member, published) = combine_verdicts(group.combine, &verdicts)?;
        Some((indices[member], published))
    }

    fn combine_check_verdicts(&self, several: &CombinedChecks, from: Viewpoint<'_>) -> Decided {
        let verdicts = |&id| self.verdict_of(id, from);
        let verdicts: Vec<_> = several.checks.iter().map(verdicts).collect();
        combine_verdicts(several.combine, &verdicts)
    }

    fn verdict_of(&self, id: CheckId, from: Viewpoint<'_>) -> Option<Published> {
        let (local, me) = match from {
            Viewpoint::Pop(me) => (None, me),
            Viewpoint::Local(me, find_down) => (find_down(id), me),
        };
        local.or_else(|| self.records.get(id)?.published_or_refusal(me))
    }

    /// Records `verdict` as the last reported verdict of the multi-check origin `name`. Returns the
    /// previous verdict if it was different.
    pub(crate) fn replace_reported_verdict(
        &mut self,
        name: &str,
        verdict: Verdict,
    ) -> Option<Verdict> {
        let reported = self.reported_verdicts.get_mut(name)?;
        let before = std::mem::replace(reported, verdict);
        (before != verdict).then_some(before)
    }
}

/// Returns the value of all `values`, or `None` if they differ or there is none.
fn only_value<T: PartialEq>(mut values: impl Iterator<Item = T>) -> Option<T> {
    let first = values.next()?;
    values.all(|it| it == first).then_some(first)
}

/// Builds the metadata that the POP core needs about the check `spec`.
///
/// - `carried` is an earlier verdict that one of the check's origins still shows.
/// - `reference` is `true` if the check tests the POP's uplink.
/// - `able` is `true` if this agent can probe the check.
pub(crate) fn build_check_meta(
    spec: &CheckSpec,
    carried: Option<Carried>,
    reference: bool,
    able: bool,
) -> CheckMeta {
    CheckMeta {
        interval: spec.interval,
        timeout: spec.timeout,
        carried,
        network: network_id(spec.target.ip()),
        reference,
        able,
        unresolved: !spec.has_address(),
    }
}

/// Returns an identifier for the /24 (IPv4) or /48 (IPv6) network of `address`. Addresses in such a
/// network are assumed to be routed together.
fn network_id(address: IpAddr) -> u64 {
    match address.to_canonical() {
        IpAddr::V4(v4) => u64::from(v4.to_bits() >> 8),
        IpAddr::V6(v6) => (1 << 63) | u64::try_from(v6.to_bits() >> 80).unwrap_or(0),
    }
}
