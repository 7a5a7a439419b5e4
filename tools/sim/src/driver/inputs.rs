//! Delivers inputs to the agents, and executes the resulting outputs.

use std::time::Duration;

use rkyv::util::AlignedVec;
use watchfire_core::io::{Action, BulkEvent, ConnId, Event as NodeEvent, Input};
use watchfire_core::prefetch::prefetch;
use watchfire_host::Output;
use watchfire_probe_core::engine;
use watchfire_wire::{Reason, Time, Verdict};

use crate::agent::Agent;
use crate::cpu::threads::Charged;
use crate::driver::{bulk, forgery, outputs};
use crate::endpoint::Endpoint;
use crate::limits;
use crate::oracle::writes;
use crate::world::World;
use crate::world::event::{ProcessEvent, WorldEvent};

/// Passes `input` to the agent on `host`, and executes the resulting outputs.
pub(crate) fn deliver_input(world: &mut World, host: usize, input: Input<'_>) {
    with_agent(world, host, |agent, now| agent.host.handle(now, input));
}

/// Calls `call` with the agent on `host` and its local time, and executes the resulting outputs.
/// Does nothing if no agent is running.
pub(crate) fn with_agent(world: &mut World, host: usize, call: impl FnOnce(&mut Agent, Time)) {
    let it = &mut world.hosts[host];
    let Some(agent) = &mut it.agent else { return };
    let now = it.clock.monotonic_time(world.now_us);
    let mut outputs = std::mem::take(&mut world.outputs);
    run_agent(agent, now, call, &mut outputs);
    world
        .trace
        .record_input((world.now_us, host), now, &outputs, &it.table_storage);
    if outputs.len() > limits::OUTPUTS_PER_INPUT {
        world.record_violation(Some(host), "bounds", || {
            format!(
                "more than {} outputs of one input",
                limits::OUTPUTS_PER_INPUT
            )
        });
    }
    let has_cpu = world.simulates_cpu();
    if has_cpu {
        charge_input_cost(world, host);
    }
    prefetch(&outputs, |output| match output {
        Output::Published { check, .. } => {
            world.hosts[host].table.verdicts[world.catalog.check_index(*check) as usize]
        }
        _ => None,
    });
    for output in outputs.drain(..) {
        if has_cpu {
            charge_output_cost(world, &output);
        }
        outputs::handle_output(world, host, output);
    }
    world.outputs = outputs;
    update_name_demand(world, host);
    schedule_tick(world, host);
}

/// Calls `call` with `agent`, and collects its `outputs`. The `instructions` subcommand counts what
/// runs inside this function, and refers to it by name.
#[inline(never)]
fn run_agent(
    agent: &mut Agent,
    now: Time,
    call: impl FnOnce(&mut Agent, Time),
    outputs: &mut Vec<Output>,
) {
    call(agent, now);
    outputs.extend(
        std::iter::from_fn(|| agent.host.poll_output()).take(limits::OUTPUTS_PER_INPUT + 1),
    );
}

/// Notifies the DNS resolver on `host` of changes in which names the agent needs resolved.
fn update_name_demand(world: &mut World, host: usize) {
    let it = &mut world.hosts[host];
    let now = it.clock.monotonic_time(world.now_us);
    let (Some(resolver), Some(agent)) = (&mut it.resolver, &mut it.agent) else {
        return;
    };
    let changes = agent.host.poll_name_demand(now);
    if changes.is_empty() {
        return;
    }
    for (name, demand) in resolver
        .addresses_by_check
        .set_demand(&changes, &resolver.origins)
    {
        resolver.names.set_demand(now, &name, demand);
    }
    // The control thread acts after the gossip thread's turn.
    world.schedule_process_event(host, world.now_us + 1, ProcessEvent::Names);
}

/// Schedules a tick for the agent's next timeout, unless an earlier tick is pending.
pub(crate) fn schedule_tick(world: &mut World, host: usize) {
    let it = &mut world.hosts[host];
    // A simulated gossip thread schedules its own wake-up before it sleeps.
    let Some(agent) = it.agent.as_ref().filter(|_| it.gossip.is_none()) else {
        return;
    };
    let due_us = it
        .clock
        .virtual_time_us(agent.host.next_timeout())
        .max(world.now_us);
    if due_us < it.tick_due_us {
        it.tick_due_us = due_us;
        world.queue.push(due_us, WorldEvent::Tick { host });
    }
}

/// Delivers a datagram to the agent on `host`, if one is running.
pub(crate) fn deliver_datagram(
    world: &mut World,
    host: usize,
    from: Endpoint,
    bytes: &[u8],
    age: Duration,
) {
    if world.hosts[host].agent.is_none() || forgery::intercept_request(world, host, from, bytes) {
        return;
    }
    world.trace.update_fingerprint(
        2,
        world.now_us ^ (host as u64) << 48 ^ (bytes.len() as u64) << 32,
    );
    if let Endpoint::Outsider(outsider) = from {
        world.oracles.gate.record_received(outsider, bytes.len());
    }
    let mut buffer = copy_to_aligned_buffer(world, bytes);
    deliver_input(
        world,
        host,
        Input::Datagram {
            from: from.addr(),
            bytes: &mut buffer,
            age,
        },
    );
    world.buffer = buffer;
}

/// Delivers a bulk frame to the agent on `host`, or a close event if `frame` is `None`.
pub(crate) fn deliver_stream_event(
    world: &mut World,
    host: usize,
    conn: ConnId,
    frame: Option<Vec<u8>>,
) {
    match frame {
        // The honest agent behind the liar would discover the forged log and start a new epoch.
        Some(_) if world.is_liar(host) => bulk::close_stream(world, host, conn),
        Some(bytes) => {
            let mut buffer = copy_to_aligned_buffer(world, &bytes);
            let event = BulkEvent::Frame(&mut buffer);
            deliver_input(world, host, Input::Bulk { conn, event });
            world.buffer = buffer;
        }
        None => {
            world.streams.by_end.remove(&(host, conn));
            deliver_input(
                world,
                host,
                Input::Bulk {
                    conn,
                    event: BulkEvent::Closed,
                },
            );
        }
    }
}

/// Copies `bytes` into the world's aligned buffer, from which messages can be read in place. The
/// caller puts the buffer back into `world`.
fn copy_to_aligned_buffer(world: &mut World, bytes: &[u8]) -> AlignedVec<16> {
    let mut buffer = std::mem::take(&mut world.buffer);
    buffer.clear();
    buffer.extend_from_slice(bytes);
    buffer
}

/// Delivers a report from the probe thread to the agent on `host`.
pub(crate) fn deliver_probe_report(world: &mut World, host: usize, report: engine::Report) {
    let check = world.catalog.check_index(report.check);
    crate::oracle::reports::record_result(world, host, &report);
    let kind = report.kind;
    if !matches!(
        kind,
        engine::ReportKind::Opinion { .. } | engine::ReportKind::Signal(_)
    ) {
        writes::record_outcome(world, host, check);
    }
    if let engine::ReportKind::Measured { reason, .. } = kind {
        let failed = &mut world.hosts[host].failed;
        if reason == Reason::Passed {
            failed.remove(&check);
        } else {
            failed.insert(check);
        }
    }
    if matches!(
        kind,
        engine::ReportKind::Measured {
            verdict: Verdict::Unknown,
            ..
        }
    ) {
        world.load.undecided_us[check as usize] = world.now_us;
    }
    world
        .trace
        .update_fingerprint(4, world.now_us ^ (host as u64) << 48 ^ u64::from(check));
    world.write_trace(host, || format!("reports of check {check}: {report:?}"));
    with_agent(world, host, |agent, now| {
        agent.host.handle_probe_report(now, report);
    });
}

/// Charges simulated CPU time for the input that `host` has just handled. This includes replication
/// work, which is inferred from the increase of the node's counters.
fn charge_input_cost(world: &mut World, host: usize) {
    let costs = world.cpu.gossip_costs();
    let it = &mut world.hosts[host];
    let (Some(gossip), Some(agent)) = (&mut it.gossip, &it.agent) else {
        return;
    };
    let counted = agent.node().replica_counters();
    let now = Charged {
        answers: counted.answers,
        slots: counted.slots_taken,
    };
    let charged = std::mem::replace(&mut gossip.charged, now);
    let us = costs.handle_us
        + (now.answers - charged.answers) as f64 * costs.pull_answered_us
        + (now.slots - charged.slots) as f64 * costs.slot_taken_us;
    world.cpu.charge_us(us);
}

/// Charges the CPU cost of producing and executing `output`.
fn charge_output_cost(world: &mut World, output: &Output) {
    let costs = world.cpu.gossip_costs();
    let crypt = |bytes: &[u8]| bytes.len() as f64 * costs.crypt_ns_per_byte / 1e3;
    let us = match output {
        Output::Action(Action::Datagram { .. }) => costs.send_us + costs.seal_us,
        Output::Action(Action::BulkConnect { hello, .. }) => costs.stream_open_us + crypt(hello),
        Output::Action(Action::BulkSend { bytes, .. }) => costs.stream_frame_us + crypt(bytes),
        Output::Action(Action::BulkClose { .. }) => costs.stream_frame_us / 2.0,
        Output::Published { .. } => costs.table_write_us,
        Output::Event(event) => match event {
            NodeEvent::Joined(..)
            | NodeEvent::Suspected(_)
            | NodeEvent::Refuted(_)
            | NodeEvent::Died(_)
            | NodeEvent::Left(_) => {
                let checks = world.options.checks as f64;
                costs.member_us + checks * costs.rank_ns_per_check / 1e3 + costs.log_us
            }
            _ => costs.log_us,
        },
        _ => 0.5,
    };
    world.cpu.charge_us(us);
}
