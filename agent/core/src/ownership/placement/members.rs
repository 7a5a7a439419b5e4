//! Keeps ownership's view of the members, and batches changes to it.
//!
//! A change to one member affects the checks of all members. A burst of changes, such as a mass
//! join or many suspicions, is therefore batched, so that the ranks are computed only once.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use watchfire_wire::{Actor, NodeId, Time};

use crate::limits::{OWNERLESS_GRACE, UNHEALTHY_PROBERS};
use crate::node_map::NodeMap;
use crate::ownership::config::OwnershipConfig;

/// The state of a member that determines whether it can own checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Candidacy {
    /// The member's current agent instance.
    pub actor: Actor,
    /// Whether the member is alive or suspect.
    pub living: bool,
    /// Whether the member is suspected of having failed.
    pub suspect: bool,
    /// The member's weight in rendezvous hashing. A member with capacity 0 owns no checks.
    pub capacity: u16,
    /// Whether the member is handing over its checks and accepts no new ones.
    pub draining: bool,
    /// Whether the member is able to probe.
    pub healthy: bool,
    /// Whether the member's brake is engaged, for IPv4 and for IPv6.
    pub braked: [bool; 2],
    /// The hash of the set of checks that the member has configured.
    pub checks: u64,
}

impl Candidacy {
    /// Returns whether `self` equals `before` in all fields except, possibly, `suspect`.
    pub(super) fn differs_by_suspicion(self, before: Self) -> bool {
        let suspect = self.suspect;
        Self { suspect, ..before } == self
    }

    /// Returns whether `self` equals `before` in all fields except, possibly, `braked`.
    pub(super) fn differs_by_brake(self, before: Self) -> bool {
        let braked = self.braked;
        Self { braked, ..before } == self
    }

    /// Returns whether the member has stopped updating its verdicts for the address `family`,
    /// because it is unable to probe or its brake is engaged.
    pub(crate) const fn is_frozen(&self, family: usize) -> bool {
        self.living && (!self.healthy || self.braked[family])
    }

    /// Returns the member's weight in the ranking. A draining member keeps its weight if all
    /// members are draining (`all_drain`), because some member has to probe.
    pub(crate) const fn weight(&self, all_drain: bool) -> u16 {
        if self.living && self.healthy && (all_drain || !self.draining) {
            self.capacity
        } else {
            0
        }
    }
}

/// The member states that check ownership is based on, and the changes that wait to be applied.
#[derive(Clone, Debug)]
pub(crate) struct Candidates {
    views: NodeMap<Candidacy>,
    /// The number of alive or suspect members. It is cached because every reconciliation reads it.
    living: usize,
    /// The suspect members, and the time since which each has been suspected.
    suspects: BTreeMap<NodeId, Time>,
    /// The members that have been suspect for [`OWNERLESS_GRACE`], and the next time at which that set changes.
    silent: BTreeSet<NodeId>,
    silence_due: Time,
    /// The changes that have not been applied yet, and the time at which each arrived.
    waiting: BTreeMap<NodeId, (Option<Candidacy>, Time)>,
    due: Time,
    /// The time from which the most recent join no longer delays handovers of checks.
    settled_at: Time,
    /// The last time that a member changed its set of checks.
    changed_at: Option<Time>,
    /// Whether all members that are able to probe are draining.
    all_drain: bool,
    /// The time until which the inability to probe counts as a POP-wide problem.
    common_until: Time,
}

/// One applied batch of membership changes.
#[derive(Debug, Default)]
pub(crate) struct MemberChanges {
    /// Each changed member, with its previous and its new state.
    pub(crate) members: Vec<(NodeId, Option<Candidacy>, Option<Candidacy>)>,
    /// The new ranking weights of the affected members.
    pub(super) weights: Vec<(NodeId, u16)>,
    /// Whether any member has stopped being eligible.
    pub(super) has_departure: bool,
    /// Whether draining members have become eligible, or have stopped being eligible.
    pub(super) all_drain_changed: bool,
}

impl Candidates {
    pub(crate) fn new() -> Self {
        Self {
            views: NodeMap::default(),
            living: 0,
            suspects: BTreeMap::new(),
            silent: BTreeSet::new(),
            silence_due: Time::NEVER,
            waiting: BTreeMap::new(),
            due: Time::NEVER,
            settled_at: Time::ZERO,
            changed_at: None,
            all_drain: true,
            common_until: Time::ZERO,
        }
    }

    pub(crate) fn get(&self, node: NodeId) -> Option<&Candidacy> {
        self.views.get(node)
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.views.ids().iter().copied()
    }

    pub(crate) const fn live_count(&self) -> usize {
        self.living
    }

    pub(super) fn suspect_count(&self) -> usize {
        self.suspects.len()
    }

    /// Returns whether more than half of the other members are suspect. In a POP of two, a suspect
    /// peer does not show which member is at fault, so the result is `false`.
    pub(crate) fn suspects_most(&self) -> bool {
        let others = self.living.saturating_sub(1);
        others > 1 && 2 * self.suspect_count() > others
    }

    pub(super) fn is_suspect(&self, node: NodeId) -> bool {
        self.suspects.contains_key(&node)
    }

    pub(super) fn suspected_since(&self, node: NodeId) -> Option<Time> {
        self.suspects.get(&node).copied()
    }

    /// Returns the start of the suspicion of `node`, if it has lasted for [`OWNERLESS_GRACE`].
    pub(crate) fn silent_since(&self, node: NodeId) -> Option<Time> {
        self.suspected_since(*self.silent.get(&node)?)
    }

    /// Returns the live members that have become [silent](Self::silent_since), or have responded again.
    pub(crate) fn take_silence_changes(&mut self, now: Time) -> Vec<Actor> {
        if now < self.silence_due {
            return Vec::new();
        }
        let before = core::mem::take(&mut self.silent);
        self.silence_due = Time::NEVER;
        for (&node, &since) in &self.suspects {
            if since + OWNERLESS_GRACE <= now {
                self.silent.insert(node);
            } else {
                self.silence_due = self.silence_due.min(since + OWNERLESS_GRACE);
            }
        }
        let changed = before
            .symmetric_difference(&self.silent)
            .filter_map(|&node| self.get(node));
        changed
            .filter(|view| view.living)
            .map(|view| view.actor)
            .collect()
    }

    /// Returns whether `actor` is the current instance of a live member.
    pub(crate) fn is_live_instance(&self, actor: Actor) -> bool {
        self.views
            .get(actor.node)
            .is_some_and(|view| view.actor == actor && view.living)
    }

    /// Returns whether a member other than `me` could take over checks.
    pub(crate) fn has_successor(&self, me: NodeId) -> bool {
        let mut others = self.views.iter().filter(|&(node, _)| node != me);
        others.any(|(_, view)| view.weight(false) > 0)
    }

    /// Returns whether a member has joined or returned after `since`.
    pub(crate) fn has_join_since(&self, since: Time, config: &OwnershipConfig) -> bool {
        self.settled_at > since + config.settle
    }

    /// Returns the time from which joins and configuration rollouts no longer delay handovers of
    /// checks. `alike` is whether all members have the same checks, which ends a rollout.
    pub(super) fn settled_at(&self, alike: bool, config: &OwnershipConfig) -> Time {
        let wait = if alike {
            config.settle
        } else {
            config.settle_rollout
        };
        let rolled_out = self.changed_at.map_or(Time::ZERO, |at| at + wait);
        self.settled_at.max(rolled_out)
    }

    /// Returns whether enough members were recently unable to probe for the problem to count as
    /// POP-wide. Members then keep their checks, because no healthier member could take them over.
    pub(crate) fn is_pop_wide_problem(&self, now: Time) -> bool {
        now < self.common_until
    }

    pub(crate) fn next_timeout(&self) -> Time {
        self.due.min(self.silence_due)
    }

    /// Makes the pending changes due at `now`, without waiting for further changes.
    pub(crate) const fn make_changes_due(&mut self, now: Time) {
        self.due = now;
    }

    /// Queues the new state of `node`, to be applied after at most `gather`.
    pub(crate) fn queue_change(
        &mut self,
        now: Time,
        node: NodeId,
        view: Option<Candidacy>,
        gather: Duration,
    ) {
        let latest = self
            .waiting
            .get(&node)
            .map_or_else(|| self.views.get(node).copied(), |&(view, _)| view);
        if latest == view {
            return;
        }
        self.waiting.insert(node, (view, now));
        // A member that stops being eligible leaves checks unprobed, so the change is urgent.
        let has_departure = latest.is_some_and(|view| view.weight(self.all_drain) > 0)
            && view.is_none_or(|view| view.weight(self.all_drain) == 0);
        // A suspect member may have stopped probing too.
        let is_suspect = view.is_some_and(|view| view.suspect);
        let wait = match (has_departure, is_suspect) {
            (true, _) => Duration::ZERO,
            (false, true) => gather / 10,
            (false, false) => gather,
        };
        self.due = self.due.min(now + wait);
    }

    /// Applies and returns the pending changes, or returns `None` if they are not due yet.
    pub(crate) fn take_changes(
        &mut self,
        now: Time,
        config: &OwnershipConfig,
    ) -> Option<MemberChanges> {
        if self.due > now {
            return None;
        }
        self.due = Time::NEVER;
        let waiting = core::mem::take(&mut self.waiting);
        let drains = self.will_all_drain(&waiting);
        let drained = core::mem::replace(&mut self.all_drain, drains);
        let mut changes = MemberChanges {
            all_drain_changed: drained != drains,
            ..MemberChanges::default()
        };
        for (node, (view, noted_at)) in waiting {
            let before = self.set_view(node, view, noted_at);
            if before == view {
                continue;
            }
            changes.members.push((node, before, view));
            let weight = view.map_or(0, |view| view.weight(drains));
            let weighed = before.map_or(0, |view| view.weight(drained));
            changes.weights.push((node, weight));
            changes.has_departure |= weight == 0 && weighed > 0;
            // A member's first set of checks is part of its join, and not a rollout.
            let another = |before: Candidacy| {
                before.checks != 0 && view.is_some_and(|view| view.checks != before.checks)
            };
            if weight > 0 && before.is_some_and(another) {
                self.changed_at = Some(now);
            }
            if weight > 0 && weighed == 0 {
                self.settled_at = now + config.settle;
            }
        }
        if changes.all_drain_changed {
            let changed: BTreeSet<_> = changes.weights.iter().map(|&(node, _)| node).collect();
            let others = self.views.iter();
            let others = others.filter(|(node, _)| !changed.contains(node));
            changes
                .weights
                .extend(others.map(|(node, view)| (node, view.weight(drains))));
        }
        let unhealthy = self.views.iter().filter(|(_, it)| it.living && !it.healthy);
        if unhealthy.count() > (self.living / 2).clamp(1, UNHEALTHY_PROBERS) {
            self.common_until = now + config.common_failure_hold;
        }
        Some(changes)
    }

    /// Returns whether all members that can probe will be draining once `changes` are applied.
    fn will_all_drain(&self, changes: &BTreeMap<NodeId, (Option<Candidacy>, Time)>) -> bool {
        let unchanged = self.views.iter();
        let unchanged = unchanged.filter(|(node, _)| !changes.contains_key(node));
        let mut all = unchanged
            .map(|(_, view)| *view)
            .chain(changes.values().filter_map(|(view, _)| *view));
        !all.any(|view| view.weight(false) > 0)
    }

    /// Stores `view` as the state of `node`, and returns the previous state.
    fn set_view(&mut self, node: NodeId, view: Option<Candidacy>, at: Time) -> Option<Candidacy> {
        let before = match view {
            Some(view) => self.views.insert(node, view),
            None => self.views.remove(node),
        };
        if before == view {
            return before;
        }
        let is_alive = |view: Option<Candidacy>| usize::from(view.is_some_and(|view| view.living));
        self.living = self.living + is_alive(view) - is_alive(before);
        if view.is_some_and(|view| view.suspect) {
            self.suspects.entry(node).or_insert(at);
            self.silence_due = self.silence_due.min(at + OWNERLESS_GRACE);
        } else {
            self.suspects.remove(&node);
            if self.silent.contains(&node) {
                self.silence_due = at;
            }
        }
        before
    }
}
