//! Combines the members, their ranks and their configured checks, and determines which checks must
//! be reconciled when any of these change.

use core::time::Duration;

use watchfire_wire::message::replica::Hold;
use watchfire_wire::{Actor, CheckId, NodeId, Time};

use super::members::{Candidacy, Candidates, MemberChanges};
use super::ranks::Ranks;
use crate::holdings::{Holdings, HoldingsConfig};
use crate::ownership::checks::{CheckIx, Checks, Role, Standby};
use crate::ownership::config::OwnershipConfig;
use crate::ownership::context::Ctx;
use crate::replica::Store;

/// The members, their ranks for each check, and the checks that each member has configured.
#[derive(Clone, Debug)]
pub(crate) struct Roster {
    me: NodeId,
    members: Candidates,
    ranks: Ranks,
    holdings: Holdings,
    /// The start and the end of the latest period in which the POP counts as overloaded.
    strained: (Time, Time),
    back_at: Time,
}

/// The work that results from a batch of membership changes.
#[derive(Debug)]
pub(crate) struct Affected {
    /// The checks to reconcile, in index order.
    pub(crate) checks: Vec<CheckIx>,
    /// The checks that only need their frozen flag updated, because their owner's brake changed.
    pub(crate) flagged: Vec<CheckIx>,
    /// The members that have died, left or been removed.
    pub(crate) gone: Vec<NodeId>,
}

impl Roster {
    pub(crate) fn new(me: NodeId) -> Self {
        Self {
            me,
            members: Candidates::new(),
            ranks: Ranks::default(),
            holdings: Holdings::new(HoldingsConfig::default(), me),
            strained: (Time::ZERO, Time::ZERO),
            back_at: Time::ZERO,
        }
    }

    pub(crate) const fn me(&self) -> NodeId {
        self.me
    }

    pub(crate) const fn members(&self) -> &Candidates {
        &self.members
    }

    pub(crate) const fn ranks(&self) -> &Ranks {
        &self.ranks
    }

    pub(crate) const fn holdings(&self) -> &Holdings {
        &self.holdings
    }

    pub(crate) const fn holdings_mut(&mut self) -> &mut Holdings {
        &mut self.holdings
    }

    pub(crate) fn next_timeout(&self) -> Time {
        self.members.due().min(self.holdings.next_timeout())
    }

    pub(crate) fn add_check(&mut self, ix: CheckIx, check: CheckId) {
        self.ranks.insert(ix, check);
    }

    pub(crate) fn remove_check(&mut self, ix: CheckIx) {
        self.ranks.remove(ix);
    }

    /// Queues the new state of `node`, to be applied after at most `gather`.
    pub(crate) fn note(
        &mut self,
        now: Time,
        node: NodeId,
        view: Option<Candidacy>,
        gather: Duration,
    ) {
        self.members.note(now, node, view, gather);
    }

    /// Makes the pending membership changes due at `now`.
    pub(crate) const fn hurry(&mut self, now: Time) {
        self.members.hurry(now);
    }

    /// Applies the pending membership changes if they are due, and returns the resulting work.
    pub(crate) fn take_changes(&mut self, ctx: &mut Ctx<'_>, checks: &Checks) -> Option<Affected> {
        let changes = self.members.take_changes(ctx.now, ctx.config)?;
        let mut gone = Vec::new();
        for &(node, before, view) in &changes.members {
            let recovers = before
                .zip(view)
                .is_some_and(|(was, is)| is.healthy && !was.healthy);
            if node == self.me && recovers && self.members.is_trouble_common(ctx.now) {
                self.back_at = ctx.now + ctx.config.standing;
            }
            let living = view.filter(|view| view.living);
            let set = living.map(|view| view.checks);
            self.holdings.set_member_hash(ctx.now, node, set);
            if living.is_none() {
                gone.push(node);
            }
        }
        for &(node, weight) in &changes.weights {
            ctx.store.set_view_weight(node, weight.into());
        }
        let mut affected = self.spoken_of(ctx.store, checks, &changes);
        // A change of ranks requires action only if this node now ranks first for the check, or if
        // it probes the check and may have to hand it over.
        let me = self.me;
        self.ranks.set(&changes.weights, |ix, first| {
            if first == Some(me) || checks[ix].is_probed() {
                affected.push(ix);
            }
        });
        // After a departure, this node may have to start an unprobed check without ranking first,
        // because the members above it may not have that check configured.
        if changes.goes {
            affected.extend(waiting(checks, |standby| {
                matches!(standby, Standby::LostAt(_))
            }));
        }
        affected.sort_unstable();
        affected.dedup();
        Some(Affected {
            checks: affected,
            flagged: self.flagged(ctx.store, checks, &changes),
            gone,
        })
    }

    /// Returns the checks whose slots may have gained or lost validity as evidence.
    fn spoken_of(&self, store: &Store, checks: &Checks, changes: &MemberChanges) -> Vec<CheckIx> {
        let mut affected = Vec::new();
        for &(node, before, view) in &changes.members {
            let but_checks =
                |view: Option<Candidacy>| view.map(|view| Candidacy { checks: 0, ..view });
            if but_checks(before) == but_checks(view) || self.only_brakes(before, view).is_some() {
                continue;
            }
            if let (Some(before), Some(view)) = (before, view)
                && view.differs_by_suspicion(before)
            {
                self.suspicion_changed(store, checks, view.actor, &mut affected);
                continue;
            }
            // Re-evaluate the checks on which the member's old or new instance has a slot.
            let lives = [before, view].map(|view| view.map(|view| view.actor));
            let both = usize::from(lives[0] != lives[1]);
            for actor in lives.into_iter().flatten().take(1 + both) {
                let slots = store.slots_by_actor(actor);
                affected.extend(slots.filter_map(|slot| checks.ix(slot.check)));
            }
            if node == self.me {
                affected.extend(checks.numbers());
            }
        }
        if changes.draining_counts {
            affected.extend(checks.numbers());
        }
        affected
    }

    /// Returns the checks of other members whose only change is their brake state. After an uplink
    /// failure, these are all checks, on every member.
    fn flagged(&self, store: &Store, checks: &Checks, changes: &MemberChanges) -> Vec<CheckIx> {
        let members = changes.members.iter();
        let actors = members.filter_map(|&(_, before, view)| self.only_brakes(before, view));
        let ids: Vec<CheckId> = actors
            .flat_map(|actor| store.slots_by_actor(actor))
            .map(|slot| slot.check)
            .collect();
        checks.numbers_of(&ids)
    }

    fn only_brakes(&self, before: Option<Candidacy>, view: Option<Candidacy>) -> Option<Actor> {
        let view = view.filter(|view| view.actor.node != self.me)?;
        view.differs_by_brake(before?).then_some(view.actor)
    }

    /// Appends the checks for which a change in the suspicion of `actor` matters: those that it
    /// probes and that this node probes too or could shadow. This is the cost of each suspicion.
    fn suspicion_changed(
        &self,
        store: &Store,
        checks: &Checks,
        actor: Actor,
        affected: &mut Vec<CheckIx>,
    ) {
        // If sets of checks differ or most members are suspect, any member may become a shadow.
        let all = !self.holdings.are_all_sets_identical()
            || 2 * self.members.suspects() > self.members.living();
        let live = store
            .slots_by_actor(actor)
            .filter(|slot| slot.hold == Hold::Live);
        let known = live.filter_map(|slot| checks.ix(slot.check));
        affected.extend(
            known.filter(|&ix| all || checks[ix].is_probed() || self.ranks.is_near(ix, self.me)),
        );
    }

    /// Returns the checks that waited for a rollout that has just ended, followed by the checks for
    /// which a member turned out not to be a candidate.
    pub(crate) fn take_moved(&mut self, checks: &Checks) -> Vec<CheckIx> {
        let mut moved = Vec::new();
        if self.holdings.take_became_identical() {
            moved.extend(waiting(checks, |standby| {
                matches!(standby, Standby::FirstSince(_))
            }));
        }
        match self.holdings.take_checks_to_rerank() {
            Some(ids) => moved.extend(ids.into_iter().filter_map(|id| checks.ix(id))),
            None => moved.extend(checks.numbers()),
        }
        moved
    }

    /// Marks the POP as overloaded if this node is late or many members are suspect.
    pub(crate) fn note_strain(&mut self, ctx: &Ctx<'_>) {
        if ctx.load.late || 8 * self.members.suspects() > self.members.living() {
            if self.strained.1 <= ctx.now {
                self.strained.0 = ctx.load.behind_since;
            }
            self.strained.1 = ctx.now + ctx.config.strained;
        }
    }

    /// Returns whether the POP counts as overloaded, so that updates propagate slowly.
    pub(super) fn is_strained(&self, now: Time) -> bool {
        now < self.strained.1
    }

    /// Returns the time by which this node should know which members have a check that was added
    /// here at `added_at`.
    pub(super) fn news_at(&self, now: Time, learnt_at: Time, config: &OwnershipConfig) -> Time {
        let (from, until) = self.strained;
        let in_time = learnt_at + config.news_grace;
        // An overload does not extend a grace period that ended before the overload began.
        if from < in_time && until > now {
            learnt_at + config.strained_grace()
        } else {
            in_time
        }
    }

    /// Returns the time from which joins and rollouts no longer delay handovers.
    pub(super) fn settled_at(&self, config: &OwnershipConfig) -> Time {
        self.members
            .settled_at(self.holdings.are_all_sets_identical(), config)
    }

    /// Returns the time before which this node starts no check. After a POP-wide probing problem,
    /// all members recover at once, and each ranks first until it learns of the others' recovery.
    pub(super) const fn back_at(&self) -> Time {
        self.back_at
    }

    /// Returns whether this node seems partitioned: it suspects most members and is not `late`.
    pub(super) fn is_cut_off(&self, late: bool) -> bool {
        !late && self.members.suspects_most()
    }

    /// Returns whether `actor` is the current instance of an eligible member, so that its live
    /// slots are evidence of probing. This also applies to this node's own slots.
    pub(super) fn is_evidence_of(&self, actor: Actor) -> bool {
        self.members.is_current(actor) && self.ranks.is_eligible(actor.node)
    }

    /// Returns up to `room` peers to vote on the check at `ix`, in rank order. Skips peers that
    /// have `declined` it or were already `asked`. Suspect peers are used only if there are too few
    /// others, because a node that suspects all its peers may itself be the faulty one.
    pub(crate) fn to_ask(
        &self,
        ix: CheckIx,
        declined: &[NodeId],
        asked: &dyn Fn(NodeId) -> bool,
        room: usize,
    ) -> Vec<NodeId> {
        let mut found = Vec::with_capacity(room);
        for suspects in [false, true] {
            if found.len() == room {
                break;
            }
            let _ = self.ranks.first(ix, |node| {
                if node != self.me
                    && self.members.is_suspect(node) == suspects
                    && !declined.contains(&node)
                    && !asked(node)
                {
                    found.push(node);
                }
                found.len() == room
            });
        }
        found
    }
}

/// Returns the checks that this node does not probe and whose standby state satisfies `what`.
fn waiting(checks: &Checks, what: impl Fn(&Standby) -> bool) -> impl Iterator<Item = CheckIx> {
    let waits = move |role: &Role| matches!(role, Role::Standby(standby) if what(standby));
    let waiting = checks.iter().filter(move |check| waits(&check.role));
    waiting.map(|check| check.ix)
}
