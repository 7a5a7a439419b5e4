//! Classifies unencrypted gossip datagrams by message kind.

use watchfire_wire::frame::{FrameBuf, HEADER_BYTES, OVERHEAD_BYTES, TAG_BYTES};
use watchfire_wire::message::replica::ArchivedReplica;
use watchfire_wire::message::swim::ArchivedSwim;
use watchfire_wire::message::{ArchivedBody, Message, Packet, PacketType};

/// The names of the message kinds that the traffic statistics distinguish.
pub(crate) const MESSAGE_KINDS: [&str; 17] = [
    "ping", "ack", "ping-req", "relayed", "nack", "join", "push", "view", "roster", "pull", "part",
    "offer", "notify", "opinion", "set", "override", "other",
];
const OTHER: usize = MESSAGE_KINDS.len() - 1;

/// Determines the message kind of datagrams, using a reusable buffer.
#[derive(Debug, Default)]
pub(crate) struct MessageClassifier {
    body: FrameBuf,
}

impl MessageClassifier {
    /// Returns the index of the kind of `frame` in [`MESSAGE_KINDS`]. A frame that cannot be
    /// decoded counts as `other`.
    pub(crate) fn classify(&mut self, frame: &[u8]) -> usize {
        if frame.len() < OVERHEAD_BYTES {
            return OTHER;
        }
        // A batch counts as a notification, which it replaces.
        if PacketType::of_frame(frame) == Some(PacketType::Batch) {
            return 12;
        }
        self.body
            .copy_from(&frame[HEADER_BYTES..frame.len() - TAG_BYTES]);
        let Ok(packet) = Packet::decode(self.body.as_slice()) else {
            return OTHER;
        };
        match &packet.body {
            ArchivedBody::Swim(body) => match body {
                ArchivedSwim::Ping { .. } => 0,
                ArchivedSwim::Ack { .. } => 1,
                ArchivedSwim::PingReq { .. } => 2,
                ArchivedSwim::IndirectAck { .. } => 3,
                ArchivedSwim::Nack { .. } => 4,
                ArchivedSwim::JoinRequest { .. }
                | ArchivedSwim::JoinToken { .. }
                | ArchivedSwim::Join { .. }
                | ArchivedSwim::Welcome { .. } => 5,
                ArchivedSwim::Gossip => 6,
                ArchivedSwim::View { .. } => 7,
                ArchivedSwim::Roster => 8,
            },
            ArchivedBody::Overrides(_) => 15,
            ArchivedBody::Replica(body) => match body.get() {
                ArchivedReplica::Pull { .. } => 9,
                ArchivedReplica::Part { .. } => 10,
                ArchivedReplica::BulkOffer { .. } | ArchivedReplica::BulkHello { .. } => 11,
                ArchivedReplica::Notify { .. } => 12,
                ArchivedReplica::SecondOpinionRequest { .. }
                | ArchivedReplica::Opinion { .. }
                | ArchivedReplica::Query { .. }
                | ArchivedReplica::QueryResponse { .. } => 13,
                ArchivedReplica::Reserved(_) => OTHER,
                ArchivedReplica::SetRequest { .. } | ArchivedReplica::SetPart { .. } => 14,
            },
        }
    }
}
