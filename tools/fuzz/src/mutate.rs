//! Generates fuzz inputs by mutating a corpus. The seed determines all inputs.

use watchfire_testkit::SeededRng;

/// The maximum length of a generated input, in bytes.
const INPUT_BYTES: usize = 64 * 1_024;

/// A seeded generator of fuzz inputs.
pub(crate) struct Mutator {
    rng: SeededRng,
}

impl Mutator {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            rng: SeededRng::new(seed),
        }
    }

    /// Returns a random entry of `corpus` with one to six random mutations.
    pub(crate) fn input(&mut self, corpus: &[&[u8]]) -> Vec<u8> {
        let mut input = corpus[self.rng.index(corpus.len())].to_vec();
        for _ in 0..=self.rng.index(6) {
            self.change(&mut input, corpus);
        }
        input.truncate(INPUT_BYTES);
        input
    }

    fn change(&mut self, input: &mut Vec<u8>, corpus: &[&[u8]]) {
        const TELLING: &[u8] = b"\r\n\t :;,0f9-+\0\xff\x80\"{}[]";
        let at = self.rng.index(input.len() + 1);
        let end = at + self.rng.index(input.len() + 1 - at).min(64);
        match self.rng.index(8) {
            0 => {
                input.drain(at..end);
            }
            1 => {
                let part = input[at..end].to_vec();
                for _ in 0..=self.rng.index(200) {
                    input.extend_from_slice(&part);
                }
            }
            2 => {
                let byte = TELLING[self.rng.index(TELLING.len())];
                input.insert(at, byte);
            }
            3 => {
                let byte = self.rng.index(256) as u8;
                input.insert(at, byte);
            }
            4 => {
                let other = corpus[self.rng.index(corpus.len())];
                let from = self.rng.index(other.len() + 1);
                input.splice(at..end, other[from..].iter().copied());
            }
            5 => {
                if let Some(byte) = input.get_mut(at) {
                    *byte ^= 1 << self.rng.index(8);
                }
            }
            6 => {
                let byte = TELLING[self.rng.index(TELLING.len())];
                let count = self.rng.index(5_000);
                input.splice(at..at, std::iter::repeat_n(byte, count));
            }
            _ => {
                if let Some(byte) = input.get_mut(at) {
                    *byte = TELLING[self.rng.index(TELLING.len())];
                }
            }
        }
    }
}
