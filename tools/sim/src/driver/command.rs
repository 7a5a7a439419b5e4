//! Starts agent processes and delivers commands to them.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use watchfire_core::io::Input;
use watchfire_host::OriginChange;
use watchfire_probe_core::schedule::Schedule;
use watchfire_wire::Time;

use crate::agent::{Agent, AgentConfig};
use crate::cpu::{GossipThread, ProbeThread, ProcessCommand, gossip_task, probe_task};
use crate::driver::{inputs, resolver};
use crate::endpoint::host_addr;
use crate::faults::Fault;
use crate::limits;
use crate::uplink::Uplink;
use crate::world::World;
use crate::world::host::CAPACITY;

/// The number of hosts that serve as join seeds for every node.
const JOIN_SEEDS: usize = 3;

/// The number of check definitions in one batch of a configuration change. Replacing a definition
/// counts three times against the agent's limit: for the origin name, the new check and the old
/// check.
const CHANGES_PER_STEP: usize = watchfire_host::limits::CHANGES_PER_TURN / 3;

/// Starts the agent on `host`, unless it is already running.
pub(crate) fn start_agent(world: &mut World, host: usize) {
    if world.hosts[host].agent.is_some() {
        return;
    }
    let seeds: Vec<SocketAddr> = (0..world.options.nodes.min(JOIN_SEEDS))
        .filter(|&seed| seed != host)
        .map(host_addr)
        .collect();
    let boot_id = world.rng.bits();
    let rng_seed = world.rng.seed_bytes();
    let it = &mut world.hosts[host];
    it.boots += 1;
    it.started_us = world.now_us;
    let wall_at_zero_ms = it.clock.wall_at_zero_ms(world.now_us);
    let schedule = Schedule::new(Time::ZERO, wall_at_zero_ms * 1_000);
    it.tick_due_us = u64::MAX;
    it.stalled_until_us = 0;
    it.table.verdicts.fill(None);
    let boot = AgentConfig {
        name: it.name.clone(),
        addr: it.addr,
        boot: boot_id,
        persisted_epoch: it.disk_epoch,
        overrides: (*it.disk_overrides).clone(),
        wall_at_zero_ms,
        seeds,
        table: it.table_storage.clone(),
        names: world.options.name_count(),
        rng_seed,
        sealed: world.options.sealed,
        brake: world.options.has_many_networks()
            && world.options.uplink != Some(Uplink::CalmWithoutBrake),
        min_foreign_quota: (world.options.faults.contains(Fault::Forger))
            .then_some(limits::FOREIGN_SLOTS_MIN),
        mutation: world.options.mutation,
    };
    let now = it.clock.monotonic_time(world.now_us);
    it.agent = Some(match &world.script.configure {
        Some(edit) => Agent::start_with(&boot, now, edit),
        None => Agent::start(&boot, now),
    });
    it.probes = Some(Box::new(ProbeThread::new(schedule, now)));
    world.load.refill_buckets(host);
    if let Some(cpu) = &world.options.cpu {
        let used = world.cpu.cpu_time_used(gossip_task(host));
        it.gossip = Some(Box::new(GossipThread::new(cpu, world.now_us, used)));
        world.wake_thread(gossip_task(host));
    }
    world.wake_thread(probe_task(host));
    if world.options.faults.contains(Fault::ClockRate) {
        world.fired.record(Fault::ClockRate);
    }
    world.write_trace(host, || "starts".to_owned());
    let checks = (0..world.options.checks as u32)
        .filter(|&check| world.hosts[host].config[check as usize])
        .collect::<Vec<_>>();
    send_config_change(world, host, &checks, &[]);
    if world.hosts[host].prober_unhealthy {
        send_command(world, host, ProcessCommand::Healthy(false));
    }
    if world.hosts[host].capacity != CAPACITY {
        let capacity = world.hosts[host].capacity;
        send_command(world, host, ProcessCommand::Capacity(capacity));
    }
    send_command(world, host, ProcessCommand::Tick);
}

/// Sends a configuration change to the agent on `host`. With a CPU model, the change is split into
/// batches as in production, so that the agent keeps responding to other members. The initial
/// configuration is always a single batch.
pub(crate) fn send_config_change(world: &mut World, host: usize, add: &[u32], remove: &[u32]) {
    let it = &world.hosts[host];
    let is_first = it.configured_boot != it.boots || !world.simulates_cpu();
    let batch_size = if is_first {
        usize::MAX
    } else {
        CHANGES_PER_STEP
    };
    let steps = add.len().max(remove.len()).div_ceil(batch_size).max(1);
    for step in 1..=steps {
        let part = |all: &[u32]| {
            all.chunks(batch_size)
                .nth(step - 1)
                .unwrap_or_default()
                .to_vec()
        };
        let checks = ProcessCommand::Checks {
            add: part(add),
            remove: part(remove),
            more: step < steps,
        };
        send_command(world, host, checks);
    }
}

/// Queues `command` for the gossip thread of `host`, or executes it immediately if CPU time is not
/// simulated.
pub(crate) fn send_command(world: &mut World, host: usize, command: ProcessCommand) {
    match &mut world.hosts[host].gossip {
        Some(gossip) => {
            gossip.commands.push_back(command);
            world.wake_thread(gossip_task(host));
        }
        None => execute_command(world, host, command),
    }
}

/// Executes `command` in the agent on `host`.
pub(crate) fn execute_command(world: &mut World, host: usize, command: ProcessCommand) {
    match command {
        ProcessCommand::Checks { add, remove, more } => {
            let each_us = world.cpu.gossip_costs().configure_us;
            world
                .cpu
                .charge_us((add.len() + remove.len()) as f64 * each_us);
            // Until now, the process has probed the definitions that these checks replace.
            for &check in add.iter().take(remove.len()) {
                world.oracles.coverage.reset_deadline(check, world.now_us);
            }
            apply_check_changes(world, host, &add, &remove, more);
        }
        ProcessCommand::Capacity(capacity) => {
            inputs::deliver_input(world, host, Input::Capacity(capacity))
        }
        ProcessCommand::Drain(on) => inputs::deliver_input(world, host, Input::Drain(on)),
        ProcessCommand::Leave => inputs::deliver_input(world, host, Input::Leave),
        // With a CPU model, the gossip thread polls the probe thread's health itself.
        ProcessCommand::Healthy(_) if world.simulates_cpu() => {}
        ProcessCommand::Healthy(healthy) => {
            inputs::deliver_input(world, host, Input::ProberHealthy(healthy))
        }
        ProcessCommand::Tick => inputs::deliver_input(world, host, Input::Tick),
    }
}

/// Adds the checks in `add` to the agent on `host`, and removes those in `remove`.
fn apply_check_changes(world: &mut World, host: usize, add: &[u32], remove: &[u32], more: bool) {
    let names = world.options.name_count();
    let name = |check: u32| Arc::clone(world.catalog.origin_name(check));
    let id = |check: u32| world.catalog.check_id(check);
    let it = &mut world.hosts[host];
    let first = std::mem::replace(&mut it.configured_boot, it.boots) != it.boots;
    if it.resolver.is_some() {
        return resolver::configure_named_origins(world, host, add, remove, first);
    }
    if let Some(origins) = &world.script.origins {
        let change = OriginChange::between(None, &world.script.select_origins(origins, host));
        let announced = Vec::from_iter(world.script.holders.keys().copied());
        return inputs::with_agent(world, host, |agent, now| {
            for template in announced {
                agent
                    .host
                    .set_announced(now, template, Some(Box::default()));
            }
            agent.host.configure_origins(now, &change);
        });
    }
    let given: BTreeSet<usize> = add.iter().map(|&check| check as usize % names).collect();
    let kept = |check: &u32| given.contains(&(*check as usize % names));
    let change = OriginChange {
        first,
        more,
        names_set: add
            .iter()
            .map(|&check| (name(check), id(check).into()))
            .collect(),
        names_removed: remove
            .iter()
            .filter(|&check| !kept(check))
            .map(|&check| name(check))
            .collect(),
        checks_added: add
            .iter()
            .map(|&check| (id(check), Arc::clone(&world.catalog.specs[check as usize])))
            .collect(),
        checks_removed: remove.iter().map(|&check| id(check)).collect(),
        references: (0..world.options.reference_count()).map(id).collect(),
        ..OriginChange::default()
    };
    inputs::with_agent(world, host, |agent, now| {
        agent.host.configure_origins(now, &change);
    });
}
