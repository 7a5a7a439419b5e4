//! A fast, deterministic hasher for maps whose keys an attacker cannot choose.

use std::hash::Hasher;

/// A multiplicative hasher, which is sufficient for small integer keys.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SmallHasher(u64);

impl Hasher for SmallHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        for &byte in bytes {
            self.write_u64(u64::from(byte));
        }
    }

    fn write_u32(&mut self, key: u32) {
        self.write_u64(u64::from(key));
    }

    fn write_u64(&mut self, key: u64) {
        self.0 = (self.0.rotate_left(5) ^ key).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }
}
