//! Determines which other members have a check. These *holders* can own the check and vote on it.
//!
//! The advertised sets show the holders of a listed check. For an announced address, a member is only
//! known to be a holder if it has written a slot.

use core::time::Duration;

use watchfire_wire::message::replica::Hold;
use watchfire_wire::{NodeId, Time};

use super::roster::Roster;
use crate::mutations::Mutation;
use crate::ownership::checks::Check;
use crate::ownership::config::OwnershipConfig;
use crate::replica::Store;

/// The time by which each tier of ranks precedes the next one, for an announced address that needs a
/// verdict and for one whose owner hands it over. Each covers a probe of a nearby origin and the gossip
/// of its result.
pub(super) const NEW_ADDRESS_STEP: Duration = Duration::from_millis(100);
pub(super) const RELEASED_ADDRESS_STEP: Duration = Duration::from_millis(400);

/// The longest time for which a drain waits for the result of a successor's first probe. The successor
/// completes a slower probe by itself, and the verdict lasts until then.
pub(crate) const AWAITED_PROBE_MAX: Duration = Duration::from_secs(5);

impl Roster {
    /// Returns the tier of the lowest rank.
    pub(super) fn last_tier(&self) -> u32 {
        self.members.live_count().max(1).ilog2()
    }

    /// Returns the time in which any other holder takes over `check` from a draining owner.
    pub(crate) fn longest_handover(&self, check: &Check, config: &OwnershipConfig) -> Duration {
        let first_probe = config.catch_up_window() + check.meta.timeout.min(AWAITED_PROBE_MAX);
        RELEASED_ADDRESS_STEP * self.last_tier() + first_probe + config.patience
    }

    /// Returns whether `node` may have `check`. A new check is assumed to be on all members, because
    /// they reload at the same time but their sets arrive later.
    pub(crate) fn may_hold(
        &self,
        node: NodeId,
        check: &Check,
        now: Time,
        config: &OwnershipConfig,
    ) -> bool {
        if config.mutations.is_enabled(Mutation::SilenceIsANo) {
            return self.holdings.is_known_to_have_check(node, check.id);
        }
        self.holdings.are_all_sets_identical()
            || check.is_announced()
            || now < self.grace_deadline(now, check.added_at, config)
            || self.holdings.may_have_check(node, check.id)
    }

    /// Returns whether there are other members, and all of them are known to lack `check`.
    pub(crate) fn is_only_holder(
        &self,
        check: &Check,
        now: Time,
        config: &OwnershipConfig,
    ) -> bool {
        let may_hold = |node| node != self.me && self.may_hold(node, check, now, config);
        self.members.live_count() > 1 && !self.members.ids().any(may_hold)
    }

    /// Returns whether there is a sign that `node` has `check`.
    fn is_likely_holder(&self, node: NodeId, check: &Check, store: &Store) -> bool {
        if !check.is_announced() {
            return self.holdings.are_all_sets_identical()
                || self.holdings.may_have_check(node, check.id);
        }
        // `confirmed_by` outlasts the slot of the member that has confirmed a Down.
        store.slots_for_check(check.id).any(|authored| {
            let is_author = authored.actor.node == node && authored.slot.hold != Hold::Declined;
            is_author
                || authored.slot.value.confirmed_by == node && authored.slot.hold == Hold::Live
        })
    }

    /// Returns the number of other members that could own `check` and are likely to have it.
    pub(crate) fn count_likely_holders(&self, check: &Check, store: &Store) -> usize {
        let others = self.members.ids().filter(|&node| node != self.me);
        others
            .filter(|&node| {
                self.ranks.is_eligible(node) && self.is_likely_holder(node, check, store)
            })
            .count()
    }

    /// Returns up to `room` peers to vote on `check`, except those that `is_excluded` accepts.
    ///
    /// Likely holders come first, and otherwise the ranks decide. Suspect peers are used only if there
    /// are too few others, because a node that suspects all its peers may itself be the faulty one.
    pub(crate) fn select_voters(
        &self,
        check: &Check,
        store: &Store,
        is_excluded: &dyn Fn(NodeId) -> bool,
        room: usize,
    ) -> Vec<NodeId> {
        let mut found = Vec::with_capacity(room);
        for (is_suspect, is_likely) in [(false, true), (false, false), (true, true), (true, false)]
        {
            if found.len() == room {
                break;
            }
            let _ = self.ranks.find_first(check.ix, |node| {
                if node != self.me
                    && self.members.is_suspect(node) == is_suspect
                    && self.is_likely_holder(node, check, store) == is_likely
                    && !is_excluded(node)
                {
                    found.push(node);
                }
                found.len() == room
            });
        }
        found
    }
}
