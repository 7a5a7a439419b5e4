//! The packet in which a member describes the state of its checks during a mass failure, so that
//! the POP can tell lost origins from a lost uplink.

use rkyv::{Archive, Serialize};

use super::replica::FailureShare;
use super::{Message, PacketType};
use crate::ids::Actor;

/// The results of a member's tests of its path. The receiver does not reply.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize)]
pub struct EvidencePacket {
    /// The member that probes the checks.
    pub from: Actor,
    /// Zeros, which keep `counts` at its offset.
    reserved: [u64; 10],
    /// The failure counts for IPv4 and for IPv6.
    pub counts: [FailureShare; 2],
}

impl Message for EvidencePacket {
    const TYPE: PacketType = PacketType::Evidence;
}

impl EvidencePacket {
    /// Creates the packet of the member `from`.
    #[must_use]
    pub const fn new(from: Actor, counts: [FailureShare; 2]) -> Self {
        Self {
            from,
            reserved: [0; 10],
            counts,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::NodeId;
    use crate::frame::FrameBuf;

    #[test]
    fn the_counts_are_read_whatever_the_reserved_bytes_hold() {
        let from = Actor {
            node: NodeId(1),
            epoch: 2,
            boot: 3,
        };
        let ipv4 = FailureShare {
            probed: 9,
            ..FailureShare::default()
        };
        let packet = EvidencePacket::new(from, [ipv4, FailureShare::default()]);
        let mut frame = FrameBuf::new();
        let mut body = FrameBuf::from_slice(packet.encode(512, &mut frame).unwrap().body());
        let reserved = &mut body.as_mut_slice()[24..104];
        assert_eq!(reserved, [0; 80]);
        reserved.fill(0xff);
        let read = EvidencePacket::decode(body.as_slice()).unwrap();
        assert_eq!(Actor::from(&read.from), from);
        assert_eq!(read.counts[0].probed, 9);
    }
}
