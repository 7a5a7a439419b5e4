//! A member with a fault: what it sends is authentic and a packet, and some of its slots
//! are anything.

use watchfire_core::rng::Rng;
use watchfire_wire::frame::{self, FrameBuf, HEADER_BYTES, Seal, TAG_BYTES, Unsealed};
use watchfire_wire::message::access;

/// Slots of others' that it knows.
const KNOWN: usize = 256;

/// Most changes leave no packet; it tries so often to make one.
const TRIES: usize = 8;

/// Turns what one host sends, if there is one with a fault.
pub struct Garbler {
    pub host: Option<usize>,
    /// Packets that it has turned.
    pub turned: u64,
    known: Vec<u64>,
    rng: Rng,
}

impl Default for Garbler {
    fn default() -> Self {
        Self::new(None, 0)
    }
}

impl Garbler {
    pub fn new(host: Option<usize>, seed: u8) -> Self {
        Self {
            host,
            turned: 0,
            known: vec![0, 1, u64::MAX, u64::MAX - 1, 1 << 62, 1 << 32],
            rng: Rng::from_seed([!seed; 32]),
        }
    }

    /// What leaves a host in the place of this frame, which is sealed by a checksum.
    pub fn turn(&mut self, host: usize, bytes: Vec<u8>) -> Vec<u8> {
        if self.host != Some(host) {
            if self.host.is_some() {
                self.learn(&bytes);
            }
            return bytes;
        }
        let nonce = frame::nonce(&bytes).expect("it was sealed here");
        for _ in 0..TRIES {
            let mut body = FrameBuf::copied(&bytes[HEADER_BYTES..bytes.len() - TAG_BYTES]);
            for _ in 0..=self.rng.below(3) {
                self.change(body.as_mut_slice());
            }
            if access(body.as_slice()).is_ok() {
                self.turned += 1;
                let mut frame = FrameBuf::new();
                let turned = Unsealed::new(body.as_slice(), &mut frame);
                return turned.seal(bytes[2], Seal::Checksum, &nonce).to_vec();
            }
        }
        bytes
    }

    /// One number of the body, one to eight bytes wide, is another.
    fn change(&mut self, body: &mut [u8]) {
        let width = 1 << self.rng.below(4);
        let at = self.rng.below(body.len() / width) * width;
        let authored = match self.rng.below(3) {
            0 => self.rng.u64(),
            1 => self.rng.below(300) as u64,
            _ => self.known[self.rng.below(self.known.len())],
        };
        body[at..at + width].copy_from_slice(&authored.to_le_bytes()[..width]);
    }

    /// Names, epochs and numbers of others say more than numbers by chance.
    fn learn(&mut self, bytes: &[u8]) {
        let words = (bytes.len() - TAG_BYTES) / 8;
        let at = self.rng.below(words) * 8;
        let authored = u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"));
        if self.known.len() < KNOWN {
            self.known.push(authored);
        } else {
            let place = self.rng.below(KNOWN);
            self.known[place] = authored;
        }
    }
}
