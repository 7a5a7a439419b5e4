//! Tracks the members that operators have removed from the POP.
//!
//! A node drops every authenticated message from an evicted member, ignores rumors about it, and
//! deletes its slots. A member that an operator *forgets* is blocked in the same manner for a short
//! time, so that peers that have not received the override yet cannot reintroduce it.
//!
//! Eviction does not revoke the gossip key. Any holder of the key can still send messages under
//! another member's name, and only a key rotation prevents that.

use core::net::SocketAddr;
use core::time::Duration;
use std::collections::BTreeMap;
use std::sync::Arc;

use rkyv::rancor::Failure;
use watchfire_wire::message::overrides::{ArchivedOverridesBody, Override as WireOverride};
use watchfire_wire::message::{Body, Packet};
use watchfire_wire::{Actor, NodeId, Time};

use super::transport::Datagram;
use crate::budget::Class;
use crate::mutations::{Mutation, Mutations};
use crate::overrides::{
    Op, Override, OverrideError, OverrideRequest, Overrides, member_key, member_name_from_key,
};
use crate::swim::Membership;

/// The time for which a forgotten member is blocked. It is long enough for the override to reach
/// all members.
const FORGET_BLOCK_DURATION: Duration = Duration::from_secs(10);

/// The minimum interval between two eviction notices to the same member.
const NOTICE_INTERVAL: Duration = Duration::from_secs(2);

/// Tracks which members, including this node, are evicted from the POP or are being forgotten.
#[derive(Clone, Debug)]
pub struct Evictions {
    blocked: BTreeMap<NodeId, BlockedMember>,
    own: Option<Arc<Override>>,
    mutations: Mutations,
}

/// A change of a member's blocked state, which the node must apply to membership and replication.
pub(super) enum BlockChange {
    /// Send the eviction notice, if there is one. Then delete the member's state and ignore its
    /// messages.
    Block(NodeId, Option<Datagram>),
    /// Accept the member's messages again.
    Unblock(NodeId),
}

impl Evictions {
    pub(super) const fn new(mutations: Mutations) -> Self {
        Self {
            blocked: BTreeMap::new(),
            own: None,
            mutations,
        }
    }

    /// Returns the other members that are evicted or are being forgotten.
    #[must_use]
    pub const fn blocked_members(&self) -> &BTreeMap<NodeId, BlockedMember> {
        &self.blocked
    }

    /// Returns the override that evicts this node itself, if this node has received one.
    #[must_use]
    pub const fn own_eviction(&self) -> Option<&Arc<Override>> {
        self.own.as_ref()
    }

    /// Returns the earliest time at which the block of a forgotten member ends.
    pub(super) fn next_timeout(&self) -> Time {
        let ends = self.blocked.values().filter_map(|bar| bar.until);
        ends.min().unwrap_or(Time::NEVER)
    }

    /// Rejects `request` if this node is evicted, or if the request would evict this node or forget
    /// a live member.
    pub(super) fn validate_request(
        &self,
        request: &OverrideRequest,
        swim: &Membership,
    ) -> Result<(), OverrideError> {
        if self.own.is_some() {
            return Err(OverrideError::Evicted);
        }
        for name in request
            .names
            .iter()
            .filter_map(|key| member_name_from_key(key))
        {
            let node = NodeId::from_name(name);
            let is_me = node == swim.actor().node;
            if request.op == Op::Evict && is_me {
                return Err(OverrideError::OwnName(name.to_owned()));
            }
            if request.op == Op::Forget && (is_me || swim.living_ids().contains(&node)) {
                return Err(OverrideError::MemberAlive(name.to_owned()));
            }
        }
        Ok(())
    }

    /// Applies the overrides of members that have changed since the last call, and ends expired
    /// blocks. Returns the resulting changes.
    pub(super) fn apply_override_changes(
        &mut self,
        now: Time,
        overrides: &mut Overrides,
        swim: &Membership,
    ) -> Vec<BlockChange> {
        let (me, mut changes) = (swim.actor(), Vec::new());
        for (key, record, is_active) in overrides.take_member_changes() {
            let Some(node) = member_name_from_key(&key).map(NodeId::from_name) else {
                continue;
            };
            // Ignore a `forget` that arrives late, because the name may be in use again.
            let passed = overrides
                .clock()
                .now_or_local_ms(now)
                .saturating_sub(record.at_ms);
            let left = FORGET_BLOCK_DURATION.saturating_sub(Duration::from_millis(passed));
            let forgets = record.op == Op::Forget && !left.is_zero();
            let evicts = record.op == Op::Evict && is_active;
            if node == me.node {
                self.own = evicts.then_some(record);
            } else if !evicts && !forgets {
                changes.extend(
                    self.blocked
                        .remove(&node)
                        .map(|_| BlockChange::Unblock(node)),
                );
            } else if !self.mutations.is_enabled(Mutation::EvictedIsHeard) {
                let addr = swim.member(node).map(|member| member.addr);
                let bar = BlockedMember {
                    key,
                    record,
                    until: forgets.then(|| now + left),
                    addr: addr.or(self.blocked.get(&node).and_then(|bar| bar.addr)),
                    next_notice: now,
                };
                self.blocked.insert(node, bar);
                let notice = addr
                    .and_then(|addr| self.build_eviction_notice(now, me, (node, addr), overrides));
                changes.push(BlockChange::Block(node, notice.map(|(notice, _)| notice)));
            }
        }
        if self.next_timeout() <= now {
            self.blocked.retain(|&node, bar| {
                let is_over = bar.until.is_some_and(|until| until <= now);
                changes.extend(is_over.then_some(BlockChange::Unblock(node)));
                !is_over
            });
        }
        changes
    }

    /// Returns whether to drop a message because `sender` is blocked, or because `from` is the
    /// address of a blocked member and no live member uses it.
    pub(super) fn is_sender_blocked(
        &self,
        sender: NodeId,
        from: SocketAddr,
        swim: &Membership,
    ) -> bool {
        let is_taken = || {
            swim.members()
                .any(|it| it.addr == from && it.state.is_living())
        };
        self.blocked.contains_key(&sender)
            || (self.blocked.values().any(|bar| bar.addr == Some(from)) && !is_taken())
    }

    /// Builds a datagram that notifies `node` at the address `to` of its eviction, and returns it
    /// with whether `to` is the member's known address. Returns `None` if `node` is not evicted or
    /// was notified within [`NOTICE_INTERVAL`].
    pub(super) fn build_eviction_notice(
        &mut self,
        now: Time,
        me: Actor,
        (node, to): (NodeId, SocketAddr),
        overrides: &Overrides,
    ) -> Option<(Datagram, bool)> {
        let bar = self.blocked.get_mut(&node)?;
        if bar.until.is_some() || bar.next_notice > now {
            return None;
        }
        bar.next_notice = now + NOTICE_INTERVAL;
        let packet = Packet {
            from: me,
            body: Body::Overrides(overrides.build_member_notice(&bar.key, &bar.record)?),
            rumors: Vec::new(),
        };
        let class = Class::Opinion;
        Some((Datagram { to, class, packet }, bar.addr == Some(to)))
    }
}

/// Extracts the overrides in `body` that evict the member called `name`. A node accepts only these
/// overrides from a sender that it does not know as a live member, because an evicted node no
/// longer sees any live peers.
pub(super) fn extract_own_evictions(name: &str, body: &ArchivedOverridesBody) -> Vec<WireOverride> {
    let ArchivedOverridesBody::Records { records, .. } = body else {
        return Vec::new();
    };
    let key = member_key(name).to_string();
    let mut records = rkyv::deserialize::<Vec<WireOverride>, Failure>(records).unwrap_or_default();
    records.retain(|wire_record| wire_record.op == Op::Evict && wire_record.names.contains(&key));
    for wire_record in &mut records {
        wire_record.names = vec![key.clone()];
    }
    records
}

/// A member that an operator has evicted, or that is blocked temporarily while the POP forgets it.
#[derive(Clone, Debug)]
pub struct BlockedMember {
    pub(super) key: Arc<str>,
    pub(super) record: Arc<Override>,
    /// The time at which a block caused by `forget` ends. `None` for an eviction.
    pub(super) until: Option<Time>,
    /// The member's gossip address at the time of its removal.
    pub(super) addr: Option<SocketAddr>,
    pub(super) next_notice: Time,
}

impl BlockedMember {
    /// Returns the name of the removed member.
    #[must_use]
    pub fn name(&self) -> &str {
        member_name_from_key(&self.key).unwrap_or_default()
    }
}
