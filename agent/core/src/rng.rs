//! The core's random number generator, which the caller seeds.
//!
//! Pull IDs, join tokens and nonces must be unpredictable even to an observer of earlier values, so
//! the generator is a stream cipher (ChaCha8). It never reads entropy from the operating system, so
//! the same seed reproduces the same run.

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng as _, SeedableRng as _};

/// A deterministic, cryptographically strong random number generator with a 32-byte seed.
#[derive(Clone, Debug)]
pub struct Rng(ChaCha8Rng);

impl Rng {
    /// Creates a generator from `seed`. The agent takes the seed from the operating system, and the
    /// simulator derives it from the run's seed.
    #[must_use]
    pub fn from_seed(seed: [u8; 32]) -> Self {
        Self(ChaCha8Rng::from_seed(seed))
    }

    /// Returns a new generator whose output is independent of this generator's future output.
    #[must_use]
    pub(crate) fn split(&mut self) -> Self {
        Self::from_seed(self.random_bytes())
    }

    /// Returns 64 random bits.
    #[must_use]
    pub fn next_u64(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// Returns 32 random bits.
    #[must_use]
    pub(crate) fn next_u32(&mut self) -> u32 {
        self.0.next_u32()
    }

    /// Returns `N` random bytes.
    #[must_use]
    pub(crate) fn random_bytes<const N: usize>(&mut self) -> [u8; N] {
        let mut bytes = [0; N];
        self.0.fill_bytes(&mut bytes);
        bytes
    }

    /// Returns a random number in `0..n`, or 0 if `n` is 0. The bias is at most `n / 2^64`, which
    /// is negligible.
    #[must_use]
    pub fn random_below(&mut self, n: usize) -> usize {
        let wide = u128::from(self.next_u64()) * n as u128;
        (wide >> 64) as usize
    }

    /// Shuffles `items` in place with the Fisher-Yates algorithm.
    pub(crate) fn shuffle<T>(&mut self, items: &mut [T]) {
        for last in (1..items.len()).rev() {
            let other = self.random_below(last + 1);
            items.swap(last, other);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_seed_gives_one_stream_and_a_split_gives_another() {
        let mut one = Rng::from_seed([7; 32]);
        let mut two = Rng::from_seed([7; 32]);
        assert_eq!(one.next_u64(), two.next_u64());
        let mut split = one.split();
        assert_ne!(split.next_u64(), one.next_u64());
    }

    #[test]
    fn random_below_covers_exactly_its_range() {
        let mut rng = Rng::from_seed([1; 32]);
        let mut seen = [false; 5];
        for _ in 0..200 {
            seen[rng.random_below(5)] = true;
        }
        assert_eq!(seen, [true; 5]);
        assert_eq!(rng.random_below(0), 0);
    }

    #[test]
    fn a_shuffle_keeps_every_item() {
        let mut rng = Rng::from_seed([2; 32]);
        let mut items: Vec<u32> = (0..100).collect();
        rng.shuffle(&mut items);
        assert_ne!(items, (0..100).collect::<Vec<_>>());
        items.sort_unstable();
        assert_eq!(items, (0..100).collect::<Vec<_>>());
    }
}
