//! Hashing for maps by checks.

use core::hash::Hasher;

use xxhash_rust::xxh3::xxh3_64;

/// Spreads check ids, which tenants can choose by trying: the whole id is
/// hashed, not its first bits.
#[derive(Clone, Copy, Debug, Default)]
pub struct CheckHasher(u64);

impl Hasher for CheckHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    #[inline]
    fn write(&mut self, bytes: &[u8]) {
        self.0 = xxh3_64(bytes);
    }

    // The length that precedes an array tells nothing: all ids are as long.
    fn write_usize(&mut self, _length: usize) {}
}
