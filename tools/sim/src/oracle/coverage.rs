//! Checks the Coverage and Budget invariants from the origins' perspective. Every check must be
//! probed in time in each network component that can probe it, and by one node at a time.

use crate::action::Phase;
use crate::cpu::Cores;
use crate::faults::Fault;
use crate::limits;
use crate::options::Options;
use crate::world::World;
use crate::world::dns::{HostResolver, origin_host_name};

/// Verifies that no check has gone unprobed for too long on any side of the network that has an
/// agent able to probe it.
pub(crate) fn check_coverage(world: &mut World) {
    let components = if world.net.is_fully_connected() { 1 } else { 2 };
    let limits_us = [0, 1].map(|component| max_probe_gap_us(world, component));
    for check in 0..world.options.checks as u32 {
        for (component, &limit_us) in limits_us.iter().enumerate().take(components) {
            let unprobed_us =
                world
                    .oracles
                    .coverage
                    .time_since_probe_us(check, component, world.now_us);
            if unprobed_us <= limit_us {
                continue;
            }
            if capable_hosts(world, check, component).next().is_none() {
                world.oracles.coverage.reset_deadline(check, world.now_us);
                continue;
            }
            let able: Vec<usize> = capable_hosts(world, check, component).collect();
            let probing: Vec<usize> = world.hosts_probing(check).collect();
            world.oracles.coverage.reset_deadline(check, world.now_us);
            world.record_violation(None, "coverage", || {
                format!(
                    "check {check} has not been probed in component {component} for {} ms; nodes {able:?} could, {probing:?} think that they do",
                    unprobed_us / 1_000,
                )
            });
        }
    }
}

/// Returns the longest time that a check may go unprobed on the side `component` of a network
/// partition. A smaller side needs longer to declare all unreachable members dead.
fn max_probe_gap_us(world: &World, component: usize) -> u64 {
    let here = world
        .running_hosts()
        .filter(|&host| world.net.component_index(host) == component)
        .count();
    let others_each = (world.hosts.len() / here.max(1)) as u64;
    let takeover_us = if is_forming_on_shared_cores(world) {
        limits::TAKEOVER_BOUND_MULTI_FAULT_US
    } else {
        takeover_bound_us(&world.options)
    };
    // An early probe replaces the scheduled one if that is due within an eighth of the interval.
    let replaced_us = (world.options.reports).map_or(0, |_| world.options.interval_us / 8);
    let gap_us = world.options.probe_period_us() + replaced_us;
    gap_us + takeover_us.max(others_each * limits::MINORITY_US_PER_OTHER)
}

/// Returns whether the agents share CPU cores and the POP is still forming or has not had time for
/// its first probes. In that period, each starting agent causes check handovers, which overlap.
fn is_forming_on_shared_cores(world: &World) -> bool {
    let is_shared = world.options.cpu.is_some_and(|cpu| cpu.cores != Cores::Own);
    let first_probes_us = world.options.probe_period_us() + limits::TAKEOVER_BOUND_US;
    let formed_us = world.load.steady.formed_us;
    is_shared && formed_us.is_none_or(|at_us| world.now_us < at_us + first_probes_us)
}

/// Verifies that, long after the last fault, several agents probe the same check only while one
/// hands it over to another. Handovers can still occur then, because a node that gave up a check
/// may resume it much later.
pub(crate) fn check_single_prober(world: &mut World) {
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

/// Checks the fraction of duplicate probes in the idle phase.
pub(crate) fn check_duplicate_probes(world: &mut World) {
    let ratio = world.measures.duplicate_ratio();
    if ratio > limits::QUIET_DUPLICATES && world.phase == Phase::End {
        let (seconds, probes) = (world.measures.quiet_duplicates, world.measures.quiet_probes);
        world.record_violation(None, "budget", || {
            format!("{seconds} of {probes} probes in the quiet minute were second ones")
        });
    }
}

/// Returns the running hosts in `component` that have had time to join and can probe `check`.
fn capable_hosts(world: &World, check: u32, component: usize) -> impl Iterator<Item = usize> + '_ {
    let limit_us = world.options.probe_period_us() + takeover_bound_us(&world.options);
    let long_ago = move |at_us: u64| at_us + limits::JOIN_BOUND_US + limit_us < world.now_us;
    let resolves = (world.dns.as_ref()).is_none_or(|dns| !dns.is_dead && long_ago(dns.changed_us));
    world.running_hosts().filter(move |&host| {
        let it = &world.hosts[host];
        let has_address = |it: &HostResolver| {
            !it.addresses_by_check
                .resolution(&origin_host_name(check))
                .addresses
                .is_empty()
        };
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

/// Returns the longest time that a check may go unprobed beyond its interval. The bound is tighter
/// if the network is reliable and at most one kind of scheduled fault is enabled.
fn takeover_bound_us(options: &Options) -> u64 {
    let impairs_delivery = |fault: &Fault| {
        matches!(
            fault,
            Fault::Loss | Fault::Delay | Fault::Truncation | Fault::BitFlips
        )
    };
    let is_reliable = !options.faults.iter().any(|fault| impairs_delivery(&fault));
    let events = options
        .faults
        .iter()
        .filter(|fault| fault.is_scheduled_event())
        .count();
    if is_reliable && events <= 1 {
        limits::TAKEOVER_BOUND_US
    } else {
        limits::TAKEOVER_BOUND_MULTI_FAULT_US
    }
}
