//! Checks the load bounds that apply in every state: the agents' traffic, the probe rate, the
//! number of probers per check, and the recovery time.

use watchfire_core::limits::LATE;
use watchfire_wire::Verdict;

use crate::clock::SECOND_US;
use crate::cpu::Cores;
use crate::limits;
use crate::load::{Row, Totals, WINDOW_S};
use crate::world::World;

/// Checks the limits on the agents' load, and updates the statistics of the current window. Runs in
/// every periodic round of invariant checks.
pub(crate) fn check_load_bounds(world: &mut World) {
    check_probers_per_check(world);
    check_recovery_time(world);
    check_time_to_down(world);
    update_component_count(world);
    record_isolated_hosts(world);
    record_stalled_hosts(world);
    if world.now_us.is_multiple_of(SECOND_US) {
        check_probe_rate(world);
    }
    if world.now_us.is_multiple_of(WINDOW_S * SECOND_US) {
        close_window(world);
    }
}

/// Records a violation for each load bound that was exceeded during the run.
pub(crate) fn report_exceeded_bounds(world: &mut World) {
    for broken in world.load.broken.clone() {
        world.record_violation(None, "bounds", || {
            format!(
                "{}: exceeded {} times, first at {:.1} s, at worst {:.1}",
                broken.bound, broken.times, broken.first_s, broken.worst
            )
        });
    }
}

/// Checks that `waited_us`, the time that a datagram spent in the socket of `host`, is below the
/// delay at which an agent considers itself late. Applies only to an agent that has a dedicated
/// core and is neither paused nor slowed down.
pub(crate) fn check_datagram_wait(world: &mut World, host: usize, waited_us: u64) {
    let it = &world.hosts[host];
    let has_core = world.options.cpu.is_some_and(|cpu| cpu.cores == Cores::Own);
    let free_since_us = it.started_us.max(it.stalled_until_us) + SECOND_US;
    let is_free = has_core && it.slowness <= 1.0 && free_since_us + waited_us < world.now_us;
    let is_late = is_free && u128::from(waited_us) >= LATE.as_micros();
    let over_ms = is_late.then_some(waited_us as f64 / 1e3);
    world
        .load
        .record_excess(world.now_us, "a datagram's wait", over_ms);
}

/// Returns the number of probes that the configured checks should cause in one statistics window.
fn expected_probe_count(world: &World) -> u64 {
    let window_us = WINDOW_S * SECOND_US;
    let configured = |check: &usize| {
        world
            .running_hosts()
            .any(|host| world.hosts[host].config[*check])
    };
    let since_us = world.now_us.saturating_sub(window_us);
    let fast_us = world.options.fast_us.unwrap_or(world.options.interval_us);
    (0..world.options.checks)
        .filter(configured)
        .map(|check| {
            // A check whose origin has just changed state is probed at the fast interval.
            let changed_us = world.origins.last_change_us(check as u32);
            let in_doubt = changed_us > 0 && changed_us + world.options.interval_us > since_us;
            let step_us = if in_doubt {
                fast_us
            } else {
                world.options.interval_us
            };
            // A check without a verdict gets an early second probe.
            window_us.div_ceil(step_us) + u64::from(world.load.undecided_us[check] > since_us)
        })
        .sum()
}

/// Updates the number of isolated groups into which the POP may have split, each of which probes
/// every check. The two sides of a network partition count as one group each. So does every agent
/// that started during the partition and has reached no other member.
fn update_component_count(world: &mut World) {
    if !world.net.is_fully_connected() {
        let nodes = world.agents().map(|agent| agent.node());
        let alone = nodes.filter(|node| node.is_ready() && node.members().count() == 1);
        world.load.components = world.load.components.max(2 + alone.count() as u64);
    } else if world.now_us >= world.healed_us + limits::CONVERGENCE_BOUND_US {
        world.load.components = 1;
    }
}

/// Marks a host as isolated if its traffic has been delayed for so long that it suspects most
/// members. Such a host is treated as partitioned, because it must take over checks before any of
/// its own probes can time out.
fn record_isolated_hosts(world: &mut World) {
    let (now_us, nodes) = (world.now_us, world.running_hosts().count());
    for it in world
        .hosts
        .iter_mut()
        .filter(|it| it.delayed_until_us > now_us)
    {
        if it
            .agent
            .as_ref()
            .is_some_and(|agent| 2 * agent.alive_member_count() < nodes)
        {
            it.isolated_at_us = Some(now_us);
        }
    }
}

/// Marks a host as isolated if it probes privately while the network loses its pulls. Without that fault,
/// private probes count against the bounds like any others.
fn record_stalled_hosts(world: &mut World) {
    for it in world
        .hosts
        .iter_mut()
        .filter(|_| world.net.impairment.loses_pulls)
    {
        if (it.agent.as_ref()).is_some_and(|agent| agent.node().private_probe_count() > 0) {
            it.isolated_at_us = Some(world.now_us);
        }
    }
}

fn check_probe_rate(world: &mut World) {
    // Keep the cumulative probe count for each second of the last window.
    world.load.seconds.push_back(world.load.probes);
    if world.load.seconds.len() as u64 <= WINDOW_S {
        return;
    }
    let before = world.load.seconds.pop_front().unwrap_or(0);
    let lived_us = world.now_us - world.load.began_us;
    if lived_us < (limits::PROBE_GRACE_S + WINDOW_S) * SECOND_US {
        return;
    }
    let probes = world.load.probes - before;
    let apart = world.hosts.iter().filter_map(|it| it.isolated_at_us);
    let apart = apart.filter(|at_us| world.now_us < at_us + WINDOW_S * SECOND_US);
    let components = world.load.components + apart.count() as u64;
    let ratio = probes as f64 / (expected_probe_count(world).max(1) * components) as f64;
    let over = (ratio > limits::PROBE_RATIO).then_some(ratio);
    world.load.record_excess(world.now_us, "probes", over);
}

/// Checks that at most three nodes probe the same check, except during the short time that they
/// need to discover the duplication.
fn check_probers_per_check(world: &mut World) {
    let now_us = world.now_us;
    let steady_us = world.healed_us + limits::CONVERGENCE_BOUND_US;
    let mut probers = vec![0_u16; world.options.checks];
    for host in world.running_hosts() {
        let it = &world.hosts[host];
        let excused = it.agent.as_ref().filter(|_| it.isolated_at_us.is_some());
        let is_private = |check: u32| {
            let id = world.catalog.ids[check as usize];
            excused
                .is_some_and(|agent| agent.node().is_scheduled(id) && !agent.node().is_probing(id))
        };
        if it.stalled_until_us <= now_us {
            for &check in it.probed.iter().filter(|&&check| !is_private(check)) {
                probers[check as usize] += 1;
            }
        }
    }
    let whole = world.net.is_fully_connected() && (world.healed_us == 0 || now_us > steady_us);
    let mut worst = 0;
    for (check, &count) in probers.iter().enumerate() {
        if usize::from(count) <= limits::PROBERS_MAX || !whole {
            world.load.overprobed.remove(&(check as u32));
            continue;
        }
        let since_us = *world.load.overprobed.entry(check as u32).or_insert(now_us);
        if now_us - since_us >= limits::PROBERS_NOTICE_US {
            worst = worst.max(count);
        }
    }
    let over = (worst > 0).then_some(f64::from(worst));
    world.load.record_excess(now_us, "probers of a check", over);
    let configured = |check: usize| {
        world
            .running_hosts()
            .any(|host| world.hosts[host].config[check])
    };
    let uneven: Vec<usize> = (0..probers.len())
        .filter(|&check| probers[check] != 1 && configured(check))
        .collect();
    world.load.uneven = uneven.len();
    world.load.unprobed = uneven.iter().filter(|&&check| probers[check] == 0).count();
}

/// Tracks convergence and checks the recovery bound. The POP has formed when every agent knows all
/// running members. It is in the steady state when, in addition, no member is suspected and each
/// check has one prober.
fn check_recovery_time(world: &mut World) {
    let nodes = world.running_hosts().count();
    let all_came = nodes > 0 && world.hosts.iter().all(|it| it.boots > 0);
    let formed = all_came
        && world
            .agents()
            .all(|agent| agent.node().is_ready() && agent.alive_member_count() == nodes);
    let suspected = world.load.suspected;
    let nobody = std::mem::replace(&mut world.load.steady.suspected, suspected) == suspected;
    let now_us = world.now_us;
    let steady = &mut world.load.steady;
    if formed && steady.formed_us.is_none() {
        steady.formed_us = Some(now_us);
    }
    if formed && nobody && world.load.uneven == 0 {
        world.load.steady.since_us.get_or_insert(now_us);
    } else {
        world.load.steady.since_us = None;
        if let Some((_, Some(ended_us))) = world.load.overload_period
            && now_us > ended_us + limits::RECOVERY_BOUND_US
        {
            let late_s = (now_us - ended_us) as f64 / SECOND_US as f64;
            world
                .load
                .record_excess(now_us, "calm after load", Some(late_s));
        }
    }
}

/// Checks that failed origins become Down in time, even under overload.
fn check_time_to_down(world: &mut World) {
    let dead = &mut world.load.dead_us;
    dead.retain(|&check, _| !world.origins.health(check).is_healthy());
    if dead.len() * limits::FEW_DEAD_DIVISOR > world.options.checks {
        return;
    }
    let mut over_us = None;
    for (&check, met_us) in &world.load.dead_us {
        let is_down = |host: usize| {
            let actual = world.hosts[host].table.verdicts[check as usize];
            actual.is_some_and(|actual| actual.verdict == Verdict::Down)
        };
        if world.running_hosts().all(is_down) {
            continue;
        }
        let spread_us = u64::from(world.running_hosts().any(is_down)) * limits::SPREAD_BOUND_US;
        let long_us = Some(world.now_us - met_us);
        world.load.slowest_down_us = world.load.slowest_down_us.max(long_us);
        over_us = over_us.max(long_us.filter(|&us| us >= limits::DOWN_BOUND_US + spread_us));
    }
    let over_s = over_us.map(|us| us as f64 / SECOND_US as f64);
    world
        .load
        .record_excess(world.now_us, "a dead origin's Down", over_s);
}

fn close_window(world: &mut World) {
    let now = collect_totals(world);
    let last = std::mem::replace(&mut world.load.last, now.clone());
    let nodes = world.running_hosts().count();
    let agents_s = (nodes.max(1) as u64 * WINDOW_S) as f64;
    let by_two = world.load.by_two;
    let (datagrams_peak, bytes_peak) = world.load.take_peaks();
    let mut turn_us = (0, 0);
    let mut oldest_us = 0;
    for it in &mut world.hosts {
        if let Some(gossip) = &mut it.gossip {
            let longest = std::mem::take(&mut gossip.longest_turn_us);
            oldest_us = oldest_us.max(std::mem::take(&mut gossip.oldest_us));
            turn_us = (turn_us.0.max(longest.0), turn_us.1.max(longest.1));
        }
    }
    let cores = world.cpu.machines.as_ref().map_or(1, |it| it.core_count()) as f64;
    let ns_of_s = 1e9 * WINDOW_S as f64;
    let cpu_ns = |part: u64| part as f64 / (agents_s * 1e9) * 100.0;
    let gossip_ns = now.gossip_ns - last.gossip_ns;
    let probe_ns = now.probe_ns - last.probe_ns;
    let (table_down, table_not_up) = count_wrong_table_entries(world);
    let row = Row {
        until_s: world.now_us / SECOND_US,
        agents: nodes,
        datagrams_per_s: (now.sent - last.sent) as f64 / agents_s,
        datagrams_peak,
        bytes_per_s: (now.bytes - last.bytes) as f64 / agents_s,
        bytes_peak,
        bulk_bytes_per_s: (now.bulk - last.bulk) as f64 / agents_s,
        gossip_cpu_percent: cpu_ns(gossip_ns),
        probe_cpu_percent: cpu_ns(probe_ns),
        busy_percent: (gossip_ns + probe_ns) as f64 / (cores * ns_of_s) * 100.0,
        probes: now.probes - last.probes,
        wanted: expected_probe_count(world),
        asked: now.asked - last.asked,
        unmeasured: now.unmeasured.saturating_sub(last.unmeasured),
        by_two,
        by_none: world.load.unprobed,
        suspected: now.suspected - last.suspected,
        died: now.died - last.died,
        false_downs: now.false_downs - last.false_downs,
        table_down,
        table_not_up,
        dropped: now.dropped.saturating_sub(last.dropped),
        oldest_ms: oldest_us as f64 / 1e3,
        turn_ms: (turn_us.0 as f64 / 1e3, turn_us.1 as f64 / 1e3),
    };
    world.load.rows.push(row);
}

/// Returns the numbers of healthy origins that are Down and that are not Up in the table of the
/// first running host.
fn count_wrong_table_entries(world: &World) -> (usize, usize) {
    let Some(host) = world.running_hosts().next() else {
        return (0, 0);
    };
    let it = &world.hosts[host];
    let mut found = (0, 0);
    for check in 0..world.options.checks {
        if !it.config[check] || !world.origins.health(check as u32).is_healthy() {
            continue;
        }
        let actual = it.table.verdicts[check].map(|actual| actual.verdict);
        found.0 += usize::from(actual == Some(Verdict::Down));
        found.1 += usize::from(actual != Some(Verdict::Up));
    }
    found
}

pub(crate) fn collect_totals(world: &World) -> Totals {
    let (sent, bytes, bulk) = world.load.traffic_totals();
    let mut totals = Totals {
        sent,
        bytes,
        bulk,
        probes: world.load.probes,
        asked: world.load.asked,
        suspected: world.load.suspected,
        died: world.load.died,
        false_downs: world.load.false_downs,
        ..Totals::default()
    };
    for (host, it) in world.hosts.iter().enumerate() {
        if let Some(machines) = &world.cpu.machines {
            totals.gossip_ns += machines.cpu_time_used(2 * host);
            totals.probe_ns += machines.cpu_time_used(2 * host + 1);
        }
        if let (Some(gossip), Some(probes)) = (&it.gossip, &it.probes) {
            totals.unmeasured += probes.unmeasured_count();
            totals.dropped += gossip.socket.dropped;
        }
    }
    totals
}
