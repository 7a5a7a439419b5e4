//! The gossip protocol of Watchfire: identifiers, verdicts, limits, messages and the authenticated
//! frame that carries them.
//!
//! This crate performs no I/O, reads no clock and generates no nonces. A
//! [`Packet`](message::Packet) is serialized once and read in place, without copying. A
//! [`FrameBuf`](frame::FrameBuf) provides the aligned buffer that this requires, and a
//! [`KeyRing`](keys::KeyRing) holds the keys that encrypt and authenticate frames.
//!
//! The messages, frames and keys need the default feature `gossip`.
//!
//! This example encrypts and decodes a negative acknowledgement of an indirect ping:
//!
//! ```
//! use watchfire_wire::frame::{self, FrameBuf, Seal};
//! use watchfire_wire::keys::KeyRing;
//! use watchfire_wire::limits::DATAGRAM_BYTES;
//! use watchfire_wire::message::{ArchivedBody, Body, Message, Packet, PacketType};
//! use watchfire_wire::message::swim::{ArchivedSwim, Swim};
//! use watchfire_wire::{Actor, NodeId};
//!
//! let keys = KeyRing::parse(&format!("1 {}", "0a".repeat(32)))?;
//! let (id, key) = keys.primary();
//! let packet = Packet {
//!     from: Actor { node: NodeId::from_name("server-1"), epoch: 1, boot: 7 },
//!     body: Body::Swim(Swim::Nack { seq: 5 }),
//!     rumors: Vec::new(),
//! };
//! let mut buffer = FrameBuf::new();
//! // A nonce must never repeat. Agents use random bits per process and a frame counter.
//! let nonce = [9; frame::NONCE_BYTES];
//! let sent = packet.encode(DATAGRAM_BYTES, &mut buffer)?;
//! let sent = sent.seal(PacketType::Base.code(), Seal::Keyed(id, key), &nonce);
//!
//! let mut received = FrameBuf::from_slice(sent);
//! let header = frame::parse_header(received.as_slice())?;
//! let key = header.key.and_then(|id| Some(Seal::Keyed(id, keys.get(id)?)));
//! let body = frame::decrypt(received.as_mut_slice(), key.expect("the key is in the ring"))?;
//! let read = Packet::decode(body)?;
//! assert_eq!(Actor::from(&read.from), packet.from);
//! assert!(matches!(&read.body, ArchivedBody::Swim(ArchivedSwim::Nack { seq }) if *seq == 5));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

#![forbid(unsafe_code)]

#[cfg(feature = "gossip")]
mod addr;
mod cause;
mod finding;
#[cfg(feature = "gossip")]
pub mod frame;
pub mod ids;
#[cfg(feature = "gossip")]
pub mod keys;
pub mod limits;
#[cfg(feature = "gossip")]
pub mod message;
mod probe;
pub mod time;
#[doc(hidden)]
pub mod timing;
pub mod verdict;

pub use cause::Cause;
pub use finding::{Finding, Severity};
pub use ids::{Actor, CheckId, NodeId};
pub use probe::{ProbePurpose, ProbeTag};
pub use time::{FirstProbe, Time};
pub use verdict::{Reason, Unmeasured, Verdict, Vote};
