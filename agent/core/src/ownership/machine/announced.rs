//! Tracks the checks of announced addresses.
//!
//! Proxies receive different DNS answers, which change all the time. These checks are therefore not
//! part of the advertised set, in which their templates represent them.

use std::collections::BTreeSet;

use watchfire_wire::timing::TokenBucket;
use watchfire_wire::{CheckId, Time, Verdict};

use super::Ownership;
use super::reconcile::Reconciler;
use crate::io::Event;
use crate::limits::NEW_ADDRESSES_PER_S;
use crate::ownership::checks::{Check, CheckIx, Presence};
use crate::ownership::context::Ctx;
use crate::ownership::placement::slot_view::{SlotView, is_lone_down};
use crate::replica::AuthoredSlot;

#[derive(Clone, Debug)]
pub(super) struct AnnouncedChecks {
    ids: BTreeSet<CheckId>,
    urgent_starts: TokenBucket,
}

impl AnnouncedChecks {
    pub(super) const fn new() -> Self {
        Self {
            ids: BTreeSet::new(),
            urgent_starts: TokenBucket::new(NEW_ADDRESSES_PER_S, NEW_ADDRESSES_PER_S),
        }
    }

    /// Returns the presence of the new check `id`.
    pub(super) fn classify(&mut self, now: Time, id: CheckId) -> Presence {
        match self.ids.contains(&id) {
            false => Presence::Listed,
            true if self.urgent_starts.try_acquire(now) => Presence::Urgent,
            true => Presence::Announced,
        }
    }
}

impl Ownership {
    pub(crate) fn set_announced(&mut self, ctx: &mut Ctx<'_>, id: CheckId, is_announced: bool) {
        let (has_changed, presence) = match is_announced {
            true => (self.announced.ids.insert(id), Presence::Announced),
            false => (self.announced.ids.remove(&id), Presence::Listed),
        };
        if has_changed && let Some(ix) = self.checks.index_of(id) {
            self.checks[ix].presence = presence;
            self.set_listed(ctx.now, id, !is_announced && self.checks[ix].meta.able);
            self.backlog.extend(ctx.now, std::iter::once(ix));
        }
    }

    /// Adds `id` to the advertised set, or removes it.
    pub(crate) fn set_listed(&mut self, now: Time, id: CheckId, is_listed: bool) {
        match is_listed {
            true => self.roster.holdings.update_own_checks(now, &[id], &[]),
            false => self.roster.holdings.update_own_checks(now, &[], &[id]),
        }
    }

    pub(crate) fn is_announced(&self, id: CheckId) -> bool {
        self.announced.ids.contains(&id)
    }

    pub(crate) fn count_announced(&self) -> (usize, usize) {
        if self.announced.ids.is_empty() {
            return (0, 0);
        }
        let counts = |check: &&Check| check.is_announced() && check.configured && check.meta.able;
        (
            self.checks.iter().filter(counts).count(),
            self.checks.probed_checks().filter(counts).count(),
        )
    }
}

impl Reconciler<'_, '_> {
    /// Returns whether `slots` have the lone Down of a member that still measures the check.
    pub(super) fn has_lone_down_as_vote(&self, slots: &SlotView) -> bool {
        (slots.lone_down)
            .is_some_and(|down| self.is_measuring(down) && !down.slot.is_marked_not_current())
    }

    /// Gives up the check at `ix` if another holder has answered this node's lone Down with an Up.
    /// That slot counts like a pass vote.
    pub(super) fn give_up_if_lone_down_is_refuted(&mut self, ix: CheckIx) {
        let check = &self.checks[ix];
        if !check.is_announced() || !check.is_probed() {
            return;
        }
        let (id, actor) = (check.id, self.ctx.store.local_actor());
        let Some(slot) = self.ctx.store.find_slot(actor, id) else {
            return;
        };
        let own = AuthoredSlot { actor, slot };
        let is_refutation = |winner: AuthoredSlot| {
            winner.slot.value.verdict == Verdict::Up
                && self.is_measuring(winner)
                && !winner.slot.is_marked_not_current()
        };
        if is_lone_down(check, own)
            && self.is_measuring(own)
            && self.slot_view(ix).winner.is_some_and(is_refutation)
        {
            self.ctx.emit_event(Event::Dissent(id));
            self.ctx.counters.overruled += 1;
            self.on_overruled(ix, 1);
        }
    }
}
