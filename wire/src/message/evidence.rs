//! The packet in which a member describes the state of its checks during a mass failure, so that
//! the POP can tell lost origins from a lost uplink.

use rkyv::{Archive, Deserialize, Serialize};

use super::replica::FailureShare;
use super::{DecodeError, EncodeError, serialize_into_frame, validate_archived};
use crate::frame::{FrameBuf, Unsealed};
use crate::ids::Actor;

/// The protocol version of a frame that contains an [`EvidencePacket`]. Such a frame may be sent
/// only to a member whose `protocol_max` is at least this version.
pub const PROTOCOL_EVIDENCE: u8 = 4;

/// The state of one member's checks in one address family.
///
/// Each network has the weight 1,000,000, which its checks share equally, whichever members probe
/// them. The weights of several members can therefore be added.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PathEvidence {
    /// The weight of all counted checks.
    pub weight: u64,
    /// The weight of the checks that have received a response to every recent probe.
    pub passing_weight: u64,
    /// The maximum age of the probe on which a check's state rests, in milliseconds.
    pub horizon_ms: u32,
    /// The number of checks whose last probe got no response.
    pub failing: u32,
    /// The number of checks whose last two probes got no response.
    pub failing_again: u32,
    /// The number of checks that have recently received a response after a probe without one.
    pub recovered: u32,
    /// The maximum age of the last passed probe of a reference address on any member, in
    /// milliseconds, or 0 if the sender knows of none.
    pub reference_age_ms: u32,
}

/// A member's [`PathEvidence`]. The receiver does not reply.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize)]
#[non_exhaustive]
pub struct EvidencePacket {
    /// The member that probes the checks.
    pub from: Actor,
    /// The evidence for IPv4 and for IPv6.
    pub families: [PathEvidence; 2],
    /// The failure counts, which a member of an older version receives in a message of their own.
    pub counts: [FailureShare; 2],
}

impl EvidencePacket {
    /// Creates the packet of the member `from`.
    #[must_use]
    pub const fn new(from: Actor, families: [PathEvidence; 2], counts: [FailureShare; 2]) -> Self {
        Self {
            from,
            families,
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

    /// Validates `body` and returns the packet in it, like [`access`](super::access).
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

    /// A change of these bytes would break a POP that mixes versions.
    #[test]
    fn the_encoding_is_stable() {
        let from = Actor {
            node: NodeId(1),
            epoch: 2,
            boot: 3,
        };
        let ipv4 = PathEvidence {
            weight: 4,
            passing_weight: 5,
            horizon_ms: 6,
            failing: 7,
            failing_again: 8,
            recovered: 9,
            reference_age_ms: 10,
        };
        let mut expected: Vec<u8> = (1..=5_u64).flat_map(u64::to_le_bytes).collect();
        expected.extend((6..=10_u32).flat_map(u32::to_le_bytes));
        expected.resize(24 + 2 * 40 + 2 * 32, 0);
        let (packet, mut frame) = (
            EvidencePacket::new(from, [ipv4, PathEvidence::default()], Default::default()),
            FrameBuf::new(),
        );
        assert_eq!(packet.encode(512, &mut frame).unwrap().body(), expected);
        let body = FrameBuf::copied(&expected);
        let read = EvidencePacket::access(body.as_slice()).unwrap();
        assert_eq!(read.families[0].recovered, 9);
    }
}
