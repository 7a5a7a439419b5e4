//! What is configured: the names that the proxy asks for, and the checks behind
//! them. One check may stand behind many names.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use watchfire_core::compact::Interner;
use watchfire_core::io::{Carried, CheckMeta, Published};
use watchfire_probe_core::check::{CheckPacker, CheckSpec, PackedCheck};
use watchfire_wire::{CheckId, NodeId, Verdict};

use super::change::{OriginChange, Refusal};
use super::combine::{OriginChecks, Several, Together, together};
use super::expansion::Expansion;
use super::group;
use super::records::Records;
use super::watched::Watched;

/// The names and the checks behind them.
#[derive(Debug, Default)]
pub struct Catalogue {
    records: Records,
    packer: CheckPacker,
    tenants: Interner<Arc<str>>,
    /// Names with several checks, and the verdict that was last told of each.
    joint: BTreeMap<Arc<str>, Verdict>,
    references: BTreeSet<CheckId>,
    expansion: Expansion,
    /// The [`group`] of each member.
    groups: BTreeMap<Arc<str>, Arc<str>>,
}

// Released programs may share a catalogue between threads.
const _: fn(&Catalogue) -> &(dyn Send + Sync) = |catalogue| catalogue;

impl Catalogue {
    /// The checks behind an origin's name.
    #[must_use]
    pub fn checks_of(&self, name: &str) -> Option<&OriginChecks> {
        self.records.checks_of(name)
    }

    /// Returns the definition of a check, and keeps it in memory in unpacked form.
    #[must_use]
    #[deprecated(note = "use `unpack`, which does not increase the catalogue's memory")]
    pub fn spec(&self, id: CheckId) -> Option<&Arc<CheckSpec>> {
        self.records.get(id).map(Watched::cached_spec)
    }

    /// Returns the definition of a check. The result is usually a new allocation.
    #[must_use]
    pub fn unpack(&self, id: CheckId) -> Option<Arc<CheckSpec>> {
        Some(self.records.get(id)?.spec().unpack())
    }

    /// Returns the [settings](PackedCheck::template) of a check, without unpacking it.
    pub(crate) fn settings(&self, id: CheckId) -> Option<&CheckSpec> {
        Some(self.records.get(id)?.spec().template())
    }

    /// The names whose only check this is.
    #[must_use]
    pub fn names_of(&self, id: CheckId) -> &[Arc<str>] {
        self.records.get(id).map_or(&[], Watched::names)
    }

    /// All names that look at a check, those that have others too among them.
    pub fn all_names_of(&self, id: CheckId) -> impl Iterator<Item = &Arc<str>> {
        let watched = self.records.get(id).into_iter();
        watched.flat_map(|watched| watched.names().iter().chain(watched.joint()))
    }

    /// Why this agent does not take part in a check that some origin names.
    #[must_use]
    pub fn refusal(&self, id: CheckId) -> Option<&Refusal> {
        self.records.get(id)?.refused()
    }

    /// Returns what the table shows of a check. Unlike the core's state, that includes a verdict
    /// that is retained because the check's name has no address.
    #[must_use]
    pub fn published(&self, id: CheckId) -> Option<Published> {
        self.records.get(id)?.published
    }

    /// Whose a check is, by name, if that is known.
    #[must_use]
    pub fn tenant(&self, id: CheckId) -> Option<&Arc<str>> {
        self.records.get(id)?.tenant.as_deref()
    }

    /// How many checks it does not take part in.
    #[must_use]
    pub fn refused(&self) -> usize {
        let watched = self.records.iter();
        watched
            .filter(|watched| watched.refused().is_some())
            .count()
    }

    /// The names of references. One that is an origin's check, too, is not among them.
    pub fn references(&self) -> impl Iterator<Item = &Arc<str>> {
        let ids = self.references.iter();
        ids.filter_map(|id| match self.names_of(*id) {
            [name] => Some(name),
            _ => None,
        })
    }

    /// How many names there are.
    #[must_use]
    pub fn names(&self) -> usize {
        self.records.name_count()
    }

    /// All names, in no order.
    pub fn all_names(&self) -> impl Iterator<Item = &Arc<str>> {
        self.records.names()
    }

    /// How many checks there are.
    #[must_use]
    pub fn checks(&self) -> usize {
        self.records
            .check_count()
            .saturating_sub(self.expansion.templates())
    }

    /// Returns the templates of `origin`, or `None` if it does not use `addresses = "each"`.
    #[must_use]
    pub fn templates_of(&self, origin: &str) -> Option<&OriginChecks> {
        self.expansion.templates_of(origin)
    }

    /// Returns the names of the address entries of `origin`.
    pub fn entries_of(&self, origin: &str) -> impl Iterator<Item = &Arc<str>> {
        let entries = self.expansion.entries_of(origin).iter();
        entries.map(|(name, _)| name)
    }

    /// Returns the origin that `name` is an address entry of.
    #[must_use]
    pub fn origin_of(&self, name: &str) -> Option<&Arc<str>> {
        self.expansion.origin_of(name)
    }

    /// Returns the origin whose override `name` inherits: the origin of an address entry, or the
    /// [`group`] of a member.
    #[must_use]
    pub fn parent_of(&self, name: &str) -> Option<&Arc<str>> {
        self.origin_of(name).or_else(|| self.group_of(name))
    }

    /// Returns the group that `name` is a member of.
    pub(crate) fn group_of(&self, name: &str) -> Option<&Arc<str>> {
        self.groups.get(name)
    }

    /// Returns the checks of `name` if it is a group.
    pub(crate) fn group(&self, name: &str) -> Option<&Several> {
        group::as_group(name, self.checks_of(name)?)
    }

    /// Returns the members of the group `name`, each followed by its address entries.
    pub(crate) fn members_and_entries(&self, name: &str) -> Vec<Arc<str>> {
        let members = self.group(name).into_iter().flat_map(group::members);
        let names = members.flat_map(|(it, _)| std::iter::once(it).chain(self.entries_of(it)));
        names.cloned().collect()
    }

    /// Returns `change` with its templates expanded, or `None` if it needs no rewriting. The caller
    /// must apply the result next.
    pub(crate) fn expand(&mut self, change: &OriginChange) -> Option<OriginChange> {
        let mut expansion = std::mem::take(&mut self.expansion);
        let expanded = expansion.apply(change, self);
        self.expansion = expansion;
        expanded
    }

    /// All checks and their definitions, in no order.
    pub(crate) fn all_checks(&self) -> impl Iterator<Item = (CheckId, Arc<CheckSpec>)> + '_ {
        let all = self.records.iter_by_hash();
        all.map(|watched| (watched.id(), watched.spec().unpack()))
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.checks_of(name).is_some()
    }

    pub(crate) fn watched(&self, id: CheckId) -> Option<&Watched> {
        self.records.get(id)
    }

    pub(crate) fn watched_mut(&mut self, id: CheckId) -> Option<&mut Watched> {
        self.records.get_mut(id)
    }

    pub(crate) fn all_watched(&self) -> impl Iterator<Item = &Watched> {
        self.records.iter()
    }

    pub(crate) fn add_check(&mut self, id: CheckId, spec: &Arc<CheckSpec>) {
        if self.records.get(id).is_none() {
            let spec = self.pack(spec);
            self.records.insert(Watched::new(id, spec));
        }
    }

    pub(crate) fn set_spec(&mut self, id: CheckId, spec: &Arc<CheckSpec>) {
        let spec = self.pack(spec);
        if let Some(watched) = self.records.get_mut(id) {
            watched.set_spec(spec);
        }
    }

    fn pack(&mut self, spec: &Arc<CheckSpec>) -> PackedCheck {
        match spec.name {
            // The DNS cache needs the unpacked check, so packing it would only add a copy.
            Some(_) => Arc::clone(spec).into(),
            None => self.packer.pack(spec),
        }
    }

    pub(crate) fn set_tenant(&mut self, id: CheckId, tenant: &Arc<str>) {
        if let Some(watched) = self.records.get_mut(id) {
            watched.tenant = Some(self.tenants.intern(Arc::clone(tenant)));
        }
    }

    pub(crate) fn set_references(&mut self, references: &BTreeSet<CheckId>) {
        self.references.clone_from(references);
    }

    pub(crate) fn remove_check(&mut self, id: CheckId) {
        self.records.remove(id);
    }

    pub(crate) fn remove_name(&mut self, name: &Arc<str>) {
        self.joint.remove(name);
        self.unlink(name);
    }

    /// Detaches `name` from its checks and from its members.
    fn unlink(&mut self, name: &Arc<str>) {
        let checks = self.records.checks_of(name);
        let group = checks.and_then(|checks| group::as_group(name, checks));
        for (member, _) in group.into_iter().flat_map(group::members) {
            self.groups.remove(member);
        }
        self.records.remove_name(name);
    }

    /// A name looks at these checks from now on.
    pub(crate) fn set_name(&mut self, name: &Arc<str>, checks: &OriginChecks) {
        match self.checks_of(name) {
            Some(before) if before == checks => return,
            Some(_) => self.unlink(name),
            None => {}
        }
        let group = group::as_group(name, checks);
        for (member, _) in group.into_iter().flat_map(group::members) {
            self.groups.insert(Arc::clone(member), Arc::clone(name));
        }
        self.records.insert_name(name, checks);
        match checks {
            OriginChecks::One(_) => drop(self.joint.remove(name)),
            OriginChecks::Several(_) => {
                self.joint.entry(Arc::clone(name)).or_default();
            }
        }
    }

    /// Names with several checks, and those.
    pub(crate) fn all_joint(&self) -> impl Iterator<Item = (&Arc<str>, &Several)> {
        let names = self.joint.keys();
        names.filter_map(|name| match self.records.checks_of(name)? {
            OriginChecks::Several(several) => Some((name, &**several)),
            OriginChecks::One(_) => None,
        })
    }

    /// What several checks say together; where this agent takes no part in one, `me` does.
    pub(crate) fn together(&self, name: &str, several: &Several, me: NodeId) -> Together {
        if group::is_group(name, several) {
            return self.combine_members(several, me);
        }
        let entries = self.expansion.entries_of(name);
        let Some((_, OriginChecks::Several(first))) = entries.first() else {
            return self.combine(several, me);
        };
        // Each address combines its own checks first. `several` lists them address by address.
        let of_entries = entries.iter().map(|(_, checks)| match checks {
            OriginChecks::Several(checks) => match self.combine(checks, me) {
                Together::Is(index, what) => (index, Some(what)),
                Together::NotYet => (0, None),
            },
            OriginChecks::One(_) => (0, None),
        });
        let (indices, held): (Vec<_>, Vec<_>) = of_entries.unzip();
        match together(several.combine, &held) {
            Together::Is(entry, what) => {
                Together::Is(entry * first.checks.len() + indices[entry], what)
            }
            Together::NotYet => Together::NotYet,
        }
    }

    /// Combines the verdicts of the members of `group`. Each member combines its own checks first.
    fn combine_members(&self, group: &Several, me: NodeId) -> Together {
        let verdict = |member: &str, ids: &[CheckId]| {
            if let [id] = ids {
                return Some((0, self.records.get(*id)?.held(me)?));
            }
            // During a reload, a member and its group can change in different steps.
            match self.checks_of(member).filter(|it| it.ids() == ids)? {
                OriginChecks::Several(checks) => match self.together(member, checks, me) {
                    Together::Is(index, what) => Some((index, what)),
                    Together::NotYet => None,
                },
                OriginChecks::One(_) => None,
            }
        };
        let (mut indices, mut held, mut offset) = (Vec::new(), Vec::new(), 0);
        for (member, ids) in group::members(group) {
            let (index, what) = verdict(member, ids).unzip();
            indices.push(offset + index.unwrap_or(0));
            held.push(what);
            offset += ids.len();
        }
        match together(group.combine, &held) {
            Together::Is(member, what) => Together::Is(indices[member], what),
            Together::NotYet => Together::NotYet,
        }
    }

    fn combine(&self, several: &Several, me: NodeId) -> Together {
        let held = |&id| self.records.get(id)?.held(me);
        let held: Vec<_> = several.checks.iter().map(held).collect();
        together(several.combine, &held)
    }

    /// The verdict of a name with several checks is told. Gives the one that was told
    /// before, if it was another.
    pub(crate) fn tell(&mut self, name: &str, verdict: Verdict) -> Option<Verdict> {
        let told = self.joint.get_mut(name)?;
        let before = std::mem::replace(told, verdict);
        (before != verdict).then_some(before)
    }
}

/// What the core needs to know of a check. `carried`: what an origin of it shows
/// from before. `reference`: it says whether the POP reaches the
/// world.
pub(crate) fn meta(
    spec: &CheckSpec,
    carried: Option<Carried>,
    reference: bool,
    able: bool,
) -> CheckMeta {
    CheckMeta {
        interval: spec.interval,
        timeout: spec.timeout,
        carried,
        network: network_of(spec.target.ip()),
        reference,
        able,
        unresolved: !spec.has_address(),
    }
}

/// A number for the network that an address lies in: what is routed together, a
/// /24 or a /48.
fn network_of(address: IpAddr) -> u64 {
    match address.to_canonical() {
        IpAddr::V4(v4) => u64::from(v4.to_bits() >> 8),
        IpAddr::V6(v6) => (1 << 63) | u64::try_from(v6.to_bits() >> 80).unwrap_or(0),
    }
}
