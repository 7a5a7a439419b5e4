//! The actions and events that the membership protocol returns to its caller.

use core::net::SocketAddr;

use watchfire_wire::message::swim::{Rumor, Swim as Body};
use watchfire_wire::{Actor, NodeId};

use crate::budget::Class;

/// An action or event of the membership protocol. The caller must process outputs in order.
#[derive(Clone, Debug, PartialEq)]
pub enum Output {
    /// Requests that a packet be sent. The protocol tolerates the loss of the packet.
    Send {
        /// The traffic class, which determines the packet's priority in the send budget.
        class: Class,
        /// The destination address.
        to: SocketAddr,
        /// The membership message.
        body: Body,
        /// The piggybacked rumors, which are already limited to fit in the datagram.
        rumors: Vec<Rumor>,
    },
    /// This node has joined the POP, or is running alone because it has no seeds. This output is
    /// emitted only once.
    Admitted,
    /// A new member has joined, or a dead member has returned.
    Joined(Actor),
    /// A member is suspected of having failed.
    Suspected(Actor),
    /// A suspected member has proved that it is running.
    Refuted(Actor),
    /// A member was declared dead, or was replaced by a newer instance of the same node. After a
    /// replacement by a living instance, [`Output::Joined`] follows immediately.
    Died(Actor),
    /// A member announced its own shutdown, or was banned.
    Left(Actor),
    /// A living member published a new profile.
    ProfileChanged(Actor),
    /// A living member sent the digest of its replicated state.
    PeerDigest {
        /// The member that sent the digest.
        actor: Actor,
        /// The digest of the member's replicated state.
        digest: u64,
        /// The member's gossip address.
        addr: SocketAddr,
    },
    /// A member reported its wall-clock time in the ack to this node's ping.
    PeerClock {
        /// The member that sent the ack.
        node: NodeId,
        /// The member's wall-clock time when it sent the ack, in milliseconds since the Unix epoch.
        wall_ms: u64,
        /// Whether the member's clock is synchronized, for example by NTP.
        synchronised: bool,
    },
    /// The POP remembers this node's name with an epoch that is at least as high as the node's own.
    /// The caller must choose an epoch of at least the given value, persist it and pass it to
    /// `adopt_epoch`.
    EpochNeeded(u64),
    /// Another running process has this node's name, and this node must exit. The node stops
    /// sending and does not announce its departure.
    Conflict {
        /// The address of the other process.
        addr: SocketAddr,
        /// The agent instance of the other process.
        actor: Actor,
    },
    /// The departure that `leave` started has been announced.
    Departed,
}
