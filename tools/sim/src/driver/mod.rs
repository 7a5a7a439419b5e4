//! Drives a run. The main loop executes the plan's actions (`actions`) and the queued events
//! (`dispatch`) in time order, and runs the oracles periodically.
//!
//! Both actions and events deliver inputs to the agents (`inputs`) and execute the resulting
//! outputs (`outputs`).

pub(crate) mod actions;
mod bulk;
pub(crate) mod command;
mod cores;
mod dispatch;
mod forgery;
mod gossip_thread;
pub(crate) mod inputs;
mod operators;
mod outputs;
mod phases;
mod probe_thread;
pub(crate) mod probing;
pub(crate) mod process;
mod proxies;
mod resolver;

use crate::action::Plan;
use crate::world::World;
use crate::{limits, oracle};

/// Runs the actions in `plan` until the plan ends or the maximum number of invariant violations is
/// reached.
pub(crate) fn run_plan(world: &mut World, plan: Plan) {
    run_plan_with_observer(world, plan, &mut |_| {});
}

/// Runs `plan` like [`run_plan`], and calls `watch` after each periodic round of invariant checks.
pub(crate) fn run_plan_with_observer(world: &mut World, plan: Plan, watch: &mut dyn FnMut(&World)) {
    let mut plan = plan.into_iter();
    let mut action = plan.next();
    let mut sweep_us = limits::SWEEP_US;
    while let Some((action_us, _)) = action {
        let next_us = world.queue.next_us().unwrap_or(u64::MAX);
        if sweep_us <= action_us && sweep_us <= next_us {
            world.now_us = sweep_us;
            oracle::run_periodic_checks(world);
            watch(world);
            sweep_us += limits::SWEEP_US;
        } else if action_us <= next_us {
            world.now_us = action_us;
            let (_, next) = action.take().expect("the loop condition matched an action");
            actions::execute_action(world, next);
            action = plan.next();
        } else {
            let (at_us, event) = world.queue.pop().expect("the queue has a due event");
            world.now_us = at_us;
            world.measures.steps += 1;
            dispatch::dispatch_event(world, event);
        }
        if world.oracles.has_reached_violation_limit() {
            return;
        }
    }
}

/// Dispatches the events that are due by `end_us`, without the periodic invariant checks.
pub(crate) fn run_events_until(world: &mut World, end_us: u64) {
    while let Some((at_us, event)) = world.queue.pop_due(end_us) {
        world.now_us = at_us;
        dispatch::dispatch_event(world, event);
    }
    world.now_us = end_us;
}
