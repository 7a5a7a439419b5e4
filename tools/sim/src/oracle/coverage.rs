//! Coverage and budget, as the origins see them: every check is probed in time
//! in every component that can probe it, and by one node at a time.

use crate::action::Phase;
use crate::cpu::Cores;
use crate::faults::Fault;
use crate::limits;
use crate::options::Options;
use crate::world::World;
use crate::world::dns::{HostResolver, origin_host_name};

/// Invariants 1 and 2, over all checks.
pub(crate) fn judge_coverage(world: &mut World) {
    let components = if world.net.is_fully_connected() { 1 } else { 2 };
    let limits_us = [0, 1].map(|component| unprobed_limit_us(world, component));
    for check in 0..world.options.checks as u32 {
        for (component, &limit_us) in limits_us.iter().enumerate().take(components) {
            let unprobed_us = world
                .oracles
                .coverage
                .unprobed_us(check, component, world.now_us);
            if unprobed_us <= limit_us {
                continue;
            }
            if able(world, check, component).next().is_none() {
                world.oracles.coverage.excuse(check, world.now_us);
                continue;
            }
            let able: Vec<usize> = able(world, check, component).collect();
            let probing: Vec<usize> = world.hosts_probing(check).collect();
            world.oracles.coverage.excuse(check, world.now_us);
            world.record_violation(None, "coverage", || {
                format!(
                    "check {check} has not been probed in component {component} for {} ms; nodes {able:?} could, {probing:?} think that they do",
                    unprobed_us / 1_000,
                )
            });
        }
    }
}

/// How long a check may go unprobed in a component. To hold all others for
/// dead takes the longer the fewer remain to ask.
fn unprobed_limit_us(world: &World, component: usize) -> u64 {
    let here = world
        .running_hosts()
        .filter(|&host| world.net.component_index(host) == component)
        .count();
    let others_each = (world.hosts.len() / here.max(1)) as u64;
    let takeover_us = if is_forming_in_turns(world) {
        limits::TAKEOVER_BOUND_MULTI_FAULT_US
    } else {
        takeover_bound_us(&world.options)
    };
    // An early probe replaces the scheduled one if that is due within an eighth of the interval.
    let replaced_us = (world.options.reports).map_or(0, |_| world.options.interval_us / 8);
    let gap_us = world.options.probe_period_us() + replaced_us;
    gap_us + takeover_us.max(others_each * limits::MINORITY_US_PER_OTHER)
}

/// Processes still start that wait for each other's processors, or the last has not had the time
/// for its first probes. Each start is an event that moves checks, and they overlap.
fn is_forming_in_turns(world: &World) -> bool {
    let is_shared = world.options.cpu.is_some_and(|cpu| cpu.cores != Cores::Own);
    let first_probes_us = world.options.probe_period_us() + limits::TAKEOVER_BOUND_US;
    let formed_us = world.load.calm.formed_us;
    is_shared && formed_us.is_none_or(|at_us| world.now_us < at_us + first_probes_us)
}

/// Exactly one prober per check, long after the last fault. Only a handover
/// overlaps: whoever gave a check up may take it again much later.
pub(crate) fn judge_single_prober(world: &mut World) {
    let mut probers = vec![0_u16; world.options.checks];
    for check in world
        .running_hosts()
        .flat_map(|host| world.hosts[host].probed.iter().copied())
    {
        probers[check as usize] += 1;
    }
    for check in 0..world.options.checks as u32 {
        if probers[check as usize] <= 1 {
            world.oracles.overlaps.remove(&check);
            continue;
        }
        let now_us = world.now_us;
        let since_us = *world.oracles.overlaps.entry(check).or_insert(now_us);
        if now_us - since_us > limits::HANDOVER_INTERVALS * world.options.probe_period_us() {
            let probing: Vec<usize> = world.hosts_probing(check).collect();
            world.record_violation(Some(probing[0]), "budget", || {
                format!("check {check} is probed by nodes {probing:?} long after calm")
            });
            return;
        }
    }
}

/// Second probes in the quiet minute.
pub(crate) fn judge_budget(world: &mut World) {
    let ratio = world.measures.duplicate_ratio();
    if ratio > limits::QUIET_DUPLICATES && world.phase == Phase::End {
        let (seconds, probes) = (world.measures.quiet_duplicates, world.measures.quiet_probes);
        world.record_violation(None, "budget", || {
            format!("{seconds} of {probes} probes in the quiet minute were second ones")
        });
    }
}

/// Running nodes of a component that have had the time to join and can
/// measure a check.
fn able(world: &World, check: u32, component: usize) -> impl Iterator<Item = usize> + '_ {
    let limit_us = world.options.probe_period_us() + takeover_bound_us(&world.options);
    let long_ago = move |at_us: u64| at_us + limits::JOIN_BOUND_US + limit_us < world.now_us;
    let resolves = (world.dns.as_ref()).is_none_or(|dns| !dns.is_dead && long_ago(dns.changed_us));
    world.running_hosts().filter(move |&host| {
        let it = &world.hosts[host];
        let has_address = |it: &HostResolver| !it.addresses_by_check.resolution(&origin_host_name(check)).addresses.is_empty();
        it.config[check as usize]
            && world.net.component_index(host) == component
            && long_ago(it.started_us)
            && long_ago(it.stalled_until_us)
            && long_ago(it.delayed_until_us)
            && (resolves || it.resolver.as_deref().is_some_and(has_address))
            && !it.prober_unhealthy
            && !(it.unmeasurable && check.is_multiple_of(2))
    })
}

/// How long a check may go unprobed beyond its interval: less if at most one
/// kind of event was asked for, on a network that delivers.
fn takeover_bound_us(options: &Options) -> u64 {
    let spoils = |fault: &Fault| {
        matches!(
            fault,
            Fault::Loss | Fault::Delay | Fault::Truncation | Fault::BitFlips
        )
    };
    let delivers = !options.faults.iter().any(|fault| spoils(&fault));
    let events = options
        .faults
        .iter()
        .filter(|fault| fault.is_scheduled_event())
        .count();
    if delivers && events <= 1 {
        limits::TAKEOVER_BOUND_US
    } else {
        limits::TAKEOVER_BOUND_MULTI_FAULT_US
    }
}
