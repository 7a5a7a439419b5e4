//! What ownership knows of the members, and changes of it that wait to be
//! looked at together.
//!
//! A change of one member moves checks of all. A burst of them (a join of half
//! the POP, a storm of suspicions) is gathered for a moment, so that ranks are
//! taken once and not once for each.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use watchfire_wire::{Actor, NodeId, Time};

use crate::limits::UNHEALTHY_PROBERS;
use crate::node_map::NodeMap;
use crate::ownership::config::OwnershipConfig;

/// What ownership needs to know of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Candidacy {
    /// Its present life.
    pub actor: Actor,
    /// It lives, suspected or not.
    pub living: bool,
    /// It is suspected.
    pub suspect: bool,
    /// Its weight; 0 owns nothing.
    pub capacity: u16,
    /// It hands over and takes nothing.
    pub draining: bool,
    /// Its probes can measure.
    pub healthy: bool,
    /// It holds new Downs back: those of IPv4 addresses, and of IPv6.
    pub braked: [bool; 2],
    /// Hash of the set of checks that it configures.
    pub checks: u64,
}

impl Candidacy {
    /// That it is suspected, or is no more, is all that has changed about it.
    pub(super) fn differs_by_suspicion(self, before: Self) -> bool {
        let suspect = self.suspect;
        Self { suspect, ..before } == self
    }

    /// That it holds Downs back, or does so no more, is all that has changed about it.
    pub(super) fn differs_by_brake(self, before: Self) -> bool {
        let braked = self.braked;
        Self { braked, ..before } == self
    }

    /// What it has written of an address of this family is kept, whatever it finds now.
    pub(crate) const fn is_frozen(&self, family: usize) -> bool {
        self.living && (!self.healthy || self.braked[family])
    }

    /// The weight with which it takes part in the ranking. Who drains does as long as all
    /// others drain, too: somebody has to probe.
    pub(crate) const fn weight(&self, all_drain: bool) -> u16 {
        if self.living && self.healthy && (all_drain || !self.draining) {
            self.capacity
        } else {
            0
        }
    }
}

/// The members as ownership sees them.
#[derive(Clone, Debug)]
pub(crate) struct Candidates {
    views: NodeMap<Candidacy>,
    /// How many of them live: every look at a check asks for it.
    living: usize,
    /// Those of them that are suspected, since when.
    suspects: BTreeMap<NodeId, Time>,
    /// What changed and is not counted in yet, and when it did.
    waiting: BTreeMap<NodeId, (Option<Candidacy>, Time)>,
    due: Time,
    /// When no member will have come for a while.
    settled_at: Time,
    /// When a member last changed what it configures.
    changed_at: Option<Time>,
    /// Nobody is left who could probe and does not drain.
    all_drain: bool,
    /// See [`Candidates::is_trouble_common`].
    common_until: Time,
}

/// What has become of the members.
#[derive(Debug, Default)]
pub(crate) struct MemberChanges {
    /// Each that changed: what it was, and what it is.
    pub(crate) members: Vec<(NodeId, Option<Candidacy>, Option<Candidacy>)>,
    /// The weights with which members take part in the ranking from now on.
    pub(super) weights: Vec<(NodeId, u16)>,
    /// Somebody takes part no more.
    pub(super) goes: bool,
    /// Those that drain count from now on, or count no more.
    pub(super) draining_counts: bool,
}

impl Candidates {
    pub(crate) fn new() -> Self {
        Self {
            views: NodeMap::new(),
            living: 0,
            suspects: BTreeMap::new(),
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

    pub(crate) const fn living(&self) -> usize {
        self.living
    }

    pub(super) fn suspects(&self) -> usize {
        self.suspects.len()
    }

    /// Returns whether more than half of the other members are suspect. In a POP of two, a suspect
    /// peer does not show which member is at fault, so the result is `false`.
    pub(crate) fn suspects_most(&self) -> bool {
        let others = self.living.saturating_sub(1);
        others > 1 && 2 * self.suspects() > others
    }

    /// How many of the living others hold new Downs of a family back.
    pub(crate) fn braked(&self, me: NodeId, family: usize) -> usize {
        let others = self.views.iter().filter(|&(node, _)| node != me);
        others
            .filter(|(_, view)| view.living && view.braked[family])
            .count()
    }

    pub(super) fn is_suspect(&self, node: NodeId) -> bool {
        self.suspects.contains_key(&node)
    }

    pub(super) fn suspected_since(&self, node: NodeId) -> Option<Time> {
        self.suspects.get(&node).copied()
    }

    /// Is this the present life of a living member?
    pub(crate) fn is_current(&self, actor: Actor) -> bool {
        self.views
            .get(actor.node)
            .is_some_and(|view| view.actor == actor && view.living)
    }

    /// Whether another member could take over what this node probes.
    pub(crate) fn has_successor(&self, me: NodeId) -> bool {
        let mut others = self.views.iter().filter(|&(node, _)| node != me);
        others.any(|(_, view)| view.weight(false) > 0)
    }

    /// When members will have neither come nor changed for a while. A rollout
    /// goes on for as long as somebody configures something else.
    pub(super) fn settled_at(&self, alike: bool, config: &OwnershipConfig) -> Time {
        let wait = if alike {
            config.settle
        } else {
            config.settle_rollout
        };
        let rolled_out = self.changed_at.map_or(Time::ZERO, |at| at + wait);
        self.settled_at.max(rolled_out)
    }

    /// Of late most members, or very many, could not measure. Who steps back then leaves what it can measure to
    /// others who fare no better, or to nobody.
    pub(crate) fn is_trouble_common(&self, now: Time) -> bool {
        now < self.common_until
    }

    pub(crate) const fn due(&self) -> Time {
        self.due
    }

    /// What changed counts now, without waiting for more.
    pub(crate) const fn hurry(&mut self, now: Time) {
        self.due = now;
    }

    /// Something of a member changed.
    pub(crate) fn note(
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
        // Who goes leaves checks that nobody probes.
        let goes = latest.is_some_and(|view| view.weight(self.all_drain) > 0)
            && view.is_none_or(|view| view.weight(self.all_drain) == 0);
        // Who is suspected may have left them too.
        let wavers = view.is_some_and(|view| view.suspect);
        let wait = match (goes, wavers) {
            (true, _) => Duration::ZERO,
            (false, true) => gather / 10,
            (false, false) => gather,
        };
        self.due = self.due.min(now + wait);
    }

    /// Counts in what changed, if it is time to.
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
            draining_counts: drained != drains,
            ..MemberChanges::default()
        };
        for (node, (view, noted_at)) in waiting {
            let before = self.replace(node, view, noted_at);
            if before == view {
                continue;
            }
            changes.members.push((node, before, view));
            let weight = view.map_or(0, |view| view.weight(drains));
            let weighed = before.map_or(0, |view| view.weight(drained));
            changes.weights.push((node, weight));
            changes.goes |= weight == 0 && weighed > 0;
            // What a member configures first comes with it.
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
        if changes.draining_counts {
            let changed: BTreeSet<_> = changes.weights.iter().map(|&(node, _)| node).collect();
            let others = self.views.iter();
            let others = others.filter(|(node, _)| !changed.contains(node));
            changes
                .weights
                .extend(others.map(|(node, view)| (node, view.weight(drains))));
        }
        let ailing = self.views.iter().filter(|(_, it)| it.living && !it.healthy);
        if ailing.count() > (self.living / 2).clamp(1, UNHEALTHY_PROBERS) {
            self.common_until = now + config.common_trouble;
        }
        Some(changes)
    }

    /// Whether nobody who could probe does not drain, once these are counted in.
    fn will_all_drain(&self, changes: &BTreeMap<NodeId, (Option<Candidacy>, Time)>) -> bool {
        let unchanged = self.views.iter();
        let unchanged = unchanged.filter(|(node, _)| !changes.contains_key(node));
        let mut all = unchanged
            .map(|(_, view)| *view)
            .chain(changes.values().filter_map(|(view, _)| *view));
        !all.any(|view| view.weight(false) > 0)
    }

    /// From now on this is what is known of it; returns what was.
    fn replace(
        &mut self,
        node: NodeId,
        view: Option<Candidacy>,
        noted_at: Time,
    ) -> Option<Candidacy> {
        let before = match view {
            Some(view) => self.views.insert(node, view),
            None => self.views.remove(node),
        };
        if before == view {
            return before;
        }
        let lives = |view: Option<Candidacy>| usize::from(view.is_some_and(|view| view.living));
        self.living = self.living + lives(view) - lives(before);
        if view.is_some_and(|view| view.suspect) {
            self.suspects.entry(node).or_insert(noted_at);
        } else {
            self.suspects.remove(&node);
        }
        before
    }
}
