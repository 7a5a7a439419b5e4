//! Executes the outputs that agents emit: datagrams, bulk streams, probe commands, table updates
//! and persisted state.

use watchfire_core::io::{Action, Published};
use watchfire_host::{Output, ProbeCommand};
use watchfire_probe_core::engine::Inherited;
use watchfire_wire::limits::DATAGRAM_BYTES;
use watchfire_wire::{CheckId, FirstProbe, ProbePurpose, Verdict};

use crate::cpu::ThreadCommand;
use crate::driver::{bulk, forgery, probing, process};
use crate::endpoint::Endpoint;
use crate::faults::Fault;
use crate::oracle::{events, local, reports, truth, writes};
use crate::world::event::WorldEvent;
use crate::world::{World, script};

/// The size of the IP and UDP headers of a datagram.
const UDP_HEADER_BYTES: u64 = 28;

/// Executes one output of the agent on `host`.
pub(crate) fn handle_output(world: &mut World, host: usize, mut output: Output) {
    if world.script.is_recording && !script::intercept_output(world, host, &mut output) {
        return;
    }
    match output {
        Output::Action(action) => perform_action(world, host, action),
        Output::Probe(command) => execute_probe_command(world, host, command),
        Output::Published {
            check,
            verdict: published,
        } => record_published_verdict(world, host, check, published),
        // Each simulated origin has a single check.
        Output::Transition(_) => {}
        Output::Local(change) => local::on_change(world, host, change),
        Output::Event(event) => events::on_node_event(world, host, &event),
        Output::TableProblem(problem) => {
            world.record_violation(Some(host), "tables", || {
                format!("a table on the heap is in trouble: {problem:?}")
            });
        }
    }
}

fn perform_action(world: &mut World, host: usize, action: Action) {
    match action {
        Action::Datagram { to, bytes } => send_datagram(world, host, to, bytes),
        Action::BulkConnect { conn, to, hello } => {
            if let Some(peer) = Endpoint::from_addr(to, world.hosts.len()) {
                bulk::open_stream(world, host, conn, peer, hello);
            }
        }
        Action::BulkSend { conn, bytes } => bulk::send_frame(world, host, conn, bytes),
        Action::BulkClose { conn } => bulk::close_stream(world, host, conn),
        // The simulator sends no queries.
        Action::Queried { .. } => {}
        Action::PersistEpoch(epoch) => world.hosts[host].disk_epoch = epoch,
        Action::PersistOverrides(overrides) => world.hosts[host].disk_overrides = overrides,
        Action::Left => {
            world.fired.record(Fault::Leave);
            process::kill_agent(world, host);
        }
        Action::Conflict { addr, actor } => {
            world.record_violation(Some(host), "names", || {
                format!("gave up its name to {actor:?} at {addr}, and nobody else bears it")
            });
            process::kill_agent(world, host);
        }
    }
}

fn execute_probe_command(world: &mut World, host: usize, command: ProbeCommand) {
    match command {
        ProbeCommand::Start {
            check,
            spec,
            generation,
            inherited,
            first,
            ..
        } => {
            probing::record_probe_address(world, host, world.catalog.check_index(check), &spec);
            start_probing(world, host, check, generation, inherited, first);
        }
        ProbeCommand::Retarget { check, spec, .. } => {
            probing::record_probe_address(world, host, world.catalog.check_index(check), &spec);
        }
        ProbeCommand::Stop(check) => {
            let check = world.catalog.check_index(check);
            world.write_trace(host, || format!("stops probing check {check}"));
            world.oracles.reasons_to_write += 1;
            world.hosts[host].probed.remove(&check);
            world.hosts[host].failed.remove(&check);
            probing::send_probe_command(world, host, ThreadCommand::Stop(check));
        }
        ProbeCommand::ReportNextOutcome(check) => {
            let check = world.catalog.check_index(check);
            probing::send_probe_command(world, host, ThreadCommand::ReportNextOutcome(check));
        }
        ProbeCommand::Expedite(check) => {
            let check = world.catalog.check_index(check);
            reports::check_early_probe(world, host, check);
            probing::send_probe_command(world, host, ThreadCommand::Expedite(check));
        }
        ProbeCommand::ProbeOnce {
            check, spec, tag, ..
        } => {
            let check = world.catalog.check_index(check);
            local::check_probe(world, host, check);
            if matches!(tag.purpose, ProbePurpose::PathTest { .. }) {
                reports::check_path_probe(world, host, check);
            }
            // The simulator stores one address per host and check, so a second opinion must not
            // replace the address of the regular probes.
            if !world.hosts[host].probed.contains(&check) {
                probing::record_probe_address(world, host, check, &spec);
            }
            probing::send_probe_command(world, host, ThreadCommand::ProbeOnce { check, tag });
        }
    }
}

fn start_probing(
    world: &mut World,
    host: usize,
    id: CheckId,
    generation: u32,
    inherit: Option<Inherited>,
    first: FirstProbe,
) {
    let check = world.catalog.check_index(id);
    world.oracles.reasons_to_write += 1;
    world.write_trace(host, || {
        format!("starts probing check {check}, inherits {inherit:?}")
    });
    if !world.hosts[host].probed.insert(check) {
        world.record_violation(Some(host), "contract", || {
            format!("starts check {check}, which it probes already")
        });
    }
    let command = ThreadCommand::Start {
        check,
        generation,
        inherit,
        first,
    };
    probing::send_probe_command(world, host, command);
}

fn send_datagram(world: &mut World, host: usize, to: std::net::SocketAddr, bytes: Vec<u8>) {
    if forgery::is_suppressed_by_forger(world, host, &bytes) {
        return;
    }
    if bytes.len() > DATAGRAM_BYTES {
        world.record_violation(Some(host), "bounds", || {
            format!("sent a datagram of {} bytes", bytes.len())
        });
    }
    let sender = &mut world.hosts[host];
    sender.packets_sent += 1;
    sender.bytes_sent += bytes.len() as u64 + UDP_HEADER_BYTES;
    if world.simulates_cpu() {
        world
            .load
            .record_datagram(world.now_us, host, &bytes, UDP_HEADER_BYTES);
    }
    if world.net.impairment.loses_pulls && world.load.message_kind(&bytes) == "pull" {
        return;
    }
    match Endpoint::from_addr(to, world.hosts.len()) {
        Some(Endpoint::Host(target) | Endpoint::Translated(target)) => {
            reports::check_sent_datagram(world, host, &bytes);
            let sent_us = world.departure_time_us(host);
            let arrivals = world
                .net
                .transmit_datagram(host, target, bytes, &mut world.fired);
            for arrival in arrivals.into_iter().flatten() {
                let from = world.net.source_of(host);
                let event = WorldEvent::Datagram {
                    host: target,
                    from,
                    bytes: arrival.bytes,
                };
                world.queue.push(sent_us + arrival.after_us, event);
            }
        }
        Some(Endpoint::Outsider(outsider)) => {
            if let Some(message) = world.oracles.gate.record_sent(outsider, bytes.len()) {
                world.record_violation(Some(host), "gate", || message);
            }
        }
        None => world.record_violation(Some(host), "gate", || {
            format!("sent a datagram to {to}, which nobody told it of")
        }),
    }
}

fn record_published_verdict(
    world: &mut World,
    host: usize,
    id: CheckId,
    published: Option<Published>,
) {
    let check = world.catalog.check_index(id);
    world.write_trace(host, || format!("publishes check {check}: {published:?}"));
    let now_us = world.now_us;
    let old = std::mem::replace(
        &mut world.hosts[host].table.verdicts[check as usize],
        published,
    );
    truth::check_verdict_survives_dns_changes(world, host, check, old, published);
    // The table keeps its verdict while a new prober is still undecided.
    let is_unknown = |shown: Published| shown.verdict == Verdict::Unknown && !shown.is_undecided();
    if old.is_some_and(|old| old.verdict != Verdict::Unknown) && published.is_none_or(is_unknown) {
        world.load.lost.insert(check);
    }
    let Some(new) = published else { return };
    if world.host_index(new.owner) == Some(host) {
        writes::check_write_has_outcome(world, host, check);
    }
    if let Some(watch) = world.oracles.spreading.get_mut(&check)
        && watch.verdict == new.verdict
        && watch.mark_seen(host)
    {
        let took_ms = (now_us - watch.at_us) as f64 / 1e3;
        let mass = watch.mass;
        let sample = if mass {
            &mut world.measures.mass_spread_ms
        } else {
            &mut world.measures.spread_ms
        };
        sample.push(took_ms);
        world.oracles.spreading.remove(&check);
    }
    if old.is_none_or(|old| old.verdict != new.verdict) {
        world.oracles.changed_us[check as usize] = now_us;
        if new.verdict == Verdict::Down {
            reports::record_down_verdict(world, host, check);
        }
    }
}
