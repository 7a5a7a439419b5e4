//! Seals (encrypts and authenticates) outgoing gossip frames, and verifies incoming ones.
//!
//! A frame that fails authentication affects only counters. It causes no allocation and no reply.
//! The gate handles keys and frames only; it does not decide which sender may send which message.

use core::net::SocketAddr;

use watchfire_wire::frame::{self, FrameBuf, FrameError, Seal};
use watchfire_wire::keys::{KeyId, KeyRing};
use watchfire_wire::message::{ArchivedPacket, DecodeError, EncodeError, Message, Packet};

use crate::replay::{self, NonceGenerator, ReplayFilter, SenderId};
use crate::rng::Rng;

/// The maximum number of unknown key IDs that are tracked. At the limit, a new ID replaces the
/// least frequent one.
pub(crate) const UNKNOWN_KEYS: usize = 8;

/// The minimum number of frames that must use an unknown key ID before the ID is reported. A real
/// member sends that many within a second, but a sender of random IDs does not.
const UNKNOWN_FRAMES: u32 = 4;

/// The approximate frame count of one unknown key ID (the Space-Saving algorithm by Metwally et
/// al.).
#[derive(Clone, Copy, Debug)]
struct UnknownKeyCount {
    id: KeyId,
    count: u32,
    /// The maximum overestimate in `count`, which was inherited from the ID that this entry
    /// replaced.
    error: u32,
    is_reported: bool,
}

/// The method by which a POP protects its gossip frames.
#[derive(Clone, Debug)]
pub enum Sealing {
    /// Frames are encrypted and authenticated. Only frames from holders of a shared key are
    /// accepted.
    Sealed(KeyRing),
    /// Frames carry only a checksum, so frames from any sender are accepted. This mode is for
    /// loopback addresses and for operators who explicitly enable it.
    Insecure,
}

impl Sealing {
    fn primary_seal(&self) -> Seal<'_> {
        match self {
            Self::Sealed(ring) => {
                let (id, key) = ring.primary();
                Seal::Keyed(id, key)
            }
            Self::Insecure => Seal::Checksum,
        }
    }

    /// Returns the IDs of all accepted keys, starting with the primary key that seals outgoing
    /// frames. The list is empty in insecure mode.
    #[must_use]
    pub fn key_ids(&self) -> Vec<u32> {
        match self {
            Self::Sealed(ring) => ring.ids().map(KeyId::get).collect(),
            Self::Insecure => Vec::new(),
        }
    }
}

/// The reason why a received frame was rejected. A rejected frame is counted and not processed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameRefused {
    /// The data is shorter than the smallest valid frame.
    #[error("the frame is too short")]
    Short,
    /// The data is not a Watchfire frame.
    #[error("the data is not a Watchfire frame")]
    BadMagic,
    /// The frame uses a protocol version that this build does not support.
    #[error("protocol version {0} is not supported; upgrade the older of the two agents")]
    Protocol(u8),
    /// The frame uses a key that this node does not have.
    #[error(
        "the frame uses key {id}, which is not in this agent's key file; this agent may have missed a key rotation"
    )]
    UnknownKey {
        /// The ID of the unknown key.
        id: KeyId,
        /// Whether the key should be reported now, because enough frames have used it and it has
        /// not been reported yet. See `Gate::mark_key_reported`.
        due: bool,
    },
    /// The frame was already received, or is older than the replay window.
    #[error("the frame is a replay, or too old to rule out a replay")]
    Replayed,
    /// The frame is not encrypted, but this node requires encryption.
    #[error("the frame is not encrypted; its sender runs without gossip keys")]
    Unsealed,
    /// The frame was altered, truncated or sealed with a different key that has the same ID.
    #[error(
        "the frame failed authentication; either it was altered in transit, or two agents have different keys with the same id"
    )]
    Forged,
    /// The frame passed authentication but does not contain a valid packet.
    #[error("the frame is authentic but contains no valid packet; this is a bug in the sender")]
    Malformed,
    /// The caller read the frame into a buffer that is not aligned.
    #[error("the receive buffer is not aligned; this is a bug in this agent")]
    Unaligned,
}

crate::counters::counters! {
    /// Counts of sealed, accepted and rejected gossip frames.
    pub struct GateCounters as "frames_" {
        /// Gossip frames that were encoded for sending.
        pub sealed: u64,
        /// Received gossip frames that were accepted.
        pub opened: u64,
        /// Received frames that were rejected because they are too short.
        pub short: u64 as "frames_refused_short",
        /// Received frames that were rejected because they are not Watchfire frames.
        pub bad_magic: u64 as "frames_refused_not_ours",
        /// Received frames that were rejected because this agent does not support their protocol
        /// version.
        pub protocol: u64 as "frames_refused_protocol",
        /// Received frames that were rejected because this agent does not have their encryption
        /// key.
        pub unknown_key: u64 as "frames_refused_unknown_key",
        /// Received frames that were rejected because only one of the two agents uses gossip
        /// encryption.
        pub unsealed: u64 as "frames_refused_unsealed",
        /// Received frames that name a known key but failed authentication.
        pub forged: u64 as "frames_refused_forged",
        /// Received frames that passed authentication but contain no valid packet.
        pub malformed: u64 as "frames_refused_malformed",
        /// Received frames that were rejected because the receive buffer was not aligned, which
        /// indicates a bug in this agent.
        pub unaligned: u64 as "frames_refused_unaligned",
        /// Received frames that were rejected as replays, or as too old to rule out a replay.
        pub replayed: u64 as "frames_refused_replayed",
    }
}

/// Seals outgoing gossip frames, and authenticates and decodes incoming ones.
#[derive(Clone, Debug)]
pub struct Gate {
    keys: Sealing,
    counters: GateCounters,
    unknown_keys: Vec<UnknownKeyCount>,
    nonces: NonceGenerator,
    replay_filter: ReplayFilter,
    /// The sender ID in the nonce of the last authenticated datagram.
    last_sender: SenderId,
    frame: FrameBuf,
}

impl Gate {
    /// Creates a gate that uses `keys`. `rng` provides the random prefix that distinguishes this
    /// gate's nonces from those of all other gates.
    #[must_use]
    pub fn new(keys: Sealing, mut rng: Rng) -> Self {
        let sender = rng.random_bytes();
        Self {
            keys,
            nonces: NonceGenerator::new(sender),
            replay_filter: ReplayFilter::default(),
            last_sender: sender,
            counters: GateCounters::default(),
            unknown_keys: Vec::with_capacity(UNKNOWN_KEYS),
            frame: FrameBuf::new(),
        }
    }

    /// Encodes `packet` and seals it with the primary key.
    ///
    /// # Errors
    /// Fails if the frame would be larger than `max_bytes`. No nonce is consumed in that case.
    pub fn seal<P: Message>(
        &mut self,
        packet: &P,
        max_bytes: usize,
    ) -> Result<Vec<u8>, EncodeError> {
        let frame = packet.encode(max_bytes, &mut self.frame)?.seal(
            P::TYPE.code(),
            self.keys.primary_seal(),
            &self.nonces.next_nonce(),
        );
        self.counters.sealed += 1;
        Ok(frame.to_vec())
    }

    /// Opens a datagram from the address `from` like [`open`](Self::open), and also rejects
    /// replays.
    ///
    /// # Errors
    /// Returns the errors of `open` or [`FrameRefused::Replayed`], and counts the rejection.
    pub(crate) fn open_datagram<'a, P: Message>(
        &mut self,
        from: SocketAddr,
        bytes: &'a mut [u8],
    ) -> Result<&'a P::Archived, FrameRefused> {
        let Some(nonce) = frame::nonce(bytes) else {
            return self.count_open_result(Self::try_open::<P>(&self.keys, bytes));
        };
        let (sender, number) = replay::split_nonce(&nonce);
        if !self.replay_filter.is_unseen(&sender, number, from) {
            self.counters.replayed += 1;
            return Err(FrameRefused::Replayed);
        }
        let opened = self.count_open_result(Self::try_open::<P>(&self.keys, bytes));
        if matches!(opened, Ok(_) | Err(FrameRefused::Malformed)) {
            self.last_sender = sender;
            self.replay_filter.mark_seen(&sender, number, from);
        }
        opened
    }

    /// Records `from` as the known address of the sender of the last opened datagram. That sender's
    /// frames from other addresses use a separate replay window.
    pub(crate) fn confirm_sender_addr(&mut self, from: SocketAddr) {
        let sender = self.last_sender;
        self.replay_filter.set_known_addr(&sender, from);
    }

    /// Authenticates and decrypts a frame in place, and returns its packet. This method does not
    /// detect replays. `bytes` must be aligned to
    /// [`BUFFER_ALIGN`](watchfire_wire::limits::BUFFER_ALIGN).
    ///
    /// # Errors
    /// Fails if the frame is not authentic or contains no valid packet, and counts the rejection.
    pub fn open<'a>(&mut self, bytes: &'a mut [u8]) -> Result<&'a ArchivedPacket, FrameRefused> {
        self.count_open_result(Self::try_open::<Packet>(&self.keys, bytes))
    }

    fn count_open_result<T>(&mut self, opened: Result<T, FrameRefused>) -> Result<T, FrameRefused> {
        let opened = opened.map_err(|refused| match refused {
            FrameRefused::UnknownKey { id, .. } => self.track_unknown_key(id),
            other => other,
        });
        let counter = match &opened {
            Ok(_) => &mut self.counters.opened,
            Err(FrameRefused::Short) => &mut self.counters.short,
            Err(FrameRefused::BadMagic) => &mut self.counters.bad_magic,
            Err(FrameRefused::Protocol(_)) => &mut self.counters.protocol,
            Err(FrameRefused::UnknownKey { .. }) => &mut self.counters.unknown_key,
            Err(FrameRefused::Unsealed) => &mut self.counters.unsealed,
            Err(FrameRefused::Forged) => &mut self.counters.forged,
            Err(FrameRefused::Malformed) => &mut self.counters.malformed,
            Err(FrameRefused::Unaligned) => &mut self.counters.unaligned,
            Err(FrameRefused::Replayed) => &mut self.counters.replayed,
        };
        *counter += 1;
        opened
    }

    /// Replaces the keys, for example after the key file was reloaded, and forgets the unknown key
    /// IDs.
    pub(crate) fn set_keys(&mut self, keys: Sealing) {
        self.keys = keys;
        self.unknown_keys.clear();
    }

    /// Returns the keys with which frames are sealed and opened.
    #[must_use]
    pub const fn keys(&self) -> &Sealing {
        &self.keys
    }

    /// Returns the counts of sealed, accepted and rejected frames.
    #[must_use]
    pub const fn counters(&self) -> &GateCounters {
        &self.counters
    }

    fn try_open<'a, P: Message>(
        keys: &Sealing,
        bytes: &'a mut [u8],
    ) -> Result<&'a P::Archived, FrameRefused> {
        let header = frame::parse_header(bytes).map_err(FrameRefused::from)?;
        if header.protocol != P::TYPE.code() {
            return Err(FrameRefused::Protocol(header.protocol));
        }
        let unknown_key = |id| FrameRefused::UnknownKey { id, due: false };
        let body = match (keys, header.key) {
            (Sealing::Insecure, None) => frame::decrypt(bytes, Seal::Checksum),
            (Sealing::Insecure, Some(id)) => return Err(unknown_key(id)),
            (Sealing::Sealed(_), None) => return Err(FrameRefused::Unsealed),
            (Sealing::Sealed(ring), Some(id)) => match ring.get(id) {
                Some(key) => frame::decrypt(bytes, Seal::Keyed(id, key)),
                None => return Err(unknown_key(id)),
            },
        };
        P::decode(body?).map_err(|error| match error {
            DecodeError::Unaligned => FrameRefused::Unaligned,
            DecodeError::Malformed => FrameRefused::Malformed,
        })
    }

    /// Records that the unknown key `id` was reported. While the ID stays tracked, it is not due
    /// for another report until the keys change.
    pub(crate) fn mark_key_reported(&mut self, id: KeyId) {
        if let Some(known) = self.unknown_keys.iter_mut().find(|known| known.id == id) {
            known.is_reported = true;
        }
    }

    fn track_unknown_key(&mut self, id: KeyId) -> FrameRefused {
        let mut new = UnknownKeyCount {
            id,
            count: 0,
            error: 0,
            is_reported: false,
        };
        let known = match self.unknown_keys.iter().position(|known| known.id == id) {
            Some(at) => &mut self.unknown_keys[at],
            None if self.unknown_keys.len() < UNKNOWN_KEYS => self.unknown_keys.push_mut(new),
            None => {
                let least = self.unknown_keys.iter_mut().min_by_key(|known| known.count);
                let least = least.expect("the table is full");
                (new.count, new.error) = (least.count, least.count);
                *least = new;
                least
            }
        };
        known.count = known.count.saturating_add(1);
        FrameRefused::UnknownKey {
            id,
            due: !known.is_reported && known.count - known.error >= UNKNOWN_FRAMES,
        }
    }
}

impl From<FrameError> for FrameRefused {
    fn from(error: FrameError) -> Self {
        match error {
            FrameError::Short => Self::Short,
            FrameError::BadMagic => Self::BadMagic,
            FrameError::Forged => Self::Forged,
        }
    }
}

#[cfg(test)]
mod tests;
