//! Checks that the tables distinguish an uplink outage from failed origins, and that the recovery
//! causes no burst of probes.

use watchfire_wire::Verdict;

use crate::clock::SECOND_US;
use crate::world::World;

/// The maximum probe rate in each of the ten seconds after an outage, as a multiple of the normal
/// rate.
const RECOVERY_RATE_MAX: f64 = 1.5;

/// Checks that exactly the failed origins are Down in every table. Reference addresses are skipped,
/// because they reflect the state of the uplink.
pub(crate) fn check_down_verdicts(world: &mut World) {
    let first = world.options.reference_count();
    let (mut false_downs, mut missed) = (0, 0);
    let mut example = None;
    for host in world.running_hosts().collect::<Vec<_>>() {
        for check in first..world.options.checks as u32 {
            let actual = world.hosts[host].table.verdicts[check as usize];
            let down = actual.is_some_and(|actual| actual.verdict == Verdict::Down);
            let good = world.origins.health(check).is_healthy();
            if down == good {
                example = Some((host, check));
                if good {
                    false_downs += 1;
                } else {
                    missed += 1;
                }
            }
        }
    }
    if let Some((host, check)) = example {
        world.record_violation(Some(host), "uplink", || {
            format!(
                "{false_downs} entries of tables are Down and their origins live, {missed} \
                 are not and their origins died, as check {check}"
            )
        });
    }
}

/// Checks that the probe rate has stayed within its bound in the ten seconds after an outage.
pub(crate) fn check_recovery_probe_rate(world: &mut World) {
    let now = (world.now_us / SECOND_US) as usize;
    let steady_rate = world.options.checks as f64 * 1e6 / world.options.interval_us as f64;
    let after = &world.oracles.probes_per_second[now.saturating_sub(10)..];
    let worst = after.iter().copied().max().unwrap_or(0);
    if f64::from(worst) > RECOVERY_RATE_MAX * steady_rate + 10.0 {
        world.record_violation(None, "uplink", || {
            format!("{worst} probes in a second after the return, {steady_rate:.0} in a calm one")
        });
    }
}
