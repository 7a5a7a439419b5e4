//! Generates the nonces that responses to datagram probes must echo. Each probe has its own nonce,
//! which an off-path attacker cannot guess.

/// Derives a sequence of nonces from a secret seed and a counter.
#[derive(Debug)]
pub(super) struct Nonces {
    seed: [u8; 32],
    drawn: u64,
}

impl Nonces {
    pub(super) const fn new(seed: [u8; 32]) -> Self {
        Self { seed, drawn: 0 }
    }

    pub(super) fn next_nonce(&mut self) -> u128 {
        self.drawn += 1;
        let hash = blake3::keyed_hash(&self.seed, &self.drawn.to_le_bytes());
        let (nonce, _) = hash.as_bytes().split_at(16);
        nonce
            .iter()
            .fold(0, |all, &byte| all << 8 | u128::from(byte))
    }
}
