//! Handles the transitions between the phases of a run.

use crate::action::Phase;
use crate::driver::command;
use crate::faults::Fault;
use crate::measure::CrashWatch;
use crate::oracle;
use crate::oracle::writes;
use crate::world::World;
use crate::world::net::Impairment;

/// Ends the current phase and starts `phase`.
pub(crate) fn enter_phase(world: &mut World, phase: Phase) {
    leave_phase(world);
    world.phase = phase;
    match phase {
        Phase::Settle => world.net.impairment = configured_impairment(world),
        Phase::Recovery => {
            world.net.heal_partition();
            world.healed_us = world.now_us;
            // End the faults that remain from the fault phase.
            end_blindness(world);
            for host in 0..world.hosts.len() {
                world.hosts[host].unmeasurable = false;
                command::start_agent(world, host);
            }
            world.net.set_recording(false);
            world.oracles.steady_since_us = world.now_us;
            world.oracles.coverage.reset_all_deadlines(world.now_us);
        }
        Phase::Quiet => {
            reset_traffic(world);
            world.oracles.written_before =
                world.agents().map(|agent| agent.last_written_seq()).sum();
        }
        Phase::Mass => reset_traffic(world),
        Phase::Rest => {
            world.net.impairment = Impairment::default();
            world.oracles.steady_since_us = world.now_us;
        }
        Phase::End => oracle::run_final_checks(world),
        Phase::Faults | Phase::Single | Phase::Crash | Phase::Restart => {}
    }
}

fn leave_phase(world: &mut World) {
    let bytes: u64 = world.hosts.iter().map(|host| host.bytes_sent).sum();
    let packets: u64 = world.hosts.iter().map(|host| host.packets_sent).sum();
    let nodes = world.hosts.len() as u64;
    match world.phase {
        Phase::Quiet => {
            writes::check_idle_writes(world);
            world.measures.quiet_bytes += bytes;
            world.measures.quiet_packets += packets;
            world.measures.quiet_node_s += nodes * world.options.quiet_s;
        }
        Phase::Mass => {
            world.measures.mass_bytes += bytes;
            let lasted_us = 20 * world.options.interval_us;
            world.measures.mass_node_s += nodes * lasted_us / 1_000_000;
        }
        Phase::Crash => {
            // The coverage oracle reports checks that no member has taken over.
            let undetected = |watch: &CrashWatch| {
                (0..watch.undetected.len())
                    .filter(|&host| watch.undetected[host])
                    .collect()
            };
            let undetected: Vec<usize> = world
                .oracles
                .crash
                .as_ref()
                .map(undetected)
                .unwrap_or_default();
            if !undetected.is_empty() {
                world.record_violation(undetected.first().copied(), "detection", || {
                    format!("nodes {undetected:?} have not learnt of a crash 14 s ago")
                });
            }
            world.oracles.crash = None;
        }
        _ => {}
    }
}

fn reset_traffic(world: &mut World) {
    for host in &mut world.hosts {
        host.bytes_sent = 0;
        host.packets_sent = 0;
    }
}

fn configured_impairment(world: &World) -> Impairment {
    let share = |fault, share| {
        if world.options.faults.contains(fault) {
            share
        } else {
            0.0
        }
    };
    Impairment {
        loss: share(Fault::Loss, world.options.loss),
        duplication: share(Fault::Duplication, 0.02),
        reordering: share(Fault::Reordering, 0.05),
        late: share(Fault::Delay, 0.02),
        truncation: share(Fault::Truncation, 0.005),
        bit_flips: share(Fault::BitFlips, 0.005),
        ..Impairment::default()
    }
}

/// Starts measuring the detection of the crash of `victim` and the takeover of its checks. Does
/// nothing outside the crash phase.
pub(crate) fn start_crash_measurement(world: &mut World, victim: usize) {
    if world.phase != Phase::Crash {
        return;
    }
    let mut orphans = std::collections::BTreeMap::new();
    for &check in &world.hosts[victim].probed {
        let shared = world
            .running_hosts()
            .any(|other| other != victim && world.hosts[other].probed.contains(&check));
        let last = world.oracles.coverage.last_probe_us(check, 0);
        if let Some(last_us) = last.filter(|_| !shared) {
            orphans.insert(check, last_us);
        }
    }
    let mut undetected = vec![false; world.hosts.len()];
    for host in world.running_hosts().filter(|&host| host != victim) {
        undetected[host] = true;
    }
    let at_us = world.now_us;
    world.oracles.crash = Some(CrashWatch {
        at_us,
        victim,
        undetected,
        first_detected: false,
        orphans,
    });
}

/// Restores every host's route to the origins.
pub(crate) fn end_blindness(world: &mut World) {
    for it in &mut world.hosts {
        if std::mem::take(&mut it.blind) {
            it.unblinded_us = world.now_us;
        }
    }
}
