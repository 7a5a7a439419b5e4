//! A run from its first action to its last: what the plan says (`act`) and what the queue says
//! (`step`), in order of time, and between them looks of the oracles.
//!
//! Both tell nodes what happens (`feed`) and carry out what these want (`carry`).

mod act;
mod bulk;
mod carry;
mod command;
mod cores;
mod feed;
mod gossip;
mod lying;
mod names;
mod operators;
mod phases;
pub(crate) mod probing;
mod process;
mod proxies;
mod step;
mod worker;

use crate::action::Plan;
use crate::world::World;
use crate::{limits, oracle};

/// Runs to the end of the plan, or to the limit of violations.
pub(crate) fn run(world: &mut World, plan: Plan) {
    run_watched(world, plan, &mut |_| {});
}

/// The same, with a look at it after every sweep.
pub(crate) fn run_watched(world: &mut World, plan: Plan, watch: &mut dyn FnMut(&World)) {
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
            let (_, next) = action.take().expect("the loop's condition");
            act::act(world, next);
            action = plan.next();
        } else {
            let (at_us, event) = world.queue.pop().expect("its time was just read");
            world.now_us = at_us;
            world.measures.steps += 1;
            step::step(world, event);
        }
        if world.oracles.has_reached_violation_limit() {
            return;
        }
    }
}
