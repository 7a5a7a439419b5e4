//! Runs the threads' work items on the simulated cores.

use crate::cpu::machine::CoreAction;

use crate::cpu::costs::Nanos;
use crate::cpu::{Task, gossip_task};
use crate::driver::{gossip_thread, probe_thread};
use crate::world::World;
use crate::world::event::WorldEvent;

/// Advances `core` after its thread has finished a work item or used up its time slice.
pub(crate) fn advance_core(world: &mut World, core: usize) {
    loop {
        let machines = world
            .cpu
            .machines
            .as_mut()
            .expect("core events require a CPU model");
        match machines.poll_core(core) {
            CoreAction::Idle => return,
            CoreAction::Busy(us) => {
                world
                    .queue
                    .push(world.now_us + us, WorldEvent::Core { core });
                return;
            }
            CoreAction::Free(task) => {
                let cost = run_next_work_item(world, task);
                let machines = world
                    .cpu
                    .machines
                    .as_mut()
                    .expect("core events require a CPU model");
                match cost {
                    Some(cost) => machines.add_work(task, cost),
                    None => machines.put_to_sleep(core, task),
                }
            }
        }
    }
}

/// Runs the next work item of `task`. Returns its CPU cost, or `None` if the thread goes to sleep.
fn run_next_work_item(world: &mut World, task: Task) -> Option<Nanos> {
    let host = task / 2;
    let Some(it) = world.hosts.get(host) else {
        return busy_loop_cost(world, task);
    };
    if it.agent.is_none() || it.stalled_until_us > world.now_us {
        return None;
    }
    world.cpu.spent = 0;
    let has_worked = if task == gossip_task(host) {
        gossip_thread::run_next_work_item(world, host)
    } else {
        probe_thread::poll_probe_thread(world, host)
    };
    let times = world.cpu.cost_factor(world.hosts[host].slowness);
    has_worked.then_some((world.cpu.spent as f64 * times) as Nanos)
}

/// Returns one time slice of work for a busy-looping thread, or `None` once the busy period is
/// over.
fn busy_loop_cost(world: &World, _task: Task) -> Option<Nanos> {
    let cpu = world.options.cpu.as_ref()?;
    (world.now_us < world.cpu.hogs_until_us).then_some(cpu.costs.machine.slice_us * 1_000)
}
