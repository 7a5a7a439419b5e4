//! Plays periods that each contain one kind of event, so that a profiler can count their cost.

use watchfire_wire::Verdict;

use crate::action::OriginHealth;
use crate::clock::SECOND_US;
use crate::driver::{self, command};
use crate::options::Options;
use crate::reports::{ReportOptions, ReportScenario};
use crate::trace::History;
use crate::world::World;

/// The length of each period, in seconds.
pub const PERIOD_S: u64 = 150;

/// The number of origins that change in each period but the idle one.
pub const EVENTS: u32 = 50;

const INTERVAL_S: u64 = 30;

/// The names of the periods after the idle one.
pub const PERIODS: [&str; 3] = ["down_with_vote", "verdict_change", "down_with_path_test"];

/// For each of these periods, the state that the origins enter and the resulting verdict.
const CHANGES: [(OriginHealth, Verdict); 3] = [
    (OriginHealth::Unavailable, Verdict::Down),
    (OriginHealth::Good, Verdict::Up),
    (OriginHealth::Hanging, Verdict::Down),
];

/// Starts a POP of `nodes` with `checks`, and plays an idle period and then the [`PERIODS`]. Calls
/// `end_period` after the start and after each period.
///
/// # Errors
///
/// Returns the name of a period whose verdicts have not reached all tables.
pub fn play(nodes: usize, checks: u32, end_period: fn()) -> Result<(), &'static str> {
    let options = Options {
        nodes,
        checks: checks as usize,
        interval_us: INTERVAL_S * SECOND_US,
        timeout_us: Some(2 * SECOND_US),
        // This scenario has HTTP checks in many networks.
        reports: Some(ReportOptions::new(ReportScenario::SingleHttp)),
        ..Options::default()
    };
    let mut world = World::new(options, 0, History::default());
    world.oracles.continues_after_violations = true;
    for host in 0..nodes {
        command::start_agent(&mut world, host);
    }
    for seconds in [3 * INTERVAL_S, PERIOD_S] {
        run_for(&mut world, seconds);
        end_period();
    }
    let changed = Vec::from_iter((0..EVENTS).map(|event| event * (checks / EVENTS)));
    for (name, (health, verdict)) in PERIODS.into_iter().zip(CHANGES) {
        for &check in &changed {
            world.origins.set_health(world.now_us, check, health);
            run_for(&mut world, 1);
        }
        run_for(&mut world, PERIOD_S - u64::from(EVENTS));
        end_period();
        let mut shown = (world.hosts.iter())
            .flat_map(|host| changed.iter().map(|&it| host.table.verdicts[it as usize]));
        if !shown.all(|shown| shown.is_some_and(|it| it.verdict == verdict)) {
            return Err(name);
        }
    }
    Ok(())
}

fn run_for(world: &mut World, seconds: u64) {
    driver::run_events_until(world, world.now_us + seconds * SECOND_US);
}
