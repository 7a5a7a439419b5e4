//! Summarizes the replicated slots of a check: its verdict, its prober, and who has declined it.

use smallvec::SmallVec;
use watchfire_wire::message::replica::Hold;
use watchfire_wire::{NodeId, Verdict};

use super::roster::Roster;
use crate::mutations::Mutation;
use crate::ownership::checks::Check;
use crate::ownership::context::Ctx;
use crate::replica::{AuthoredSlot, Store};

/// A summary of all members' replicated verdict records (slots) for one check.
pub(crate) struct SlotView {
    pub(crate) winner: Option<AuthoredSlot>,
    /// The member that probes the check, according to the record in `winner`.
    pub(crate) evidence: Option<NodeId>,
    /// The members that have declined the check.
    pub(crate) declined: Declined,
}

/// The members that have declined a check. There are usually few.
pub(crate) type Declined = SmallVec<[NodeId; 4]>;

impl SlotView {
    pub(crate) fn new(check: &Check, ctx: &Ctx<'_>, roster: &Roster) -> Self {
        let mutations = ctx.config.mutations;
        let stale_counts = mutations.is_enabled(Mutation::StaleSlotIsEvidence);
        let winner = verdict_slot(check, ctx.store, roster);
        let evidence = winner
            .filter(|authored| authored.slot.hold == Hold::Live)
            .map(|authored| authored.actor)
            .filter(|&actor| stale_counts || roster.is_eligible_instance(actor))
            .map(|actor| actor.node);
        Self {
            winner,
            evidence,
            declined: declining_members(check, ctx.store, roster),
        }
    }

    /// Returns the POP's current verdict on the check.
    pub(crate) fn verdict(&self) -> Verdict {
        self.winner
            .map_or(Verdict::Unknown, |authored| authored.slot.value.verdict)
    }

    /// Returns whether the member that wrote the current verdict was unable to measure the check.
    pub(crate) fn is_weak(&self) -> bool {
        self.winner.is_some_and(is_weak)
    }

    /// Returns whether a member other than `me` probes the check and is able to measure it.
    pub(crate) fn is_measured_by_other(&self, me: NodeId) -> bool {
        !self.is_weak() && self.evidence.is_some_and(|owner| owner != me)
    }
}

/// Returns the slot that provides the verdict of `check` on this node.
pub(crate) fn verdict_slot(check: &Check, store: &Store, roster: &Roster) -> Option<AuthoredSlot> {
    let lives = |actor| roster.members.is_live_instance(actor);
    let slot = store.effective_slot(check.id, lives);
    slot.filter(|authored| !check.is_outdated(authored))
}

/// Returns the live members that have declined `check`.
pub(crate) fn declining_members(check: &Check, store: &Store, roster: &Roster) -> Declined {
    let decliners = store.declining_actors(check.id);
    decliners
        .filter(|&actor| roster.members.is_live_instance(actor))
        .map(|actor| actor.node)
        .collect()
}

/// Returns whether `authored` is weak, which means that its author could not measure the check.
pub(crate) fn is_weak(authored: AuthoredSlot) -> bool {
    authored.slot.value.reason.unmeasured().is_some()
}

/// Returns whether the author of `authored` has marked its verdict as not current, because its
/// probes have not confirmed it. In a released slot, the same field is a count for the successor.
pub(crate) fn is_unconfirmed(authored: AuthoredSlot) -> bool {
    authored.slot.hold == Hold::Live && authored.slot.value.contrary > 0
}
