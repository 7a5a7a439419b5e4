//! Checks the Truthfulness and Nothing lost invariants, which compare the tables with the actual
//! state of the origins.

use watchfire_core::io::Published;
use watchfire_core::overrides::POP;
use watchfire_wire::Verdict;

use crate::agent::Agent;
use crate::faults::Fault;
use crate::limits;
use crate::world::World;

/// Checks that each verdict reaches every running agent's table in time, unless the network is
/// partitioned or a newer verdict supersedes it.
pub(crate) fn check_propagation_time(world: &mut World) {
    if !world.net.is_fully_connected() {
        return;
    }
    let mut watches = world.oracles.spreading.iter();
    let late = watches.find(|(_, watch)| world.now_us - watch.at_us > limits::SPREAD_BOUND_US);
    let Some((check, watch)) = late.map(|(&check, watch)| (check, watch.clone())) else {
        return;
    };
    world.oracles.spreading.remove(&check);
    let lacks = |host: usize| watch.missing[host / 64] & (1 << (host % 64)) != 0;
    // The verdict is superseded if every host that received it now shows another one, although its
    // author saw no transition. This happens when a member takes over too early and briefly
    // publishes Unknown.
    let shows = |host: usize| world.hosts[host].table.verdicts[check as usize];
    let is_overtaken = world
        .running_hosts()
        .filter(|&host| !lacks(host))
        .all(|host| shows(host).is_some_and(|actual| actual.verdict != watch.verdict));
    if is_overtaken {
        return;
    }
    let missing: Vec<usize> = (0..world.hosts.len()).filter(|&host| lacks(host)).collect();
    let (verdict, at_ms) = (watch.verdict, watch.at_us / 1_000);
    world.record_violation(missing.first().copied(), "nothing lost", || {
        format!(
            "check {check} turned {verdict} at {at_ms} ms and nodes {missing:?} have not seen it"
        )
    });
}

/// Checks that a reader of each table sees the verdicts that the node has published, except under
/// an override or a freeze.
pub(crate) fn check_table_matches_published(world: &mut World) {
    for host in world.running_hosts().collect::<Vec<_>>() {
        let it = &world.hosts[host];
        let now = it.clock.monotonic_time(world.now_us);
        let frozen = |agent: &&Agent| agent.active_override(POP).is_some();
        let Some(agent) = it.agent.as_ref().filter(|agent| !frozen(agent)) else {
            continue;
        };
        let wrong = (0..world.options.checks).find_map(|check| {
            let held = it.table.verdicts[check].filter(|_| it.config[check])?;
            let name = world.catalog.origin_name(check as u32);
            if agent.active_override(name).is_some() {
                return None;
            }
            let shown = agent.table_entry(name, now).map(|entry| entry.verdict);
            // An Unknown verdict leaves the previous table entry in place.
            let decided = held.verdict != Verdict::Unknown;
            (decided && shown != Some(held.verdict.into())).then_some((check, held, shown))
        });
        if let Some((check, held, shown)) = wrong {
            world.record_violation(Some(host), "tables", || {
                format!("of check {check} it holds {held:?} and its table shows {shown:?}")
            });
            return;
        }
    }
}

/// Checks that, after convergence, every node that has a check shows the actual state of its
/// origin.
pub(crate) fn check_verdicts_match_origins(world: &mut World) {
    for check in 0..world.options.checks as u32 {
        let truth = world.origins.expected_verdict(check);
        let wrong = world.running_hosts().find(|&host| {
            let it = &world.hosts[host];
            it.config[check as usize]
                && it.table.verdicts[check as usize].is_none_or(|actual| actual.verdict != truth)
        });
        if let Some(host) = wrong {
            let actual = world.hosts[host].table.verdicts[check as usize];
            let changed_ms = world.oracles.changed_us[check as usize] / 1_000;
            let probing: Vec<usize> = world.hosts_probing(check).collect();
            world.record_violation(Some(host), "truth", || {
                format!("check {check} is {truth}, the table says {actual:?}; a table changed last at {changed_ms} ms, nodes {probing:?} probe it")
            });
            return;
        }
    }
}

/// Checks that an origin that has never failed stays Up on a host, regardless of DNS changes and
/// resolver failures.
pub(crate) fn check_verdict_survives_dns_changes(
    world: &mut World,
    host: usize,
    check: u32,
    old: Option<Published>,
    new: Option<Published>,
) {
    let probe_faults = [
        Fault::LostProbe,
        Fault::Blind,
        Fault::Unmeasurable,
        Fault::ProberSick,
    ];
    let faults = &world.options.faults;
    if world.dns.is_none()
        || probe_faults.iter().any(|fault| faults.contains(*fault))
        || world.origins.was_unhealthy_since(check, 0)
    {
        return;
    }
    let is_up =
        |published: Option<Published>| published.is_some_and(|it| it.verdict == Verdict::Up);
    if is_up(old) && !is_up(new) {
        world.record_violation(Some(host), "names", || {
            format!("check {check} was Up, its origin never failed, and now it is {new:?}")
        });
    }
}
