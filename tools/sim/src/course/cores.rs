//! Cores let threads work, one piece after another.

use crate::cpu::machine::CoreAction;

use crate::course::{gossip, worker};
use crate::cpu::costs::Nanos;
use crate::cpu::{Task, gossip_task};
use crate::world::World;
use crate::world::event::WorldEvent;

/// A core's thread has come to the end of a piece of work, or of a slice.
pub(crate) fn go_on(world: &mut World, core: usize) {
    loop {
        let machines = world
            .cpu
            .machines
            .as_mut()
            .expect("cores belong to machines");
        match machines.poll_core(core) {
            CoreAction::Idle => return,
            CoreAction::Busy(us) => {
                world
                    .queue
                    .push(world.now_us + us, WorldEvent::Core { core });
                return;
            }
            CoreAction::Free(task) => {
                let cost = perform(world, task);
                let machines = world.cpu.machines.as_mut().expect("they are still there");
                match cost {
                    Some(cost) => machines.add_work(task, cost),
                    None => machines.put_to_sleep(core, task),
                }
            }
        }
    }
}

/// Lets a thread do its next piece of work; what it costs, or nothing if it
/// goes to sleep.
fn perform(world: &mut World, task: Task) -> Option<Nanos> {
    let host = task / 2;
    let Some(it) = world.hosts.get(host) else {
        return burn(world, task);
    };
    if it.agent.is_none() || it.stalled_until_us > world.now_us {
        return None;
    }
    world.cpu.spent = 0;
    let went_on = if task == gossip_task(host) {
        gossip::work(world, host)
    } else {
        worker::work(world, host)
    };
    let times = world.cpu.cost_factor(world.hosts[host].slowness);
    went_on.then_some((world.cpu.spent as f64 * times) as Nanos)
}

/// A thread that belongs to no node keeps its core busy.
fn burn(world: &World, _task: Task) -> Option<Nanos> {
    let cpu = world.options.cpu.as_ref()?;
    (world.now_us < world.cpu.hogs_until_us).then_some(cpu.costs.machine.slice_us * 1_000)
}
