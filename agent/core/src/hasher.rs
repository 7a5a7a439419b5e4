//! The hasher for maps that are keyed by check ID.

use core::hash::Hasher;

use xxhash_rust::xxh3::xxh3_64;

/// Hashes a whole check ID. The first bits alone are not enough, because a tenant can choose them
/// by brute force.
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

    // Ignore the length prefix of the array, because all IDs have the same length.
    fn write_usize(&mut self, _length: usize) {}
}
