//! The POP's way to the world fails, or many origins really do: tables must tell them apart,
//! and the return must be no herd.

use watchfire_wire::Verdict;

use crate::clock::SECOND_US;
use crate::world::World;

/// In the ten seconds after the return no second sees more than this many times
/// the probes of a calm one.
const RETURN_RATE: f64 = 1.5;

/// Whatever is Down died, and whatever died is Down. References say how the uplink
/// is.
pub(crate) fn judge_downs(world: &mut World) {
    let first = world.options.reference_count();
    let (mut false_downs, mut missed) = (0, 0);
    let mut example = None;
    for host in world.running_hosts().collect::<Vec<_>>() {
        for check in first..world.options.checks as u32 {
            let says = world.hosts[host].table.verdicts[check as usize];
            let down = says.is_some_and(|says| says.verdict == Verdict::Down);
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

/// The return is no herd.
pub(crate) fn judge_return(world: &mut World) {
    let now = (world.now_us / SECOND_US) as usize;
    let calm = world.options.checks as f64 * 1e6 / world.options.interval_us as f64;
    let after = &world.oracles.probes_per_second[now.saturating_sub(10)..];
    let worst = after.iter().copied().max().unwrap_or(0);
    if f64::from(worst) > RETURN_RATE * calm + 10.0 {
        world.record_violation(None, "uplink", || {
            format!("{worst} probes in a second after the return, {calm:.0} in a calm one")
        });
    }
}
