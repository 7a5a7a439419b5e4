//! Writes measured entries to the verdict table, applying overrides and retrying failed writes.

use core::fmt;
use std::collections::BTreeMap;
use std::sync::Arc;

use watchfire_core::overrides::Override;
use watchfire_table::{
    Condition, Entry, Flags, Notice, PopState, ProbedAddress, Storage, TableError, TableVerdict,
    Writer,
};
use watchfire_wire::{NodeId, Unmeasured};

use super::overrides::ActiveOverrides;
use super::retry_queue::WriteRetryQueue;
use crate::output::TableProblem;
use crate::view::entry::Shown;

/// Wraps the table's [`Writer`]. It applies overrides and the freeze to each entry, and queues the
/// entries for which the table has no room.
pub(crate) struct TableWriter<H: Storage> {
    pub(super) table: Writer<H>,
    pub(crate) overrides: ActiveOverrides,
    /// The time since which the brake has been engaged, in milliseconds since 1970.
    braked_ms: Option<u64>,
    retry_queue: WriteRetryQueue,
    /// Whether any origin has been avoided. Until then, no write has a mark to clear.
    has_avoided: bool,
    /// The probed addresses of the origins that are not in the table yet.
    pending_addresses: BTreeMap<Box<[u8]>, ProbedAddress>,
    /// For each origin that is Down or degraded on this server alone, that entry and the POP's.
    pub(super) local: BTreeMap<Arc<str>, (Entry, Entry)>,
    /// Whether this server reaches no origin, for IPv4 and for IPv6.
    pub(crate) unreachable: [bool; 2],
    /// The number of table writes that have failed.
    pub(crate) failed: u64,
    pub(crate) problems: Vec<TableProblem>,
}

impl<H: Storage> fmt::Debug for TableWriter<H> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TableWriter")
            .field("overrides", &self.overrides)
            .finish_non_exhaustive()
    }
}

impl<H: Storage> TableWriter<H> {
    pub(crate) fn new(table: Writer<H>) -> Self {
        Self {
            table,
            overrides: ActiveOverrides::default(),
            braked_ms: None,
            retry_queue: WriteRetryQueue::default(),
            pending_addresses: BTreeMap::new(),
            local: BTreeMap::new(),
            unreachable: [false; 2],
            has_avoided: false,
            failed: 0,
            problems: Vec::new(),
        }
    }

    /// Writes the entry and the marks of the origin `name`, for which the POP has the entry `shared`.
    pub(crate) fn write_shown(&mut self, name: &Arc<str>, shared: Entry, shown: &Shown) {
        match shown.local {
            Some(local) => self.local.insert(Arc::clone(name), (local, shared)),
            None => self.local.remove(name),
        };
        self.write_measured_entry(name, shown.entry);
        // A reader must find the new verdict before it finds the entry current.
        self.write_marks(name, shown);
    }

    /// Stores whether the origin `name` is current and avoided, and whether its check is a guess.
    pub(crate) fn write_marks(&mut self, name: &str, shown: &Shown) {
        if let Some(is_current) = shown.is_current {
            self.table.set_current(name.as_bytes(), is_current);
        }
        if let Some(is_guessed) = shown.has_guessed_check {
            self.table.set_guessed_check(name.as_bytes(), is_guessed);
        }
        self.has_avoided |= shown.is_avoided;
        if self.has_avoided {
            self.table.set_avoided(name.as_bytes(), shown.is_avoided);
        }
    }

    /// Writes the measured `entry` of the origin `name`, after applying any override or freeze.
    pub(crate) fn write_measured_entry(&mut self, name: &Arc<str>, mut entry: Entry) {
        if !self.overrides.is_unaffected(name) {
            let current = self.table.get(name.as_bytes());
            match self.overrides.apply_to_entry(name, entry, current) {
                Some(replacement) => entry = replacement,
                None => return,
            }
        }
        let addresses = &mut self.pending_addresses;
        match write_with_address(&mut self.table, addresses, name.as_bytes(), &entry) {
            Ok(()) => self.retry_queue.remove(name),
            Err(error) => {
                self.failed += 1;
                if self.retry_queue.insert(Arc::clone(name), entry) {
                    let origin = Arc::clone(name);
                    self.problems.push(TableProblem::Write { origin, error });
                }
            }
        }
    }

    /// Sets whether this server reaches no origin. The table does not show that during a freeze.
    pub(crate) fn set_unreachable(&mut self, families: [bool; 2]) {
        self.unreachable = families;
        let is_frozen = self.overrides.freeze.is_some();
        (self.table).set_unreachable_families(families.map(|it| it && !is_frozen));
    }

    /// Records the `address` that the checks of the origin `name` probe. A new origin receives it
    /// together with its first entry.
    pub(crate) fn set_probed_address(&mut self, name: &str, address: ProbedAddress) {
        if !self.table.set_address(name.as_bytes(), address) {
            (self.pending_addresses).insert(name.as_bytes().into(), address);
        }
    }

    /// Returns the entry that the table currently has for the origin `name`.
    #[cfg(test)]
    pub(crate) fn table_entry(&self, name: &str) -> Option<Entry> {
        self.table.get(name.as_bytes())
    }

    /// Returns whether the origin `name` has a measured Up or Down verdict, possibly from a
    /// previous run.
    pub(crate) fn has_measured_verdict(&self, name: &str) -> bool {
        self.entry_with_verdict(name).is_some()
    }

    /// Returns the probe-based entry of the origin `name` with `Flags::CARRIED` set, or `None`
    /// unless its verdict is Up or Down.
    pub(crate) fn entry_to_carry(&self, name: &str) -> Option<Entry> {
        let shown = self.entry_with_verdict(name)?;
        let degraded = match shown.flags.contains(Flags::DEGRADED) {
            true => Flags::DEGRADED,
            false => Flags::NONE,
        };
        Some(Entry {
            flags: Flags::CARRIED | degraded,
            ..shown
        })
    }

    /// Returns the entry of the origin `name` if probes found it Up or Down. A configured initial
    /// verdict does not count.
    pub(crate) fn entry_with_verdict(&self, name: &str) -> Option<Entry> {
        self.measured_entry(name).filter(|entry| {
            entry.verdict != TableVerdict::Unknown && entry.reason != Unmeasured::NotYet.cause()
        })
    }

    /// Returns the entry that the origin `name` would have without local verdicts, overrides or a
    /// freeze, if known.
    pub(crate) fn measured_entry(&self, name: &str) -> Option<Entry> {
        if let Some((_, shared)) = self.local.get(name) {
            return Some(*shared);
        }
        let current = self.table.get(name.as_bytes());
        self.overrides.measured_entry(name, current)
    }

    /// Returns the probe-based entry of the origin `name` if its verdict dates from a previous run
    /// of the agent or from a previous definition of its check.
    pub(crate) fn carried_entry(&self, name: &str) -> Option<Entry> {
        let measured = self.measured_entry(name)?;
        measured.flags.contains(Flags::CARRIED).then_some(measured)
    }

    /// Removes the origin `name` from the table and from the retry queue.
    pub(crate) fn remove_origin(&mut self, name: &str) {
        self.overrides.forget_origin(name);
        self.local.remove(name);
        self.retry_queue.remove(name);
        self.pending_addresses.remove(name.as_bytes());
        self.table.remove(name.as_bytes());
    }

    /// Removes every entry whose name fails `is_configured`, such as those left by a previous run.
    /// The second argument is whether the entry shows an override.
    pub(crate) fn remove_unconfigured(&mut self, is_configured: impl Fn(&str, bool) -> bool) {
        for name in self.table.names() {
            let entry = self.table.get(&name);
            let is_forced = entry.is_some_and(|entry| entry.flags.contains(Flags::FORCED));
            if !str::from_utf8(&name).is_ok_and(|name| is_configured(name, is_forced)) {
                self.table.remove(&name);
            }
        }
    }

    /// Publishes in the table that the brake has been engaged since `since_ms`, or is released if
    /// that is `None`.
    pub(crate) fn set_braked_since(&mut self, since_ms: Option<u64>) {
        self.braked_ms = since_ms;
        // A freeze takes precedence over the brake, and the two may start and end in any order.
        let (condition, since_ms) = match (&self.overrides.freeze, since_ms) {
            (Some(freeze), _) => (Condition::Frozen, freeze.at_ms),
            (None, Some(since_ms)) => (Condition::Braked, since_ms),
            (None, None) => (Condition::Normal, 0),
        };
        self.table.set_pop_state(PopState {
            condition,
            since_ms,
        });
    }

    /// Starts the freeze, or ends it if `record` is `None`, and updates the POP state in the table.
    pub(crate) fn set_freeze(&mut self, record: Option<Arc<Override>>) {
        self.overrides.set_freeze(record);
        self.set_braked_since(self.braked_ms);
        self.set_unreachable(self.unreachable);
    }

    /// Updates the table's [heartbeat](Writer::heartbeat), retries failed writes and collects the
    /// table's notice, if any. Returns `true` if the table has lost its probed addresses.
    pub(crate) fn write_heartbeat(&mut self, now_ns: u64) -> bool {
        self.table.heartbeat(now_ns);
        self.set_unreachable(self.unreachable);
        let (table, addresses) = (&mut self.table, &mut self.pending_addresses);
        self.retry_queue.retry_writes(now_ns, |name, entry| {
            write_with_address(table, addresses, name, entry).is_ok()
        });
        let notice = self.table.take_notice();
        let has_lost_addresses = matches!(notice, Some(Notice::ExtensionDamaged { .. }));
        self.problems.extend(notice.map(TableProblem::Table));
        has_lost_addresses
    }

    /// Stores the `name` of the member `id` in the table, so that readers can print the name
    /// instead of the ID.
    pub(crate) fn register_node_name(&mut self, id: NodeId, name: &str) {
        if let Err(error) = self.table.set_node_name(id, name) {
            let node = name.to_owned();
            self.problems.push(TableProblem::Name { node, error });
        }
    }
}

/// Writes `entry` to `table`, together with the origin's address if that is in `pending`.
fn write_with_address<H: Storage>(
    table: &mut Writer<H>,
    pending: &mut BTreeMap<Box<[u8]>, ProbedAddress>,
    name: &[u8],
    entry: &Entry,
) -> Result<(), TableError> {
    let Some(address) = pending.get(name) else {
        return table.set(name, entry);
    };
    table.set_with_address(name, entry, *address)?;
    pending.remove(name);
    Ok(())
}
