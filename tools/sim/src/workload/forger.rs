//! Plans the attack of a malicious member and its death or eviction.

use std::time::Duration;

use watchfire_testkit::SeededRng;

use crate::action::{Action, Plan};
use crate::clock::SECOND_US;
use crate::limits;

/// Returns the actions of an attack that starts after `from_us`. The malicious member is killed or
/// evicted 12 s before `end_us`.
pub(super) fn plan_attack(nodes: usize, rng: &mut SeededRng, from_us: u64, end_us: u64) -> Plan {
    let host = rng.index(nodes);
    let evict = rng.chance(0.5);
    let dies_us = end_us - 12 * SECOND_US;
    let mut plan = vec![(from_us + SECOND_US, Action::StartForging { host })];
    let mut at_us = from_us + SECOND_US;
    // An evicted member keeps sending until the final check.
    let stops_us = if evict {
        dies_us + limits::FORGED_STATE_BOUND_US
    } else {
        dies_us
    };
    while at_us < stops_us {
        at_us += Duration::from_millis(rng.range(150, 400)).as_micros() as u64;
        plan.push((at_us.min(stops_us), Action::SendForgeries));
    }
    plan.push((dies_us, Action::StopForging { evict }));
    if !evict {
        plan.push((dies_us + 6 * SECOND_US, Action::VerifyDeadForger));
    }
    plan.push((
        dies_us + limits::FORGED_STATE_BOUND_US,
        Action::VerifyNoForgedState,
    ));
    // The host rejoins under the same name after the other members have forgotten it.
    plan.push((
        dies_us + limits::FORGED_STATE_BOUND_US + 12 * SECOND_US,
        Action::Boot { host },
    ));
    plan
}
