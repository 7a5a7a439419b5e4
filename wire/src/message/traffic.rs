//! The packet in which members exchange their knowledge of the traffic to the origins.

use rkyv::{Archive, Deserialize, Serialize};

use super::{Message, PacketType};
use crate::Finding;
use crate::frame::OVERHEAD_BYTES;
use crate::ids::{Actor, CheckId};
use crate::limits::BUFFER_ALIGN;

/// A message about the traffic to the origins. None is acknowledged or retried.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct TrafficPacket {
    /// The sender.
    pub from: Actor,
    /// The message.
    pub body: Traffic,
}

/// The content of a [`TrafficPacket`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Traffic {
    /// The sender's proxy has reported checks that the receiver probes.
    Reports(Vec<CheckReport>),
    /// The prober's reply if it knows one of those reports to be a background, and the sender does not.
    Backgrounds(Vec<KnownBackground>),
    /// The probe rates, which each member passes to the next one in the order of the node IDs.
    /// The first sum covers the sender and the members before it, and the second the last complete round.
    ProbeRates(RateSum, RateSum),
}

/// A proxy's failure report about one check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct CheckReport {
    /// The reported check.
    pub check: CheckId,
    /// The proxy's assessment.
    pub finding: Finding,
    /// Whether the sender knows that such findings are the check's background.
    pub is_background: bool,
}

impl CheckReport {
    /// Creates a report that is not known to be a background.
    #[must_use]
    pub const fn new(check: CheckId, finding: Finding) -> Self {
        Self {
            check,
            finding,
            is_background: false,
        }
    }
}

/// The first bytes of a check's ID. Two checks with the same prefix only share a background.
pub type CheckPrefix = [u8; 5];

/// The statement that a check keeps passing while proxies report it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct KnownBackground {
    /// The check.
    pub prefix: CheckPrefix,
    /// The most severe finding that the statement covers.
    pub finding: Finding,
    /// The time for which the receiver may rely on the statement.
    pub minutes: u8,
}

impl KnownBackground {
    /// Creates the statement about `check`.
    #[must_use]
    pub fn new(check: CheckId, finding: Finding, minutes: u8) -> Self {
        Self {
            prefix: Self::prefix_of(check),
            finding,
            minutes,
        }
    }

    /// Returns the prefix that stands for `check`.
    #[must_use]
    pub fn prefix_of(check: CheckId) -> CheckPrefix {
        core::array::from_fn(|index| check.0[index])
    }
}

/// The sum of the measured probe rates of some members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct RateSum {
    /// The probes per hour.
    pub per_hour: u64,
    /// The number of members in the sum.
    pub members: u32,
}

impl Message for TrafficPacket {
    const TYPE: PacketType = PacketType::Traffic;
}

impl TrafficPacket {
    /// Creates a packet of the member `from`.
    #[must_use]
    pub const fn new(from: Actor, body: Traffic) -> Self {
        Self { from, body }
    }

    /// Returns the number of list elements of the type `T` that fit into a frame of `max_bytes`.
    #[must_use]
    pub const fn capacity<T: Archive>(max_bytes: usize) -> usize {
        let fixed = OVERHEAD_BYTES + size_of::<ArchivedTrafficPacket>() + BUFFER_ALIGN;
        max_bytes.saturating_sub(fixed) / size_of::<T::Archived>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::FrameBuf;
    use crate::{NodeId, Severity};

    #[test]
    fn a_full_packet_fits_and_can_be_read() {
        let from = Actor {
            node: NodeId(1),
            epoch: 2,
            boot: 3,
        };
        let check = CheckId([0xab; 16]);
        let finding = Finding::of_connections(Severity::Failing);
        for max_bytes in [512, 1_400, 8_192] {
            let reports = TrafficPacket::capacity::<CheckReport>(max_bytes);
            let backgrounds = TrafficPacket::capacity::<KnownBackground>(max_bytes);
            assert!(reports > 16 && backgrounds > 40);
            for body in [
                Traffic::Reports(vec![CheckReport::new(check, finding); reports]),
                Traffic::Backgrounds(vec![KnownBackground::new(check, finding, 20); backgrounds]),
            ] {
                let packet = TrafficPacket::new(from, body);
                let mut frame = FrameBuf::new();
                let bytes =
                    FrameBuf::from_slice(packet.encode(max_bytes, &mut frame).unwrap().body());
                let read = TrafficPacket::decode(bytes.as_slice()).unwrap();
                assert_eq!(
                    rkyv::deserialize::<TrafficPacket, rkyv::rancor::Failure>(read),
                    Ok(packet)
                );
            }
        }
    }
}
