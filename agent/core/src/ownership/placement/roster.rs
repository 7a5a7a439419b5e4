//! Who is there: the members, how they rank for each check, and what each of them
//! configures. What changes of that says which checks are to be decided anew.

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

/// Who is there.
#[derive(Clone, Debug)]
pub(crate) struct Roster {
    me: NodeId,
    members: Candidates,
    ranks: Ranks,
    holdings: Holdings,
    /// From when until when the POP counts as strained.
    strained: (Time, Time),
    /// See [`Roster::back_at`].
    back_at: Time,
}

/// What is to be seen to after members changed.
#[derive(Debug)]
pub(crate) struct Affected {
    /// These checks, in order.
    pub(crate) checks: Vec<CheckIx>,
    /// Of these nothing is to be decided, but their owner brakes or has let go.
    pub(crate) flagged: Vec<CheckIx>,
    /// Members that live no more.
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

    /// A check is configured here from now on.
    pub(crate) fn add_check(&mut self, ix: CheckIx, check: CheckId) {
        self.ranks.insert(ix, check);
    }

    /// It is so no more.
    pub(crate) fn remove_check(&mut self, ix: CheckIx) {
        self.ranks.remove(ix);
    }

    /// Something of a member changed, see [`take_changes`](Self::take_changes).
    pub(crate) fn note(
        &mut self,
        now: Time,
        node: NodeId,
        view: Option<Candidacy>,
        gather: Duration,
    ) {
        self.members.note(now, node, view, gather);
    }

    /// All that changed counts now, without waiting for more.
    pub(crate) const fn hurry(&mut self, now: Time) {
        self.members.hurry(now);
    }

    /// Counts in what changed of members, if it is time to.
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
        // Who comes is not needed where somebody is at it, and relieves who is
        // not. Who goes makes room for the next rank, which has to act if it is
        // this node.
        let me = self.me;
        self.ranks.set(&changes.weights, |ix, first| {
            if first == Some(me) || checks[ix].is_probed() {
                affected.push(ix);
            }
        });
        // Nor need this node be the first of all: those above it may not
        // configure a check that nobody is known to be at.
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

    /// The checks on which slots count for more or for less, or not at all.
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
            // What it had evidence on is to be judged anew, in both its lives.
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

    /// The checks of others of whom nothing has changed but their brake. When an uplink dies
    /// these are all checks, on every member.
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

    /// The checks about which it matters that this actor is suspected, or is no
    /// more: those that it is at, where this node is at it as well or near enough
    /// to be its shadow. In a storm of suspicions this is what each of them costs.
    fn suspicion_changed(
        &self,
        store: &Store,
        checks: &Checks,
        actor: Actor,
        affected: &mut Vec<CheckIx>,
    ) {
        // Where some may not configure a check, or do not count, anybody may be near.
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

    /// The checks for which somebody turned out to be no candidate, behind those that
    /// wait for the end of a rollout which has come.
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

    /// While this node is late, or many are suspected, news takes longer than its time.
    pub(crate) fn note_strain(&mut self, ctx: &Ctx<'_>) {
        if ctx.load.late || 8 * self.members.suspects() > self.members.living() {
            if self.strained.1 <= ctx.now {
                self.strained.0 = ctx.load.behind_since;
            }
            self.strained.1 = ctx.now + ctx.config.strained;
        }
    }

    /// News takes longer than its time.
    pub(super) fn is_strained(&self, now: Time) -> bool {
        now < self.strained.1
    }

    /// When the news of who configures what this node learnt then is here.
    pub(super) fn news_at(&self, now: Time, learnt_at: Time, config: &OwnershipConfig) -> Time {
        let (from, until) = self.strained;
        let in_time = learnt_at + config.news_grace;
        // What was here before the strain began stays known.
        if from < in_time && until > now {
            learnt_at + config.strained_grace()
        } else {
            in_time
        }
    }

    /// When members will have neither come nor changed for a while.
    pub(super) fn settled_at(&self, config: &OwnershipConfig) -> Time {
        self.members
            .settled_at(self.holdings.are_all_sets_identical(), config)
    }

    /// Before this it begins with no check. After a trouble that most had they all come back at
    /// once, and until they hear of each other each is the first of all.
    pub(super) const fn back_at(&self) -> Time {
        self.back_at
    }

    /// This node suspects most of the others, and is on time itself.
    pub(super) fn is_cut_off(&self, late: bool) -> bool {
        !late && self.members.suspects_most()
    }

    /// Is this actor the present life of an eligible member? This node's own
    /// slot is evidence to itself as long as it probes.
    pub(super) fn is_evidence_of(&self, actor: Actor) -> bool {
        self.members.is_current(actor) && self.ranks.is_eligible(actor.node)
    }

    /// Others that could probe a check, in the order of their ranks: so many, and none that
    /// has declined it or was asked. Suspected members are among them only if there are not
    /// enough others: a node that suspects everybody may be the one with the trouble.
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

/// The checks that this node does not probe, and of which it remembers this.
fn waiting(checks: &Checks, what: impl Fn(&Standby) -> bool) -> impl Iterator<Item = CheckIx> {
    let waits = move |role: &Role| matches!(role, Role::Standby(standby) if what(standby));
    let waiting = checks.iter().filter(move |check| waits(&check.role));
    waiting.map(|check| check.ix)
}
