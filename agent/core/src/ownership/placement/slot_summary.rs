//! What the slots on a check amount to.

use smallvec::SmallVec;
use watchfire_wire::message::replica::Hold;
use watchfire_wire::{NodeId, Verdict};

use super::roster::Roster;
use crate::mutations::Mutation;
use crate::ownership::checks::Check;
use crate::ownership::context::Ctx;
use crate::replica::{AuthoredSlot, Store};

/// What the slots on a check amount to.
pub(crate) struct Standing {
    pub(crate) winner: Option<AuthoredSlot>,
    /// Who is at it, by the winning slot.
    pub(crate) evidence: Option<NodeId>,
    /// Who has said that it cannot or will not probe this check.
    pub(crate) declined: Declined,
}

/// Few do at a time.
pub(crate) type Declined = SmallVec<[NodeId; 4]>;

impl Standing {
    pub(crate) fn of(check: &Check, ctx: &Ctx<'_>, roster: &Roster) -> Self {
        let stale_counts = ctx.config.mutations.on(Mutation::StaleSlotIsEvidence);
        let winner = reading(check, ctx.store, roster);
        let evidence = winner
            .filter(|authored| authored.slot.hold == Hold::Live)
            .map(|authored| authored.actor)
            .filter(|&actor| stale_counts || roster.is_evidence_of(actor))
            .map(|actor| actor.node);
        Self {
            winner,
            evidence,
            declined: declined(check, ctx.store, roster),
        }
    }

    /// What the POP holds of the check.
    pub(crate) fn verdict(&self) -> Verdict {
        self.winner
            .map_or(Verdict::Unknown, |authored| authored.slot.value.verdict)
    }

    /// The winning slot says that its writer could not measure.
    pub(crate) fn is_weak(&self) -> bool {
        self.winner.is_some_and(is_weak)
    }

    /// Somebody else is at it and measures.
    pub(crate) fn measured_by_other(&self, me: NodeId) -> bool {
        !self.is_weak() && self.evidence.is_some_and(|owner| owner != me)
    }
}

/// The slot on a check that counts here.
pub(crate) fn reading(check: &Check, store: &Store, roster: &Roster) -> Option<AuthoredSlot> {
    let lives = |actor| roster.members().is_current(actor);
    let reading = store.effective_slot(check.id, lives);
    reading.filter(|authored| !check.is_outdated(authored))
}

/// Who has said that it cannot or will not probe this check.
pub(crate) fn declined(check: &Check, store: &Store, roster: &Roster) -> Declined {
    let decliners = store.declining_actors(check.id);
    decliners
        .filter(|&actor| roster.members().is_current(actor))
        .map(|actor| actor.node)
        .collect()
}

/// A weak slot keeps the verdict that stood and says why nobody can confirm it.
pub(crate) fn is_weak(authored: AuthoredSlot) -> bool {
    authored.slot.value.reason.unmeasured().is_some()
}
