//! Plans operators' overrides, and the offset of one host's wall clock.

use watchfire_core::overrides::{Op, POP};
use watchfire_testkit::SeededRng;

use crate::action::{Action, OVERRIDE_TARGETS, Plan};
use crate::clock::SECOND_US;
use crate::options::Options;
use crate::uplink::Uplink;

/// The length of the period in which random overrides are submitted.
const OVERRIDE_PERIOD_US: u64 = 100 * SECOND_US;

/// Appends 40 random overrides to `plan`, and sets one wall clock wrong.
pub(super) fn plan_random_overrides(
    options: &Options,
    rng: &mut SeededRng,
    from_us: u64,
    plan: &mut Plan,
) {
    plan_wall_clock_offset(options, rng, plan);
    for _ in 0..40 {
        let at_us = from_us + rng.below(OVERRIDE_PERIOD_US);
        let name = rng.index(OVERRIDE_TARGETS.len());
        plan_override(options, rng, at_us, name, plan);
    }
    // Restart all agents, including those that have just received an override. Skip the restart if
    // origins fail, because they must become Down in time.
    let origins_die = options.uplink.is_some_and(Uplink::has_origin_failures);
    if options.faults.is_empty() && !origins_die {
        plan.push((from_us + OVERRIDE_PERIOD_US / 2, Action::RestartAll));
    }
}

/// Makes the wall clock of a random host wrong by an hour from the start of the run.
pub(super) fn plan_wall_clock_offset(options: &Options, rng: &mut SeededRng, plan: &mut Plan) {
    let wrong = rng.index(options.nodes);
    let by_ms = if rng.chance(0.5) {
        3_600_000
    } else {
        -3_600_000
    };
    plan.insert(0, (0, Action::WallOff { host: wrong, by_ms }));
}

/// Schedules a random override for the entry `name` of [`OVERRIDE_TARGETS`], and sometimes a
/// conflicting override on another host at the same time.
pub(super) fn plan_override(
    options: &Options,
    rng: &mut SeededRng,
    at_us: u64,
    name: usize,
    plan: &mut Plan,
) {
    let op = if OVERRIDE_TARGETS[name] == POP {
        [Op::Auto, Op::Freeze][rng.index(2)]
    } else {
        [Op::Auto, Op::Up, Op::Down, Op::Drain][rng.index(4)]
    };
    let lasts_s = rng.range(3, 60);
    let duration_ms = (op != Op::Auto && rng.chance(0.5)).then_some(lasts_s * 1_000);
    let host = rng.index(options.nodes);
    let action = Action::SubmitOverride {
        host,
        name,
        op,
        duration_ms,
    };
    plan.push((at_us, action));
    if rng.chance(0.3) {
        let rival = Action::SubmitOverride {
            host: (host + 1) % options.nodes,
            name,
            op: if OVERRIDE_TARGETS[name] == POP {
                Op::Freeze
            } else {
                Op::Down
            },
            duration_ms: None,
        };
        plan.push((at_us, rival));
    }
}

/// Schedules a fixed set of three overrides at `at_us`.
pub(super) fn plan_fixed_overrides(at_us: u64, plan: &mut Plan) {
    for (name, op, duration_ms) in [
        (0, Op::Down, Some(3_600_000)),
        (1, Op::Drain, None),
        (3, Op::Freeze, None),
    ] {
        let action = Action::SubmitOverride {
            host: 0,
            name,
            op,
            duration_ms,
        };
        plan.push((at_us, action));
    }
}
