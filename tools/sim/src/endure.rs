//! An endurance test, which restarts one node thousands of times and measures whether the state of
//! its peers grows.

use watchfire_core::node::Node;

use crate::action::{Action, Phase, Plan};
use crate::agent::Agent;
use crate::driver;
use crate::faults::Fault;
use crate::options::Options;
use crate::trace::History;
use crate::world::World;

/// The time between two restarts, in microseconds. It is long enough for the restarted agent to
/// join the POP and write replicated state.
const RESTART_PERIOD_US: u64 = 2_500_000;
/// The time for which each instance of the restarted agent runs, in microseconds.
const UP_US: u64 = 2_000_000;
/// The time after the last restart in which retained state can expire, in microseconds.
const EXPIRY_US: u64 = 60_000_000;

/// The size of the peers' state during and after a series of restarts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endurance {
    /// The number of restarts.
    pub restarts: u64,
    /// The name and final size of each data structure that could grow with restarts. Each size is
    /// the maximum over the agents that were not restarted.
    pub after: Vec<(&'static str, usize)>,
    /// The name and peak size of each data structure that could grow with restarts. Each size is
    /// the maximum over the agents that were not restarted.
    pub worst: Vec<(&'static str, usize)>,
}

/// Restarts one of four nodes `restarts` times, and measures the state of the other three.
#[must_use]
pub fn measure_restarts(restarts: u64, seed: u64) -> Endurance {
    let options = Options {
        nodes: 4,
        checks: 20,
        ..Options::default()
    };
    let mut plan = Plan::new();
    for host in 0..options.nodes {
        plan.push((host as u64 * 1_000, Action::Boot { host }));
    }
    let mut at_us = 10_000_000;
    for _ in 0..restarts {
        plan.push((
            at_us,
            Action::Kill {
                host: 3,
                fault: Fault::Crash,
            },
        ));
        plan.push((at_us + RESTART_PERIOD_US - UP_US, Action::Boot { host: 3 }));
        at_us += RESTART_PERIOD_US;
    }
    plan.push((at_us + EXPIRY_US, Action::Phase(Phase::Faults)));
    let mut world = World::new(options, seed, History::default());
    let mut worst = Vec::new();
    let mut after = Vec::new();
    driver::run_plan_with_observer(&mut world, plan, &mut |world| {
        after = max_state_sizes(world.agents().take(3));
        worst = elementwise_max(&worst, &after);
    });
    Endurance {
        restarts,
        after,
        worst,
    }
}

fn max_state_sizes<'a>(agents: impl Iterator<Item = &'a Agent>) -> Vec<(&'static str, usize)> {
    agents.fold(Vec::new(), |most, agent| {
        elementwise_max(&most, &state_sizes(agent.node()))
    })
}

/// Returns the name and the size of each collection of `node` that could grow with restarts.
fn state_sizes(node: &Node) -> Vec<(&'static str, usize)> {
    vec![
        ("members", node.members().count()),
        ("claims", node.log_claims().count()),
        ("floors", node.store().floors().len()),
    ]
}

fn elementwise_max(
    a: &[(&'static str, usize)],
    b: &[(&'static str, usize)],
) -> Vec<(&'static str, usize)> {
    if a.is_empty() {
        return b.to_vec();
    }
    a.iter()
        .zip(b)
        .map(|(&(name, a), &(_, b))| (name, a.max(b)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_state_does_not_grow_with_restarts() {
        let few = measure_restarts(20, 1);
        let many = measure_restarts(120, 1);
        assert_eq!(few.after, many.after);
        for ((name, few), (_, many)) in few.worst.iter().zip(&many.worst) {
            assert!(
                many <= &(few + 24),
                "{name}: {few} after 20 restarts, {many} after 120"
            );
        }
    }
}
