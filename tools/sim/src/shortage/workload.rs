//! The failures and edits of the lab's `full-size` scenario.

use watchfire_testkit::SeededRng;
use watchfire_wire::Verdict;

use crate::action::OriginHealth;
use crate::clock::SECOND_US;
use crate::driver::{self, command};
use crate::world::World;

/// The time between two edits, each of which adds a check on all agents within a second.
pub(super) const EDIT_PERIOD_S: u64 = 10;

/// The origins that start to fail in each second. Each changes its verdict twice.
const FAILURES_PER_S: u64 = 5;

const DEAD_PERCENT: usize = 3;
const FLAKY_PERCENT: usize = 1;

const FAILURES: [OriginHealth; 3] = [
    OriginHealth::Unavailable,
    OriginHealth::Unavailable,
    OriginHealth::Hanging,
];

pub(super) struct Workload {
    rng: SeededRng,
    /// The origins that leave half of the requests unanswered.
    flaky: Vec<u32>,
    /// The other origins that are not dead, in the order in which they fail.
    order: Vec<u32>,
    failures: usize,
    /// The origins that recover once all tables show them as Down.
    failing: Vec<u32>,
    /// The check that the next edit adds.
    next_check: u32,
    seconds: u64,
}

impl Workload {
    /// Breaks some of the first `checks` origins for good.
    pub(super) fn new(world: &mut World, checks: usize, seed: u64) -> Self {
        let mut rng = SeededRng::new(seed).fork(3);
        let mut order = Vec::from_iter(
            rng.sample(checks, checks)
                .into_iter()
                .map(|check| check as u32),
        );
        let dead = order.split_off(order.len() - checks * DEAD_PERCENT / 100);
        for (check, health) in dead.into_iter().zip(FAILURES.into_iter().cycle()) {
            world.origins.set_health(world.now_us, check, health);
        }
        Self {
            rng,
            flaky: order.split_off(order.len() - checks * FLAKY_PERCENT / 100),
            order,
            failures: 0,
            failing: Vec::new(),
            next_check: checks as u32,
            seconds: 0,
        }
    }

    pub(super) fn run_for(&mut self, world: &mut World, seconds: u64) {
        for _ in 0..seconds {
            self.change_flaky_origins(world);
            self.recover_origins(world);
            for step in 0..FAILURES_PER_S {
                self.fail_origin(world);
                if self.seconds.is_multiple_of(EDIT_PERIOD_S) {
                    self.edit_files(world, step);
                }
                driver::run_events_until(world, world.now_us + SECOND_US / FAILURES_PER_S);
            }
            self.next_check += u32::from(self.seconds.is_multiple_of(EDIT_PERIOD_S));
            self.seconds += 1;
        }
    }

    fn change_flaky_origins(&mut self, world: &mut World) {
        for &check in &self.flaky {
            let health = [OriginHealth::Good, OriginHealth::Hanging][self.rng.index(2)];
            world.origins.set_health(world.now_us, check, health);
        }
    }

    fn recover_origins(&mut self, world: &mut World) {
        self.failing.retain(|&check| {
            let is_shown = world.running_hosts().all(|host| {
                let shown = world.hosts[host].table.verdicts[check as usize];
                shown.is_some_and(|shown| shown.verdict == Verdict::Down)
            });
            if is_shown {
                world
                    .origins
                    .set_health(world.now_us, check, OriginHealth::Good);
            }
            !is_shown
        });
    }

    fn fail_origin(&mut self, world: &mut World) {
        let check = self.order[self.failures % self.order.len()];
        world.origins.set_health(
            world.now_us,
            check,
            FAILURES[self.failures % FAILURES.len()],
        );
        self.failing.push(check);
        self.failures += 1;
    }

    /// Adds the next check on the agents whose turn it is in `step` of the second.
    fn edit_files(&self, world: &mut World, step: u64) {
        for host in (step as usize..world.hosts.len()).step_by(FAILURES_PER_S as usize) {
            world.hosts[host].config[self.next_check as usize] = true;
            if world.hosts[host].agent.is_some() {
                command::send_config_change(world, host, &[self.next_check], &[]);
            }
        }
    }
}
