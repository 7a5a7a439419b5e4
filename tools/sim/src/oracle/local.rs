//! Checks the local verdicts: a table differs from the POP's verdict exactly for the origins that
//! block its server, and the probes that find this stay within the Budget invariant.

use watchfire_host::LocalChange;
use watchfire_table::TableVerdict;

use crate::clock::SECOND_US;
use crate::limits::TRUTH_INTERVALS;
use crate::reports::ReportScenario;
use crate::world::World;

/// The required gaps between one member's local probes of an origin that keeps passing, in seconds.
/// The last value applies to all further probes.
const PASSING_GAPS_S: [u64; 7] = [1, 2, 4, 8, 16, 32, 60];

/// The number of consecutive failures that make a simulated check Down.
pub(super) const FALL: usize = 3;

/// Checks that a local Down has a cause in the world.
pub(crate) fn on_change(world: &mut World, host: usize, change: LocalChange) {
    world.write_trace(host, || format!("{change:?}"));
    let LocalChange::Down(id, _) = change else {
        return;
    };
    let check = world.catalog.check_index(id);
    let since_us = (world.now_us).saturating_sub(TRUTH_INTERVALS * world.options.probe_period_us());
    let it = &world.hosts[host];
    let has_cause = world.oracles.local.blocked.contains(&(host, check))
        || world.origins.was_unhealthy_since(check, since_us)
        || (world.oracles.local).count_lost_probes(host, check, since_us) > FALL
        || it.blind
        || it.unblinded_us > since_us;
    if !has_cause {
        world.measures.false_downs += 1;
        world.record_violation(Some(host), "local", || {
            format!("marked check {check} Down locally, although its origin does not block it")
        });
    }
}

/// Checks the bounds on local probes when `host` starts a one-off probe of `check`.
pub(crate) fn check_probe(world: &mut World, host: usize, check: u32) {
    let (Some(agent), Some(reports)) = (&world.hosts[host].agent, world.options.reports) else {
        return;
    };
    // In these scenarios, only one origin at a time is reported.
    let is_failing = match reports.scenario {
        ReportScenario::Healthy => false,
        ReportScenario::Single | ReportScenario::SingleHttp => true,
        _ => return,
    };
    let (now_us, sent) = (
        world.monotonic_time(host).0,
        agent.host.local_counters().check_probes,
    );
    let memory = &mut world.oracles.local;
    if memory.counted.insert(host, sent).unwrap_or(0) == sent {
        return;
    }
    let (last_us, earlier) = memory
        .probes
        .get(&(host, check))
        .copied()
        .unwrap_or_default();
    memory.probes.insert((host, check), (now_us, earlier + 1));
    let gap_s = PASSING_GAPS_S[earlier.saturating_sub(1).min(PASSING_GAPS_S.len() - 1)];
    if is_failing && earlier >= FALL {
        world.record_violation(Some(host), "budget", || {
            format!("more than {FALL} local probes of check {check}, whose origin has failed")
        });
    } else if !is_failing && earlier > 0 && now_us - last_us < gap_s * SECOND_US {
        world.record_violation(Some(host), "budget", || {
            format!("two local probes of check {check} are less than {gap_s} s apart")
        });
    }
}

/// Checks that exactly the blocked origins are Down, and only in the tables of the blocked hosts.
pub(crate) fn check_tables(world: &mut World) {
    for host in world.running_hosts().collect::<Vec<_>>() {
        let (now, agent) = (world.monotonic_time(host), world.hosts[host].agent.as_ref());
        let wrong = (0..world.options.checks as u32).find_map(|check| {
            let shown = agent?
                .table_entry(world.catalog.origin_name(check), now)?
                .verdict;
            let is_blocked = world.oracles.local.blocked.contains(&(host, check));
            ((shown == TableVerdict::Down) != is_blocked).then_some((check, shown, is_blocked))
        });
        if let Some((check, shown, is_blocked)) = wrong {
            world.record_violation(Some(host), "local", || {
                format!("its table shows {shown:?} for check {check}; blocked: {is_blocked}")
            });
        }
    }
}

/// Checks that exactly the hosts without an uplink say that they are cut off.
pub(crate) fn check_cut_off(world: &mut World) {
    for host in world.running_hosts().collect::<Vec<_>>() {
        let (now, it) = (world.monotonic_time(host), &world.hosts[host]);
        let says = it
            .agent
            .as_ref()
            .is_some_and(|agent| agent.host.is_cut_off(now));
        if says != it.blind {
            world.record_violation(Some(host), "local", || format!("is cut off: {says}"));
        }
    }
}
