//! The packet in which a member forwards its proxy's failure reports to the member that probes the
//! affected checks.
//!
//! It is a separate packet type, because the enums of [`Packet`](super::Packet) cannot grow. The
//! protocol version in a frame's header determines which of the two types the frame contains.

use rkyv::{Archive, Serialize};

use super::{DecodeError, EncodeError, serialize_into_frame, validate_archived};
use crate::frame::{FrameBuf, OVERHEAD_BYTES, Unsealed};
use crate::ids::{Actor, CheckId};
use crate::limits::BUFFER_ALIGN;

/// The protocol version of a frame that contains a [`ReportPacket`]. Such a frame may be sent only
/// to a member whose `protocol_max` is at least this version.
pub const PROTOCOL_REPORTS: u8 = 3;

/// A request to bring the next probe of each listed check forward. The receiver does not reply.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize)]
#[non_exhaustive]
pub struct ReportPacket {
    /// The member whose proxy reported the failures.
    pub from: Actor,
    /// The checks of the origins that failed.
    pub checks: Vec<CheckId>,
}

impl ReportPacket {
    /// Creates a packet in which the member `from` reports failures of `checks`.
    #[must_use]
    pub const fn new(from: Actor, checks: Vec<CheckId>) -> Self {
        Self { from, checks }
    }

    /// Returns the number of checks that fit into a frame of `max_bytes`.
    #[must_use]
    pub const fn capacity(max_bytes: usize) -> usize {
        let fixed = OVERHEAD_BYTES + size_of::<ArchivedReportPacket>() + BUFFER_ALIGN;
        max_bytes.saturating_sub(fixed) / size_of::<CheckId>()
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
    pub fn access(body: &[u8]) -> Result<&ArchivedReportPacket, DecodeError> {
        validate_archived(body)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::NodeId;

    fn packet_with_checks(checks: usize) -> ReportPacket {
        let from = Actor {
            node: NodeId(1),
            epoch: 2,
            boot: 3,
        };
        ReportPacket::new(from, vec![CheckId([0xab; 16]); checks])
    }

    #[test]
    fn a_full_packet_fits_and_can_be_read() {
        for max_bytes in [512, 1_400, 8_192] {
            let packet = packet_with_checks(ReportPacket::capacity(max_bytes));
            let mut frame = FrameBuf::new();
            let body = FrameBuf::copied(packet.encode(max_bytes, &mut frame).unwrap().body());
            let read = ReportPacket::access(body.as_slice()).unwrap();
            assert_eq!(Actor::from(&read.from), packet.from);
            assert_eq!(read.checks.len(), packet.checks.len());
            assert!(packet.checks.len() > 20);
        }
    }

    /// A change of these bytes would break a POP that mixes versions.
    #[test]
    fn the_encoding_is_stable() {
        let mut frame = FrameBuf::new();
        let mut expected = vec![0xab; 16];
        expected.extend([1_u64, 2, 3].iter().flat_map(|it| it.to_le_bytes()));
        expected.extend([-40_i32, 1].iter().flat_map(|it| it.to_le_bytes()));
        assert_eq!(
            packet_with_checks(1)
                .encode(512, &mut frame)
                .unwrap()
                .body(),
            expected
        );
    }
}
