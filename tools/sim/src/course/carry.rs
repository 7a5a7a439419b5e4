//! Carrying out what nodes want: datagrams, streams, probes, tables, disks.

use watchfire_core::io::Published;
use watchfire_host::{Effect, ProbeEffect};
use watchfire_probe_core::engine::Inherited;
use watchfire_wire::limits::DATAGRAM_BYTES;
use watchfire_wire::{CheckId, First, Verdict};

use crate::course::{bulk, lying, probing, process};
use crate::cpu::ProbeCommand;
use crate::faults::Fault;
use crate::oracle::{events, reports, truth, writes};
use crate::world::World;
use crate::world::event::WorldEvent;
use crate::world::addresses::Endpoint;

/// Bytes of IP and UDP headers per datagram.
const UDP_HEADER_BYTES: u64 = 28;

/// Carries out one thing that a node wants.
pub(crate) fn out(world: &mut World, host: usize, effect: Effect) {
    match effect {
        Effect::Datagram { to, bytes } => send(world, host, to, bytes),
        Effect::BulkConnect { conn, to, hello } => {
            if let Some(peer) = Endpoint::from_addr(to, world.hosts.len()) {
                bulk::connect(world, host, conn, peer, hello);
            }
        }
        Effect::BulkSend { conn, bytes } => bulk::send(world, host, conn, bytes),
        Effect::BulkClose { conn } => bulk::close(world, host, conn),
        Effect::Probe(what) => probing(world, host, what),
        Effect::Published { check, what } => publish(world, host, check, what),
        // Nobody asks there, and its origins have one check each.
        Effect::Queried { .. } | Effect::Turned(_) => {}
        Effect::PersistEpoch(epoch) => world.hosts[host].disk_epoch = epoch,
        Effect::KeepOverrides(kept) => world.hosts[host].disk_overrides = kept,
        Effect::Left => {
            world.fired.record(Fault::Leave);
            process::kill(world, host);
        }
        Effect::Conflict { addr, actor } => {
            world.record_violation(Some(host), "names", || {
                format!("gave up its name to {actor:?} at {addr}, and nobody else bears it")
            });
            process::kill(world, host);
        }
        Effect::Event(event) => events::on_node_event(world, host, &event),
        Effect::Trouble(trouble) => {
            world.record_violation(Some(host), "tables", || {
                format!("a table on the heap is in trouble: {trouble:?}")
            });
        }
    }
}

fn probing(world: &mut World, host: usize, what: ProbeEffect) {
    match what {
        ProbeEffect::Start {
            check,
            spec,
            generation,
            inherited,
            first,
            ..
        } => {
            probing::note_address(world, host, world.catalog.check_index(check), &spec);
            start_probing(world, host, check, generation, inherited, first);
        }
        ProbeEffect::Retarget { check, spec, .. } => {
            probing::note_address(world, host, world.catalog.check_index(check), &spec);
        }
        ProbeEffect::Stop(check) => {
            let check = world.catalog.check_index(check);
            world.write_trace(host, || format!("stops probing check {check}"));
            world.oracles.reasons_to_write += 1;
            world.hosts[host].probed.remove(&check);
            world.hosts[host].failed.remove(&check);
            probing::command(world, host, ProbeCommand::Stop(check));
        }
        ProbeEffect::Attend(check) => {
            let check = world.catalog.check_index(check);
            probing::command(world, host, ProbeCommand::Attend(check));
        }
        ProbeEffect::Expedite(check) => {
            let check = world.catalog.check_index(check);
            reports::check_early_probe(world, host, check);
            probing::command(world, host, ProbeCommand::Expedite(check));
        }
        ProbeEffect::Hurry(hurry) => {
            if let Some(probes) = &mut world.hosts[host].probes {
                probes.set_hurry(hurry);
            }
        }
        ProbeEffect::Ask {
            check, spec, ask, ..
        } => {
            let check = world.catalog.check_index(check);
            // A host has one address per check here, and its regular probes keep theirs.
            if !world.hosts[host].probed.contains(&check) {
                probing::note_address(world, host, check, &spec);
            }
            probing::command(world, host, ProbeCommand::Ask { check, ask });
        }
    }
}

fn start_probing(
    world: &mut World,
    host: usize,
    id: CheckId,
    generation: u32,
    inherit: Option<Inherited>,
    first: First,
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
    let command = ProbeCommand::Start {
        check,
        generation,
        inherit,
        first,
    };
    probing::command(world, host, command);
}

fn send(world: &mut World, host: usize, to: std::net::SocketAddr, bytes: Vec<u8>) {
    if lying::is_silenced(world, host, &bytes) {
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
        Some(Endpoint::Host(target)) => {
            reports::check_sent_datagram(world, host, target, &bytes);
            let sent_us = world.departure_time_us(host);
            let arrivals = world.net.transmit_datagram(host, target, bytes, &mut world.fired);
            for arrival in arrivals.into_iter().flatten() {
                let from = Endpoint::Host(host);
                let event = WorldEvent::Datagram {
                    host: target,
                    from,
                    bytes: arrival.bytes,
                };
                world.queue.push(sent_us + arrival.after_us, event);
            }
        }
        Some(Endpoint::Outsider(outsider)) => {
            if let Some(words) = world.oracles.gate.record_sent(outsider, bytes.len()) {
                world.record_violation(Some(host), "gate", || words);
            }
        }
        None => world.record_violation(Some(host), "gate", || {
            format!("sent a datagram to {to}, which nobody told it of")
        }),
    }
}

fn publish(world: &mut World, host: usize, id: CheckId, what: Option<Published>) {
    let check = world.catalog.check_index(id);
    world.write_trace(host, || format!("publishes check {check}: {what:?}"));
    let now_us = world.now_us;
    let old = std::mem::replace(&mut world.hosts[host].table.verdicts[check as usize], what);
    truth::check_verdict_survives_dns_changes(world, host, check, old, what);
    let Some(new) = what else { return };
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
