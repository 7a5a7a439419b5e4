//! What the queue says happens.

use std::time::Duration;

use watchfire_core::io::{ConnId, Input};

use crate::course::cores;
use crate::course::{feed, names, worker};
use crate::cpu::{Task, gossip_task, probe_task};
use crate::limits;
use crate::world::World;
use crate::world::event::{ProcessEvent, WorldEvent};

/// Lets the next event happen, now or when its host can act on it.
pub(crate) fn step(world: &mut World, event: WorldEvent) {
    if let Some(host) = event.host() {
        let it = &world.hosts[host];
        // Where there are threads, the threads stop and their events wait.
        let is_stalled = it.stalled_until_us > world.now_us && !world.simulates_cpu();
        if is_stalled && needs_the_process(&event) {
            return wait_for_resume(world, host, event);
        }
        if it.delayed_until_us > world.now_us && comes_by_network(&event) {
            return world.queue.push(it.delayed_until_us, event);
        }
    }
    match event {
        WorldEvent::Tick { host } => tick(world, host),
        WorldEvent::Datagram { host, from, bytes } => match &mut world.hosts[host].gossip {
            Some(gossip) => {
                gossip.socket.push(world.now_us, from, bytes);
                world.wake_thread(gossip_task(host));
            }
            None => feed::receive(world, host, from, &bytes, Duration::ZERO),
        },
        WorldEvent::Resume { host } => resume(world, host),
        WorldEvent::Process { host, boots, what } => {
            if world.hosts[host].boots == boots {
                happen(world, host, what);
            }
        }
        WorldEvent::Core { core } => cores::go_on(world, core),
        WorldEvent::Wake { task, boots } => {
            if world.hosts.get(task / 2).is_none_or(|it| it.boots == boots) {
                wake(world, task);
            }
        }
    }
}

/// A thread works when it has a core; where processors are free, now.
fn wake(world: &mut World, task: Task) {
    if world.simulates_cpu() {
        return world.wake_thread(task);
    }
    let host = task / 2;
    while world.hosts[host].stalled_until_us <= world.now_us && worker::work(world, host) {}
}

/// What happens to a socket is the kernel's doing, and waits in the ring.
const fn needs_the_process(event: &WorldEvent) -> bool {
    match event {
        WorldEvent::Resume { .. } => false,
        WorldEvent::Process { what, .. } => !matches!(what, ProcessEvent::Socket { .. }),
        _ => true,
    }
}

const fn comes_by_network(event: &WorldEvent) -> bool {
    match event {
        WorldEvent::Datagram { .. } => true,
        WorldEvent::Process { what, .. } => matches!(what, ProcessEvent::Stream { .. }),
        _ => false,
    }
}

/// The kernel holds for a stopped process what it can.
fn wait_for_resume(world: &mut World, host: usize, event: WorldEvent) {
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

fn tick(world: &mut World, host: usize) {
    // It wants to be woken at another time by now.
    if world.hosts[host].tick_due_us != world.now_us {
        return;
    }
    world.hosts[host].tick_due_us = u64::MAX;
    world.trace.update_fingerprint(1, world.now_us ^ (host as u64) << 48);
    if world.simulates_cpu() {
        world.wake_thread(gossip_task(host));
    } else {
        feed::input(world, host, Input::Tick);
    }
}

fn resume(world: &mut World, host: usize) {
    if world.hosts[host].stalled_until_us > world.now_us {
        return;
    }
    world.hosts[host].waiting_datagrams = 0;
    world.write_trace(host, || "goes on".to_owned());
    world.wake_thread(gossip_task(host));
    world.wake_thread(probe_task(host));
}

fn happen(world: &mut World, host: usize, what: ProcessEvent) {
    match what {
        ProcessEvent::Stream { conn, frame } => hear_stream(world, host, conn, frame),
        ProcessEvent::Names => names::ask(world, host),
        ProcessEvent::Resolved(name) => names::resolved(world, host, &name),
        ProcessEvent::Socket {
            slot,
            operation,
            result,
        } => {
            if let Some(probes) = &mut world.hosts[host].probes
                && probes.complete_operation(slot, operation, result)
            {
                wake(world, probe_task(host));
            }
        }
    }
}

fn hear_stream(world: &mut World, host: usize, conn: ConnId, frame: Option<Vec<u8>>) {
    if world.hosts[host].agent.is_none() {
        return;
    }
    world.trace.update_fingerprint(3, world.now_us ^ (host as u64) << 48);
    match &mut world.hosts[host].gossip {
        Some(gossip) => {
            gossip.streams.push_back((conn, frame));
            world.wake_thread(gossip_task(host));
        }
        None => feed::stream(world, host, conn, frame),
    }
}
