//! The packet in which a member describes the state of its checks during a mass failure, so that
//! the POP can tell lost origins from a lost uplink.

use rkyv::{Archive, Serialize};

use super::replica::FailureShare;
use super::{DecodeError, EncodeError, serialize_into_frame, validate_archived};
use crate::frame::{FrameBuf, Unsealed};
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

    /// Writes the packet into `frame`, like [`encode`](super::encode).
    ///
    /// # Errors
    /// Fails if the sealed frame would be larger than `max_bytes`.
    pub fn encode<'a>(
        &self,
        max_bytes: usize,
        frame: &'a mut FrameBuf,
    ) -> Result<Unsealed<'a>, EncodeError> {
        serialize_into_frame(self, max_bytes, frame)
    }

    /// Validates `body` and returns the packet in it, like [`decode`](super::decode).
    ///
    /// # Errors
    /// Fails if `body` is not aligned or is not a packet of this type.
    pub fn access(body: &[u8]) -> Result<&ArchivedEvidencePacket, DecodeError> {
        validate_archived(body)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::NodeId;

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
        let read = EvidencePacket::access(body.as_slice()).unwrap();
        assert_eq!(Actor::from(&read.from), from);
        assert_eq!(read.counts[0].probed, 9);
    }
}
