//! Decides which table entries are current, from the state of their checks.

use std::collections::BTreeSet;
use std::sync::Arc;

use watchfire_table::{EntryName, Flags, ProbedAddress, Storage, TableVerdict};
use watchfire_wire::{CheckId, Verdict};

use super::Publisher;
use crate::origins::combine::OriginChecks;

impl<H: Storage> Publisher<H> {
    /// Records whether the verdict of the check `id` is current, and updates its origins' entries.
    pub(crate) fn set_check_current(&mut self, id: CheckId, is_current: bool, wall_ms: u64) {
        let has_changed = match is_current {
            true => self.unverified.remove(&id),
            false => self.unverified.insert(id),
        };
        self.republish_currency(id, has_changed, wall_ms);
    }

    /// Records whether a limit keeps this server from probing the check `id`, which may be failing
    /// here. Its entries are not current meanwhile.
    pub(crate) fn set_check_throttled(&mut self, id: CheckId, is_throttled: bool, wall_ms: u64) {
        let has_changed = match is_throttled {
            true => self.throttled.insert(id),
            false => self.throttled.remove(&id),
        };
        if has_changed {
            self.republish_currency(id, true, wall_ms);
        }
    }

    /// Replaces the set of origins for which the proxy may have loaded another check.
    pub(crate) fn set_unconfirmed(&mut self, origins: BTreeSet<Arc<str>>) {
        let mut changed = Vec::new();
        for name in origins.symmetric_difference(&self.unconfirmed) {
            changed.extend(
                self.catalogue
                    .address_entries_of(name)
                    .chain([name])
                    .cloned(),
            );
        }
        self.unconfirmed = origins;
        changed.iter().for_each(|name| self.update_currency(name));
    }

    fn is_left_to_proxy(&self, name: &str) -> bool {
        let is_entry =
            || EntryName::parse(name).is_some_and(|entry| self.unconfirmed.contains(entry.origin));
        !self.unconfirmed.is_empty() && (self.unconfirmed.contains(name) || is_entry())
    }

    fn republish_currency(&mut self, id: CheckId, has_changed: bool, wall_ms: u64) {
        let record = self.catalogue.check_record(id).filter(|_| has_changed);
        for name in record.map_or(Vec::new(), |it| it.multi_check_origins().to_vec()) {
            self.write_or_defer_combined_verdict(&name, wall_ms);
        }
        self.update_currency_of_check(id);
    }

    /// Forgets the state of `checks`, which leave the core.
    pub(crate) fn forget_currency(&mut self, checks: &[CheckId]) {
        checks.iter().for_each(|id| _ = self.unverified.remove(id));
    }

    /// Updates the entries of the origins whose only check is `id`.
    pub(super) fn update_currency_of_check(&mut self, id: CheckId) {
        if !self.is_everything_current() {
            for name in self.catalogue.single_check_origins_of(id).to_vec() {
                self.update_currency(&name);
            }
        }
    }

    /// Stores whether the entry of the origin `name` is current. Call it after writing the entry.
    pub(super) fn update_currency(&mut self, name: &Arc<str>) {
        if self.is_everything_current() {
            return;
        }
        let Some(entry) = self.writer.measured_entry(name) else {
            return;
        };
        let mut checks = self
            .catalogue
            .checks_of(name)
            .into_iter()
            .flat_map(OriginChecks::ids);
        let is_current = |id: &CheckId| !self.unverified.contains(id);
        let is_down = |id: &CheckId| {
            (self.catalogue.check_record(*id)).is_some_and(|it| it.verdict() == Verdict::Down)
        };
        let is_carried = entry.flags.contains(Flags::CARRIED);
        let is_local_down = entry.verdict == TableVerdict::Up && self.writer.has_local_entry(name);
        let is_current = match entry.verdict {
            _ if self.is_left_to_proxy(name) => false,
            _ if checks.clone().any(|id| self.throttled.contains(id)) => false,
            TableVerdict::Down if !is_carried => checks.any(|id| is_down(id) && is_current(id)),
            _ => is_local_down || checks.all(is_current),
        };
        // A carried verdict can cease to be current, but only a probe renews it.
        if !(is_current && is_carried) {
            self.writer.set_current(name, is_current);
        }
    }

    fn is_everything_current(&self) -> bool {
        self.unverified.is_empty()
            && self.throttled.is_empty()
            && self.unconfirmed.is_empty()
            && self.writer.are_all_current()
    }

    /// Returns whether the origin `name`, which now probes `address`, has left the address of its
    /// table entry. `before` has its previous checks, unless the entry is from an earlier run.
    pub(super) fn has_moved(
        &self,
        name: &str,
        before: Option<&OriginChecks>,
        address: ProbedAddress,
    ) -> bool {
        let specs = |ids: &[CheckId]| -> Vec<_> {
            ids.iter()
                .filter_map(|id| self.catalogue.unpack_spec(*id))
                .collect()
        };
        let has_name = |id: &CheckId| {
            self.catalogue
                .check_settings(*id)
                .is_some_and(|it| it.name.is_some())
        };
        let after = self
            .catalogue
            .checks_of(name)
            .map_or(&[][..], OriginChecks::ids);
        match before.map(OriginChecks::ids) {
            // The table does not record host names.
            Some(before) if before.iter().chain(after).any(has_name) => {
                if before
                    .iter()
                    .chain(after)
                    .any(|id| self.catalogue.awaits_expansion(*id))
                {
                    return false;
                }
                let (before, after) = (specs(before), specs(after));
                !after
                    .iter()
                    .any(|new| before.iter().any(|old| old.authority() == new.authority()))
            }
            _ => self.writer.has_other_address(name, address),
        }
    }
}
