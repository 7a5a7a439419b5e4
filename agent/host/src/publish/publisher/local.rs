//! Applies this server's [view](crate::view) to every entry that the publisher writes.

use std::collections::BTreeSet;
use std::sync::Arc;

use watchfire_table::{Entry, Storage};
use watchfire_wire::CheckId;

use super::Publisher;
use crate::view::Findings;
use crate::view::entry::{Shown, derive_entry};

impl<H: Storage> Publisher<H> {
    /// Writes the origin `name`, for which the POP has the entry `shared`.
    pub(super) fn write_entry(&mut self, name: &Arc<str>, shared: Entry) {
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
        for name in self.list_single_check_origins(id) {
            match self.writer.measured_entry(&name) {
                Some(shared) if after.down != before.down => self.write_entry(&name, shared),
                _ => self.write_marks(&name),
            }
        }
        self.write_combinations_of(id, wall_ms);
        true
    }

    /// Replaces the set of origins for which the proxy may have loaded another check.
    pub(crate) fn set_unconfirmed(&mut self, origins: BTreeSet<Arc<str>>) {
        let before = std::mem::replace(&mut self.view.unconfirmed, origins);
        let changed = before.symmetric_difference(&self.view.unconfirmed);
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

    /// Returns the name, the local entry and the POP's entry of each origin that is Down on this
    /// server alone.
    pub fn local_entries(&self) -> impl Iterator<Item = (&Arc<str>, Entry, Entry)> {
        let entries = self.writer.local.iter();
        entries.map(|(name, (local, shared))| (name, *local, *shared))
    }

    pub(super) fn write_marks(&mut self, name: &str) {
        if let Some(shared) = self.writer.measured_entry(name) {
            let shown = self.derive_entry(name, shared);
            self.writer.write_marks(name, &shown);
        }
    }

    fn derive_entry(&self, name: &str, shared: Entry) -> Shown {
        let mut shown = derive_entry(name, shared, &self.catalogue, &self.view, self.me);
        // While nothing is in doubt, every entry stays current.
        if !self.view.has_doubts() && self.writer.table.are_all_current() {
            shown.is_current = None;
        }
        shown
    }
}
