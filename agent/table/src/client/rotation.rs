//! Distributes the requests over a pool's best servers, in proportion to their weights.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU8, AtomicU64};

use super::server::Member;
use crate::Rank;

/// 2^64 divided by the golden ratio.
const GOLDEN_RATIO: u64 = 0x9e37_79b9_7f4a_7c15;

/// The number of strides around the golden section from which the most even one is chosen.
const STRIDE_CANDIDATES: u64 = 16;

/// One version of a pool's list of servers.
#[derive(Debug, Default)]
pub(super) struct Servers {
    pub(super) members: Box<[Member]>,
    /// The step of the rotation. It is coprime to the total weight, so a server gets exactly its share of each cycle.
    stride: AtomicU64,
    /// The best rank among the members.
    best_rank: AtomicU8,
}

impl Servers {
    pub(super) fn new(members: Box<[Member]>) -> Self {
        Self {
            members,
            ..Self::default()
        }
    }

    #[inline]
    pub(super) fn best_rank(&self) -> u8 {
        self.best_rank.load(Relaxed)
    }

    /// Rebuilds the rotation from the ranks.
    pub(super) fn update_schedule(&self) {
        let best = self.members.iter().map(Member::rank).min();
        self.best_rank
            .store(best.unwrap_or(Rank::Unused) as u8, Relaxed);
        let weight_of = |member: &Member| {
            let is_used = Some(member.rank()) == best && member.rank() < Rank::LastResort;
            u64::from(member.server.weight) * u64::from(is_used)
        };
        let weights = self.members.iter().map(weight_of);
        let divisor = weights.fold(0, |divisor, weight| divide_repeatedly(weight, divisor).0);
        let mut total = 0;
        for member in &self.members {
            total += weight_of(member) / divisor.max(1);
            member.weight_so_far.store(total, Relaxed);
        }
        self.stride.store(choose_stride(total), Relaxed);
    }

    /// Returns the next index in the rotation, unless no server is usable or an evaluation interferes. Workers
    /// with different values of `offset` start at different servers.
    #[inline]
    pub(super) fn rotate(&self, cursor: &AtomicU64, offset: u64) -> Option<usize> {
        let total = self.members.last()?.weight_so_far.load(Relaxed);
        let position = cursor.fetch_add(self.stride.load(Relaxed), Relaxed);
        let position = position.wrapping_add(offset).checked_rem(total)?;
        let is_before = |member: &Member| member.weight_so_far.load(Relaxed) <= position;
        let index = self.members.partition_point(is_before);
        (self.members.get(index)?.rank() < Rank::LastResort).then_some(index)
    }
}

/// Returns the index of one of the `candidates`, which `seed` selects in proportion to their weights.
pub(super) fn draw<'a>(
    mut candidates: impl Iterator<Item = (usize, &'a Member)> + Clone,
    seed: u64,
) -> Option<usize> {
    let weights = candidates
        .clone()
        .map(|(_, it)| u64::from(it.server.weight));
    let position = (seed.wrapping_mul(GOLDEN_RATIO) >> 16).checked_rem(weights.sum())?;
    let mut total = 0;
    let (index, _) = candidates.find(|(_, member)| {
        total += u64::from(member.server.weight);
        position < total
    })?;
    Some(index)
}

/// Returns a stride that is coprime to `total`, and that spreads each part of a cycle evenly.
///
/// A stride near a simple fraction of `total` visits the same few servers for a long time. Its continued fraction has
/// a large term, whereas all terms of the golden ratio are 1.
fn choose_stride(total: u64) -> u64 {
    let golden = ((u128::from(total) * u128::from(GOLDEN_RATIO)) >> 64) as u64;
    let first = golden.saturating_sub(STRIDE_CANDIDATES / 2);
    let strides = first..total.min(first + STRIDE_CANDIDATES);
    let rated = strides.map(|stride| (divide_repeatedly(total, stride), stride));
    match rated.min() {
        Some(((1, _), stride)) => stride,
        _ => (golden..)
            .find(|it| total == 0 || divide_repeatedly(total, *it).0 == 1)
            .unwrap_or(1),
    }
}

/// Runs Euclid's algorithm. Returns the greatest common divisor, and the largest term of the continued fraction.
const fn divide_repeatedly(mut first: u64, mut second: u64) -> (u64, u64) {
    let mut largest = 0;
    while let Some(term) = first.checked_div(second) {
        if term > largest {
            largest = term;
        }
        (first, second) = (second, first % second);
    }
    (first, largest)
}
