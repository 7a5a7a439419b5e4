//! Truthfulness and nothing lost: what tables say against how origins behave.

use watchfire_core::io::Published;
use watchfire_core::overrides::POP;
use watchfire_wire::Verdict;

use crate::agent::Agent;
use crate::faults::Fault;
use crate::limits;
use crate::world::World;

/// A verdict that was written long ago, on a whole network, is in every
/// living table unless a newer one came.
pub(crate) fn judge_spread(world: &mut World) {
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
    // Whoever has seen it goes by a newer one now, that was no change to its author: a
    // member that took over too early said *unknown* for a moment.
    let shows = |host: usize| world.hosts[host].table.verdicts[check as usize];
    let is_overtaken = world
        .running_hosts()
        .filter(|&host| !lacks(host))
        .all(|host| shows(host).is_some_and(|says| says.verdict != watch.verdict));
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

/// What the real table says, to a reader, is what the POP holds, unless operators
/// decided otherwise.
pub(crate) fn judge_shown(world: &mut World) {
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
            // What was measured and is not decided leaves what was there.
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

/// After calm, every table of a node that has the check says how the
/// origin behaves.
pub(crate) fn judge_truth(world: &mut World) {
    for check in 0..world.options.checks as u32 {
        let truth = world.origins.expected_verdict(check);
        let wrong = world.running_hosts().find(|&host| {
            let it = &world.hosts[host];
            it.config[check as usize]
                && it.table.verdicts[check as usize].is_none_or(|says| says.verdict != truth)
        });
        if let Some(host) = wrong {
            let says = world.hosts[host].table.verdicts[check as usize];
            let changed_ms = world.oracles.changed_us[check as usize] / 1_000;
            let probing: Vec<usize> = world.hosts_probing(check).collect();
            world.record_violation(Some(host), "truth", || {
                format!("check {check} is {truth}, the table says {says:?}; a table changed last at {changed_ms} ms, nodes {probing:?} probe it")
            });
            return;
        }
    }
}

/// Whatever happens to names: an origin that never failed keeps the verdict that a
/// server has once shown of it.
pub(crate) fn judge_kept(
    world: &mut World,
    host: usize,
    check: u32,
    old: Option<Published>,
    new: Option<Published>,
) {
    let lies = [
        Fault::LostProbe,
        Fault::Blind,
        Fault::Unmeasurable,
        Fault::ProberSick,
    ];
    let faults = &world.options.faults;
    if world.dns.is_none()
        || lies.iter().any(|fault| faults.contains(*fault))
        || world.origins.was_unhealthy_since(check, 0)
    {
        return;
    }
    let is_up = |what: Option<Published>| what.is_some_and(|it| it.verdict == Verdict::Up);
    if is_up(old) && !is_up(new) {
        world.record_violation(Some(host), "names", || {
            format!("check {check} was Up, its origin never failed, and now it is {new:?}")
        });
    }
}
