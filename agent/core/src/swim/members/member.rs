//! The local record of one member.

use core::net::SocketAddr;

use watchfire_wire::message::swim::{MemberState, Profile, Rumor};
use watchfire_wire::{Actor, NodeId, Time};

/// The state of a member in this node's view.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum State {
    /// The member is considered to be running.
    Alive,
    /// The member failed to answer pings, but still counts as a member.
    Suspect,
    /// The member's suspicion timed out. It is pinged occasionally until it is forgotten.
    Dead,
    /// The member announced its own shutdown. This state is final for the agent instance.
    Left,
}

impl State {
    /// Returns `true` if the state is alive or suspect, in which a member participates in the POP.
    #[must_use]
    pub const fn is_living(self) -> bool {
        matches!(self, Self::Alive | Self::Suspect)
    }

    /// Returns the lowercase name of the state, for display and machine-readable output.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Alive => "alive",
            Self::Suspect => "suspect",
            Self::Dead => "dead",
            Self::Left => "left",
        }
    }
}

/// The instance, incarnation and state of a member, either as stored locally or as reported by a
/// rumor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MemberStatus {
    pub(crate) actor: Actor,
    pub(crate) incarnation: u32,
    pub(crate) state: State,
}

/// This node's record of another member.
#[derive(Clone, Debug, PartialEq)]
pub struct Member {
    /// The member's latest known agent instance.
    pub actor: Actor,
    /// The member's gossip address.
    pub addr: SocketAddr,
    /// The counter that the instance increments to refute a suspicion or to publish a new profile.
    pub incarnation: u32,
    /// Whether the member is alive, suspect, dead or has left.
    pub state: State,
    /// The time at which the member entered `state`, on this node's clock.
    pub since: Time,
    /// The latest metadata that the member published about itself.
    pub profile: Profile,
}

impl Member {
    /// Returns the member's node ID, which is the hash of its name.
    #[must_use]
    pub const fn id(&self) -> NodeId {
        self.actor.node
    }

    /// Returns this record as a rumor from the node `by`. A suspect is reported as alive, because
    /// suspicions are spread separately.
    pub(crate) fn to_rumor(&self, by: NodeId) -> Rumor {
        self.build_rumor(match self.state {
            State::Alive | State::Suspect => MemberState::Alive(self.profile.clone()),
            State::Dead => MemberState::Dead { by },
            State::Left => MemberState::Left,
        })
    }

    /// Returns a rumor that reports `state` for this member's instance and incarnation.
    pub(crate) const fn build_rumor(&self, state: MemberState) -> Rumor {
        Rumor {
            about: self.actor,
            incarnation: self.incarnation,
            state,
        }
    }

    /// Returns the fields of this record against which an incoming rumor is compared.
    pub(super) const fn status(&self) -> MemberStatus {
        MemberStatus {
            actor: self.actor,
            incarnation: self.incarnation,
            state: self.state,
        }
    }
}
