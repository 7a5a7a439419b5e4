//! Applies changes of the configured origins and of the declared pools, first to the table and then to the
//! POP core.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

use watchfire_core::io::{CheckMeta, Input};
use watchfire_probe_core::Tenant;
use watchfire_probe_core::policy::Denial;
use watchfire_table::Storage;
use watchfire_wire::{CheckId, Time};

use super::Host;
use crate::limits::CHANGES_PER_TURN;
use crate::origins::addresses::AnnouncedCheck;
use crate::origins::catalogue;
use crate::origins::change::OriginChange;
use crate::origins::declared::{DeclaredPool, Effects};
use crate::origins::per_address::is_template;
use crate::view::trigger_quota::TriggerQuota;

impl<H: Storage> Host<H> {
    /// Applies a change of the configured origins.
    ///
    /// A check that the address policy denies is never passed to the core. A check that this server
    /// is merely unable to probe is passed on, so that the table can show other members' verdicts
    /// for it.
    ///
    /// Returns the checks that were removed, including the per-address checks of origins with
    /// `addresses = "each"`.
    pub fn configure_origins(&mut self, now: Time, change: &OriginChange) -> Vec<CheckId> {
        if change.first {
            self.publisher.adopt_declared(now);
        }
        let catalogue = &mut self.publisher.catalogue;
        let expanded = catalogue.expand_templates(change);
        let mut change = expanded.map_or(Cow::Borrowed(change), Cow::Owned);
        let declared = match catalogue.declared.is_empty() {
            true => Effects::default(),
            false => catalogue.add_declarations(now, &[], &[], change.to_mut()),
        };
        self.apply_change(now, &change, &declared)
    }

    /// Replaces the `pools` that the local proxy has declared, whose names must differ. Returns the checks that
    /// were removed since the last change.
    pub fn declare_pools(&mut self, now: Time, pools: &[DeclaredPool]) -> Vec<CheckId> {
        let prompt = pools.iter().filter(|pool| pool.is_prompt);
        if self.node.live_member_count() > 1 {
            for pool in prompt.clone() {
                let is_probed = |check| self.node.is_probing(check);
                self.publisher.catalogue.linger(now, pool, is_probed);
            }
        }
        let mut change = self.catalogue().empty_change();
        let declared = (self.publisher.catalogue).add_declarations(now, pools, &[], &mut change);
        let servers = prompt.flat_map(|pool| &pool.servers);
        (self.node).prioritize(servers.flat_map(|server| server.checks.ids()).copied());
        let removed = self.apply_change(now, &change, &declared);
        self.node.prioritize([]);
        removed
    }

    /// Sets the `origins` that have left a polled list but keep their entries. A member that has joined since
    /// lacks them, so their checks are outside the configuration digest.
    pub fn set_departed_origins(&mut self, now: Time, origins: &BTreeSet<Arc<str>>) {
        let catalogue = &mut self.publisher.catalogue;
        let departed = catalogue.list_exclusive_checks(origins);
        let before = std::mem::replace(&mut catalogue.departed, departed);
        for &check in before.symmetric_difference(&catalogue.departed.clone()) {
            let is_unlisted = catalogue.is_unlisted(check);
            if catalogue.expansion.announced.contains_key(&check) {
                self.node.set_announced_template(now, check, !is_unlisted);
            } else {
                self.node.set_announced(now, check, is_unlisted);
            }
        }
    }

    /// Sets the quota of `tenant` for the probes that failure reports trigger, unless its origins have one.
    pub fn set_declared_trigger_quota(&mut self, tenant: Tenant, quota: Option<TriggerQuota>) {
        (self.publisher.view.admission.tenants).set_declared_quota(tenant, quota);
    }

    /// Removes the entries and the checks whose declarations have ended long enough ago.
    pub(super) fn expire_declared(&mut self, now: Time) {
        let remembered = &mut self.publisher.catalogue.declared.remembered;
        let expired = remembered.take_expired(now, CHANGES_PER_TURN);
        for name in &expired {
            self.publisher.remove_entry(name);
        }
        let mut change = self.catalogue().empty_change();
        let declared = (self.publisher.catalogue).add_declarations(now, &[], &expired, &mut change);
        if !change.is_empty() || !declared.checks.is_empty() {
            self.removed_checks = self.apply_change(now, &change, &declared);
        }
    }

    /// Applies the expanded `change`, and tells the core which checks other members may lack.
    fn apply_change(
        &mut self,
        now: Time,
        change: &OriginChange,
        declared: &Effects,
    ) -> Vec<CheckId> {
        let updates = std::mem::take(&mut self.publisher.catalogue.expansion.updates);
        let affected = || updates.keys().chain(&declared.checks).copied();
        for check in affected() {
            if self.catalogue().is_unlisted(check) {
                self.node.set_announced(now, check, true);
            }
        }
        for &check in updates.keys() {
            if self.publisher.view.findings(check).is_unroutable {
                self.set_unroutable(now, check, false);
            }
        }
        self.unlist_own_addresses(now, change);
        self.apply_expanded_change(now, change, declared);
        self.list_own_addresses(now, change);
        for check in affected() {
            if !self.catalogue().is_unlisted(check) {
                self.node.set_announced(now, check, false);
            }
        }
        for (check, state) in updates {
            if state == AnnouncedCheck::Unroutable {
                self.set_unroutable(now, check, true);
            }
        }
        // A check may have returned since it expired.
        let mut removed = std::mem::take(&mut self.removed_checks);
        removed.retain(|check| self.catalogue().check_record(*check).is_none());
        [removed, change.checks_removed.clone()].concat()
    }

    /// Applies `change`, in which checks with `addresses = "each"` have already been expanded into
    /// one check per address. The POP core never receives the unexpanded checks.
    fn apply_expanded_change(&mut self, now: Time, change: &OriginChange, declared: &Effects) {
        let wall_ms = self.wall_ms(now);
        let catalogue = self.catalogue();
        let is_in_core = |id: &CheckId| catalogue.belongs_in_core(*id);
        let refused = change.refused.iter().map(|(id, _)| id);
        let leaving = change.checks_removed.iter().chain(refused);
        // A check that is no longer refused is removed and added again, to reset its state.
        let leaving = leaving.chain(&change.accepted);
        let remove: Vec<_> = leaving.filter(|id| is_in_core(id)).copied().collect();
        // An adopted verdict may predate the first address of its host name.
        let view = &self.publisher.view;
        let moved = change.retargeted.iter().map(|(id, _)| *id);
        let moved = moved.filter(|id| view.local_check(*id).is_some_and(|local| !local.is_adopted));
        for check in Vec::from_iter(remove.iter().copied().chain(moved)) {
            self.cancel_local_check(now, check);
        }
        self.publisher.prepare_declared(now, declared, wall_ms);
        self.publisher.apply_origin_change(change, wall_ms);
        self.publisher.finish_declared(declared);
        self.publisher.view.forget_verification(&remove);
        self.update_name_tracking(now, change);
        let added = change.checks_added.iter().map(|(id, _)| id);
        let add: Vec<_> = added
            .chain(&change.accepted)
            .chain(change.refused.iter().map(|(id, _)| id))
            .chain(change.retargeted.iter().filter_map(|(id, spec)| {
                // The core needs to know whether there is an address, but not which.
                let meta = self.node.check_meta(*id)?;
                (meta.unresolved == spec.has_address()).then_some(id)
            }))
            .filter(|id| self.catalogue().belongs_in_core(**id))
            .filter_map(|id| {
                let spec = &self.catalogue().unpack_spec(*id)?;
                let able = self.catalogue().refusal(*id).is_none();
                let carried = self.publisher.oldest_carried_verdict(*id);
                let reference = change.references.contains(id);
                let meta = CheckMeta {
                    interval: self.probe_interval(*id, spec),
                    ..catalogue::build_check_meta(spec, carried, reference, able)
                };
                Some((*id, meta))
            })
            .collect();
        for (check, meta) in &add {
            if meta.able && meta.carried.is_some() {
                self.adopt_local_verdict(now, *check);
            }
        }
        let (add, remove, more) = (&add, &remove, change.more);
        self.handle(now, Input::Checks { add, remove, more });
        for (check, _) in &change.refused {
            // The core has registered the check again, and publishes only if it has a slot.
            if self.node.published_verdict(*check).is_none() {
                let output = self.publish_verdict(*check, None, wall_ms);
                // A template can only retain a verdict that was already reported, so it emits no
                // output.
                if !self.catalogue().awaits_expansion(*check) {
                    self.out.push_back(output);
                }
            }
        }
        let retargeted = change.retargeted.iter().map(|(check, _)| *check);
        let alternates = change.alternates.iter().map(|(check, _)| *check);
        let refused = change.refused.iter().map(|(check, _)| *check);
        for check in BTreeSet::from_iter(retargeted.chain(alternates).chain(refused)) {
            self.retarget_probes(now, check);
        }
        self.emit_publisher_outputs();
    }

    /// Starts or stops tracking the host names of the checks that `change` adds or removes, and
    /// updates the failover addresses of each check.
    fn update_name_tracking(&mut self, now: Time, change: &OriginChange) {
        // Every member resolves the name of a template, regardless of demand.
        for (check, spec) in &change.checks_added {
            if spec.name.is_some() && !is_template(spec) {
                self.demands.track_check(now, *check);
            }
        }
        let failovers = &mut self.probes.failovers;
        for (check, alternates) in &change.alternates {
            failovers.set_alternates(*check, Arc::clone(alternates));
        }
        for check in &change.checks_removed {
            self.demands.untrack_check(*check);
            failovers.set_alternates(*check, Arc::default());
        }
    }

    /// Removes the checks that `change` affects from `own_addresses`.
    fn unlist_own_addresses(&mut self, now: Time, change: &OriginChange) {
        let refused = change.refused.iter().map(|(check, _)| check);
        let leaving = refused.chain(&change.checks_removed);
        for check in leaving.chain(&change.accepted) {
            if self.own_addresses.remove(check) {
                self.node.set_listed(now, *check, false);
            }
        }
    }

    /// Adds the checks that the applied `change` refuses to `own_addresses`, if they belong there.
    fn list_own_addresses(&mut self, now: Time, change: &OriginChange) {
        for &(check, _) in &change.refused {
            let record = self.catalogue().check_record(check);
            let permission = record.map(|record| self.policy.verify(record.spec().target()));
            if let Some(Err(Denial::Member(_))) = permission
                && !self.catalogue().is_unlisted(check)
            {
                self.own_addresses.insert(check);
                self.node.set_listed(now, check, true);
            }
        }
    }
}
