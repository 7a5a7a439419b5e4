//! Stores the definition and the users of each declared check.
//!
//! Nearly every check has one server and is permitted. Its record in the catalogue then has the whole definition, so
//! only its ID is stored here.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use watchfire_probe_core::check::PackedCheck;
use watchfire_wire::CheckId;

use crate::origins::change::Refusal;
use crate::origins::records::Records;

/// The state of a check that the host has: it is probed, or has a reason why it is not.
pub(super) type Presence = Option<Box<Refusal>>;

#[derive(Debug)]
pub(super) struct Definition {
    pub(super) spec: PackedCheck,
    pub(super) tenant: Arc<str>,
    pub(super) refusal: Presence,
    /// The number of servers that have the check, and of those that have an entry.
    pub(super) servers: u32,
    pub(super) entries: u32,
    /// The state that the configuration requests, if it has the check too.
    pub(super) configured: Option<Presence>,
}

impl Definition {
    pub(super) const fn is_only_declared(&self) -> bool {
        self.entries > 0 && self.configured.is_none()
    }
}

#[derive(Debug, Default)]
pub(super) struct Definitions {
    in_records: HashSet<CheckId>,
    others: HashMap<CheckId, Definition>,
}

impl Definitions {
    pub(super) fn is_empty(&self) -> bool {
        self.in_records.is_empty() && self.others.is_empty()
    }

    pub(super) fn is_only_declared(&self, id: CheckId) -> bool {
        self.in_records.contains(&id)
            || (self.others.get(&id)).is_some_and(Definition::is_only_declared)
    }

    /// Returns the definition of the check `id`. Call [`compact`](Self::compact) after the change.
    pub(super) fn get_mut(&mut self, id: CheckId, records: &Records) -> Option<&mut Definition> {
        if self.in_records.remove(&id) {
            let record = records.get(id)?;
            let definition = Definition {
                spec: record.spec().clone(),
                tenant: Arc::clone(record.tenant.as_deref()?),
                refusal: None,
                servers: 1,
                entries: 1,
                configured: None,
            };
            self.others.insert(id, definition);
        }
        self.others.get_mut(&id)
    }

    pub(super) fn get_or_insert(
        &mut self,
        id: CheckId,
        records: &Records,
        create: impl FnOnce() -> Definition,
    ) -> &mut Definition {
        self.get_mut(id, records);
        self.others.entry(id).or_insert_with(create)
    }

    /// Drops the definition of `id` if it is unused, or if the check's record has it. The caller must apply its change
    /// to the records before it calls another method.
    pub(super) fn compact(&mut self, id: CheckId) {
        let Entry::Occupied(entry) = self.others.entry(id) else {
            return;
        };
        let it = entry.get();
        let is_in_record = it.servers == 1 && it.is_only_declared() && it.refusal.is_none();
        if is_in_record {
            self.in_records.insert(id);
        }
        if is_in_record || it.servers == 0 {
            entry.remove();
        }
    }
}
