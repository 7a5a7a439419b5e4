//! Whom each member pings when: in every turn of the POP's clock each member is pinged by
//! exactly one other.
//!
//! Members that choose for themselves leave one in a hundred unpinged for nearly a second,
//! whatever the number of members, and a crash waits for its first ping. Where all know
//! the time of the POP they need not agree on anything else: the turn's number says by how
//! many places each looks ahead in the order of ids. Within as many turns as there are
//! others each pings each once. Views or clocks that differ leave some to chance, as before.

use core::time::Duration;

use watchfire_wire::{NodeId, Time};

/// Turns by POP time; none while that is not known.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Turns {
    /// The POP's clock at this node's monotonic zero, milliseconds since 1970.
    zero_ms: Option<u64>,
}

impl Turns {
    /// POP time is that now.
    pub(crate) fn set(&mut self, now: Time, pop_ms: Option<u64>) {
        self.zero_ms = pop_ms.map(|ms| ms.saturating_sub(now.as_millis()));
    }

    /// The number of the turn that is now.
    pub(crate) fn number(self, now: Time, period: Duration) -> Option<u64> {
        Some(self.pop_us(now)? / micros(period))
    }

    /// When this node's round in the next turn begins: each has a place of its own in a
    /// turn, away from its ends, for clocks differ by a little.
    pub(crate) fn next(self, now: Time, me: NodeId, period: Duration) -> Option<Time> {
        let (pop_us, period_us) = (self.pop_us(now)?, micros(period));
        let place = period_us / 10 + mix(me.0) % (period_us * 8 / 10).max(1);
        let wait = period_us - pop_us % period_us + place;
        // One that would begin at once begins in the turn after it.
        let wait = if wait >= period_us * 7 / 4 {
            wait - period_us
        } else {
            wait
        };
        let wait = if wait < period_us * 3 / 4 {
            wait + period_us
        } else {
            wait
        };
        Some(now + Duration::from_micros(wait))
    }

    fn pop_us(self, now: Time) -> Option<u64> {
        Some(self.zero_ms?.saturating_mul(1_000).saturating_add(now.0))
    }
}

/// By how many places each looks ahead in that turn, where there are so many others: 1 to
/// `others`, each once in as many turns. They are shuffled: in equal steps they may all be even for
/// seconds, and what rides on pings then stays in one half of the POP.
pub(crate) fn ahead(turn: u64, others: usize) -> usize {
    let others = others.max(1) as u64;
    let bits = u64::BITS - others.leading_zeros();
    // Each step is one to one on numbers of so many bits; whatever falls outside goes round again.
    let step = |place: u64, key: u64| {
        let place = place.wrapping_mul(key | 1).wrapping_add(key >> 32) % (1 << bits);
        place ^ (place >> bits.div_ceil(2))
    };
    let keys = [1, 2, 3].map(|nth| mix(mix(turn / others) ^ nth));
    let mut place = turn % others;
    loop {
        place = keys.into_iter().fold(place, step);
        if place < others {
            return 1 + place as usize;
        }
    }
}

/// The finalizer of SplitMix64: neighbours in, strangers out.
const fn mix(mut word: u64) -> u64 {
    word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ (word >> 31)
}

fn micros(period: Duration) -> u64 {
    u64::try_from(period.as_micros())
        .unwrap_or(u64::MAX)
        .max(10)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PERIOD: Duration = Duration::from_millis(200);

    #[test]
    fn each_place_is_looked_at_once_in_as_many_turns() {
        for others in 1..=168 {
            for round in [0, 7, 8_983_067_350] {
                let first = round * others as u64;
                let mut seen: Vec<_> = (first..first + others as u64)
                    .map(|turn| ahead(turn, others))
                    .collect();
                seen.sort_unstable();
                assert!(seen.into_iter().eq(1..=others), "{others} others");
            }
        }
    }

    /// Whatever a node does, it begins one round in each turn, at its own place.
    #[test]
    fn a_node_has_one_round_in_each_turn() {
        for node in 0..50 {
            let mut turns = Turns::default();
            assert_eq!(turns.next(Time::ZERO, NodeId(node), PERIOD), None);
            turns.set(Time::from_millis(5_000), Some(1_797_570_731_458 + node));
            let mut now = Time::from_millis(5_000);
            now = turns
                .next(now, NodeId(node), PERIOD)
                .expect("it knows the time");
            for late_us in [0, 900, 20, 3_000, 0, 15_000, 0] {
                let before = turns.number(now, PERIOD).expect("it knows the time");
                now += Duration::from_micros(late_us);
                now = turns
                    .next(now, NodeId(node), PERIOD)
                    .expect("it knows the time");
                assert_eq!(turns.number(now, PERIOD), Some(before + 1));
            }
        }
    }

    #[test]
    fn pings_do_not_stay_in_one_half_of_the_pop_for_long() {
        for others in [63, 167] {
            let places: Vec<usize> = (0..100_000).map(|turn| ahead(turn, others)).collect();
            let apart = places
                .windows(15)
                .filter(|three_s| three_s.iter().all(|it| it % 2 == 0));
            // Chance makes it three.
            assert!(apart.count() <= 20, "{others}");
        }
    }
}
