//! Measures how fast verdicts spread, and what that costs, while they change continuously.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use watchfire_testkit::SeededRng;

use crate::action::{OriginHealth, Phase};
use crate::clock::SECOND_US;
use crate::driver::{self, command, process};
use crate::options::Options;
use crate::stats::Sample;
use crate::trace::History;
use crate::world::World;

/// The time for which an origin fails, and then stays healthy.
const OUTAGE_US: u64 = 6 * SECOND_US;

/// The time after a crash in which the POP may still use the crashed member to spread verdicts.
const UNDETECTED_US: u64 = 3 * SECOND_US;

/// The parameters of a run, whose checks have an interval of 1 s.
#[derive(Clone, Copy, Debug)]
pub struct Churn {
    /// The number of agents.
    pub nodes: usize,
    /// The mean number of changed verdicts per second.
    pub changes_per_s: u32,
    /// The fraction of gossip packets that are dropped.
    pub loss: f64,
    /// The number of agents that crash, at equal distances in time.
    pub crashes: u64,
    /// The number of edits, each of which adds a check on all agents within a second.
    pub edits: u32,
    /// The minimum number of checks.
    pub checks: usize,
    /// The length of the measurement, in seconds.
    pub seconds: u64,
}

/// The measurements of a run.
#[derive(Clone, Debug, Default)]
pub struct ChurnResult {
    /// The time from each write to the last table, in milliseconds.
    pub spread_ms: Sample,
    /// The same, for the verdicts that reached the last table within 3 s of a crash.
    pub after_crash_ms: Sample,
    /// The verdicts that some table still lacks 5 s after the end.
    pub missed: usize,
    /// The mean number of datagrams that an agent sends per second.
    pub datagrams_per_s: f64,
    /// The mean number of bytes per second in those datagrams, including IP headers.
    pub bytes_per_s: f64,
}

impl Churn {
    /// Returns a run of 30 s without loss or crashes.
    #[must_use]
    pub const fn new(nodes: usize, changes_per_s: u32) -> Self {
        Self {
            nodes,
            changes_per_s,
            loss: 0.0,
            crashes: 0,
            edits: 0,
            checks: 2 * nodes,
            seconds: 30,
        }
    }

    /// Plays the run with `seed`.
    #[must_use]
    pub fn measure(&self, seed: u64) -> ChurnResult {
        let checks = self.checks.max(16 * self.changes_per_s as usize);
        let options = Options {
            nodes: self.nodes,
            checks: checks + self.edits as usize,
            ..Options::default()
        };
        let mut world = World::new(options, seed, History::default());
        let mut rng = SeededRng::new(seed).fork(3);
        let spec = Arc::clone(&world.catalog.specs[0]);
        world.catalog.specs.fill(spec);
        // A very large POP joins slowly, and an agent that stops waiting would probe every check.
        let patience = Duration::from_secs(self.nodes as u64 / 32);
        world.script.configure = Some(Box::new(move |config| {
            config.join_timeout = config.join_timeout.max(patience);
        }));
        for host in 0..self.nodes {
            world.hosts[host].config[checks..].fill(false);
            command::start_agent(&mut world, host);
        }
        driver::run_events_until(&mut world, (20 + self.nodes as u64 / 32) * SECOND_US);
        world.net.impairment.loss = self.loss;
        let mut origins = Outages {
            order: rng.sample(checks, checks),
            ..Outages::default()
        };
        let mut run_for = |world: &mut World, rng: &mut SeededRng, length_us: u64| {
            origins.run_until(world, rng, self.changes_per_s, world.now_us + length_us);
        };
        run_for(&mut world, &mut rng, 2 * OUTAGE_US);
        world.phase = Phase::Single;
        let sent = |world: &World| {
            let hosts = world.hosts.iter();
            hosts.fold((0, 0), |sum, host| {
                (sum.0 + host.packets_sent, sum.1 + host.bytes_sent)
            })
        };
        let (before, mut result) = (sent(&world), ChurnResult::default());
        let part_us = self.seconds * SECOND_US / (self.crashes + u64::from(self.edits)).max(1);
        for check in (checks as u32..).take(self.edits as usize) {
            for host in rng.sample(self.nodes, self.nodes) {
                world.hosts[host].config[check as usize] = true;
                command::send_config_change(&mut world, host, &[check], &[]);
                run_for(&mut world, &mut rng, SECOND_US / self.nodes as u64);
            }
            run_for(&mut world, &mut rng, part_us.saturating_sub(SECOND_US));
        }
        for _ in 0..self.crashes {
            let running: Vec<_> = world.running_hosts().collect();
            process::kill_agent(&mut world, running[rng.index(running.len())]);
            let first = world.measures.spread_ms.len();
            run_for(&mut world, &mut rng, UNDETECTED_US.min(part_us));
            let affected = &world.measures.spread_ms.values()[first..];
            affected
                .iter()
                .for_each(|&ms| result.after_crash_ms.push(ms));
            run_for(&mut world, &mut rng, part_us.saturating_sub(UNDETECTED_US));
        }
        if self.crashes == 0 && self.edits == 0 {
            run_for(&mut world, &mut rng, part_us);
        }
        let (after, agent_seconds) = (sent(&world), (self.nodes as u64 * self.seconds) as f64);
        result.datagrams_per_s = (after.0 - before.0) as f64 / agent_seconds;
        result.bytes_per_s = (after.1 - before.1) as f64 / agent_seconds;
        world.phase = Phase::Quiet;
        run_for(&mut world, &mut rng, 5 * SECOND_US);
        result.missed = world.oracles.spreading.len();
        result.spread_ms = world.measures.spread_ms;
        result
    }
}

/// Lets the origins fail in a fixed order, as a Poisson process.
#[derive(Default)]
struct Outages {
    order: Vec<usize>,
    started: usize,
    next_us: u64,
    /// The end of each running outage, with its check.
    running: VecDeque<(u64, u32)>,
}

impl Outages {
    fn run_until(
        &mut self,
        world: &mut World,
        rng: &mut SeededRng,
        changes_per_s: u32,
        end_us: u64,
    ) {
        while world.now_us < end_us {
            let now_us = world.now_us;
            while let Some((_, check)) = self
                .running
                .front()
                .copied()
                .filter(|(at_us, _)| *at_us <= now_us)
            {
                self.running.pop_front();
                world.origins.set_health(now_us, check, OriginHealth::Good);
            }
            if self.next_us <= now_us {
                let check = self.order[self.started % self.order.len()] as u32;
                world
                    .origins
                    .set_health(now_us, check, OriginHealth::Refusing);
                self.running.push_back((now_us + OUTAGE_US, check));
                self.started += 1;
                self.next_us = now_us + rng.exponential(2e6 / f64::from(changes_per_s)) as u64;
            }
            let recovery_us = self.running.front().map_or(end_us, |(at_us, _)| *at_us);
            driver::run_events_until(world, self.next_us.min(recovery_us).min(end_us));
        }
    }
}
