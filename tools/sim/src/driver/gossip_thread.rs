//! Runs the work items of a simulated gossip thread, and charges their CPU costs.

use std::time::Duration;

use watchfire_core::io::Input;
use watchfire_core::limits::LATE;
use watchfire_host::limits::{TABLE_HEARTBEAT, TABLE_HEARTBEAT_LATEST};
use watchfire_wire::Time;

use crate::cpu::event_loop::{Ready, Work};
use crate::cpu::gossip_task;
use crate::driver::{command, inputs};
use crate::oracle::bounds;
use crate::world::World;
use crate::world::event::WorldEvent;

const HEARTBEAT_US: u64 = TABLE_HEARTBEAT.as_micros() as u64;
const HEARTBEAT_LATEST_US: u64 = TABLE_HEARTBEAT_LATEST.as_micros() as u64;

/// Runs the next work item of the gossip thread of `host`. Returns `false` if the thread sleeps.
pub(crate) fn run_next_work_item(world: &mut World, host: usize) -> bool {
    let ready = pending_inputs(world, host);
    let used = world.cpu.cpu_time_used(gossip_task(host));
    let now_us = world.now_us;
    let Some(gossip) = &mut world.hosts[host].gossip else {
        return false;
    };
    if gossip.start_us > 0.0 {
        let start_us = std::mem::take(&mut gossip.start_us);
        world.cpu.charge_us(start_us);
        return true;
    }
    let work = gossip.turn.next_work(ready);
    let mut late_us = 0;
    if matches!(work, Some(Work::Poll) | None) {
        let (began_us, used_then) = gossip.turn_began;
        if used > used_then {
            let (wall_us, cpu_us) = (now_us - began_us, (used - used_then) / 1_000);
            let longest = &mut gossip.longest_turn_us;
            *longest = (longest.0.max(wall_us), longest.1.max(cpu_us));
            late_us = wall_us;
        }
        gossip.turn_began = (now_us, used);
    }
    let slept = std::mem::replace(&mut gossip.slept, work.is_none());
    if slept && work.is_some() {
        late_us = late_us.max(now_us.saturating_sub(gossip.wake_due_us));
    }
    // Like the production loop, report a long previous iteration or a late wake-up to the node.
    if late_us >= LATE.as_micros() as u64 {
        inputs::deliver_input(world, host, Input::Late(Duration::from_micros(late_us)));
    }
    let Some(gossip) = &mut world.hosts[host].gossip else {
        return false;
    };
    let Some(work) = work else {
        if world.cpu.spent > 0 {
            gossip.slept = false;
            return true;
        }
        schedule_wakeup(world, host);
        return false;
    };
    execute_work_item(world, host, work, slept);
    true
}

/// Executes `work` and charges its CPU cost. `slept` is set if the thread has just woken up.
fn execute_work_item(world: &mut World, host: usize, work: Work, slept: bool) {
    let costs = world.cpu.gossip_costs();
    let now_us = world.now_us;
    let Some(gossip) = &mut world.hosts[host].gossip else {
        return;
    };
    match work {
        Work::Poll if slept => world.cpu.charge_us(costs.turn_us + costs.wake_us),
        Work::Poll => world.cpu.charge_us(costs.turn_us),
        Work::Datagram => {
            if let Some(datagram) = gossip.socket.pop() {
                let age_us = now_us - datagram.at_us;
                gossip.oldest_us = gossip.oldest_us.max(age_us);
                bounds::check_datagram_wait(world, host, age_us);
                world.cpu.charge_us(costs.receive_us + costs.open_us);
                let age = Duration::from_micros(age_us);
                inputs::deliver_datagram(world, host, datagram.from, &datagram.bytes, age);
            }
        }
        Work::Stream => {
            gossip.cpu.record_bulk_service(Time::from_micros(now_us));
            if let Some((conn, frame)) = gossip.streams.pop_front() {
                let bytes = frame.as_ref().map_or(0, Vec::len);
                world.cpu.charge_us(costs.stream_frame_us);
                world
                    .cpu
                    .charge_us(bytes as f64 * costs.crypt_ns_per_byte / 1e3);
                inputs::deliver_stream_event(world, host, conn, frame);
            }
        }
        Work::Report => {
            if let Some(report) = gossip.reports.pop_front() {
                inputs::deliver_probe_report(world, host, report);
            }
        }
        Work::Command => {
            if let Some(command) = gossip.commands.pop_front() {
                command::execute_command(world, host, command);
            }
        }
        Work::Tick => inputs::deliver_input(world, host, Input::Tick),
        Work::Heartbeat => {
            gossip.last_heartbeat_us = now_us;
            let used = Duration::from_nanos(world.cpu.cpu_time_used(gossip_task(host)));
            gossip.cpu.charge_cpu_time(Time::from_micros(now_us), used);
            world.cpu.charge_us(costs.heartbeat_us);
            inputs::with_agent(world, host, |agent, now| agent.write_heartbeat(now));
            report_prober_health(world, host);
        }
    }
}

fn pending_inputs(world: &World, host: usize) -> Ready {
    let it = &world.hosts[host];
    let (Some(gossip), Some(agent)) = (&it.gossip, &it.agent) else {
        return Ready::default();
    };
    Ready {
        datagrams: gossip.socket.len(),
        streams: gossip.streams.len(),
        streams_wait: world.now_us < gossip.cpu.next_bulk_time().0,
        reports: gossip.reports.len(),
        commands: gossip.commands.len(),
        tick: agent.host.next_timeout() <= it.clock.monotonic_time(world.now_us),
        heartbeat: gossip.last_heartbeat_us + HEARTBEAT_US <= world.now_us,
        now_us: world.now_us,
    }
}

/// Schedules the thread's wake-up for the next node timeout, heartbeat or throttled bulk frame.
fn schedule_wakeup(world: &mut World, host: usize) {
    let it = &mut world.hosts[host];
    let (Some(gossip), Some(agent)) = (&mut it.gossip, &it.agent) else {
        return;
    };
    let node_us = it.clock.virtual_time_us(agent.host.next_timeout());
    let streams_us = if gossip.streams.is_empty() {
        u64::MAX
    } else {
        gossip.cpu.next_bulk_time().0
    };
    let due_us = node_us
        .min(streams_us)
        .min(gossip.last_heartbeat_us + HEARTBEAT_LATEST_US)
        .max(world.now_us);
    gossip.wake_due_us = due_us;
    if due_us < it.tick_due_us {
        it.tick_due_us = due_us;
        world.queue.push(due_us, WorldEvent::Tick { host });
    }
}

/// Reports to the node on `host` whether its probe thread is healthy, how late probes start, and
/// any long delay of that thread's event loop.
fn report_prober_health(world: &mut World, host: usize) {
    let now = world.monotonic_time(host);
    let it = &mut world.hosts[host];
    let Some(probes) = &mut it.probes else {
        return;
    };
    let late = probes.take_lateness();
    let healthy = probes.is_healthy(now) && !it.prober_unhealthy;
    let delay = probes.engine.schedule_delay();
    let mut has_changed = false;
    inputs::with_agent(world, host, |agent, now| {
        agent.host.observe_probe_load(now, delay, false);
        has_changed = agent.host.set_prober_healthy(now, healthy)
    });
    if has_changed {
        world.cpu.charge_us(world.cpu.gossip_costs().log_us);
        world.write_trace(host, || format!("its probe thread is well: {healthy}"));
    }
    if late >= LATE {
        inputs::deliver_input(world, host, Input::Late(late));
    }
}
