//! The record of a member that an operator has removed from the POP.

use core::net::SocketAddr;
use std::sync::Arc;

use watchfire_wire::Time;

use crate::io::Event;
use crate::overrides::{Op, Override, member_name_from_key};

/// A member that an operator has evicted, or that is blocked temporarily while the POP forgets it.
#[derive(Clone, Debug)]
pub struct BlockedMember {
    pub(super) key: Arc<str>,
    pub(super) decision: Arc<Override>,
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

    /// Returns `true` if the member is evicted until the override expires or is cancelled, and
    /// `false` if it is only blocked briefly by `forget`.
    #[must_use]
    pub(crate) const fn is_eviction(&self) -> bool {
        self.until.is_none()
    }
}

impl Event {
    /// Returns whether this event reports an override that evicts the member called `name`.
    #[must_use]
    pub fn evicts(&self, name: &str) -> bool {
        let Self::Decided { decision, names } = self else {
            return false;
        };
        decision.op == Op::Evict
            && names
                .iter()
                .any(|key| member_name_from_key(key) == Some(name))
    }
}
