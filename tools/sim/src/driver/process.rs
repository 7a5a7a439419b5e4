//! Terminates agent processes.

use crate::cpu::{gossip_task, probe_task};
use crate::driver::bulk;
use crate::world::World;

/// Kills the agent on `host` without notifying its peers.
pub(crate) fn kill_agent(world: &mut World, host: usize) {
    let it = &mut world.hosts[host];
    let Some(agent) = it.agent.take() else { return };
    world.oracles.written_by_dead += agent.last_written_seq();
    world.write_trace(host, || "ends".to_owned());
    let it = &mut world.hosts[host];
    it.boots += 1;
    it.tick_due_us = u64::MAX;
    it.stalled_until_us = 0;
    for &check in &it.probed {
        world.oracles.coverage.reset_deadline(check, world.now_us);
    }
    it.probed.clear();
    it.failed.clear();
    drop_threads(world, host);
    let it = &mut world.hosts[host];
    it.writes.clear();
    it.table.verdicts.fill(None);
    if world.running_hosts().next().is_none() {
        world.load.began_us = world.now_us;
    }
    bulk::close_all_streams(world, host);
    for watch in world.oracles.spreading.values_mut() {
        watch.mark_seen(host);
    }
}

/// Drops the threads of the process on `host`, and discards their remaining work.
fn drop_threads(world: &mut World, host: usize) {
    world.hosts[host].gossip = None;
    world.hosts[host].probes = None;
    if let Some(machines) = &mut world.cpu.machines {
        machines.discard_work(gossip_task(host));
        machines.discard_work(probe_task(host));
    }
}
