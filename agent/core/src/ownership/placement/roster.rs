//! Combines the members, their ranks and their configured checks, and determines which checks must
//! be reconciled when any of these change.

use core::time::Duration;

use watchfire_wire::message::replica::Hold;
use watchfire_wire::{Actor, CheckId, NodeId, Time};

use super::members::{Candidacy, Candidates, MemberChanges};
use super::ranks::Ranks;
use crate::holdings::Holdings;
use crate::limits::RANKS_WITHOUT_EVIDENCE;
use crate::mutations::Mutation;
use crate::ownership::checks::{Check, CheckIx, Checks, Standby};
use crate::ownership::config::OwnershipConfig;
use crate::ownership::context::Ctx;
use crate::prefetch::BATCH;
use crate::replica::Store;

/// The time by which each tier of ranks precedes the next one, for an announced address that needs a
/// verdict and for one whose owner hands it over. Each covers a probe of a nearby origin and the gossip
/// of its result.
pub(super) const NEW_ADDRESS_STEP: Duration = Duration::from_millis(100);

/// The number of members above which the first probe of a new address waits twice as long per tier. The batch that
/// carries a result can then take a whole step, in which further members would start.
pub(super) const LARGE_POP: usize = 32;

pub(super) const RELEASED_ADDRESS_STEP: Duration = Duration::from_millis(400);

/// The longest time for which a drain waits for the result of a successor's first probe. The successor
/// completes a slower probe by itself, and the verdict lasts until then.
pub(crate) const AWAITED_PROBE_MAX: Duration = Duration::from_secs(5);

/// The members, their ranks for each check, and the checks that each member has configured.
#[derive(Clone, Debug)]
pub(crate) struct Roster {
    pub(crate) me: NodeId,
    pub(crate) members: Candidates,
    pub(crate) ranks: Ranks,
    pub(crate) holdings: Holdings,
    /// The start and the end of the latest period in which the POP counts as overloaded.
    overload_period: (Time, Time),
    /// The time before which this node starts probing no check. After a POP-wide probing problem,
    /// all members recover at once, and each would claim every check until it learns that the
    /// others have recovered.
    pub(super) resume_at: Time,
}

/// The work that results from a batch of membership changes.
#[derive(Debug)]
pub(crate) struct Affected {
    /// The checks whose owner and verdict must be re-evaluated, in index order.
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
            holdings: Holdings::new(me),
            overload_period: (Time::ZERO, Time::ZERO),
            resume_at: Time::ZERO,
        }
    }

    pub(crate) fn next_timeout(&self) -> Time {
        self.members
            .next_timeout()
            .min(self.holdings.next_timeout())
    }

    /// Applies the pending membership changes if they are due, and returns the resulting work.
    pub(crate) fn apply_changes(&mut self, ctx: &mut Ctx<'_>, checks: &Checks) -> Option<Affected> {
        let was_cut_off = self.is_cut_off(ctx.load.late);
        let changes = self.members.take_changes(ctx.now, ctx.config)?;
        let mut gone = Vec::new();
        for &(node, before, view) in &changes.members {
            let recovers = before
                .zip(view)
                .is_some_and(|(was, is)| is.healthy && !was.healthy);
            if node == self.me && recovers && self.members.is_pop_wide_problem(ctx.now) {
                self.resume_at = ctx.now + ctx.config.handover_delay;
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
        let mut affected = self.checks_with_changed_evidence(ctx.store, checks, &changes);
        // In a minority partition, this node also shadows the members that it suspected earlier.
        if !was_cut_off && self.is_cut_off(ctx.load.late) {
            affected.extend(checks.indices());
        }
        // A change of ranks requires action only if this node now ranks first for the check, or if
        // it probes the check and may have to hand it over.
        let me = self.me;
        self.ranks.update_capacities(&changes.weights, |ix, first| {
            if first == Some(me) || checks[ix].is_probed() {
                affected.push(ix);
            }
        });
        // After a departure, this node may have to start an unprobed check without ranking first,
        // because the members above it may not have that check configured.
        if changes.has_departure {
            affected.extend(checks.waiting_checks(|standby| matches!(standby, Standby::LostAt(_))));
        }
        affected.sort_unstable();
        affected.dedup();
        Some(Affected {
            checks: affected,
            flagged: self.checks_to_reflag(ctx.store, checks, &changes),
            gone,
        })
    }

    /// Returns the checks for which `changes` may alter which member is known to probe them.
    fn checks_with_changed_evidence(
        &self,
        store: &Store,
        checks: &Checks,
        changes: &MemberChanges,
    ) -> Vec<CheckIx> {
        let mut affected = Vec::new();
        for &(node, before, view) in &changes.members {
            let but_checks =
                |view: Option<Candidacy>| view.map(|view| Candidacy { checks: 0, ..view });
            if but_checks(before) == but_checks(view)
                || self.actor_if_brake_only_change(before, view).is_some()
            {
                continue;
            }
            if let (Some(before), Some(view)) = (before, view)
                && view.differs_by_suspicion(before)
            {
                self.append_suspicion_checks(store, checks, view.actor, &mut affected);
                continue;
            }
            // Re-evaluate the checks on which the member's old or new instance has a slot.
            let instances = [before, view].map(|view| view.map(|view| view.actor));
            let both = usize::from(instances[0] != instances[1]);
            for actor in instances.into_iter().flatten().take(1 + both) {
                let slots = store.slots_by_actor(actor);
                affected.extend(slots.filter_map(|slot| checks.index_of(slot.check)));
            }
            if node == self.me {
                affected.extend(checks.indices());
            }
        }
        if changes.all_drain_changed {
            affected.extend(checks.indices());
        }
        affected
    }

    /// Returns the checks whose frozen flag may need an update, because another member has only
    /// engaged or released its brake. After an uplink failure, this covers all checks.
    fn checks_to_reflag(
        &self,
        store: &Store,
        checks: &Checks,
        changes: &MemberChanges,
    ) -> Vec<CheckIx> {
        let members = changes.members.iter();
        let actors =
            members.filter_map(|&(_, before, view)| self.actor_if_brake_only_change(before, view));
        let ids: Vec<CheckId> = actors
            .flat_map(|actor| store.slots_by_actor(actor))
            .map(|slot| slot.check)
            .collect();
        checks.indices_of(&ids)
    }

    fn actor_if_brake_only_change(
        &self,
        before: Option<Candidacy>,
        view: Option<Candidacy>,
    ) -> Option<Actor> {
        let view = view.filter(|view| view.actor.node != self.me)?;
        view.differs_by_brake(before?).then_some(view.actor)
    }

    /// Appends the checks to re-evaluate when `actor` becomes or stops being suspect. These are the
    /// checks that `actor` probes and that this node also probes or could probe in its place.
    fn append_suspicion_checks(
        &self,
        store: &Store,
        checks: &Checks,
        actor: Actor,
        affected: &mut Vec<CheckIx>,
    ) {
        // If most members are suspect, any member may become a shadow.
        let all = self.members.suspects_most();
        // A member also moves up if the members above it lack the check.
        let has_moved_up = |ix: CheckIx| {
            let has_check = |node| self.holdings.may_have_check(node, checks[ix].id);
            let above =
                || (self.ranks).count_ranked_above(ix, self.me, RANKS_WITHOUT_EVIDENCE, has_check);
            !self.holdings.are_all_sets_identical() && above() < RANKS_WITHOUT_EVIDENCE
        };
        let live = store
            .slots_by_actor(actor)
            .filter(|slot| slot.hold == Hold::Live);
        let ids: Vec<CheckId> = live.map(|slot| slot.check).collect();
        for batch in checks.indices_of(&ids).chunks(BATCH) {
            checks.prefetch(batch);
            self.ranks.prefetch(batch);
            affected.extend(batch.iter().filter(|&&ix| {
                all || checks[ix].is_probed()
                    || self.ranks.is_in_top_ranks(ix, self.me)
                    || has_moved_up(ix)
            }));
        }
    }

    /// Returns the checks whose owner may change: first those whose handover waited for a
    /// configuration rollout that has now ended, then those that a member turned out not to have.
    pub(crate) fn take_checks_to_rerank(&mut self, checks: &Checks) -> Vec<CheckIx> {
        let mut moved = Vec::new();
        if self.holdings.take_became_identical() {
            moved
                .extend(checks.waiting_checks(|standby| matches!(standby, Standby::FirstSince(_))));
        }
        if self.holdings.has_new_sets() && !self.holdings.are_all_sets_identical() {
            moved.extend(
                checks
                    .probed_checks()
                    .filter(|check| check.is_announced())
                    .map(|check| check.ix),
            );
        }
        match self.holdings.take_checks_to_rerank() {
            Some(ids) => moved.extend(ids.into_iter().filter_map(|id| checks.index_of(id))),
            None => moved.extend(checks.indices()),
        }
        moved
    }

    /// Marks the POP as overloaded if this node is late or many members are suspect.
    pub(crate) fn record_overload(&mut self, ctx: &Ctx<'_>) {
        if ctx.load.late || 8 * self.members.suspect_count() > self.members.live_count() {
            if self.overload_period.1 <= ctx.now {
                self.overload_period.0 = ctx.load.behind_since;
            }
            self.overload_period.1 = ctx.now + ctx.config.overload_hold;
        }
    }

    /// Returns whether the POP counts as overloaded, so that updates propagate slowly.
    pub(crate) fn is_pop_overloaded(&self, now: Time) -> bool {
        now < self.overload_period.1
    }

    /// Returns the time until which all members are assumed to have a check that this node added at
    /// the time `added`.
    pub(super) fn grace_deadline(&self, now: Time, added: Time, config: &OwnershipConfig) -> Time {
        let (from, until) = self.overload_period;
        let in_time = added + config.propagation_grace;
        // An overload does not extend a grace period that ended before the overload began.
        if from < in_time && until > now {
            added + config.overload_grace()
        } else {
            in_time
        }
    }

    /// Returns the time from which joins and configuration rollouts no longer delay handovers of
    /// checks.
    pub(super) fn settled_at(&self, config: &OwnershipConfig) -> Time {
        self.members
            .settled_at(self.holdings.are_all_sets_identical(), config)
    }

    /// Returns whether this node seems partitioned: it suspects most members and is not `late`.
    pub(super) fn is_cut_off(&self, late: bool) -> bool {
        !late && self.members.suspects_most()
    }

    /// Returns whether `actor` is the current instance of a member that may own checks, including
    /// this node. Only such an instance's verdict records show that a check is being probed.
    pub(super) fn is_eligible_instance(&self, actor: Actor) -> bool {
        self.members.is_live_instance(actor) && self.ranks.is_eligible(actor.node)
    }
}

/// Determines which other members have a check. These *holders* can own the check and vote on it.
///
/// The advertised sets show the holders of a listed check. For an announced address, a member is only
/// known to be a holder if it has written a slot.
impl Roster {
    /// Returns the tier of the lowest rank.
    pub(super) fn last_tier(&self) -> u32 {
        self.members.live_count().max(1).ilog2()
    }

    /// Returns the time in which any other holder takes over `check` from a draining owner.
    pub(crate) fn longest_handover(&self, check: &Check, config: &OwnershipConfig) -> Duration {
        let first_probe = config.catch_up_window() + check.meta.timeout.min(AWAITED_PROBE_MAX);
        RELEASED_ADDRESS_STEP * self.last_tier() + first_probe + config.backup_wait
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
