//! The node's interface for the checks that other members may lack, such as those of the addresses
//! that the local proxy has announced.

use watchfire_wire::message::replica::Hold;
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

    /// Sets whether the configuration digest includes `check`, which this node has not added.
    pub fn set_listed(&mut self, now: Time, check: CheckId, is_included: bool) {
        self.ownership.set_listed(now, check, is_included);
    }

    /// Returns the number of checks that other members probe and that this node lacks.
    #[must_use]
    pub fn count_foreign_checks(&self) -> usize {
        let store = self.store();
        let actors = store.iter_log_positions().map(|(actor, _)| actor);
        let peers = actors.filter(|&actor| self.find_live_peer(actor).is_some());
        let slots = peers.flat_map(|actor| store.slots_by_actor(actor));
        slots
            .filter(|slot| {
                slot.hold == Hold::Live && self.ownership.find_check(slot.check).is_none()
            })
            .count()
    }

    /// Returns the number of this node's checks that other members can still take over, or `None`
    /// unless it is draining. While no other member is available, all of its checks count.
    #[must_use]
    pub fn count_checks_to_hand_over(&self, now: Time) -> Option<usize> {
        self.ownership
            .count_checks_to_hand_over(now, self.store(), &self.config.ownership)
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
