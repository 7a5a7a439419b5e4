//! Summarizes the replicated slots of a check: its verdict, its prober, and who has declined it.
//!
//! A vote on an announced address can miss the few other members that have it. A Down of such a check
//! that no vote has confirmed is therefore a *lone Down*, which applies only to its author. Every other
//! holder keeps its verdict and probes the address once. A failure confirms the Down for all holders,
//! and a pass overrules the author.

use smallvec::SmallVec;
use watchfire_wire::message::replica::{Hold, Slot, Value};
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
    /// Another member's lone Down, which would otherwise be the `winner`.
    pub(crate) lone_down: Option<AuthoredSlot>,
}

/// The members that have declined a check. There are usually few.
pub(crate) type Declined = SmallVec<NodeId, 4>;

impl SlotView {
    pub(crate) fn new(check: &Check, ctx: &Ctx<'_>, roster: &Roster) -> Self {
        let mutations = ctx.config.mutations;
        let stale_counts = mutations.is_enabled(Mutation::StaleSlotIsEvidence);
        let (winner, lone_down) = select_slots(check, ctx.store, roster);
        let evidence = winner
            .filter(|authored| authored.slot.hold == Hold::Live)
            .map(|authored| authored.actor)
            .filter(|&actor| stale_counts || roster.is_eligible_instance(actor))
            .map(|actor| actor.node);
        Self {
            winner,
            evidence,
            declined: declining_members(check, ctx.store, roster),
            lone_down,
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
    select_slots(check, store, roster).0
}

/// Returns the slot that provides the verdict of `check`, and another member's lone Down if that slot
/// replaces one.
fn select_slots(
    check: &Check,
    store: &Store,
    roster: &Roster,
) -> (Option<AuthoredSlot>, Option<AuthoredSlot>) {
    let is_alive = |actor| roster.members.is_live_instance(actor);
    let slot = store.effective_slot(check.id, is_alive);
    match slot.filter(|authored| !check.is_outdated(authored)) {
        Some(winner) if winner.actor.node != roster.me && is_lone_down(check, winner) => {
            (replace_lone_down(check, store, winner), Some(winner))
        }
        winner => (winner, None),
    }
}

/// Returns whether `authored` is a Down of `check` that applies only to its author.
pub(crate) fn is_lone_down(check: &Check, authored: AuthoredSlot) -> bool {
    let value = authored.slot.value;
    check.is_announced() && value.verdict == Verdict::Down && value.agreed == 0
}

/// Returns the slot that this node uses in place of another member's `lone_down`. That is its own
/// live slot, or else its last verdict, as if the author had released the check.
fn replace_lone_down(
    check: &Check,
    store: &Store,
    lone_down: AuthoredSlot,
) -> Option<AuthoredSlot> {
    let actor = store.local_actor();
    if let Some(slot) = store.find_slot(actor, check.id)
        && slot.hold == Hold::Live
    {
        return Some(AuthoredSlot { actor, slot });
    }
    let shown = check.published?;
    let value = Value {
        verdict: shown.verdict,
        reason: shown.reason,
        contrary: 0,
        agreed: 0,
        dissented: 0,
        latency_us: shown.latency_us,
        since_ms: shown.since_ms,
        confirmed_by: lone_down.actor.node,
    };
    let slot = Slot {
        hold: Hold::Released,
        value,
        ..lone_down.slot
    };
    Some(AuthoredSlot { slot, ..lone_down })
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
