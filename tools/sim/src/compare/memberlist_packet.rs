//! What members of the model of memberlist send, and how large that is.

use super::memberlist_queue::Broadcast;

/// Sizes of memberlist's encoded messages with ten-letter names, bytes.
pub(super) const PING_BYTES: usize = 33;
pub(super) const ACK_BYTES: usize = 25;
pub(super) const INDIRECT_BYTES: usize = 60;
pub(super) const NACK_BYTES: usize = 17;
/// One member's entry in a push/pull.
pub(super) const STATE_BYTES: usize = 95;
/// What is left for gossip in a packet that carries something already.
pub(super) const PACKET_BYTES: usize = 1_400;

/// What members say to each other.
#[derive(Clone, Debug)]
pub struct MemberlistPacket {
    pub(super) body: PacketBody,
    pub(super) gossip: Vec<Broadcast>,
}

#[derive(Clone, Debug)]
pub(super) enum PacketBody {
    Ping {
        seq: u32,
    },
    TcpPing {
        seq: u32,
    },
    Ack {
        seq: u32,
    },
    TcpAck {
        seq: u32,
    },
    Indirect {
        seq: u32,
        target: usize,
    },
    Nack {
        seq: u32,
    },
    Gossip,
    PushPull {
        states: Vec<Broadcast>,
        answer: bool,
    },
}
