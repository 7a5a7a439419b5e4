//! Whom this node knows, who of them is suspected, and whom it pings next.
//!
//! [`Members`] keeps the books. What a rumor changes in them is decided by [`merge`], a
//! table without memory, and done by [`apply`].

pub(crate) mod apply;
pub(crate) mod member;
pub(crate) mod merge;
mod order;
pub(crate) mod suspicion;
pub(crate) mod turns;
mod view;

use core::net::SocketAddr;
use std::collections::{BTreeMap, BTreeSet};

use watchfire_wire::{Actor, NodeId, Time};

use self::member::{Member, State};
use self::order::PingOrder;
use self::suspicion::Suspicions;
use self::turns::ahead;
pub(crate) use self::view::{PARTS, ViewDigest};
use super::limits::{FLOORS, REMEMBERED};
use crate::node_map::NodeMap;
use crate::rng::Rng;

/// The members, this node not among them.
#[derive(Clone, Debug)]
pub(crate) struct Members {
    known: NodeMap<Member>,
    suspicions: Suspicions,
    /// The life that a member's present one displaced, and where it was.
    priors: BTreeMap<NodeId, (Actor, SocketAddr)>,
    /// Dead, and still worth a retry.
    dead: BTreeSet<NodeId>,
    /// Alive or suspected.
    living: NodeMap<()>,
    order: PingOrder,
    /// Of the living and of this node itself.
    view: ViewDigest,
    /// Least epoch of a node's next life, for those whose last was forgotten.
    floors: BTreeMap<NodeId, u64>,
}

impl Members {
    /// Nobody but this node, which counts in the digests.
    pub(crate) fn new(me: Actor, incarnation: u32) -> Self {
        let mut members = Self {
            known: NodeMap::new(),
            suspicions: Suspicions::default(),
            priors: BTreeMap::new(),
            dead: BTreeSet::new(),
            living: NodeMap::new(),
            order: PingOrder::default(),
            view: ViewDigest::default(),
            floors: BTreeMap::new(),
        };
        members.view.toggle(me, incarnation);
        members
    }

    /// This node itself has another life or incarnation.
    pub(crate) fn renew_me(&mut self, old: (Actor, u32), new: (Actor, u32)) {
        self.view.toggle(old.0, old.1);
        self.view.toggle(new.0, new.1);
    }

    pub(crate) fn get(&self, node: NodeId) -> Option<&Member> {
        self.known.get(node)
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &Member> {
        self.known.values()
    }

    /// This member, if it lives in that very life.
    pub(crate) fn living_actor(&self, actor: Actor) -> Option<&Member> {
        let known = self.get(actor.node);
        known.filter(|member| member.actor == actor && member.state.is_living())
    }

    /// Living members, this node not among them.
    pub(crate) const fn living(&self) -> usize {
        self.living.len()
    }

    /// Their ids, in order.
    pub(crate) fn living_ids(&self) -> &[NodeId] {
        self.living.ids()
    }

    /// Who lives, this node among them, as digests.
    pub(crate) const fn view(&self) -> &ViewDigest {
        &self.view
    }

    /// Puts a member in, in place of what was known of its node. The caller
    /// ends or begins its suspicion.
    pub(crate) fn put(&mut self, member: Member, rng: &mut Rng) {
        let node = member.id();
        let was_living = self.take_out(node);
        if member.state.is_living() {
            self.view.toggle(member.actor, member.incarnation);
            self.living.insert(node, ());
            if !was_living {
                self.order.add(node, rng);
            }
        } else if was_living {
            self.order.remove(node);
        }
        if member.state == State::Dead {
            self.dead.insert(node);
        }
        if member.state != State::Suspect {
            self.suspicions.end(node);
        }
        self.known.insert(node, member);
        if self.known.len() - self.living() > REMEMBERED {
            let gone = self.known.values().filter(|m| !m.state.is_living());
            let longest = gone.min_by_key(|m| (m.since, m.id())).map(Member::id);
            if let Some(longest) = longest {
                self.forget(longest);
            }
        }
    }

    /// Who is suspected, by whom, and for how long.
    pub(crate) const fn suspicions(&self) -> &Suspicions {
        &self.suspicions
    }

    /// The same, to change how long they last.
    pub(crate) const fn suspicions_mut(&mut self) -> &mut Suspicions {
        &mut self.suspicions
    }

    /// Those who are suspected here and nowhere else.
    pub(crate) fn quietly_suspected(&self) -> Vec<Actor> {
        let known = self.suspicions.quiet().filter_map(|node| self.get(node));
        known.map(|member| member.actor).collect()
    }

    /// Puts a member. If it is another life of its node than the one that was
    /// known, that one is remembered as [`prior`](Self::prior).
    pub(crate) fn displace(&mut self, member: Member, rng: &mut Rng) {
        let known = self
            .get(member.id())
            .filter(|known| known.actor != member.actor);
        if let Some((actor, addr)) = known.map(|known| (known.actor, known.addr)) {
            self.priors.insert(actor.node, (actor, addr));
        }
        self.put(member, rng);
    }

    /// The life that the present one of this node displaced, and where it was.
    pub(crate) fn prior(&self, node: NodeId) -> Option<(Actor, SocketAddr)> {
        self.priors.get(&node).copied()
    }

    /// The member that `me`, this node, pings now: whose turn it is, or one after the other
    /// in random order while the turn is not known.
    pub(crate) fn next_target(
        &mut self,
        me: NodeId,
        turn: Option<u64>,
        rng: &mut Rng,
    ) -> Option<NodeId> {
        if let Some(node) = self.order.hastened() {
            return Some(node);
        }
        if let Some(turn) = turn {
            return self.target_of(me, turn);
        }
        self.order.next(self.living.ids().iter().copied(), rng)
    }

    /// Whom this node pings in that turn: of all that live each is another's target.
    fn target_of(&self, me: NodeId, turn: u64) -> Option<NodeId> {
        let others = self.living();
        let own = self.living.position(me).unwrap_or_else(|at| at);
        // The others and this node, in order of their ids, are a circle.
        let at = (own + ahead(turn, others)) % (others + 1);
        let at = if at < own { at } else { at.checked_sub(1)? };
        self.living.ids().get(at).copied()
    }

    /// This living member is pinged next.
    pub(crate) fn hasten(&mut self, node: NodeId) {
        self.order.hasten(node);
    }

    /// Up to `count` random living members, the excepted not among them.
    pub(crate) fn pick(&self, count: usize, except: &[NodeId], rng: &mut Rng) -> Vec<NodeId> {
        let mut ids = self.living.ids().to_vec();
        ids.retain(|id| !except.contains(id));
        let count = count.min(ids.len());
        for at in 0..count {
            let other = at + rng.below(ids.len() - at);
            ids.swap(at, other);
        }
        ids.truncate(count);
        ids
    }

    /// The living member that comes after this node in the order of ids. If
    /// everybody tells its successor, nobody is left out.
    pub(crate) fn successor(&self, me: NodeId) -> Option<NodeId> {
        let after = self.living.position(me).unwrap_or_else(|at| at);
        let ids = self.living.ids();
        ids.get(after).or(ids.first()).copied()
    }

    /// A random dead member.
    pub(crate) fn pick_dead(&self, rng: &mut Rng) -> Option<NodeId> {
        let at = rng.below(self.dead.len());
        self.dead.iter().nth(at).copied()
    }

    /// The least epoch that a life of this node may have.
    pub(crate) fn floor(&self, node: NodeId) -> u64 {
        self.floors.get(&node).copied().unwrap_or(0)
    }

    /// Forgets those who are gone for longer than they are remembered. Their
    /// floors stay.
    pub(crate) fn sweep(&mut self, now: Time, keep: impl Fn(State) -> core::time::Duration) {
        let gone = self.known.values().filter(|m| !m.state.is_living());
        let expired: Vec<NodeId> = gone
            .filter(|m| now.since(m.since) >= keep(m.state))
            .map(Member::id)
            .collect();
        for node in expired {
            self.forget(node);
        }
    }

    /// Forgets a node without a trace.
    pub(crate) fn erase(&mut self, node: NodeId) -> Option<Member> {
        if self.take_out(node) {
            self.order.remove(node);
        }
        self.suspicions.end(node);
        self.priors.remove(&node);
        self.floors.remove(&node);
        self.known.remove(node)
    }

    fn forget(&mut self, node: NodeId) {
        self.take_out(node);
        self.suspicions.end(node);
        self.priors.remove(&node);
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

    /// Takes a node out of all books but its record; true if it was living.
    fn take_out(&mut self, node: NodeId) -> bool {
        self.dead.remove(&node);
        let Some(old) = self.known.get(node) else {
            return false;
        };
        if !old.state.is_living() {
            return false;
        }
        let (actor, incarnation) = (old.actor, old.incarnation);
        self.view.toggle(actor, incarnation);
        self.living.remove(node);
        true
    }
}

#[cfg(test)]
mod tests {
    use core::time::Duration;

    use watchfire_wire::message::swim::Profile;

    use super::*;

    fn member(node: u64, state: State, since: Time) -> Member {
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

    fn members() -> (Members, Rng) {
        let me = member(0, State::Alive, Time::ZERO).actor;
        (Members::new(me, 0), Rng::from_seed([1; 32]))
    }

    #[test]
    fn every_member_is_pinged_once_in_each_turn() {
        let (mut members, mut rng) = members();
        for node in 1..=20 {
            members.put(member(node, State::Alive, Time::ZERO), &mut rng);
        }
        for _ in 0..3 {
            let mut turn: Vec<_> = (0..20)
                .map(|_| {
                    members
                        .next_target(NodeId(0), None, &mut rng)
                        .expect("some live")
                })
                .collect();
            turn.sort_unstable();
            turn.dedup();
            assert_eq!(turn.len(), 20);
        }
    }

    /// Each as one of them sees it: nobody is pinged twice, nobody by itself.
    #[test]
    fn in_a_turn_each_member_is_pinged_by_another() {
        let all: Vec<_> = (0..21)
            .map(|node| member(node, State::Alive, Time::ZERO))
            .collect();
        for turn in 0..50 {
            let target = |me: &Member| {
                let mut rng = Rng::from_seed([1; 32]);
                let mut members = Members::new(me.actor, 0);
                let others = all.iter().filter(|other| other.id() != me.id());
                others.for_each(|other| members.put(other.clone(), &mut rng));
                members
                    .next_target(me.id(), Some(turn), &mut rng)
                    .expect("some live")
            };
            let targets: BTreeSet<_> = all.iter().map(target).collect();
            assert_eq!(targets.len(), all.len());
        }
    }

    #[test]
    fn digests_depend_on_the_living_alone_and_not_on_the_way() {
        let (mut one, mut rng) = members();
        let (mut two, _) = members();
        for node in 1..=10 {
            one.put(member(node, State::Alive, Time::ZERO), &mut rng);
        }
        for node in (1..=12).rev() {
            two.put(member(node, State::Suspect, Time::ZERO), &mut rng);
        }
        assert_ne!(one.view().digest(), two.view().digest());
        for node in [11, 12] {
            two.put(member(node, State::Dead, Time::ZERO), &mut rng);
        }
        assert_eq!(one.view().digest(), two.view().digest());
        assert_eq!((one.living(), two.living()), (10, 10));
    }

    #[test]
    fn the_gone_are_forgotten_behind_a_floor() {
        let (mut members, mut rng) = members();
        let gone = member(1, State::Dead, Time::ZERO);
        members.put(gone.clone(), &mut rng);
        let keep = |_| Duration::from_secs(10);
        members.sweep(Time::from_millis(9_999), keep);
        assert!(members.get(gone.id()).is_some() && !members.dead.is_empty());
        members.sweep(Time::from_millis(10_000), keep);
        assert!(members.get(gone.id()).is_none() && members.dead.is_empty());
        assert_eq!(members.floor(gone.id()), 8);
    }

    #[test]
    fn what_is_remembered_is_bounded() {
        let (mut members, mut rng) = members();
        for node in 1..=10_000 {
            members.put(member(node, State::Dead, Time::from_millis(node)), &mut rng);
        }
        assert_eq!(members.known.len(), REMEMBERED);
        assert_eq!(members.floors.len(), FLOORS);
        assert_eq!(members.dead.len(), REMEMBERED);
        assert!(members.order.is_empty());
    }
}
