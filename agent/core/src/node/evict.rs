//! Members that operators put out of the POP.
//!
//! What they send is dropped behind the gate, whatever it is, and nothing that
//! others say of them counts; their slots are forgotten. A name that is to be
//! forgotten is put out for a moment, so that nobody who has not heard of it yet
//! brings it back. Whoever holds a key can still speak in another's name: against
//! that only other keys help.

use core::net::SocketAddr;
use core::time::Duration;
use std::collections::BTreeMap;
use std::sync::Arc;

use rkyv::rancor::Failure;
use watchfire_wire::message::Body;
use watchfire_wire::message::overrides::{ArchivedOverridesBody, Decision as Said};
use watchfire_wire::{Actor, NodeId, Time};

use super::bar::Bar;
use super::transport::Datagram;
use crate::budget::Class;
use crate::mutations::{Mutation, Mutations};
use crate::overrides::{
    Decision, DecisionError, DecisionRequest, Op, Overrides, member_key, member_of,
};
use crate::swim::Membership;

/// A name that is forgotten is put out for so long: by then all have heard of it.
const FORGETTING: Duration = Duration::from_secs(10);

/// From one notice to an evicted member that it is to the next.
const TOLD_EVERY: Duration = Duration::from_secs(2);

/// Who is out of the POP, or being forgotten.
#[derive(Clone, Debug)]
pub struct Evictions {
    bars: BTreeMap<NodeId, Bar>,
    own: Option<Arc<Decision>>,
    mutations: Mutations,
}

/// What the node's other parts are to do about a member.
pub(super) enum BarChange {
    /// Forget it and hear nothing of it, once it was sent this.
    Out(NodeId, Option<Datagram>),
    /// Hear it again.
    Back(NodeId),
}

impl Evictions {
    pub(super) const fn new(mutations: Mutations) -> Self {
        Self {
            bars: BTreeMap::new(),
            own: None,
            mutations,
        }
    }

    /// Those of other members.
    #[must_use]
    pub const fn others(&self) -> &BTreeMap<NodeId, Bar> {
        &self.bars
    }

    /// The decision by which this node itself was put out, as far as it knows.
    #[must_use]
    pub const fn own(&self) -> Option<&Arc<Decision>> {
        self.own.as_ref()
    }

    /// When a forgetting ends.
    pub(super) fn next_timeout(&self) -> Time {
        let ends = self.bars.values().filter_map(|bar| bar.until);
        ends.min().unwrap_or(Time::NEVER)
    }

    /// Whether this can be decided here.
    pub(super) fn may_decide(
        &self,
        request: &DecisionRequest,
        swim: &Membership,
    ) -> Result<(), DecisionError> {
        if self.own.is_some() {
            return Err(DecisionError::Evicted);
        }
        for name in request.names.iter().filter_map(|key| member_of(key)) {
            let node = NodeId::of_name(name);
            let is_me = node == swim.actor().node;
            if request.op == Op::Evict && is_me {
                return Err(DecisionError::Itself(name.to_owned()));
            }
            if request.op == Op::Forget && (is_me || swim.living_ids().contains(&node)) {
                return Err(DecisionError::Lives(name.to_owned()));
            }
        }
        Ok(())
    }

    /// Takes what was decided about members since the last time, and ends what is over.
    pub(super) fn update(
        &mut self,
        now: Time,
        overrides: &mut Overrides,
        swim: &Membership,
    ) -> Vec<BarChange> {
        let (me, mut changes) = (swim.actor(), Vec::new());
        for (key, decision, in_force) in overrides.take_members() {
            let Some(node) = member_of(&key).map(NodeId::of_name) else {
                continue;
            };
            // Whoever hears of it later does nothing: the name may be in use again.
            let passed = overrides
                .clock()
                .guess_ms(now)
                .saturating_sub(decision.at_ms);
            let left = FORGETTING.saturating_sub(Duration::from_millis(passed));
            let forgets = decision.op == Op::Forget && !left.is_zero();
            let evicts = decision.op == Op::Evict && in_force;
            if node == me.node {
                self.own = evicts.then_some(decision);
            } else if !evicts && !forgets {
                changes.extend(self.bars.remove(&node).map(|_| BarChange::Back(node)));
            } else if !self.mutations.on(Mutation::EvictedIsHeard) {
                let addr = swim.member(node).map(|member| member.addr);
                let bar = Bar {
                    key,
                    decision,
                    until: forgets.then(|| now + left),
                    addr: addr.or(self.bars.get(&node).and_then(|bar| bar.addr)),
                    next_told: now,
                };
                self.bars.insert(node, bar);
                let notice = addr.and_then(|addr| self.remind(now, me, (node, addr), overrides));
                changes.push(BarChange::Out(node, notice.map(|(notice, _)| notice)));
            }
        }
        if self.next_timeout() <= now {
            self.bars.retain(|&node, bar| {
                let is_over = bar.until.is_some_and(|until| until <= now);
                changes.extend(is_over.then_some(BarChange::Back(node)));
                !is_over
            });
        }
        changes
    }

    /// Nothing of this sender is heard: it was put out, or is where one was that
    /// was put out and where no member is.
    pub(super) fn bars(&self, sender: NodeId, from: SocketAddr, swim: &Membership) -> bool {
        let is_taken = || {
            swim.members()
                .any(|it| it.addr == from && it.state.is_living())
        };
        self.bars.contains_key(&sender)
            || (self.bars.values().any(|bar| bar.addr == Some(from)) && !is_taken())
    }

    /// What tells a member at this address that it was put out, now and then; and whether
    /// that is where it is known to be.
    pub(super) fn remind(
        &mut self,
        now: Time,
        me: Actor,
        (node, to): (NodeId, SocketAddr),
        overrides: &Overrides,
    ) -> Option<(Datagram, bool)> {
        let bar = self.bars.get_mut(&node)?;
        if !bar.is_eviction() || bar.next_told > now {
            return None;
        }
        bar.next_told = now + TOLD_EVERY;
        let notice = Datagram {
            from: me,
            to,
            class: Class::Opinion,
            body: Body::Overrides(overrides.telling(&bar.key, &bar.decision)?),
            rumors: Vec::new(),
        };
        Some((notice, bar.addr == Some(to)))
    }
}

/// The evictions of this name among what a message holds. That is all that a node takes from
/// somebody who is no member to it, for once it is out nobody else answers.
pub(super) fn evictions_of(name: &str, body: &ArchivedOverridesBody) -> Vec<Said> {
    let ArchivedOverridesBody::Decisions { decisions, .. } = body else {
        return Vec::new();
    };
    let key = member_key(name).to_string();
    let mut decisions = rkyv::deserialize::<Vec<Said>, Failure>(decisions).unwrap_or_default();
    decisions.retain(|said| said.op == Op::Evict && said.names.contains(&key));
    for said in &mut decisions {
        said.names = vec![key.clone()];
    }
    decisions
}
