//! The peers of replication and the actions that it requests.

use core::net::SocketAddr;

use watchfire_wire::Actor;
use watchfire_wire::message::replica::Replica;

use crate::budget::Class;
use crate::io::{ConnId, Event};

/// A live member of the POP and its gossip address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Peer {
    /// The member's current agent instance.
    pub actor: Actor,
    /// The member's gossip address.
    pub addr: SocketAddr,
}

/// An action that replication requests from the node. The node must perform the actions in order.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum ReplicaOutput {
    /// Sends a message in a datagram. The protocol tolerates its loss.
    Send {
        /// The traffic class, which sets the datagram's priority when the send budget is low.
        class: Class,
        /// The destination address.
        to: SocketAddr,
        /// The replication message to send.
        body: Replica,
    },
    /// Opens a TCP connection and sends `hello` as its first message.
    BulkConnect {
        /// The ID of the new connection.
        conn: ConnId,
        /// The address to connect to.
        to: SocketAddr,
        /// The first message to send on the connection.
        hello: Replica,
    },
    /// Closes a TCP connection after its queued data has been sent.
    BulkClose {
        /// The ID of the connection to close.
        conn: ConnId,
    },
    /// Requests that this node switch to at least the given epoch, because a peer holds newer state
    /// under this node's name than this agent instance has.
    EpochNeeded(u64),
    /// Reports a repaired log, or the first suspension of an actor.
    Event(Event),
}
