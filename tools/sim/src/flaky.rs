//! Measures the gossip of a POP whose origins have early avoidance and keep failing briefly, while no
//! proxy reports a failed request.

use std::sync::Arc;
use std::time::Duration;

use watchfire_testkit::SeededRng;

use crate::action::OriginHealth;
use crate::clock::SECOND_US;
use crate::driver::{self, command};
use crate::options::Options;
use crate::trace::History;
use crate::world::World;
use crate::world::catalog::Catalog;

const INTERVAL_S: u64 = 30;

/// The number of healthy origins for each flaky one, which prove that the path works.
const HEALTHY_PER_FLAKY: usize = 3;

/// The way in which a flaky origin fails.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub enum Flaw {
    /// It refuses connections.
    Refuse,
    /// It accepts connections, and does not respond.
    Hang,
    /// It responds with an error.
    Error,
}

/// The parameters of a run, whose checks have an interval of 30 s.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct Flaky {
    /// Number of agents in the POP.
    #[arg(long, default_value_t = 168, value_parser = clap::value_parser!(u16).range(2..=1_024))]
    pub nodes: u16,
    /// Number of flaky origins.
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u16).range(1..))]
    pub origins: u16,
    /// Way in which they fail.
    #[arg(long, default_value = "refuse")]
    pub flaw: Flaw,
    /// Length of each failure, in seconds.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..INTERVAL_S))]
    pub outage_s: u64,
    /// Percentage of the time for which each of them fails.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=50))]
    pub percent: u64,
    /// Duration of the measurement, in seconds of virtual time. A warm-up of the same length precedes it.
    #[arg(long, default_value_t = 600, value_parser = clap::value_parser!(u64).range(1..=3_600))]
    pub seconds: u64,
}

impl Flaky {
    /// Plays the run with `seed`, and returns the mean bytes per second that an agent sends.
    #[must_use]
    pub fn measure(&self, seed: u64) -> f64 {
        let nodes = usize::from(self.nodes);
        let options = Options {
            nodes,
            checks: usize::from(self.origins) * (1 + HEALTHY_PER_FLAKY),
            interval_us: INTERVAL_S * SECOND_US,
            timeout_us: Some(2 * SECOND_US),
            ..Options::default()
        };
        let mut world = start_avoiding_pop(options, seed, History::default());

        let mut rng = SeededRng::new(seed).fork(3);
        let flaky = rng.sample(world.catalog.specs.len(), self.origins.into());
        let failing = match self.flaw {
            Flaw::Refuse => OriginHealth::Refusing,
            Flaw::Hang => OriginHealth::Hanging,
            Flaw::Error => OriginHealth::Unavailable,
        };
        let count_bytes =
            |world: &World| world.hosts.iter().map(|host| host.bytes_sent).sum::<u64>();
        let mut bytes_before = 0;
        for second in 0..2 * self.seconds {
            if second == self.seconds {
                bytes_before = count_bytes(&world);
            }
            let now_us = world.now_us;
            // Each origin draws its state once per outage, at a phase of its own.
            for &check in flaky
                .iter()
                .filter(|&&check| (second + check as u64).is_multiple_of(self.outage_s))
            {
                let fails = (rng.index(100) as u64) < self.percent;
                world.origins.set_health(
                    now_us,
                    check as u32,
                    if fails { failing } else { OriginHealth::Good },
                );
            }
            driver::run_events_until(&mut world, now_us + SECOND_US);
        }
        (count_bytes(&world) - bytes_before) as f64 / (nodes as u64 * self.seconds) as f64
    }
}

/// Returns a POP whose checks have early avoidance and their first verdicts.
pub(crate) fn start_avoiding_pop(options: Options, seed: u64, trace: History) -> World {
    let mut world = create_avoiding_world(options, seed, trace);
    (0..options.nodes).for_each(|host| command::start_agent(&mut world, host));
    driver::run_events_until(&mut world, 3 * INTERVAL_S * SECOND_US);
    world
}

/// Returns a world whose checks have early avoidance, and in which no agent runs yet.
pub(crate) fn create_avoiding_world(options: Options, seed: u64, trace: History) -> World {
    let mut world = World::new(options, seed, trace);
    let specs = world
        .catalog
        .specs
        .iter()
        .map(|spec| watchfire_probe_core::CheckDraft {
            avoids: true,
            ..spec.to_draft()
        })
        .map(|draft| Arc::new(draft.build().expect("the check was valid")));
    world.catalog = Catalog::from_specs(
        (0..)
            .map(|number: u32| format!("origin-{number}").into())
            .zip(specs),
    );
    let patience = Duration::from_secs(options.nodes as u64 / 32);
    world.script.configure = Some(Box::new(move |config| {
        config.join_timeout = config.join_timeout.max(patience);
    }));
    world
}
