//! The limit that keeps at least half of a pool's weight in use.

use crate::routing::rule::{PoolRule, Usage};

/// Changes the `usages` of the avoided servers to [`Usage::TryLast`], if the pool can spare them all. If it
/// cannot, their trouble probably has a common cause. Returns whether a server in use is avoided.
///
/// `usages` has the results of the [pool rule](crate::rule::pool). `lost_weight` is the weight of the
/// primary servers that the proxy itself has taken out. They and the backups must have the `weight` 0.
pub fn apply(
    rule: &PoolRule,
    lost_weight: u64,
    usages: &mut [Usage],
    weight: impl Fn(usize) -> u32,
    is_avoided: impl Fn(usize) -> bool,
) -> bool {
    let mut total_weight = lost_weight;
    let mut kept_weight = 0;
    let mut kept_count = 0;
    let mut avoided = 0;
    for (index, usage) in usages.iter().enumerate() {
        let weight = u64::from(weight(index));
        total_weight = total_weight.saturating_add(weight);
        if *usage != Usage::Use || weight == 0 {
            continue;
        }
        if is_avoided(index) {
            avoided += 1;
        } else {
            kept_weight += weight;
            kept_count += 1;
        }
    }
    let percent = u64::from(rule.share_percent.clamp(50, 100));
    let can_spare = kept_weight >= total_weight.saturating_mul(percent).div_ceil(100)
        && kept_count >= rule.at_least.max(1);
    if can_spare {
        // The table may have changed since the count, which must stay an upper bound.
        let candidates = usages.iter_mut().enumerate().filter(|(index, usage)| {
            **usage == Usage::Use && weight(*index) > 0 && is_avoided(*index)
        });
        candidates
            .take(avoided)
            .for_each(|(_, usage)| *usage = Usage::TryLast);
    }
    avoided > 0
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of servers in use. `pool` has `u` for Up, `a` for avoided and `d` for Down.
    fn count_used(pool: &str) -> usize {
        let mut usages = Vec::from_iter(pool.bytes().map(|state| {
            if state == b'd' {
                Usage::DoNotUse
            } else {
                Usage::Use
            }
        }));
        apply(
            &PoolRule::default(),
            0,
            &mut usages,
            |_| 1,
            |index| pool.as_bytes()[index] == b'a',
        );
        usages.iter().filter(|usage| **usage == Usage::Use).count()
    }

    #[test]
    fn half_of_the_primary_servers_stay_in_use() {
        for (pool, used) in [
            ("a", 1),
            ("au", 1),
            ("ad", 1),
            ("auu", 2),
            ("aau", 3),
            ("aud", 2),
            ("aauu", 2),
            ("aduu", 2),
            ("addu", 2),
        ] {
            assert_eq!(count_used(pool), used, "{pool}");
        }
    }

    #[test]
    fn half_of_the_weight_stays_in_use() {
        for (weights, lost_weight, is_spared) in [
            ([95, 5, 0], 0, false),
            ([5, 95, 0], 0, true),
            ([2, 1, 1], 0, true),
            ([1, 1, 0], 1, false),
        ] {
            let mut usages = [Usage::Use; 3];
            let (rule, weight) = (PoolRule::default(), |index: usize| weights[index]);
            apply(&rule, lost_weight, &mut usages, weight, |index| index == 0);
            assert_eq!(usages[0] == Usage::TryLast, is_spared, "{weights:?}");
        }
    }

    #[test]
    fn the_panic_thresholds_raise_the_minimum() {
        for (at_least, share_percent) in [(3, 0), (0, 70)] {
            let rule = PoolRule {
                at_least,
                share_percent,
                ..PoolRule::default()
            };
            let mut usages = [Usage::Use; 3];
            assert!(apply(&rule, 0, &mut usages, |_| 1, |index| index == 0));
            assert_eq!(usages, [Usage::Use; 3]);
        }
    }
}
