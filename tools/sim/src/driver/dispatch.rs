//! Dispatches the events from the world's queue.

use std::time::Duration;

use watchfire_core::io::{ConnId, Input};

use crate::cpu::{Task, gossip_task, probe_task};
use crate::driver::{cores, inputs, probe_thread, resolver};
use crate::limits;
use crate::world::World;
use crate::world::event::{ProcessEvent, WorldEvent};

/// Handles `event`, or postpones it while its host is paused or its traffic is delayed.
pub(crate) fn dispatch_event(world: &mut World, event: WorldEvent) {
    if let Some(host) = event.host() {
        let it = &world.hosts[host];
        // With a CPU model, a pause stops the threads, and events wait in their queues.
        let is_stalled = it.stalled_until_us > world.now_us && !world.simulates_cpu();
        if is_stalled && requires_running_process(&event) {
            return defer_until_resume(world, host, event);
        }
        if it.delayed_until_us > world.now_us && is_network_event(&event) {
            return world.queue.push(it.delayed_until_us, event);
        }
    }
    match event {
        WorldEvent::Tick { host } => handle_tick(world, host),
        WorldEvent::Datagram { host, from, bytes } => match &mut world.hosts[host].gossip {
            Some(gossip) => {
                gossip.socket.push(world.now_us, from, bytes);
                world.wake_thread(gossip_task(host));
            }
            None => inputs::deliver_datagram(world, host, from, &bytes, Duration::ZERO),
        },
        WorldEvent::Resume { host } => resume_process(world, host),
        WorldEvent::Process { host, boots, input } => {
            if world.hosts[host].boots == boots {
                handle_process_event(world, host, input);
            }
        }
        WorldEvent::Core { core } => cores::advance_core(world, core),
        WorldEvent::Wake { task, boots } => {
            if world.hosts.get(task / 2).is_none_or(|it| it.boots == boots) {
                wake_thread(world, task);
            }
        }
    }
}

/// Wakes the thread `task`. Without a CPU model, the probe thread runs immediately until it is
/// idle.
fn wake_thread(world: &mut World, task: Task) {
    if world.simulates_cpu() {
        return world.wake_thread(task);
    }
    let host = task / 2;
    while world.hosts[host].stalled_until_us <= world.now_us
        && probe_thread::poll_probe_thread(world, host)
    {}
}

/// Returns whether `event` must be postponed while the agent process is paused. Socket completions
/// are not postponed, because the kernel queues them in the `io_uring` regardless.
const fn requires_running_process(event: &WorldEvent) -> bool {
    match event {
        WorldEvent::Resume { .. } => false,
        WorldEvent::Process { input, .. } => !matches!(input, ProcessEvent::Socket { .. }),
        _ => true,
    }
}

const fn is_network_event(event: &WorldEvent) -> bool {
    match event {
        WorldEvent::Datagram { .. } => true,
        WorldEvent::Process { input, .. } => matches!(input, ProcessEvent::Stream { .. }),
        _ => false,
    }
}

/// Postpones `event` until the paused process resumes. Drops datagrams that overflow the socket.
fn defer_until_resume(world: &mut World, host: usize, event: WorldEvent) {
    let it = &mut world.hosts[host];
    let resume_us = it.stalled_until_us;
    match &event {
        WorldEvent::Datagram { .. } => {
            it.waiting_datagrams += 1;
            if it.waiting_datagrams > limits::SOCKET_DATAGRAMS {
                return;
            }
        }
        WorldEvent::Tick { .. } => {
            if it.tick_due_us != world.now_us {
                return;
            }
            it.tick_due_us = resume_us;
        }
        _ => {}
    }
    world.queue.push(resume_us, event);
}

fn handle_tick(world: &mut World, host: usize) {
    // Ignore a tick that has been rescheduled.
    if world.hosts[host].tick_due_us != world.now_us {
        return;
    }
    world.hosts[host].tick_due_us = u64::MAX;
    world
        .trace
        .update_fingerprint(1, world.now_us ^ (host as u64) << 48);
    if world.simulates_cpu() {
        world.wake_thread(gossip_task(host));
    } else {
        inputs::deliver_input(world, host, Input::Tick);
    }
}

fn resume_process(world: &mut World, host: usize) {
    if world.hosts[host].stalled_until_us > world.now_us {
        return;
    }
    world.hosts[host].waiting_datagrams = 0;
    world.write_trace(host, || "goes on".to_owned());
    world.wake_thread(gossip_task(host));
    world.wake_thread(probe_task(host));
}

fn handle_process_event(world: &mut World, host: usize, input: ProcessEvent) {
    match input {
        ProcessEvent::Stream { conn, frame } => handle_stream_event(world, host, conn, frame),
        ProcessEvent::Names => resolver::send_due_queries(world, host),
        ProcessEvent::Resolved(name) => resolver::complete_query(world, host, &name),
        ProcessEvent::Socket {
            slot,
            operation,
            result,
        } => {
            if let Some(probes) = &mut world.hosts[host].probes
                && probes.complete_operation(slot, operation, result)
            {
                wake_thread(world, probe_task(host));
            }
        }
    }
}

fn handle_stream_event(world: &mut World, host: usize, conn: ConnId, frame: Option<Vec<u8>>) {
    if world.hosts[host].agent.is_none() {
        return;
    }
    world
        .trace
        .update_fingerprint(3, world.now_us ^ (host as u64) << 48);
    match &mut world.hosts[host].gossip {
        Some(gossip) => {
            gossip.streams.push_back((conn, frame));
            world.wake_thread(gossip_task(host));
        }
        None => inputs::deliver_stream_event(world, host, conn, frame),
    }
}
