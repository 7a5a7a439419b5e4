//! The oracles, which check the invariants during a run and after the POP has converged. Each file
//! covers one kind of invariant. Oracles read the world, and change only their own state and the
//! measurements.

pub(crate) mod bounds;
mod convergence;
mod coverage;
pub(crate) mod events;
pub(crate) mod forged_state;
mod gate;
pub(crate) mod local;
mod membership;
mod overrides;
pub(crate) mod reports;
pub(crate) mod state;
pub(crate) mod truth;
pub(crate) mod uplink;
pub(crate) mod writes;

pub use state::Violation;

use crate::action::Phase;
use crate::limits;
use crate::world::World;

/// Runs the invariant checks (oracles) that are repeated throughout a run.
pub(crate) fn run_periodic_checks(world: &mut World) {
    world.oracles.sweeps += 1;
    coverage::check_coverage(world);
    truth::check_propagation_time(world);
    membership::check_local_health(world);
    convergence::check_release_precedence(world);
    overrides::check_overrides(world);
    writes::count_held_failures(world);
    if world.simulates_cpu() {
        bounds::check_load_bounds(world);
    }
    if world.oracles.sweeps.is_multiple_of(4) {
        convergence::check_equal_claims(world);
        convergence::check_equal_winners(world);
    }
    let steady_us = world.now_us - world.oracles.steady_since_us;
    if world.phase == Phase::Rest && steady_us > limits::CONVERGENCE_BOUND_US {
        coverage::check_single_prober(world);
    }
}

/// Runs the invariant checks (oracles) that apply at the end of a run, after all faults have ended.
pub(crate) fn run_final_checks(world: &mut World) {
    coverage::check_duplicate_probes(world);
    writes::check_total_writes(world);
    check_steady_state(world);
    overrides::check_overrides(world);
    bounds::report_exceeded_bounds(world);
    let silent = world.fired.never_occurred(world.options.faults);
    if !silent.is_empty() {
        world.record_violation(None, "faults", || {
            format!("asked for and never happened: {silent}")
        });
    }
}

/// Checks the invariants of a converged POP: each check has one prober, and all tables agree and
/// are correct.
pub(crate) fn check_steady_state(world: &mut World) {
    coverage::check_single_prober(world);
    convergence::check_equal_claims(world);
    convergence::check_replicas_agree(world);
    truth::check_verdicts_match_origins(world);
    truth::check_table_matches_published(world);
}
