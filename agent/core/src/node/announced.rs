//! The node's interface for the checks of addresses that the local proxy has announced.

use watchfire_wire::{CheckId, Time};

use super::Node;

impl Node {
    /// Sets whether `check` probes an announced address, which any other member may lack. Set it
    /// before adding the check, and clear it after removing the check.
    pub fn set_announced(&mut self, now: Time, check: CheckId, is_announced: bool) {
        self.with_ownership(now, |ownership, ctx| {
            ownership.set_announced(ctx, check, is_announced)
        });
    }

    /// Sets whether the configuration digest includes `template`, in place of its announced checks.
    pub fn set_announced_template(&mut self, now: Time, template: CheckId, is_included: bool) {
        self.ownership.set_listed(now, template, is_included);
    }

    /// Returns whether `check` probes an announced address.
    #[must_use]
    pub fn is_announced(&self, check: CheckId) -> bool {
        self.ownership.is_announced(check)
    }

    /// Returns the number of announced checks that this node can probe, and the number that it probes.
    #[must_use]
    pub fn count_announced_checks(&self) -> (usize, usize) {
        self.ownership.count_announced()
    }
}
