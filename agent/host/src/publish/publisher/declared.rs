//! Keeps the verdicts of declared servers in the table while their declarations change.

use std::sync::Arc;

use watchfire_table::{EntryName, Flags, Storage};
use watchfire_wire::{Time, Unmeasured};

use super::Publisher;
use crate::origins::declared::Effects;
use crate::publish::entries::unknown_entry;

impl<H: Storage> Publisher<H> {
    /// Remembers the declared entries of the agent's previous run, until their proxies reconnect.
    pub(crate) fn adopt_declared(&mut self, now: Time) {
        for name in self.writer.table.names() {
            if self.writer.table.is_declared(&name)
                && let Ok(name) = str::from_utf8(&name)
                && !self.catalogue.contains_origin(name)
            {
                self.writer.table.set_current(name.as_bytes(), false);
                self.catalogue.declared.remembered.insert(now, name.into());
            }
        }
    }

    /// Applies the `effects` that precede their change.
    pub(crate) fn prepare_declared(&mut self, now: Time, effects: &Effects, wall_ms: u64) {
        // The workers have read the plain name so far.
        for name in &effects.opened {
            if let Some(plain) = EntryName::strip_tag(name)
                && self.writer.table.is_declared(plain.as_bytes())
                && !self.writer.has_measured_verdict(name)
                && let Some(entry) = self.writer.entry_to_carry(plain)
            {
                self.inherit_override(name);
                self.writer.write_measured_entry(name, entry);
            }
        }
        for name in &effects.closed {
            self.catalogue.remove_origin(name);
            let entry = self.writer.table.get(name.as_bytes());
            let is_forced = entry.is_some_and(|entry| entry.flags.contains(Flags::FORCED));
            if is_forced || self.writer.has_measured_verdict(name) {
                (self.catalogue.declared.remembered).insert(now, Arc::clone(name));
                self.write_remembered(name, wall_ms);
            } else {
                self.remove_entry(name);
            }
        }
    }

    /// Applies the `effects` that follow their change.
    pub(crate) fn finish_declared(&mut self, effects: &Effects) {
        for name in &effects.opened {
            self.writer.table.set_declared(name.as_bytes(), true);
        }
        for name in &effects.obsolete {
            self.catalogue.declared.remembered.remove(name);
            self.remove_entry(name);
        }
    }

    /// Writes the last verdict of `name`, which has no check, as one that is not current.
    pub(super) fn write_remembered(&mut self, name: &Arc<str>, wall_ms: u64) {
        let unknown = || unknown_entry(self.me, Unmeasured::Nobody, wall_ms);
        let entry = self.writer.entry_to_carry(name).unwrap_or_else(unknown);
        self.writer.local.remove(name);
        self.writer.table.set_current(name.as_bytes(), false);
        self.writer.table.set_avoided(name.as_bytes(), false);
        self.writer.write_measured_entry(name, entry);
    }
}
