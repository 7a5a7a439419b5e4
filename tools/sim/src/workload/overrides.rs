//! Decisions of operators, and one wall clock that is wrong.

use watchfire_core::overrides::{Op, POP};
use watchfire_testkit::SeededRng;

use crate::action::{Action, Plan};
use crate::clock::SECOND_US;
use crate::options::Options;
use crate::uplink::Uplink;

/// Names that are decided about: two origins, one that nobody has, and the POP, which
/// is frozen.
pub(crate) const NAMES: [&str; 4] = ["origin-0", "origin-1", "not-configured", POP];

/// From the plan's first decision to its last.
const FOR_US: u64 = 100 * SECOND_US;

/// Lays out decisions, and sets one clock wrong.
pub(super) fn plan(options: &Options, rng: &mut SeededRng, from_us: u64, plan: &mut Plan) {
    set_a_clock_wrong(options, rng, plan);
    for _ in 0..40 {
        let at_us = from_us + rng.below(FOR_US);
        let name = rng.index(NAMES.len());
        decide(options, rng, at_us, name, plan);
    }
    // Whoever was told a moment ago dies with all others; but not where origins die, and
    // must be Down in time.
    let origins_die = options.uplink.is_some_and(Uplink::has_origin_failures);
    if options.faults.is_empty() && !origins_die {
        plan.push((from_us + FOR_US / 2, Action::RestartAll));
    }
}

/// One wall clock is an hour off from the start.
pub(super) fn set_a_clock_wrong(options: &Options, rng: &mut SeededRng, plan: &mut Plan) {
    let wrong = rng.index(options.nodes);
    let by_ms = if rng.chance(0.5) {
        3_600_000
    } else {
        -3_600_000
    };
    plan.insert(0, (0, Action::WallOff { host: wrong, by_ms }));
}

/// Somebody decides about this one of [`NAMES`], and perhaps another at the same moment.
pub(super) fn decide(
    options: &Options,
    rng: &mut SeededRng,
    at_us: u64,
    name: usize,
    plan: &mut Plan,
) {
    let op = if NAMES[name] == POP {
        [Op::Auto, Op::Freeze][rng.index(2)]
    } else {
        [Op::Auto, Op::Up, Op::Down, Op::Drain][rng.index(4)]
    };
    let lasts_s = rng.range(3, 60);
    let for_ms = (op != Op::Auto && rng.chance(0.5)).then_some(lasts_s * 1_000);
    let host = rng.index(options.nodes);
    let action = Action::Decide {
        host,
        name,
        op,
        for_ms,
    };
    plan.push((at_us, action));
    if rng.chance(0.3) {
        let rival = Action::Decide {
            host: (host + 1) % options.nodes,
            name,
            op: if NAMES[name] == POP {
                Op::Freeze
            } else {
                Op::Down
            },
            for_ms: None,
        };
        plan.push((at_us, rival));
    }
}

/// Lays out a few decisions at once, and none after that.
pub(super) fn plan_some(at_us: u64, plan: &mut Plan) {
    for (name, op, for_ms) in [
        (0, Op::Down, Some(3_600_000)),
        (1, Op::Drain, None),
        (3, Op::Freeze, None),
    ] {
        let action = Action::Decide {
            host: 0,
            name,
            op,
            for_ms,
        };
        plan.push((at_us, action));
    }
}
