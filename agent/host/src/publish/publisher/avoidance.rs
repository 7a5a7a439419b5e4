//! Decides which table entries are avoided, from the state of their checks.

use watchfire_table::Storage;
use watchfire_wire::{CheckId, Verdict};

use super::Publisher;
use crate::origins::combine::OriginChecks;

impl<H: Storage> Publisher<H> {
    pub(crate) fn avoided_checks(&self) -> impl Iterator<Item = CheckId> + '_ {
        self.avoided.iter().copied()
    }

    /// Records whether the check `id` is avoided, and updates its origins' entries. Returns whether
    /// that is a change.
    pub(crate) fn set_check_avoided(&mut self, id: CheckId, is_avoided: bool) -> bool {
        let has_changed = if is_avoided {
            self.avoided.insert(id)
        } else {
            self.avoided.remove(&id)
        };
        if has_changed {
            for name in self.catalogue.origins_using_check(id) {
                self.writer.set_avoided(name, self.is_avoided(name));
            }
        }
        has_changed
    }

    /// Stores whether the origin `name` is avoided, after a change of its checks or their verdicts.
    pub(super) fn update_avoidance(&mut self, name: &str) {
        if !self.avoided.is_empty() {
            self.writer.set_avoided(name, self.is_avoided(name));
        }
    }

    /// Returns whether the origin `name` has an avoided check, without which it would not be Up.
    #[must_use]
    pub fn is_avoided(&self, name: &str) -> bool {
        let is_avoided = |id: &CheckId| self.avoided.contains(id);
        let is_good = |id: &&CheckId| {
            !is_avoided(id)
                && self
                    .catalogue
                    .check_record(**id)
                    .is_some_and(|record| record.verdict() != Verdict::Down)
        };
        match self.catalogue.checks_of(name) {
            Some(OriginChecks::One(id)) => is_avoided(id),
            Some(OriginChecks::Several(several)) if self.catalogue.group_checks(name).is_none() => {
                several.checks.iter().any(is_avoided)
                    && several.checks.iter().filter(is_good).count()
                        < several.combine.required_passes(several.checks.len())
            }
            _ => false,
        }
    }
}
