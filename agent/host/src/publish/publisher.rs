//! Maps the POP's verdicts on checks to table entries for origins.
//!
//! The core produces verdicts per check, but proxies look up origins by name. Many origins may
//! share one check, and one origin may have several checks ([`CombinedVerdict`]). If an origin's
//! checks change, the origin keeps its old verdict, flagged as carried, until the new checks have
//! one. An origin with a new address keeps nothing.

mod declared;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use smallvec::SmallVec;
use watchfire_core::io::{Carried, Output, Published};
use watchfire_core::overrides::{Override, POP};
use watchfire_core::prefetch::{BATCH, prefetch};
use watchfire_table::{Entry, Flags, ProbedAddress, Storage, TableVerdict, Writer};
use watchfire_wire::{CheckId, NodeId, Unmeasured, Verdict};

use super::entries::{entry_for_check, entry_to_published, measured_verdict, unknown_entry};
use super::table_writer::TableWriter;
use crate::origins::catalogue::{Catalogue, Viewpoint};
use crate::origins::change::{OriginChange, Refusal};
use crate::origins::check_record::CheckRecord;
use crate::origins::combine::{CombinedVerdict, OriginChecks};
use crate::origins::group;
use crate::output::OriginTransition;
use crate::view::entry::{Shown, derive_entry, is_local_verdict, published_to_entry};
use crate::view::{Findings, LocalView};

/// Keeps the shared-memory verdict table in sync with the configured origins, the verdicts of their
/// checks and the active overrides.
#[derive(Debug)]
pub struct Publisher<H: Storage> {
    pub(crate) writer: TableWriter<H>,
    pub(crate) view: LocalView,
    pub(crate) catalogue: Catalogue,
    pub(super) me: NodeId,
    /// The changes of origin verdicts that no `Output::Published` reports.
    pub(crate) transitions: Vec<OriginTransition>,
    /// The names that currently inherit an override: per-address entries from their origin, and
    /// origins from their group.
    inheriting: BTreeSet<Arc<str>>,
    /// The origin groups whose verdict must be recomputed at the next heartbeat, each with the time
    /// of its last change.
    deferred: BTreeMap<Arc<str>, u64>,
    /// The servers whose checks stay with their proxy.
    unprobed: BTreeSet<Arc<str>>,
}

impl<H: Storage> Publisher<H> {
    /// Creates a publisher that writes to `table` on behalf of the member called `name`.
    pub(crate) fn new(table: Writer<H>, name: &str) -> Self {
        let me = NodeId::from_name(name);
        let mut publisher = Self {
            writer: TableWriter::new(table),
            view: LocalView::default(),
            catalogue: Catalogue::default(),
            me,
            transitions: Vec::new(),
            inheriting: BTreeSet::new(),
            deferred: BTreeMap::new(),
            unprobed: BTreeSet::new(),
        };
        publisher.writer.register_node_name(me, name);
        publisher
    }

    /// Applies `change` to the catalogue and the table. The caller must notify the core afterwards.
    pub(crate) fn apply_origin_change(&mut self, change: &OriginChange, wall_ms: u64) {
        for (id, spec) in &change.checks_added {
            self.catalogue.add_check(*id, spec);
        }
        for (id, spec) in &change.retargeted {
            self.catalogue.set_spec(*id, spec);
        }
        for (id, tenant) in &change.tenants {
            self.catalogue.set_tenant(*id, tenant);
        }
        self.catalogue.references.clone_from(&change.references);
        if let Some(pools) = &change.followed_pools {
            for name in self.catalogue.set_followed_pools(pools) {
                (self.writer).set_probed_address(&name, self.catalogue.probed_address(&name));
            }
        }
        for (id, refusal) in &change.refused {
            self.set_refusal(*id, Some(refusal.clone()), wall_ms);
        }
        for id in &change.accepted {
            self.set_refusal(*id, None, wall_ms);
        }
        let mut members = Vec::new();
        for name in &change.names_removed {
            members.extend(self.catalogue.group_members_and_entries(name));
            self.catalogue.remove_origin(name);
            self.remove_entry(name);
            self.rewrite_unprobed(name, wall_ms);
        }
        for (name, checks) in &change.names_set {
            let has_other_override = self.inherit_override(name);
            members.extend(self.catalogue.group_members_and_entries(name));
            self.set_origin_checks(name, checks, wall_ms);
            members.extend(self.catalogue.group_members_and_entries(name));
            if has_other_override {
                self.rewrite_entry(name, wall_ms);
            }
            if let Some(group) = self.catalogue.group_of(name) {
                self.deferred.insert(Arc::clone(group), wall_ms);
            }
        }
        for name in &members {
            if self.catalogue.contains_origin(name) && self.inherit_override(name) {
                self.rewrite_entry(name, wall_ms);
            }
        }
        // Writing a large group after each step of a change would take quadratic time.
        let is_due =
            |name: &Arc<str>, _: &mut u64| !change.more || !is_large_group(&self.catalogue, name);
        for (name, wall_ms) in Vec::from_iter(self.deferred.extract_if(.., is_due)) {
            self.write_combined_verdict(&name, wall_ms);
        }
        for id in &change.checks_removed {
            self.catalogue.remove_check(*id);
        }
        if change.first {
            self.writer.remove_unconfigured(|name, is_forced| {
                self.catalogue.contains_origin(name)
                    || self.catalogue.declared.remembered.contains(name)
                    || is_forced && self.unprobed.contains(name)
            });
        }
    }

    /// Removes the entry `name`, which has no check, and any override that it inherits.
    pub(crate) fn remove_entry(&mut self, name: &Arc<str>) {
        self.writer.remove_origin(name);
        if self.inheriting.remove(name) {
            self.writer.overrides.set_override(name, None);
        }
    }

    /// Loads the table entries that `outputs` are about to update into the CPU cache; see
    /// [`prefetch`].
    pub(crate) fn prefetch_entries<'a>(&self, outputs: impl Iterator<Item = &'a Output>) {
        let names = outputs.filter_map(|output| match output {
            Output::Publish { check, .. } => self.catalogue.single_check_origins_of(*check).first(),
            _ => None,
        });
        let names: SmallVec<_, BATCH> = names.collect();
        prefetch(&names, |name| name.bytes().next());
        prefetch(&names, |name| {
            self.writer.table.get(name.as_bytes()).is_some()
        });
    }

    /// Records `published` as the POP's verdict on the check `id`, and updates the entries of the
    /// origins that use the check.
    pub(crate) fn publish_verdict(
        &mut self,
        id: CheckId,
        published: Option<Published>,
        wall_ms: u64,
    ) {
        let me = self.me;
        let Some(record) = self.catalogue.check_record_mut(id) else {
            return;
        };
        if !record.refusal().is_none_or(Refusal::accepts_peer_verdicts) {
            return;
        }
        let before = std::mem::replace(&mut record.published, published);
        // `Output::Published` shows a transition only if the check has a verdict before or after.
        let has_verdict =
            |it: Option<Published>| it.is_some_and(|it| it.verdict != Verdict::Unknown);
        let is_observed = has_verdict(published) || (published.is_some() && has_verdict(before));
        // While the check is measured but undecided, keep any verdict that the table has from a
        // previous definition or a previous run.
        let undecided = published.is_some_and(|published| published.is_undecided());
        let entry = entry_for_check(me, record, wall_ms);
        let is_combined = !record.multi_check_origins().is_empty();
        for name in SmallVec::<_, 2>::from(record.single_check_origins()) {
            if undecided && self.writer.has_measured_verdict(&name) {
                self.write_marks(&name);
                continue;
            }
            if !is_observed {
                self.transitions
                    .extend(detect_transition(&self.writer, &name, id, entry));
            }
            self.write_entry(&name, entry);
        }
        if is_combined {
            self.write_combinations_of(id, wall_ms);
        }
    }

    fn list_single_check_origins(&self, id: CheckId) -> SmallVec<Arc<str>, 2> {
        self.catalogue.single_check_origins_of(id).into()
    }

    /// Writes the verdicts of the origins that combine the check `id` with others. For a large origin
    /// group, the write is deferred to the next heartbeat, because recomputing the verdict after each
    /// origin's change would take quadratic time.
    fn write_combinations_of(&mut self, id: CheckId, wall_ms: u64) {
        let record = self.catalogue.check_record(id);
        for name in record.map_or(Vec::new(), |record| record.multi_check_origins().to_vec()) {
            if is_large_group(&self.catalogue, &name) {
                self.deferred.insert(name, wall_ms);
            } else {
                self.write_combined_verdict(&name, wall_ms);
            }
        }
    }

    /// Writes the table's heartbeat, and the updates that waited for it.
    pub(crate) fn write_heartbeat(&mut self, now_ns: u64) {
        while let Some((name, wall_ms)) = self.deferred.pop_first() {
            self.write_combined_verdict(&name, wall_ms);
        }
        if self.writer.write_heartbeat(now_ns) {
            for name in self.catalogue.origin_names() {
                (self.writer).set_probed_address(name, self.catalogue.probed_address(name));
            }
        }
    }

    /// Returns whether `published` only reports a late probe of the check `id`, while the table has a verdict
    /// from a previous run or definition. A delay is no evidence about the origin, so that verdict stays.
    pub(crate) fn outlasts_delay(&self, id: CheckId, published: Published) -> bool {
        let is_carried = |name: &Arc<str>| {
            let entry = self.writer.table.get(name.as_bytes());
            self.writer.carried_entry(name).is_some()
                || entry.is_some_and(|it| it.is_down_while_draining())
        };
        published.verdict == Verdict::Unknown
            && published.reason == Unmeasured::Late.cause()
            && self.catalogue.check_record(id).is_some_and(|record| {
                record.published.is_none_or(|it| it.is_undecided())
                    && self.catalogue.origins_using_check(id).any(is_carried)
            })
    }

    /// Returns the verdict to keep in the table while no member has an address for the check `id`.
    ///
    /// Down is kept, because Unknown would send requests to an origin that was last seen failing.
    /// Up is kept only if the resolver has failed, because a resolver failure is no evidence about
    /// the origin.
    pub(crate) fn retained_verdict(&self, id: CheckId) -> Option<Published> {
        let record = self.catalogue.check_record(id)?;
        let refusal = record.refusal().filter(|it| it.lacks_address())?;
        let carried = || {
            let name = record.single_check_origins().first()?;
            let entry = self.writer.entry_with_verdict(name)?;
            Some(entry_to_published(entry, entry.owner.unwrap_or(self.me)))
        };
        match record.published {
            Some(last) if last.verdict == Verdict::Up => {
                let reason = refusal.reason.cause();
                (refusal.reason == Unmeasured::NameUnresolved)
                    .then_some(Published { reason, ..last })
            }
            last => last
                .or_else(carried)
                .filter(|it| it.verdict == Verdict::Down),
        }
    }

    /// Sets the override of the origin `name` to `record`, or clears it, and rewrites the affected
    /// entries. If `name` is [`POP`], starts or ends the freeze instead.
    pub(crate) fn apply_override(
        &mut self,
        name: &Arc<str>,
        record: Option<Arc<Override>>,
        wall_ms: u64,
    ) {
        if &**name != POP {
            self.inheriting.remove(name);
            self.writer.overrides.set_override(name, record);
            let mut children = self.catalogue.group_members_and_entries(name);
            children.extend(self.catalogue.address_entries_of(name).cloned());
            children.extend(self.catalogue.declared.list_children(name));
            self.inherit_override(name);
            for name in children.iter().chain([name]) {
                self.inherit_override(name);
                self.rewrite_entry(name, wall_ms);
            }
            return;
        }
        self.writer.set_freeze(record);
        let names: Vec<_> = self.catalogue.origin_names().cloned().collect();
        for name in names {
            self.rewrite_entry(&name, wall_ms);
        }
    }

    /// Applies the override of the group or origin that contains `name`, unless `name` has an
    /// override of its own. Returns `true` if `name` inherits an override, or did before.
    fn inherit_override(&mut self, name: &Arc<str>) -> bool {
        let forced = &self.writer.overrides.forced;
        let inherited_before = self.inheriting.remove(name);
        let origin = self.catalogue.override_parent_of(name);
        let inherited = origin.and_then(|origin| forced.get(origin)).cloned();
        if !inherited_before && (inherited.is_none() || forced.contains_key(name)) {
            return false;
        }
        if inherited.is_some() {
            self.inheriting.insert(Arc::clone(name));
        }
        self.writer.overrides.set_override(name, inherited);
        true
    }

    /// Returns whether the table entry `name` shows an override that it inherits from its group or,
    /// for a per-address entry, from its origin.
    #[must_use]
    pub fn inherits_override(&self, name: &str) -> bool {
        self.inheriting.contains(name)
    }

    /// Records that the core has delivered all active overrides, and rewrites the entries that were
    /// held back until then.
    pub(crate) fn mark_overrides_loaded(&mut self, wall_ms: u64) {
        self.writer.overrides.is_loaded = true;
        let masked = Vec::from_iter(self.writer.overrides.masked.keys().cloned());
        for name in masked.into_iter().chain(self.unprobed.clone()) {
            self.rewrite_entry(&name, wall_ms);
        }
    }

    /// Returns the entry that the origin `name` carries over from a previous run or check
    /// definition, while its current checks have no verdict.
    #[must_use]
    pub fn carried_entry(&self, name: &str) -> Option<Entry> {
        self.writer.carried_entry(name)
    }

    /// Returns the number of table writes that have failed.
    #[must_use]
    pub const fn failed_write_count(&self) -> u64 {
        self.writer.failed
    }

    /// Returns the combined verdict of the checks of the origin `name`, or `None` unless the origin
    /// has several checks.
    #[must_use]
    pub fn combined_verdict(&self, name: &str) -> Option<CombinedVerdict> {
        let several = self.catalogue.checks_of(name)?.several()?;
        let from = Viewpoint::Pop(self.me);
        Some(match self.catalogue.combined_verdict(name, several, from) {
            Some((index, published)) => CombinedVerdict::Decided(index, published),
            None => CombinedVerdict::Pending,
        })
    }

    /// Writes the combined verdict of the multi-check origin `name` to the table, and queues a
    /// transition if the verdict changed.
    fn write_combined_verdict(&mut self, name: &Arc<str>, wall_ms: u64) {
        let Some(OriginChecks::Several(several)) = self.catalogue.checks_of(name).cloned() else {
            return;
        };
        let from = Viewpoint::Pop(self.me);
        let Some((index, published)) = self.catalogue.combined_verdict(name, &several, from) else {
            let not_yet = unknown_entry(self.me, Unmeasured::NotYet, wall_ms);
            let retained = self.writer.entry_with_verdict(name);
            return self.write_entry(name, retained.unwrap_or(not_yet));
        };
        self.write_entry(name, published_to_entry(published, false));
        let verdict = published.verdict;
        if let Some(from) = self.catalogue.replace_reported_verdict(name, verdict) {
            self.transitions.push(OriginTransition {
                origin: Arc::clone(name),
                check: several.checks[index],
                from,
                verdict: published,
            });
        }
    }

    fn set_origin_checks(&mut self, name: &Arc<str>, checks: &OriginChecks, wall_ms: u64) {
        let before = self.catalogue.checks_of(name).cloned();
        if before.as_ref() == Some(checks) {
            return;
        }
        let is_new = before.is_none() && !self.writer.has_measured_verdict(name);
        // The current verdict stays, flagged as carried, until the new checks have a verdict. The
        // same applies to an entry that the table has from before a restart.
        let decided = |it: &CheckRecord| it.published.filter(|published| !published.is_undecided());
        let carried = match before {
            Some(OriginChecks::One(id)) => {
                let published = self.catalogue.check_record(id).and_then(decided);
                published.map(|published| published_to_entry(published, true))
            }
            _ => None,
        };
        let carried = carried.or_else(|| self.writer.entry_to_carry(name));
        self.catalogue.set_origin_checks(name, checks);
        let address = self.catalogue.probed_address(name);
        let has_moved = carried.is_some() && self.has_moved(name, before.as_ref(), address);
        if has_moved {
            // The old verdict must not apply to the new address before it is replaced.
            self.writer.table.set_current(name.as_bytes(), false);
        }
        let carried = carried.filter(|_| !has_moved);
        self.writer.set_probed_address(name, address);
        let record = match checks {
            OriginChecks::One(id) => self.catalogue.check_record(*id),
            OriginChecks::Several(_) => None,
        };
        let waits = |it: &CheckRecord| {
            decided(it).is_none() && it.refusal().is_none_or(is_awaiting_address)
        };
        let stays_down = |entry: &Entry, it: &CheckRecord| {
            let lacks_address = it.refusal().is_some_and(Refusal::lacks_address);
            entry.verdict == TableVerdict::Down && it.published.is_none() && lacks_address
        };
        let carried =
            carried.filter(|entry| record.is_none_or(|it| waits(it) || stays_down(entry, it)));
        let known = record.and_then(|it| it.published);
        let entry = carried.unwrap_or_else(|| match record {
            Some(record) => entry_for_check(self.me, record, wall_ms),
            None => unknown_entry(self.me, Unmeasured::NotYet, wall_ms),
        });
        if let (false, OriginChecks::One(check)) = (is_new, checks) {
            self.transitions
                .extend(detect_transition(&self.writer, name, *check, entry));
        }
        self.write_entry(name, entry);
        // If a new origin shares a check that already has a verdict, the core publishes nothing, so
        // the origin's first transition is queued here.
        let known = known.filter(|published| is_new && published.verdict != Verdict::Unknown);
        if let (Some(published), OriginChecks::One(check)) = (known, checks) {
            self.transitions.push(OriginTransition {
                origin: Arc::clone(name),
                check: *check,
                from: Verdict::Unknown,
                verdict: published,
            });
        }
        if matches!(checks, OriginChecks::Several(_)) {
            // Start from the verdict in the entry, so that it is not reported as a transition.
            let verdict = measured_verdict(entry.verdict);
            self.catalogue.replace_reported_verdict(name, verdict);
            self.write_combined_verdict(name, wall_ms);
        }
    }

    /// Returns whether the origin `name`, which now probes `address`, has left the address of its
    /// table entry. `before` has its previous checks, unless the entry is from an earlier run.
    fn has_moved(&self, name: &str, before: Option<&OriginChecks>, address: ProbedAddress) -> bool {
        let (catalogue, table) = (&self.catalogue, &self.writer.table);
        let has_name = |id: &CheckId| {
            catalogue
                .check_settings(*id)
                .is_some_and(|it| it.name.is_some())
        };
        let old = before.map_or(&[][..], OriginChecks::ids);
        let new = catalogue.check_ids_of(name);
        // The table does not record host names.
        if before.is_none() || !old.iter().chain(new).any(has_name) {
            return table.has_other_address(name.as_bytes(), address);
        }
        let authority = |id: &CheckId| Some(catalogue.unpack_spec(*id)?.authority());
        let known = Vec::from_iter(old.iter().filter_map(authority));
        let mut authorities = new.iter().filter_map(authority);
        !(old.iter().chain(new)).any(|id| catalogue.awaits_expansion(*id))
            && !authorities.any(|it| known.contains(&it))
    }

    /// Sets or clears the reason why this agent does not probe the check `id`. If
    /// `Refusal::accepts_peer_verdicts` is `true`, the caller must then publish the POP's verdict
    /// on the check.
    fn set_refusal(&mut self, id: CheckId, refusal: Option<Refusal>, wall_ms: u64) {
        let Some(record) = self.catalogue.check_record_mut(id) else {
            return;
        };
        record.set_refusal(refusal, wall_ms);
        if record.refusal().is_some_and(Refusal::accepts_peer_verdicts) {
            return;
        }
        record.published = None;
        let waits = record.refusal().is_none_or(is_awaiting_address);
        let entry = entry_for_check(self.me, record, wall_ms);
        for name in self.list_single_check_origins(id) {
            let carried = self.writer.entry_to_carry(&name).filter(|_| waits);
            let entry = carried.unwrap_or(entry);
            self.transitions
                .extend(detect_transition(&self.writer, &name, id, entry));
            self.write_entry(&name, entry);
        }
        self.write_combinations_of(id, wall_ms);
    }

    /// Returns the oldest verdict from before a reload or restart that an origin of the check `id`
    /// still has in the table.
    pub(crate) fn oldest_carried_verdict(&self, id: CheckId) -> Option<Carried> {
        let entries = self.list_entries_with_verdict(id);
        let oldest = entries.min_by_key(|entry| entry.since_ms)?;
        Some(Carried {
            verdict: measured_verdict(oldest.verdict),
            since_ms: oldest.since_ms,
        })
    }

    /// Returns the local verdict that the agent's previous run has left for the check `id`. An origin with
    /// several checks does not show which has failed, so an origin with only this check can refute it.
    pub(crate) fn carried_local_verdict(&self, id: CheckId) -> Option<Entry> {
        let is_local = |entry: &Entry| {
            entry.flags.contains(Flags::CARRIED) && is_local_verdict(entry, self.me)
        };
        let local = self.list_entries_with_verdict(id).find(is_local)?;
        let names = self.catalogue.single_check_origins_of(id).iter();
        let mut entries = names.filter_map(|name| self.writer.entry_with_verdict(name));
        entries.all(|entry| is_local(&entry)).then_some(local)
    }

    /// Returns the Up and Down entries of the origins that use the check `id`.
    fn list_entries_with_verdict(&self, id: CheckId) -> impl Iterator<Item = Entry> {
        // The combined verdict of all addresses does not apply to a single address.
        let is_own = |name: &&Arc<str>| {
            let group = self.catalogue.group_checks(name);
            self.catalogue.templates_of(name).is_none()
                && group.is_none_or(|group| group.checks.len() == 1)
        };
        let names = self.catalogue.origins_using_check(id).filter(is_own);
        names.filter_map(|name| self.writer.entry_with_verdict(name))
    }

    /// Rewrites the table entry of the origin `name`, after a change of its override or of the
    /// freeze.
    fn rewrite_entry(&mut self, name: &Arc<str>, wall_ms: u64) {
        if self.catalogue.declared.remembered.contains(name) {
            self.write_remembered(name, wall_ms);
        } else if self.catalogue.contains_origin(name) {
            let not_yet = || unknown_entry(self.me, Unmeasured::NotYet, wall_ms);
            let measured = self.writer.measured_entry(name).unwrap_or_else(not_yet);
            self.write_entry(name, measured);
        } else {
            self.rewrite_unprobed(name, wall_ms);
        }
    }
}

fn is_large_group(catalogue: &Catalogue, name: &str) -> bool {
    (catalogue.group_checks(name)).is_some_and(|it| it.checks.len() > group::IMMEDIATE_CHECKS)
}

/// Returns whether `refusal` lasts only until the check's address is known. The previous verdict
/// stays in the table until then.
fn is_awaiting_address(refusal: &Refusal) -> bool {
    refusal.reason == Unmeasured::NotYet
}

/// Returns the verdict transition that writing `entry` would cause for the origin `name`. Returns
/// `None` if the verdict is unchanged or was Unknown.
fn detect_transition<H: Storage>(
    writer: &TableWriter<H>,
    name: &Arc<str>,
    check: CheckId,
    entry: Entry,
) -> Option<OriginTransition> {
    let before = writer.measured_entry(name)?;
    let from = measured_verdict(before.verdict);
    let is_measured = entry.reason.reason().is_some();
    // If `entry` is not a measurement, the previous owner delivers the event for the whole POP.
    let owner = if is_measured {
        entry.owner
    } else {
        before.owner
    };
    (from != Verdict::Unknown && before.verdict != entry.verdict).then_some(OriginTransition {
        origin: Arc::clone(name),
        check,
        from,
        verdict: entry_to_published(entry, owner?),
    })
}

/// Applies this server's view to every entry that the publisher writes.
impl<H: Storage> Publisher<H> {
    /// Writes the origin `name`, for which the POP has the entry `shared`.
    fn write_entry(&mut self, name: &Arc<str>, shared: Entry) {
        let shown = self.derive_entry(name, shared);
        self.writer.write_shown(name, shared, &shown);
    }

    /// Applies `change` to the findings about the check `id`, and updates the entries of its origins.
    /// Returns whether the findings have changed.
    pub(crate) fn update_findings(
        &mut self,
        id: CheckId,
        wall_ms: u64,
        change: impl FnOnce(&mut Findings),
    ) -> bool {
        let before = self.view.findings(id);
        let mut after = before;
        change(&mut after);
        if after == before {
            return false;
        }
        self.view.set_findings(id, after);
        let changes_entry =
            (after.verdict, after.is_adopted) != (before.verdict, before.is_adopted);
        for name in self.list_single_check_origins(id) {
            match self.writer.measured_entry(&name) {
                Some(shared) if changes_entry => self.write_entry(&name, shared),
                _ => self.write_marks(&name),
            }
        }
        self.write_combinations_of(id, wall_ms);
        true
    }

    /// Replaces a `set` of origins in the view, and updates the marks of those that enter or leave it.
    pub(crate) fn replace_origins(
        &mut self,
        set: fn(&mut LocalView) -> &mut BTreeSet<Arc<str>>,
        origins: BTreeSet<Arc<str>>,
    ) {
        let before = std::mem::replace(set(&mut self.view), origins);
        let changed = before.symmetric_difference(set(&mut self.view));
        let entries =
            changed.flat_map(|name| self.catalogue.address_entries_of(name).chain([name]));
        for name in Vec::from_iter(entries.cloned()) {
            self.write_marks(&name);
        }
    }

    /// Returns whether the origin `name` has an avoided check, without which it would not be Up.
    #[must_use]
    pub fn is_avoided(&self, name: &str) -> bool {
        // The shared entry has no influence on avoidance.
        self.derive_entry(name, Entry::default()).is_avoided
    }

    /// Returns the name, the local entry and the POP's entry of each origin that is Down or degraded
    /// on this server alone.
    pub fn local_entries(&self) -> impl Iterator<Item = (&Arc<str>, Entry, Entry)> {
        let entries = self.writer.local.iter();
        entries.map(|(name, (local, shared))| (name, *local, *shared))
    }

    fn write_marks(&mut self, name: &str) {
        if let Some(shared) = self.writer.measured_entry(name) {
            let shown = self.derive_entry(name, shared);
            self.writer.write_marks(name, &shown);
        }
    }

    fn derive_entry(&self, name: &str, shared: Entry) -> Shown {
        let mut shown = derive_entry(name, shared, &self.catalogue, &self.view, self.me);
        // While nothing is in doubt, every entry stays current.
        if !self.view.has_outdated_entries() && self.writer.table.are_all_current() {
            shown.is_current = None;
        }
        shown
    }
}

/// Applies overrides to the servers whose checks stay with their proxy.
///
/// Such a server has no origin. It has a table entry only while it has an override, because a permanent
/// entry would hide an origin that is named after the server's address.
impl<H: Storage> Publisher<H> {
    /// Replaces the `names` of the servers whose checks stay with their proxy.
    pub(crate) fn set_unprobed(&mut self, names: BTreeSet<Arc<str>>, wall_ms: u64) {
        let before = std::mem::replace(&mut self.unprobed, names);
        for name in before.difference(&self.unprobed) {
            if !self.catalogue.contains_origin(name) {
                self.writer.remove_origin(name);
            }
        }
        for name in Vec::from_iter(self.unprobed.difference(&before).cloned()) {
            self.rewrite_unprobed(&name, wall_ms);
        }
    }

    /// Returns whether an override of `name` has an effect on this server.
    #[must_use]
    pub fn accepts_override(&self, name: &str) -> bool {
        self.catalogue.contains_origin(name)
            || self.unprobed.contains(name)
            || self.catalogue.declared.contains_pool(name)
    }

    /// Returns the names for which [`accepts_override`](Self::accepts_override) holds.
    pub fn list_overridable(&self) -> impl Iterator<Item = &Arc<str>> {
        let unprobed = self.unprobed.iter();
        let without_origin = unprobed.filter(|name| !self.catalogue.contains_origin(name));
        self.catalogue.origin_names().chain(without_origin)
    }

    /// Writes or removes the entry of `name`, if that is such a server.
    fn rewrite_unprobed(&mut self, name: &Arc<str>, wall_ms: u64) {
        // Until the overrides are loaded, only the entry from the agent's previous run shows one.
        if !self.unprobed.contains(name)
            || self.catalogue.contains_origin(name)
            || !self.writer.overrides.is_loaded
        {
            return;
        }
        if self.writer.overrides.forced.contains_key(name) {
            let unknown = unknown_entry(self.me, Unmeasured::Nobody, wall_ms);
            self.writer.write_measured_entry(name, unknown);
        } else {
            self.writer.remove_origin(name);
        }
    }
}
