//! Applies a changed verdict to one server of a large pool, without an evaluation of the others.
//!
//! While most of a pool is healthy, no rule for the whole pool can affect a server's rank. The next tick evaluates the
//! pool all the same, which starts the rules that depend on the time or on the tries.

use crate::routing::ranking::Member;
use crate::{PoolRule, Rank};

/// The number of servers from which a pool is large. A smaller one takes a few microseconds to evaluate.
pub(super) const LARGE_POOL: usize = 32;

/// The percentage of the servers and of the weight that must stay healthy. The rules need only half.
const HEALTHY_PERCENT: u8 = 75;

/// The part of a large pool that can still be removed before the pool must be evaluated.
#[derive(Clone, Copy, Debug)]
pub(super) struct Surplus {
    servers: u64,
    weight: u64,
}

impl Surplus {
    /// Returns the surplus of the evaluated `members`, if they have one.
    pub(super) fn of(members: &[Member], rule: &PoolRule) -> Option<Self> {
        if members.len() < LARGE_POOL {
            return None;
        }
        let percent = u64::from(rule.share_percent.clamp(HEALTHY_PERCENT, 100));
        let share_of = |total: u64| total.saturating_mul(percent).div_ceil(100);
        let weight_of = |member: &Member| u64::from(member.weight);
        let healthy = members.iter().filter(|member| member.is_healthy_primary());
        let needed_servers = share_of(members.len() as u64).max(rule.at_least.into());
        let needed_weight = share_of(members.iter().map(weight_of).sum());
        Some(Self {
            servers: (healthy.clone().count() as u64).checked_sub(needed_servers)?,
            weight: (healthy.map(weight_of).sum::<u64>()).checked_sub(needed_weight)?,
        })
    }

    /// Returns the surplus that is left after a server with `weight` has changed its rank.
    pub(super) fn after(self, weight: u32, before: Rank, after: Rank) -> Option<Self> {
        let (gained, lost) = (after == Rank::Preferred, before == Rank::Preferred);
        let apply = |total: u64, part: u64| {
            (total + part * u64::from(gained)).checked_sub(part * u64::from(lost))
        };
        Some(Self {
            servers: apply(self.servers, 1)?,
            weight: apply(self.weight, weight.into())?,
        })
    }
}
