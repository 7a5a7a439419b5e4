//! The checks that their owners have flagged as avoided.

use std::collections::BTreeSet;

use watchfire_wire::{CheckId, Verdict};

use crate::replica::AuthoredSlot;

/// The number of dissenting votes that flags an Up verdict as avoided. No vote precedes an Up.
pub(super) const AVOIDED: u8 = 0x80;

pub(super) fn is_avoided(authored: AuthoredSlot) -> bool {
    authored.slot.value.verdict == Verdict::Up && authored.slot.value.dissented == AVOIDED
}

#[derive(Clone, Debug, Default)]
pub(crate) struct AvoidedChecks {
    pub(crate) all: BTreeSet<CheckId>,
    /// The checks that have entered or left `all` since the driver last polled them.
    pub(crate) changed: BTreeSet<CheckId>,
}

impl AvoidedChecks {
    pub(super) fn set(&mut self, check: CheckId, is_avoided: bool) {
        let has_changed = if is_avoided {
            self.all.insert(check)
        } else {
            self.all.remove(&check)
        };
        self.changed.extend(has_changed.then_some(check));
    }
}
