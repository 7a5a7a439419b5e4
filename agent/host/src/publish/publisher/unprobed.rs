//! Applies overrides to the servers whose checks stay with their proxy.
//!
//! Such a server has no origin. It has a table entry only while it has an override, because a permanent
//! entry would hide an origin that is named after the server's address.

use std::collections::BTreeSet;
use std::sync::Arc;

use watchfire_table::Storage;
use watchfire_wire::Unmeasured;

use super::Publisher;
use crate::publish::entries::unknown_entry;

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
        self.catalogue.contains_origin(name) || self.unprobed.contains(name)
    }

    /// Returns the names for which [`accepts_override`](Self::accepts_override) holds.
    pub fn list_overridable(&self) -> impl Iterator<Item = &Arc<str>> {
        let unprobed = self.unprobed.iter();
        let without_origin = unprobed.filter(|name| !self.catalogue.contains_origin(name));
        self.catalogue.origin_names().chain(without_origin)
    }

    /// Writes or removes the entry of `name`, if that is such a server.
    pub(super) fn rewrite_unprobed(&mut self, name: &Arc<str>, wall_ms: u64) {
        // Until the overrides are loaded, only the entry from the agent's previous run shows one.
        if !self.unprobed.contains(name)
            || self.catalogue.contains_origin(name)
            || !self.writer.overrides.is_loaded
        {
            return;
        }
        if self.writer.overrides.override_for(name).is_some() {
            let unknown = unknown_entry(self.me, Unmeasured::Nobody, wall_ms);
            self.writer.write_measured_entry(name, unknown);
        } else {
            self.writer.remove_origin(name);
        }
    }
}
