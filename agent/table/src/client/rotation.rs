//! Distributes the requests over a pool's best servers, in proportion to their weights.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64};

use super::server::Member;
use crate::Rank;

/// 2^64 divided by the golden ratio.
const GOLDEN_RATIO: u64 = 0x9e37_79b9_7f4a_7c15;

/// The number of strides around the golden section from which the most even one is chosen.
const STRIDE_CANDIDATES: u64 = 16;

/// One version of a pool's list of servers.
///
/// The members with the best rank form the rotation. Their weights are in a Fenwick tree, whose nodes are the members'
/// `weight_sum`, so both a pick and the change of one server take logarithmic time.
#[derive(Debug, Default)]
pub(super) struct Servers {
    pub(super) members: Box<[Member]>,
    /// A common divisor of those weights, and their sum in that unit.
    unit: AtomicU64,
    cycle: AtomicU64,
    /// The step of the rotation. It is coprime to the cycle, so a server gets exactly its share of each one.
    stride: AtomicU64,
    /// The best rank among the members.
    best_rank: AtomicU8,
    /// Whether each member has one turn per cycle, which saves the search.
    is_uniform: AtomicBool,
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

    fn weight_in_rotation(&self, member: &Member) -> u64 {
        let is_used = member.rank() as u8 == self.best_rank() && member.rank() < Rank::LastResort;
        u64::from(member.server.weight) * u64::from(is_used)
    }

    /// Rebuilds the rotation from the ranks.
    pub(super) fn update_schedule(&self) {
        let best = self.members.iter().map(Member::rank).min();
        self.best_rank
            .store(best.unwrap_or(Rank::Unused) as u8, Relaxed);
        let (mut unit, mut total, mut used) = (0, 0, 0);
        for (index, member) in self.members.iter().enumerate() {
            let weight = self.weight_in_rotation(member);
            let children = (0..index.trailing_ones()).map(|bit| &self.members[index - (1 << bit)]);
            let below: u64 = children.map(|child| child.weight_sum.load(Relaxed)).sum();
            member.weight_sum.store(weight + below, Relaxed);
            unit = divide_repeatedly(weight, unit).0;
            total += weight;
            used += u64::from(weight > 0);
        }
        let is_uniform = used == self.members.len() as u64 && total == used * unit;
        self.set_cycle(total, unit, is_uniform);
    }

    /// Changes the rank of the member at `index`, which must not change the pool's best rank.
    pub(super) fn change_rank(&self, mut index: usize, rank: Rank) {
        let member = &self.members[index];
        let before = self.weight_in_rotation(member);
        member.set_results(rank, member.try_state());
        let after = self.weight_in_rotation(member);
        if after == before {
            return;
        }
        while let Some(node) = self.members.get(index) {
            (node.weight_sum).fetch_add(after.wrapping_sub(before), Relaxed);
            index |= index + 1;
        }
        let unit = self.unit.load(Relaxed);
        let total = self.cycle.load(Relaxed) * unit + after - before;
        self.set_cycle(total, divide_repeatedly(after, unit).0, false);
    }

    fn set_cycle(&self, total: u64, unit: u64, is_uniform: bool) {
        let cycle = total / unit.max(1);
        self.stride.store(choose_stride(cycle), Relaxed);
        self.unit.store(unit, Relaxed);
        self.cycle.store(cycle, Relaxed);
        self.is_uniform.store(is_uniform, Relaxed);
    }

    /// Returns the index of the server that has this `turn`, unless none is usable or an evaluation interferes.
    #[inline]
    pub(super) fn find_by_turn(&self, turn: u64) -> Option<usize> {
        let position = turn.wrapping_mul(self.stride.load(Relaxed));
        let position = position.checked_rem(self.cycle.load(Relaxed))?;
        let index = match self.is_uniform.load(Relaxed) {
            true => position as usize,
            false => self.search(position.wrapping_mul(self.unit.load(Relaxed))),
        };
        (self.members.get(index)?.rank() < Rank::LastResort).then_some(index)
    }

    /// Returns the number of leading members whose weights add up to at most `weight`.
    #[inline]
    fn search(&self, mut weight: u64) -> usize {
        let mut count = 0;
        for bit in (0..self.members.len().bit_width()).rev() {
            let node = self.members.get(count + (1 << bit) - 1);
            let sum = node.map_or(u64::MAX, |node| node.weight_sum.load(Relaxed));
            let passed = (count + (1 << bit), weight.wrapping_sub(sum));
            (count, weight) =
                std::hint::select_unpredictable(sum <= weight, passed, (count, weight));
        }
        count
    }
}

/// Returns the index of one of the `candidates`, which a `random` number selects in proportion to their weights.
pub(super) fn draw<'a>(
    mut candidates: impl Iterator<Item = (usize, &'a Member)> + Clone,
    random: u64,
) -> Option<usize> {
    let weights = candidates
        .clone()
        .map(|(_, it)| u64::from(it.server.weight));
    let position = random.checked_rem(weights.sum())?;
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
