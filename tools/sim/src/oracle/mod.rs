//! The oracles: what must hold at every moment, and what must hold after calm.
//! One file for each kind of invariant. They read the world and change nothing
//! in it but what they remember (`memory`).

pub(crate) mod bounds;
mod convergence;
mod coverage;
pub(crate) mod events;
mod gate;
pub(crate) mod lies;
mod membership;
pub(crate) mod memory;
mod overrides;
pub(crate) mod reports;
pub(crate) mod truth;
pub(crate) mod uplink;
pub(crate) mod writes;

use crate::action::Phase;
use crate::limits;
use crate::world::World;

pub use memory::Violation;

/// What is checked again and again while a run goes on.
pub(crate) fn sweep(world: &mut World) {
    world.oracles.sweeps += 1;
    coverage::judge_coverage(world);
    truth::judge_spread(world);
    membership::judge_health(world);
    convergence::judge_releases(world);
    overrides::judge_overrides(world);
    if world.simulates_cpu() {
        bounds::judge_load(world);
    }
    if world.oracles.sweeps.is_multiple_of(4) {
        convergence::judge_equal_claims(world);
        convergence::judge_equal_winners(world);
    }
    let calm_us = world.now_us - world.oracles.calm_since_us;
    if world.phase == Phase::Rest && calm_us > limits::CONVERGENCE_BOUND_US {
        coverage::judge_single_prober(world);
    }
}

/// What must hold when a run ends, in peace.
pub(crate) fn final_judgement(world: &mut World) {
    coverage::judge_budget(world);
    writes::judge_writes(world);
    judge_rest(world);
    overrides::judge_overrides(world);
    bounds::judge_bounds(world);
    let silent = world.fired.never_occurred(world.options.faults);
    if !silent.is_empty() {
        world.record_violation(None, "faults", || {
            format!("asked for and never happened: {silent}")
        });
    }
}

/// What must hold of a POP at rest: one prober for each check, and tables that agree and are
/// right.
pub(crate) fn judge_rest(world: &mut World) {
    coverage::judge_single_prober(world);
    convergence::judge_equal_claims(world);
    convergence::judge_agreement(world);
    truth::judge_truth(world);
    truth::judge_shown(world);
}
