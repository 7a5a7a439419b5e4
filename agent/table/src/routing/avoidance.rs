//! The rule that keeps early avoidance from harming a pool.

use crate::limits::{AVOIDANCE_SUSPENSION_MAX_S, AVOIDANCE_SUSPENSION_MIN_S};
use crate::routing::rule::{PoolRule, Usage};

const SECOND_NS: u64 = 1_000_000_000;

/// The time after a suspension, in addition to its length, in which the next one is twice as long.
const MEMORY_S: u32 = 30;

/// The state of early avoidance in one pool. It has the layout of `watchfire_avoidance`.
///
/// At least half of the primary servers' weight stays in use. If too many qualify, the cause is common to them
/// or is the load that avoidance has moved, so the pool uses all of them for a growing time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(C)]
pub struct Avoidance {
    /// The end of the last suspension, or [`Self::NO_END`].
    resumes_at_ns: u64,
    suspension_s: u32,
    reserved: u32,
}

impl Avoidance {
    /// The end of a suspension while too many servers qualify.
    const NO_END: u64 = u64::MAX;

    /// Changes the `usages` of avoided servers to [`Usage::TryLast`], if the pool can spare them all.
    ///
    /// `usages` has the results of the [pool rule](crate::rule::pool). `lost_weight` is the weight of the
    /// primary servers that the proxy itself has taken out. They and the backups must have the `weight` 0.
    /// `is_avoided` returns [`ServerMatch::is_avoided`](crate::ServerMatch::is_avoided) for an index.
    ///
    /// Returns whether a server qualifies, in which case the call must be repeated about once a second.
    pub fn apply(
        &mut self,
        rule: &PoolRule,
        lost_weight: u64,
        usages: &mut [Usage],
        now_ns: u64,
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
        self.update_suspension(!can_spare && avoided > 1, now_ns);
        if can_spare && avoided > 0 && now_ns >= self.resumes_at_ns {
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

    /// Returns whether too many servers qualified in the last call, so that the suspension has no end yet.
    const fn had_too_many(&self) -> bool {
        self.resumes_at_ns == Self::NO_END
    }

    fn update_suspension(&mut self, has_too_many: bool, now_ns: u64) {
        match (self.had_too_many(), has_too_many) {
            (true, false) => {
                self.resumes_at_ns = now_ns.saturating_add(u64::from(self.suspension_s) * SECOND_NS)
            }
            (false, true) => {
                let active_s = now_ns
                    .checked_sub(self.resumes_at_ns)
                    .map(|ns| ns / SECOND_NS);
                let next_s = match active_s {
                    None => self.suspension_s,
                    Some(active_s) if active_s < u64::from(self.suspension_s + MEMORY_S) => {
                        2 * self.suspension_s
                    }
                    Some(_) => 0,
                };
                self.suspension_s =
                    next_s.clamp(AVOIDANCE_SUSPENSION_MIN_S, AVOIDANCE_SUSPENSION_MAX_S);
                self.resumes_at_ns = Self::NO_END;
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of servers in use. `pool` has `u` for Up, `a` for avoided and `d` for Down.
    fn count_used(state: &mut Avoidance, pool: &str, now_s: u64) -> usize {
        let mut usages = Vec::from_iter(pool.bytes().map(|state| {
            if state == b'd' {
                Usage::DoNotUse
            } else {
                Usage::Use
            }
        }));
        state.apply(
            &PoolRule::default(),
            0,
            &mut usages,
            now_s * SECOND_NS,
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
            assert_eq!(
                count_used(&mut Avoidance::default(), pool, 0),
                used,
                "{pool}"
            );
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
            Avoidance::default().apply(&rule, lost_weight, &mut usages, 0, weight, |index| {
                index == 0
            });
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
            assert!(Avoidance::default().apply(
                &rule,
                0,
                &mut usages,
                0,
                |_| 1,
                |index| index == 0
            ));
            assert_eq!(usages, [Usage::Use; 3]);
        }
    }

    #[test]
    fn an_overloaded_pool_suspends_avoidance_for_a_doubling_time() {
        let state = &mut Avoidance::default();
        let mut now_s = 0;
        for (pause_s, suspension_s) in [
            (3, 5),
            (3, 10),
            (3, 20),
            (3, 40),
            (3, 80),
            (3, 160),
            (3, 320),
            (3, 320),
            (350, 5),
        ] {
            now_s += pause_s;
            assert_eq!(count_used(state, "aaa", now_s), 3);
            assert_eq!(
                (0..1_000).find(|after_s| count_used(state, "auu", now_s + after_s) == 2),
                Some(suspension_s)
            );
            now_s += suspension_s;
        }
    }
}
