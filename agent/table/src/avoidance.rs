//! The rule that keeps early avoidance from harming a pool.

use crate::limits::{AVOIDANCE_SUSPENSION_MAX_S, AVOIDANCE_SUSPENSION_MIN_S};
use crate::rule::{PoolRule, Usage};

const SECOND_NS: u64 = 1_000_000_000;

/// The time after a suspension, in addition to its length, in which the next one is twice as long.
const MEMORY_S: u32 = 30;

/// The state of early avoidance in one pool. It has the layout of `watchfire_avoidance`.
///
/// At least half of the primary servers stay in use. If too many qualify, the cause is common to them
/// or is the load that avoidance has moved, so the pool uses all of them for a growing time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(C)]
pub struct Avoidance {
    /// The end of the last suspension, or `u64::MAX` while too many servers qualify.
    resumes_at_ns: u64,
    suspension_s: u32,
    reserved: u32,
}

impl Avoidance {
    /// Changes the `usages` of avoided servers to [`Usage::TryLast`], if the pool can spare them all.
    ///
    /// `usages` has the results of the [pool rule](crate::rule::pool) for primary servers, of which the
    /// pool has `primaries`, including any lost ones that `usages` omits. `is_avoided` returns
    /// [`ServerMatch::is_avoided`](crate::ServerMatch::is_avoided) for an index. Returns whether a
    /// server qualifies, in which case the call must be repeated about once a second.
    pub fn apply(
        &mut self,
        rule: &PoolRule,
        primaries: usize,
        usages: &mut [Usage],
        now_ns: u64,
        is_avoided: impl Fn(usize) -> bool,
    ) -> bool {
        let used = (0..usages.len()).filter(|&index| usages[index] == Usage::Use);
        let avoided = Vec::from_iter(used.clone().filter(|&index| is_avoided(index)));
        let share = primaries
            .saturating_mul(rule.share_percent.clamp(50, 100).into())
            .div_ceil(100);
        let can_spare = used.count() - avoided.len() >= share.max(rule.at_least as usize).max(1);
        self.update_suspension(!can_spare && avoided.len() > 1, now_ns);
        if can_spare && now_ns >= self.resumes_at_ns {
            avoided
                .iter()
                .for_each(|&index| usages[index] = Usage::TryLast);
        }
        !avoided.is_empty()
    }

    fn update_suspension(&mut self, has_too_many: bool, now_ns: u64) {
        match (self.resumes_at_ns == u64::MAX, has_too_many) {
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
                self.resumes_at_ns = u64::MAX;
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
            pool.len(),
            &mut usages,
            now_s * SECOND_NS,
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
    fn the_panic_thresholds_raise_the_minimum() {
        for (at_least, share_percent) in [(3, 0), (0, 70)] {
            let rule = PoolRule {
                at_least,
                share_percent,
                ..PoolRule::default()
            };
            let mut usages = [Usage::Use; 3];
            assert!(Avoidance::default().apply(&rule, 3, &mut usages, 0, |index| index == 0));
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
