//! The gossip messages, which are serialized with rkyv and read in place.
//!
//! A datagram carries one [`Packet`]. Its body belongs to one of three protocols: [`swim`]
//! (membership), [`replica`] (replication of verdicts) and [`overrides`] (operators' overrides).
//! The other messages have a [`PacketType`] of their own, because a new variant of an enum would
//! change its encoding.

pub mod batch;
pub mod evidence;
pub mod overrides;
pub mod replica;
pub mod swim;
pub mod traffic;

use core::num::NonZeroUsize;

use rkyv::api::access_with_context;
use rkyv::api::high::{self, HighSerializer};
use rkyv::bytecheck::CheckBytes;
use rkyv::rancor::{Failure, Strategy};
use rkyv::ser::allocator::ArenaHandle;
use rkyv::util::AlignedVec;
use rkyv::validation::Validator;
use rkyv::validation::archive::ArchiveValidator;
use rkyv::with::AsBox;
use rkyv::{Archive, Serialize};

use crate::frame::{self, FrameBuf, HEADER_BYTES, OVERHEAD_BYTES, Unsealed};
use crate::ids::Actor;
use crate::limits::{BUFFER_ALIGN, MESSAGE_DEPTH};

/// The type of a frame's body, which the `protocol` byte of its header names. The codes 1 and 3 are
/// reserved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum PacketType {
    /// A [`Packet`].
    Base = 2,
    /// An [`EvidencePacket`](evidence::EvidencePacket).
    Evidence = 4,
    /// A [`BatchPacket`](batch::BatchPacket).
    Batch = 5,
    /// A [`TrafficPacket`](traffic::TrafficPacket).
    Traffic = 6,
    /// A step of a request for a member's history, which the agent encodes and sends over TCP.
    History = 7,
}

impl PacketType {
    /// Returns the type that the unauthenticated header of `frame` names, if this build knows it.
    #[must_use]
    pub fn of_frame(frame: &[u8]) -> Option<Self> {
        match frame::parse_header(frame).ok()?.protocol {
            2 => Some(Self::Base),
            4 => Some(Self::Evidence),
            5 => Some(Self::Batch),
            6 => Some(Self::Traffic),
            7 => Some(Self::History),
            _ => None,
        }
    }

    /// Returns the value of the header's `protocol` byte.
    #[must_use]
    pub const fn code(self) -> u8 {
        self as u8
    }
}

/// The lowest packet type that this build advertises in its [profile](swim::Profile).
pub const PROTOCOL_MIN: u8 = PacketType::Base.code();

/// The highest packet type that this build advertises. A peer may withhold any higher type.
pub const PROTOCOL_MAX: u8 = PacketType::History.code();

/// The message in one datagram, or in one frame of a bulk stream.
#[derive(Clone, Debug, PartialEq, Archive, Serialize)]
pub struct Packet {
    /// The agent instance that sent the packet.
    pub from: Actor,
    /// The protocol message that the packet carries.
    pub body: Body,
    /// Membership updates that are piggybacked on the packet.
    pub rumors: Vec<swim::Rumor>,
}

/// The message in a [`Packet`], with one variant per subprotocol.
#[derive(Clone, Debug, PartialEq, Archive, Serialize)]
pub enum Body {
    /// A membership message.
    Swim(swim::Swim),
    /// A replication message. It is archived out of line, so that its size does not make every ping
    /// larger.
    Replica(#[rkyv(with = AsBox)] replica::Replica),
    /// A message that replicates operators' overrides.
    Overrides(#[rkyv(with = AsBox)] overrides::OverridesBody),
}

/// The maximum frame size of a packet whose variable-length lists, including its membership rumors,
/// are all empty, in bytes. The rest of a datagram is available for those lists.
pub const PACKET_BYTES: usize = OVERHEAD_BYTES + size_of::<ArchivedPacket>() + BUFFER_ALIGN;

/// An error from encoding a packet. After an error, the buffer's contents are unspecified.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EncodeError {
    /// The frame would exceed the size limit. Split the packet or use a bulk stream.
    #[error("a packet of {bytes} bytes exceeds the limit of {max_bytes} bytes; split the packet")]
    TooLarge {
        /// The size that the sealed frame would have, in bytes.
        bytes: usize,
        /// The maximum permitted frame size, in bytes.
        max_bytes: usize,
    },
    /// The serializer failed, which it does only if memory runs out.
    #[error("failed to serialize a packet: the host is out of memory")]
    Serializer,
}

/// An error from decoding the body of an authenticated frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The buffer does not begin at a multiple of [`BUFFER_ALIGN`].
    #[error("the buffer is not aligned to {BUFFER_ALIGN} bytes; read frames into a FrameBuf")]
    Unaligned,
    /// The body is not a valid packet of its type, which indicates a faulty sender.
    #[error("the frame body is not a valid packet of this protocol version")]
    Malformed,
}

/// A packet of one [`PacketType`], which is the whole body of a frame.
pub trait Message:
    Archive<Archived: for<'v> CheckBytes<Strategy<Validator<ArchiveValidator<'v>, ()>, Failure>>>
    + for<'s> Serialize<HighSerializer<AlignedVec<BUFFER_ALIGN>, ArenaHandle<'s>, Failure>>
    + Sized
{
    /// The type that the frame's header names.
    const TYPE: PacketType;

    /// Serializes the packet into `frame`, where it can then be [sealed](Unsealed::seal). Does not
    /// allocate if the buffer has already held a packet of this size.
    ///
    /// # Errors
    /// Fails if the sealed frame would be larger than `max_bytes`.
    fn encode<'a>(
        &self,
        max_bytes: usize,
        frame: &'a mut FrameBuf,
    ) -> Result<Unsealed<'a>, EncodeError> {
        frame.reset_with_header_space();
        let buffer = core::mem::take(&mut frame.0);
        frame.0 =
            high::to_bytes_in::<_, Failure>(self, buffer).map_err(|_| EncodeError::Serializer)?;
        let bytes = frame.0.len() + OVERHEAD_BYTES - HEADER_BYTES;
        if bytes > max_bytes {
            return Err(EncodeError::TooLarge { bytes, max_bytes });
        }
        Ok(Unsealed(frame))
    }

    /// Validates `body` and returns the archived packet in it, without copying or allocating.
    ///
    /// Validation ensures that every pointer stays within the body, that no two objects overlap and
    /// that nesting does not exceed `MESSAGE_DEPTH`. The work is therefore linear in the body's
    /// length.
    ///
    /// # Errors
    /// Fails if `body` is not aligned or is not a valid packet of this type.
    fn decode(body: &[u8]) -> Result<&Self::Archived, DecodeError> {
        if body.as_ptr().align_offset(BUFFER_ALIGN) != 0 {
            return Err(DecodeError::Unaligned);
        }
        let depth = const { NonZeroUsize::new(MESSAGE_DEPTH) };
        let archive = ArchiveValidator::with_max_depth(body, depth);
        access_with_context::<_, _, Failure>(body, &mut Validator::new(archive, ()))
            .map_err(|_| DecodeError::Malformed)
    }
}

impl Message for Packet {
    const TYPE: PacketType = PacketType::Base;
}
