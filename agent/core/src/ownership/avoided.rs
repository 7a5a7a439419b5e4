//! The checks that their owners have flagged as avoided.

use std::collections::BTreeSet;

use watchfire_wire::CheckId;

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
        if has_changed {
            self.changed.insert(check);
        }
    }
}
