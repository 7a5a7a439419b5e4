//! Runs a simulated probe thread. The event loop drives the production engine over simulated
//! sockets, in the same way as the worker in `watchfire_probe`.

use std::time::Duration;

use watchfire_probe_core::engine::{Completion, During, Slot, SocketAction};
use watchfire_wire::{Reason, Time, Unmeasured};

use crate::cpu::probes::{ProbeStage, ProbeThread};
use crate::cpu::{SocketEvent, gossip_task, probe_task};
use crate::driver::inputs;
use crate::driver::probing::{self, SimOutcome};
use crate::world::World;
use crate::world::addresses::check_index_at;
use crate::world::event::{ProcessEvent, WorldEvent};
use crate::world::host::SimHost;
use crate::world::reach::Reach;

const EMFILE: i32 = 24;

const EADDRNOTAVAIL: i32 = 99;

const ENETUNREACH: i32 = 101;

const ECONNREFUSED: i32 = 111;

const ECANCELED: i32 = 125;

/// The time from an HTTP request to its response, in microseconds.
const RESPONSE_US: u64 = 3_000;

/// Runs one iteration of the probe thread of `host` if it has work. Otherwise, schedules its
/// wake-up and returns `false`.
pub(crate) fn poll_probe_thread(world: &mut World, host: usize) -> bool {
    let now = world.monotonic_time(host);
    let it = &mut world.hosts[host];
    let Some(probes) = &mut it.probes else {
        return false;
    };
    if let ProbeStage::Busy { started } = probes.phase {
        let timeout = probes.wait_timeout(now);
        let ready = now;
        probes.phase = ProbeStage::Waiting {
            started,
            ready,
            timeout,
        };
    }
    let ProbeStage::Waiting {
        started,
        ready,
        timeout,
    } = probes.phase
    else {
        return false;
    };
    let slept = std::mem::replace(&mut probes.slept, false);
    let is_requested = !(probes.commands.is_empty() && probes.completions.is_empty());
    let until = ready + timeout;
    if !is_requested && now < until {
        probes.slept = true;
        if until < probes.armed || probes.armed <= now {
            probes.armed = until;
            let at_us = it.clock.virtual_time_us(until);
            let (task, boots) = (probe_task(host), it.boots);
            world.queue.push(at_us, WorldEvent::Wake { task, boots });
        }
        return false;
    }
    let overslept = now.saturating_duration_since(ready).saturating_sub(timeout);
    let late = ready.saturating_duration_since(started) + overslept;
    if slept {
        world.cpu.charge_us(world.cpu.probe_costs().wake_us);
    }
    run_iteration(world, host, now, late);
    true
}

fn run_iteration(world: &mut World, host: usize, now: Time, late: Duration) {
    let costs = world.cpu.probe_costs();
    world.cpu.charge_us(costs.turn_us);
    let mut actions = Vec::new();
    {
        let probes = running_probe_thread(&mut world.hosts[host]);
        std::mem::swap(&mut actions, &mut probes.actions);
        let late_us = u64::try_from(late.as_micros()).unwrap_or(u64::MAX);
        probes.late = probes.late.max(late);
        probes.engine.begin_turn(late_us);
        let mut events = 0;
        while let Some((slot, result)) = probes.completions.pop_front() {
            events += 1;
            let engine = &mut probes.engine;
            let is_half_open = engine.target(slot).socket_mode.is_half_open();
            match result {
                SocketEvent::Received(bytes) => {
                    engine.on_event(now, slot, Completion::Received(bytes));
                }
                SocketEvent::Connected => engine.on_event(now, slot, Completion::Connected),
                SocketEvent::Failed(during, errno) => {
                    engine.on_event(now, slot, Completion::Failed { during, errno });
                }
                SocketEvent::Closed => {}
            }
            if is_half_open || result == SocketEvent::Closed {
                engine.on_event(now, slot, Completion::Closed);
            }
        }
        probes.last_iteration = now;
        while let Some(command) = probes.commands.pop_front() {
            let id = world.catalog.check_id(command.check_index());
            probes.apply_command(&world.catalog.engine_specs, id, command, now);
        }
        probes.engine.advance(now);
        probes.engine.take_actions(&mut actions);
        world.cpu.charge_us(f64::from(events) * costs.event_us);
    }
    for action in actions.drain(..) {
        execute_socket_action(world, host, action, costs.start_us);
    }
    let probes = running_probe_thread(&mut world.hosts[host]);
    probes.actions = actions;
    probes.update_health(now);
    probes.phase = ProbeStage::Busy { started: now };
    forward_reports(world, host);
}

fn execute_socket_action(world: &mut World, host: usize, action: SocketAction, start_us: f64) {
    let (slot, outcome) = match action {
        SocketAction::Open(slot) => (slot, None),
        SocketAction::Cancel(slot) => {
            let result = SocketEvent::Failed(During::Connect, ECANCELED);
            (slot, Some((1, result)))
        }
        SocketAction::Exchange(slot)
            if world.options.uses_http() || world.script.addresses.is_some() =>
        {
            (slot, Some(simulate_http_response(world, host, slot)))
        }
        // A half-open probe closes its own socket and exchanges no data.
        SocketAction::Close { slot, .. }
        | SocketAction::Exchange(slot)
        | SocketAction::Receive(slot)
        | SocketAction::Watch(slot) => (slot, Some((1, SocketEvent::Closed))),
    };
    let ends = outcome.or_else(|| {
        world.cpu.charge_us(start_us);
        simulate_connect(world, host, slot)
    });
    let operation = running_probe_thread(&mut world.hosts[host]).begin_operation(slot);
    if let Some((after_us, result)) = ends {
        let at_us = world.departure_time_us(host) + after_us;
        let input = ProcessEvent::Socket {
            slot,
            operation,
            result,
        };
        world.schedule_process_event(host, at_us, input);
    }
}

/// Simulates the connection attempt of `slot`. Returns its duration and its result, or `None` if it
/// hangs.
fn simulate_connect(world: &mut World, host: usize, slot: Slot) -> Option<(u64, SocketEvent)> {
    let probes = running_probe_thread(&mut world.hosts[host]);
    let target = probes.engine.target(slot).addr;
    if let Some(log) = &mut world.script.connection_log {
        log.push((host, target));
    }
    if let Some(addresses) = &world.script.addresses {
        let route = (host, addresses.indices[&target]);
        if addresses.reach(host, route.1, world.now_us) == Reach::NoRoute {
            return Some((1, SocketEvent::Failed(During::Route, ENETUNREACH)));
        }
        world.script.connections[route.1] += 1;
        let (took_us, is_accepted) = addresses.connect(route, world.now_us, &mut world.rng)?;
        let refused = SocketEvent::Failed(During::Connect, ECONNREFUSED);
        return Some((
            took_us,
            if is_accepted {
                SocketEvent::Connected
            } else {
                refused
            },
        ));
    }
    let check = check_index_at(target, &world.options);
    let is_requested = match probes.pending_opinions.get_mut(&check) {
        Some(left) => {
            *left -= 1;
            if *left == 0 {
                probes.pending_opinions.remove(&check);
            }
            true
        }
        None => false,
    };
    let (outcome, took_us) = probing::simulate_probe(world, host, check);
    if world.script.is_recording && !is_requested {
        let is_measured = !matches!(outcome, SimOutcome::NotMeasured(_));
        let (now, id) = (
            Time::from_micros(world.now_us),
            world.catalog.check_id(check),
        );
        world.script.probes.push((now, id, is_measured));
    }
    let during = During::Connect;
    let result = match outcome {
        SimOutcome::NotMeasured(Unmeasured::OutOfFiles) => {
            return Some((took_us, SocketEvent::Failed(During::Open, EMFILE)));
        }
        SimOutcome::NotMeasured(Unmeasured::NetUnreachable) => {
            return Some((took_us, SocketEvent::Failed(During::Route, ENETUNREACH)));
        }
        SimOutcome::NotMeasured(_) => {
            return Some((took_us, SocketEvent::Failed(during, EADDRNOTAVAIL)));
        }
        SimOutcome::Pass => Some(SocketEvent::Connected),
        SimOutcome::Fail(Reason::ConnectRefused) => Some(SocketEvent::Failed(during, ECONNREFUSED)),
        SimOutcome::Fail(_) => None,
    };
    if is_requested {
        world.load.asked += 1;
    } else {
        probing::record_probe(world, host, check);
    }
    result.map(|result| (took_us, result))
}

/// Returns the duration of an HTTP request, and the origin's response.
fn simulate_http_response(world: &mut World, host: usize, slot: Slot) -> (u64, SocketEvent) {
    let probes = running_probe_thread(&mut world.hosts[host]);
    let target = probes.engine.target(slot).addr;
    let (took_us, is_healthy) = match &world.script.addresses {
        Some(addresses) => addresses.request(
            (host, addresses.indices[&target]),
            world.now_us,
            &mut world.rng,
        ),
        None => {
            let check = check_index_at(target, &world.options);
            (RESPONSE_US, world.origins.health(check).is_healthy())
        }
    };
    let response: &[u8] = if is_healthy {
        b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
    } else {
        b"HTTP/1.1 503 Service Unavailable\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
    };
    (took_us, SocketEvent::Received(response))
}

fn forward_reports(world: &mut World, host: usize) {
    // Handling a report may end the process, so look the thread up again each time.
    while let Some(probes) = &mut world.hosts[host].probes
        && let Some(report) = probes.engine.poll_report()
    {
        if let Some(gossip) = &mut world.hosts[host].gossip {
            gossip.reports.push_back(report);
            world.wake_thread(gossip_task(host));
        } else {
            inputs::deliver_probe_report(world, host, report);
        }
    }
}

fn running_probe_thread(host: &mut SimHost) -> &mut ProbeThread {
    host.probes
        .as_mut()
        .expect("a process does not end during an iteration")
}
