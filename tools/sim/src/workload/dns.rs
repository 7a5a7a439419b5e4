//! Plans the DNS scenario: all resolvers fail for a minute, and then every origin moves.

use crate::action::{Action, Phase, Plan};
use crate::clock::SECOND_US;
use crate::world::dns::GRACE_US;

/// The duration of the resolver outage.
const OUTAGE_US: u64 = 60 * SECOND_US;

/// Appends the resolver outage and the move of all origins to `plan`. Returns the time at which the
/// old addresses stop responding.
pub(super) fn plan_dns_faults(from_us: u64, plan: &mut Plan) -> u64 {
    plan.push((from_us, Action::Phase(Phase::Faults)));
    let dead_us = from_us + 10 * SECOND_US;
    let alive_us = dead_us + OUTAGE_US;
    plan.push((dead_us, Action::Resolvers { dead: true }));
    plan.push((alive_us, Action::Resolvers { dead: false }));
    let moved_us = alive_us + 20 * SECOND_US;
    plan.push((moved_us, Action::Move));
    moved_us + GRACE_US
}
