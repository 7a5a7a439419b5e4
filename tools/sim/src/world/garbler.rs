//! Simulates a faulty member, whose packets are authentic and well-formed but contain corrupt
//! values.

use watchfire_core::rng::Rng;
use watchfire_wire::frame::{self, FrameBuf, HEADER_BYTES, Seal, TAG_BYTES, Unsealed};
use watchfire_wire::message::batch::BatchPacket;
use watchfire_wire::message::{Message, Packet, PacketType};

/// The maximum number of values that are remembered from other hosts' packets.
const KNOWN: usize = 256;

/// The number of attempts to corrupt a packet. Most changes make the packet undecodable.
const TRIES: usize = 8;

/// Corrupts the packets that the faulty `host` sends.
pub(crate) struct Garbler {
    host: usize,
    /// The number of packets that have been corrupted.
    pub(crate) corrupted: u64,
    known: Vec<u64>,
    rng: Rng,
}

impl Garbler {
    pub(crate) fn new(host: usize, seed: u8) -> Self {
        Self {
            host,
            corrupted: 0,
            known: vec![0, 1, u64::MAX, u64::MAX - 1, 1 << 62, 1 << 32],
            rng: Rng::from_seed([!seed; 32]),
        }
    }

    /// Corrupts the unencrypted frame in `bytes` if its sender `host` is the faulty one.
    pub(crate) fn corrupt_if_faulty(&mut self, host: usize, bytes: &mut Vec<u8>) {
        if self.host != host {
            return self.remember_random_word(bytes);
        }
        let nonce = frame::nonce(bytes).expect("an agent sealed this frame");
        for _ in 0..TRIES {
            let mut body = FrameBuf::from_slice(&bytes[HEADER_BYTES..bytes.len() - TAG_BYTES]);
            for _ in 0..=self.rng.random_below(3) {
                self.corrupt_random_integer(body.as_mut_slice());
            }
            let is_valid = match PacketType::of_frame(bytes) {
                Some(PacketType::Batch) => BatchPacket::decode(body.as_slice()).is_ok(),
                _ => Packet::decode(body.as_slice()).is_ok(),
            };
            if is_valid {
                self.corrupted += 1;
                let mut frame = FrameBuf::new();
                let corrupted = Unsealed::new(body.as_slice(), &mut frame);
                *bytes = corrupted.seal(bytes[2], Seal::Checksum, &nonce).to_vec();
                return;
            }
        }
    }

    /// Overwrites one aligned integer of 1 to 8 bytes in `body`.
    fn corrupt_random_integer(&mut self, body: &mut [u8]) {
        let width = 1 << self.rng.random_below(4);
        let at = self.rng.random_below(body.len() / width) * width;
        let value = match self.rng.random_below(3) {
            0 => self.rng.next_u64(),
            1 => self.rng.random_below(300) as u64,
            _ => self.known[self.rng.random_below(self.known.len())],
        };
        body[at..at + width].copy_from_slice(&value.to_le_bytes()[..width]);
    }

    /// Remembers a random 64-bit word of another host's frame. Real node IDs, epochs and sequence
    /// numbers exercise more code than random values do.
    fn remember_random_word(&mut self, bytes: &[u8]) {
        let words = (bytes.len() - TAG_BYTES) / 8;
        let at = self.rng.random_below(words) * 8;
        let value = u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"));
        if self.known.len() < KNOWN {
            self.known.push(value);
        } else {
            let index = self.rng.random_below(KNOWN);
            self.known[index] = value;
        }
    }
}
