//! Computes rendezvous hashing scores in integer arithmetic, identically on every machine.
//!
//! Weighted rendezvous hashing ranks nodes by weight / -ln(u), where u is a hash of the node and
//! the check, uniform in (0, 1) (Schindelhauer and Schomaker 2005). Floating-point logarithms
//! differ between libraries in their last bits, and if two nodes rank differently, both or neither
//! may own a check. The logarithm is therefore a fixed-point table with linear interpolation. Its
//! error is below 2^-22, which does not measurably change any node's share.

use watchfire_wire::{CheckId, NodeId};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Returns the score of `node` for `check`, or 0 if `capacity` is 0. The highest score ranks first.
#[must_use]
pub(crate) fn score(node: NodeId, capacity: u16, check: CheckId) -> u64 {
    scaled_weight(capacity) / neg_log2(xxh3_64_with_seed(&check.0, node.0))
}

/// Returns the score of `node` for `check` if it is at least `min`. The bound -log2(u) > 1 - u
/// rejects most nodes of a large POP without a logarithm or a division.
#[inline]
pub(super) fn score_at_least(min: u64, node: NodeId, capacity: u16, check: CheckId) -> Option<u64> {
    let hash = xxh3_64_with_seed(&check.0, node.0);
    if min.saturating_mul(!hash >> 32) > scaled_weight(capacity) {
        return None;
    }
    Some(scaled_weight(capacity) / neg_log2(hash)).filter(|&score| score >= min)
}

/// Estimates the rendezvous score that only about `nodes` nodes reach, given the sum of all
/// `capacities`. A node reaches a score with probability `weight × ln 2 / score`.
pub(super) const fn estimate_score_threshold(nodes: u64, capacities: u64) -> u64 {
    capacities * (scaled_weight(1) >> 32) * 7 / 10 / nodes
}

/// Scales `capacity` by 2^47 to form the numerator of a score. The denominator, a logarithm, fits
/// in 39 bits, so the highest scores keep at least 24 significant bits.
const fn scaled_weight(capacity: u16) -> u64 {
    (capacity as u64) << 47
}

/// Returns -log2((hash + 1/2) / 2^64) with 32 fractional bits. The result is at least 1.
const fn neg_log2(hash: u64) -> u64 {
    if hash == 0 {
        return 65 << 32;
    }
    let zeros = hash.leading_zeros();
    // Normalize the mantissa to [1, 2), with its top bit at position 63.
    let mantissa = hash << zeros;
    let cell = ((mantissa << 1) >> (64 - CELL_BITS)) as usize;
    let within = (mantissa << (1 + CELL_BITS)) >> 32;
    let low = LOG2[cell];
    let step = LOG2[cell + 1] - low;
    let log2 = low + ((step * within) >> 32);
    let whole = (zeros as u64 + 1) << 32;
    let result = whole - log2;
    if result == 0 { 1 } else { result }
}

const CELL_BITS: u32 = 10;

/// The table of log2(1 + i / 1024), with 32 fractional bits.
const LOG2: [u64; (1 << CELL_BITS) + 1] = {
    let mut table = [0; (1 << CELL_BITS) + 1];
    let mut i = 0;
    while i < 1 << CELL_BITS {
        table[i] = log2_by_squaring((1 << 62) + ((i as u64) << (62 - CELL_BITS)));
        i += 1;
    }
    table[1 << CELL_BITS] = 1 << 32;
    table
};

/// Returns log2 of `x`, which is in [1, 2) with 62 fractional bits. Each squaring yields one bit.
const fn log2_by_squaring(mut x: u64) -> u64 {
    let mut result = 0;
    let mut digit = 1 << 31;
    while digit > 0 {
        let square = (x as u128 * x as u128) >> 62;
        if square >= 2 << 62 {
            result |= digit;
            x = (square >> 1) as u64;
        } else {
            x = square as u64;
        }
        digit >>= 1;
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fast_rejection_never_drops_a_qualifying_score() {
        for shift in 0..64 {
            let hash = !(0x9e37_79b9_7f4a_7c15_u64 >> shift);
            assert!(neg_log2(hash) >= !hash >> 32, "{hash:x}");
        }
        let check = CheckId::from_canonical_bytes(b"any");
        for node in (0..100_000).map(NodeId) {
            let score = score(node, 100, check);
            assert_eq!(score_at_least(score, node, 100, check), Some(score));
            assert_eq!(score_at_least(score + 1, node, 100, check), None);
        }
    }

    #[test]
    fn the_logarithm_is_accurate_and_monotonic() {
        let mut last = 0;
        for step in 0..=200_000_u64 {
            let hash = u64::MAX - step * (u64::MAX / 200_000);
            let ours = neg_log2(hash);
            assert!(ours >= last, "{hash}");
            last = ours;
            if hash > 0 {
                let exact = 64.0 - (hash as f64).log2();
                let error = (ours as f64 / 4_294_967_296.0 - exact).abs();
                assert!(error < 2.4e-7, "{hash}: {error}");
            }
        }
    }

    #[test]
    fn scores_match_the_values_fixed_by_the_protocol() {
        // If two machines computed different scores, both or neither might own a check.
        let check = CheckId::from_canonical_bytes(b"tcp 192.0.2.1:80");
        let scores: Vec<u64> = [1, 100, 65_535]
            .map(|capacity| score(NodeId::from_name("edge-1"), capacity, check))
            .to_vec();
        assert_eq!(
            scores,
            [139_720, 13_972_071, 9_156_597_121],
            "the score of a node is part of the protocol"
        );
        assert_eq!(score(NodeId::from_name("edge-1"), 0, check), 0);
    }

    #[test]
    fn shares_follow_capacities() {
        let nodes: Vec<(NodeId, u16)> = (1..=8)
            .map(|n| (NodeId::from_name(&format!("edge-{n}")), n * 100))
            .collect();
        let mut owned = [0_u32; 8];
        let checks = 60_000;
        for n in 0..checks {
            let check = CheckId::from_canonical_bytes(&u32::to_le_bytes(n));
            let best = (0..8)
                .max_by_key(|&at| (score(nodes[at].0, nodes[at].1, check), nodes[at].0))
                .unwrap();
            owned[best] += 1;
        }
        for (at, &owned) in owned.iter().enumerate() {
            let share = f64::from(owned) / f64::from(checks);
            let fair = (at + 1) as f64 / 36.0;
            assert!((share / fair - 1.0).abs() < 0.06, "{at}: {share} {fair}");
        }
    }
}
