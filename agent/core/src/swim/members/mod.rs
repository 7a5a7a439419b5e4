//! The member list, the active suspicions and the selection of ping targets.
//!
//! [`Members`] stores the state. The pure function in [`merge`] decides what a rumor changes, and
//! [`apply`] makes the change.

pub(crate) mod apply;
pub(crate) mod member;
pub(crate) mod merge;
mod order;
pub(crate) mod schedule;
pub(crate) mod suspicion;
mod view;

use core::net::SocketAddr;
use std::collections::{BTreeMap, BTreeSet};

use watchfire_wire::{Actor, NodeId, Time};

use self::member::{Member, State};
use self::order::PingOrder;
use self::schedule::target_offset;
use self::suspicion::Suspicions;
pub(crate) use self::view::{PARTS, ViewDigest};
use super::limits::{FLOORS, REMEMBERED};
use crate::node_map::NodeMap;
use crate::rng::Rng;

/// The list of all known members, excluding this node.
#[derive(Clone, Debug)]
pub(crate) struct Members {
    known: NodeMap<Member>,
    pub(crate) suspicions: Suspicions,
    /// For each node, the instance that its current instance replaced, and that instance's address.
    previous_instances: BTreeMap<NodeId, (Actor, SocketAddr)>,
    /// The dead members, which are pinged occasionally in case they have returned.
    dead: BTreeSet<NodeId>,
    /// The members that are alive or suspect.
    living: NodeMap<()>,
    order: PingOrder,
    /// The digests of the living members and this node.
    view: ViewDigest,
    /// The lowest epoch at which each forgotten node may rejoin.
    floors: BTreeMap<NodeId, u64>,
}

impl Members {
    /// Creates an empty member list. The view digest includes this node, `me`, from the start.
    pub(crate) fn new(me: Actor, incarnation: u32) -> Self {
        let mut members = Self {
            known: NodeMap::default(),
            suspicions: Suspicions::default(),
            previous_instances: BTreeMap::new(),
            dead: BTreeSet::new(),
            living: NodeMap::default(),
            order: PingOrder::default(),
            view: ViewDigest::default(),
            floors: BTreeMap::new(),
        };
        members.view.toggle_member(me, incarnation);
        members
    }

    /// Updates the view digest after this node's instance or incarnation changed from `old` to
    /// `new`.
    pub(crate) fn update_local_digest(&mut self, old: (Actor, u32), new: (Actor, u32)) {
        self.view.toggle_member(old.0, old.1);
        self.view.toggle_member(new.0, new.1);
    }

    pub(crate) fn get(&self, node: NodeId) -> Option<&Member> {
        self.known.get(node)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Member> {
        self.known.values()
    }

    /// Returns the member whose current instance is `actor`, if it is alive or suspect.
    pub(crate) fn get_living(&self, actor: Actor) -> Option<&Member> {
        let known = self.get(actor.node);
        known.filter(|member| member.actor == actor && member.state.is_living())
    }

    /// Returns the number of living members, excluding this node.
    pub(crate) const fn living_count(&self) -> usize {
        self.living.len()
    }

    /// Returns the sorted IDs of the living members, excluding this node.
    pub(crate) fn living_ids(&self) -> &[NodeId] {
        self.living.ids()
    }

    /// Returns the digests of all living members, including this node.
    pub(crate) const fn view_digests(&self) -> &ViewDigest {
        &self.view
    }

    /// Inserts `member`, replacing any record of the same node. If `member` is suspect, the caller
    /// must start its suspicion. Otherwise, any suspicion of the node ends.
    pub(crate) fn upsert(&mut self, member: Member, rng: &mut Rng) {
        let node = member.id();
        let was_living = self.remove_from_indexes(node);
        if member.state.is_living() {
            self.view.toggle_member(member.actor, member.incarnation);
            self.living.insert(node, ());
            if !was_living {
                self.order.insert_at_random(node, rng);
            }
        } else if was_living {
            self.order.remove(node);
        }
        if member.state == State::Dead {
            self.dead.insert(node);
        }
        if member.state != State::Suspect {
            self.suspicions.remove(node);
        }
        self.known.insert(node, member);
        if self.known.len() - self.living_count() > REMEMBERED {
            let gone = self.known.values().filter(|m| !m.state.is_living());
            let longest = gone.min_by_key(|m| (m.since, m.id())).map(Member::id);
            if let Some(longest) = longest {
                self.forget_keeping_floor(longest);
            }
        }
    }

    /// Returns the members that this node suspects without having broadcast the suspicion.
    pub(crate) fn locally_suspected_members(&self) -> Vec<Actor> {
        let known = self
            .suspicions
            .locally_suspected()
            .filter_map(|node| self.get(node));
        known.map(|member| member.actor).collect()
    }

    /// Inserts `member` like [`upsert`](Self::upsert). If it replaces a different instance of the
    /// same node, remembers that instance as the [`previous_instance`](Self::previous_instance).
    pub(crate) fn upsert_tracking_previous(&mut self, member: Member, rng: &mut Rng) {
        let known = self
            .get(member.id())
            .filter(|known| known.actor != member.actor);
        if let Some((actor, addr)) = known.map(|known| (known.actor, known.addr)) {
            self.previous_instances.insert(actor.node, (actor, addr));
        }
        self.upsert(member, rng);
    }

    /// Returns the instance that the current instance of `node` replaced, and its address.
    pub(crate) fn previous_instance(&self, node: NodeId) -> Option<(Actor, SocketAddr)> {
        self.previous_instances.get(&node).copied()
    }

    /// Returns the member that this node, `me`, pings next. Prioritized members come first.
    /// Otherwise, the common schedule selects the target, or a shuffled round-robin order does if
    /// `period_index` is unknown.
    pub(crate) fn next_ping_target(
        &mut self,
        me: NodeId,
        period_index: Option<u64>,
        rng: &mut Rng,
    ) -> Option<NodeId> {
        if let Some(node) = self.order.pop_prioritized() {
            return Some(node);
        }
        if let Some(period_index) = period_index {
            return self.scheduled_target(me, period_index);
        }
        self.order
            .next_ping_target(self.living.ids().iter().copied(), rng)
    }

    /// Returns the member that `me` pings in the period `period_index`. If all views agree, each
    /// living member is the target of exactly one other member.
    fn scheduled_target(&self, me: NodeId, period_index: u64) -> Option<NodeId> {
        let others = self.living_count();
        let own_index = self.living.position(me).unwrap_or_else(|at| at);
        // The living members and this node form a ring in ID order.
        let at = (own_index + target_offset(period_index, others)) % (others + 1);
        let at = if at < own_index {
            at
        } else {
            at.checked_sub(1)?
        };
        self.living.ids().get(at).copied()
    }

    /// Makes the living member `node` the next ping target.
    pub(crate) fn prioritize_ping(&mut self, node: NodeId) {
        self.order.prioritize_ping(node);
    }

    /// Returns up to `count` random living members that are not in `except`.
    pub(crate) fn pick_random_living(
        &self,
        count: usize,
        except: &[NodeId],
        rng: &mut Rng,
    ) -> Vec<NodeId> {
        let mut ids = self.living.ids().to_vec();
        ids.retain(|id| !except.contains(id));
        let count = count.min(ids.len());
        for at in 0..count {
            let other = at + rng.random_below(ids.len() - at);
            ids.swap(at, other);
        }
        ids.truncate(count);
        ids
    }

    /// Returns the living member that follows `me` in ID order, wrapping around. A rumor that every
    /// member forwards to its successor reaches all members.
    pub(crate) fn successor(&self, me: NodeId) -> Option<NodeId> {
        let after = self.living.position(me).unwrap_or_else(|at| at);
        let ids = self.living.ids();
        ids.get(after).or(ids.first()).copied()
    }

    /// Returns a random dead member, or `None` if there is none.
    pub(crate) fn pick_random_dead(&self, rng: &mut Rng) -> Option<NodeId> {
        let at = rng.random_below(self.dead.len());
        self.dead.iter().nth(at).copied()
    }

    /// Returns the lowest epoch at which the forgotten `node` may rejoin, or 0 if it has no floor.
    pub(crate) fn epoch_floor(&self, node: NodeId) -> u64 {
        self.floors.get(&node).copied().unwrap_or(0)
    }

    /// Forgets the dead and departed members that have been in their state for at least
    /// `retention(state)`. Their epoch floors are kept.
    pub(crate) fn forget_expired(
        &mut self,
        now: Time,
        retention: impl Fn(State) -> core::time::Duration,
    ) {
        let gone = self.known.values().filter(|m| !m.state.is_living());
        let expired: Vec<NodeId> = gone
            .filter(|m| now.saturating_duration_since(m.since) >= retention(m.state))
            .map(Member::id)
            .collect();
        for node in expired {
            self.forget_keeping_floor(node);
        }
    }

    /// Removes everything that is known about `node`, including its epoch floor, and returns its
    /// record.
    pub(crate) fn remove_completely(&mut self, node: NodeId) -> Option<Member> {
        if self.remove_from_indexes(node) {
            self.order.remove(node);
        }
        self.suspicions.remove(node);
        self.previous_instances.remove(&node);
        self.floors.remove(&node);
        self.known.remove(node)
    }

    fn forget_keeping_floor(&mut self, node: NodeId) {
        self.remove_from_indexes(node);
        self.suspicions.remove(node);
        self.previous_instances.remove(&node);
        let Some(member) = self.known.remove(node) else {
            return;
        };
        if self.floors.len() >= FLOORS
            && let Some(lowest) = self.floors.iter().min_by_key(|(_, floor)| **floor)
        {
            let lowest = *lowest.0;
            self.floors.remove(&lowest);
        }
        self.floors.insert(node, member.actor.epoch + 1);
    }

    /// Removes `node` from the living set, the dead set and the view digest, but keeps its record.
    /// Returns `true` if the node was living.
    fn remove_from_indexes(&mut self, node: NodeId) -> bool {
        self.dead.remove(&node);
        let Some(old) = self.known.get(node) else {
            return false;
        };
        if !old.state.is_living() {
            return false;
        }
        let (actor, incarnation) = (old.actor, old.incarnation);
        self.view.toggle_member(actor, incarnation);
        self.living.remove(node);
        true
    }
}

#[cfg(test)]
mod tests {
    use core::time::Duration;

    use watchfire_wire::message::swim::Profile;

    use super::*;

    fn make_member(node: u64, state: State, since: Time) -> Member {
        let addr = ([127, 0, 0, 1], 1).into();
        Member {
            actor: Actor {
                node: NodeId(node.wrapping_mul(0x9e37_79b9_7f4a_7c15)),
                epoch: 7,
                boot: 1,
            },
            addr,
            incarnation: 0,
            state,
            since,
            profile: Profile {
                name: String::new(),
                addr,
                capacity: 1,
                draining: false,
                prober_healthy: true,
                braked: [false; 2],
                checks: 0,
                keys: Vec::new(),
                protocol_min: 2,
                protocol_max: 2,
            },
        }
    }

    fn empty_members() -> (Members, Rng) {
        let me = make_member(0, State::Alive, Time::ZERO).actor;
        (Members::new(me, 0), Rng::from_seed([1; 32]))
    }

    #[test]
    fn every_member_is_pinged_once_per_cycle() {
        let (mut members, mut rng) = empty_members();
        for node in 1..=20 {
            members.upsert(make_member(node, State::Alive, Time::ZERO), &mut rng);
        }
        for _ in 0..3 {
            let mut cycle: Vec<_> = (0..20)
                .map(|_| {
                    members
                        .next_ping_target(NodeId(0), None, &mut rng)
                        .expect("a living member exists")
                })
                .collect();
            cycle.sort_unstable();
            cycle.dedup();
            assert_eq!(cycle.len(), 20);
        }
    }

    /// Computes each member's target from that member's own view. No member may be pinged twice.
    #[test]
    fn schedule_gives_every_member_a_distinct_target() {
        let all: Vec<_> = (0..21)
            .map(|node| make_member(node, State::Alive, Time::ZERO))
            .collect();
        for period_index in 0..50 {
            let target = |me: &Member| {
                let mut rng = Rng::from_seed([1; 32]);
                let mut members = Members::new(me.actor, 0);
                let others = all.iter().filter(|other| other.id() != me.id());
                others.for_each(|other| members.upsert(other.clone(), &mut rng));
                members
                    .next_ping_target(me.id(), Some(period_index), &mut rng)
                    .expect("a living member exists")
            };
            let targets: BTreeSet<_> = all.iter().map(target).collect();
            assert_eq!(targets.len(), all.len());
        }
    }

    #[test]
    fn digest_depends_only_on_the_set_of_living_members() {
        let (mut one, mut rng) = empty_members();
        let (mut two, _) = empty_members();
        for node in 1..=10 {
            one.upsert(make_member(node, State::Alive, Time::ZERO), &mut rng);
        }
        for node in (1..=12).rev() {
            two.upsert(make_member(node, State::Suspect, Time::ZERO), &mut rng);
        }
        assert_ne!(one.view_digests().digest(), two.view_digests().digest());
        for node in [11, 12] {
            two.upsert(make_member(node, State::Dead, Time::ZERO), &mut rng);
        }
        assert_eq!(one.view_digests().digest(), two.view_digests().digest());
        assert_eq!((one.living_count(), two.living_count()), (10, 10));
    }

    #[test]
    fn forgotten_members_leave_an_epoch_floor() {
        let (mut members, mut rng) = empty_members();
        let gone = make_member(1, State::Dead, Time::ZERO);
        members.upsert(gone.clone(), &mut rng);
        let retention = |_| Duration::from_secs(10);
        members.forget_expired(Time::from_millis(9_999), retention);
        assert!(members.get(gone.id()).is_some() && !members.dead.is_empty());
        members.forget_expired(Time::from_millis(10_000), retention);
        assert!(members.get(gone.id()).is_none() && members.dead.is_empty());
        assert_eq!(members.epoch_floor(gone.id()), 8);
    }

    #[test]
    fn dead_members_and_floors_are_bounded() {
        let (mut members, mut rng) = empty_members();
        for node in 1..=10_000 {
            members.upsert(
                make_member(node, State::Dead, Time::from_millis(node)),
                &mut rng,
            );
        }
        assert_eq!(members.known.len(), REMEMBERED);
        assert_eq!(members.floors.len(), FLOORS);
        assert_eq!(members.dead.len(), REMEMBERED);
        assert!(members.order.is_empty());
    }
}
