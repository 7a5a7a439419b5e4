//! Counts the probes of healthy origins that have a background of errors. Each server's proxy runs the
//! integrations' rule.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::Serialize;
use watchfire_table::{Outcomes, Tries};
use watchfire_testkit::SeededRng;

use crate::clock::SECOND_US;
use crate::driver::{self, inputs};
use crate::flaky::start_avoiding_pop;
use crate::options::Options;
use crate::trace::History;
use crate::world::World;

/// The requests per second and origin in the whole POP. Each is combined with each of [`PERCENTS`].
const RATES: [f64; 4] = [1.0, 10.0, 100.0, 1_000.0];
const PERCENTS: [f64; 3] = [0.1, 1.0, 5.0];

/// The parameters of a run.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct Traffic {
    /// Number of agents in the POP.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u16).range(1..=1_024))]
    pub nodes: u16,
    /// Interval of the checks, in seconds.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..=30))]
    pub interval_s: u64,
    /// Number of origins for each rate and share of errors.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    pub origins: u16,
    /// Number of errors that one server sees in a row.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub burst: u32,
    /// Make the errors failed connections.
    #[arg(long)]
    pub connections: bool,
    /// Duration of the measurement, in seconds of virtual time. A warm-up of the same length precedes it.
    #[arg(long, default_value_t = 300, value_parser = clap::value_parser!(u64).range(60..=36_000))]
    pub seconds: u64,
}

/// The mean over the origins with the same traffic.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Row {
    /// The requests per second and origin.
    pub rate: f64,
    /// The percentage of them that fail.
    pub percent: f64,
    /// The connections of all agents to one origin.
    pub probes_per_interval: f64,
}

/// The result of a run.
#[derive(Clone, Debug, Serialize)]
pub struct ProbeCounts {
    /// The figure for each kind of traffic.
    pub rows: Vec<Row>,
    /// The mean rate in one agent's status, divided by the rate that the origins have received.
    pub status_ratio: f64,
    /// Whether the figures are within their bounds. Bursts have no bound on their probes.
    pub holds: bool,
}

/// The requests of one server to one origin.
struct Stream {
    host: usize,
    name: Arc<str>,
    row: Row,
    outcomes: Outcomes,
}

struct Run {
    traffic: Traffic,
    world: World,
    rng: SeededRng,
    streams: Vec<Stream>,
    /// The successes before each stream's next error, by the time of that error and the stream.
    errors: BTreeMap<(u64, usize), u32>,
    probes_by_host: Vec<u64>,
}

fn list_rows() -> Vec<Row> {
    let rows = RATES.map(|rate| {
        PERCENTS.map(|percent| Row {
            rate,
            percent,
            probes_per_interval: 0.0,
        })
    });
    rows.concat()
}

impl Traffic {
    /// Plays the warm-up of `seed`, and writes its events to `trace`.
    pub(crate) fn play(self, seed: u64, trace: History) -> History {
        let mut run = Run::new(self, &list_rows(), seed, trace);
        (0..self.seconds).for_each(|_| _ = run.play_second());
        run.world.trace
    }

    /// Plays the run with `seed`, and calls `announce` at the start of each phase.
    #[must_use]
    pub fn measure(self, seed: u64, announce: impl Fn(&str)) -> ProbeCounts {
        let mut rows = list_rows();
        announce("warming up");
        let mut run = Run::new(self, &rows, seed, History::default());
        (0..self.seconds).for_each(|_| _ = run.play_second());

        announce("measuring");
        let specs = run.world.catalog.engine_specs.iter().enumerate();
        let row_of =
            BTreeMap::from_iter(specs.map(|(index, spec)| (spec.target, index % rows.len())));
        let scheduled = f64::from(self.origins) * self.seconds as f64 / self.interval_s as f64;
        let mut received = 0.0;
        let mut shown = 0.0;
        for _ in 0..self.seconds {
            for (_, target) in run.play_second() {
                rows[row_of[&target]].probes_per_interval += 1.0 / scheduled;
                received += 1.0;
            }
            let agent = run.world.hosts[0].agent.as_ref();
            shown += agent
                .and_then(|agent| agent.node().measured_probes_per_hour())
                .unwrap_or(0) as f64
                / 3_600.0;
        }
        let bound = if self.interval_s <= 2 { 1.2 } else { 2.0 };
        let status_ratio = shown / received;
        let is_bounded = self.burst > 1 || rows.iter().all(|row| row.probes_per_interval <= bound);
        ProbeCounts {
            holds: is_bounded && (0.9..=1.1).contains(&status_ratio),
            rows,
            status_ratio,
        }
    }
}

impl Run {
    fn new(traffic: Traffic, rows: &[Row], seed: u64, trace: History) -> Self {
        let options = Options {
            nodes: traffic.nodes.into(),
            checks: rows.len() * usize::from(traffic.origins),
            interval_us: traffic.interval_s * SECOND_US,
            timeout_us: Some(SECOND_US),
            ..Options::default()
        };
        let mut run = Self {
            traffic,
            world: start_avoiding_pop(options, seed, trace),
            rng: SeededRng::new(seed).fork(3),
            streams: Vec::new(),
            errors: BTreeMap::new(),
            probes_by_host: vec![0; options.nodes],
        };
        for check in 0..options.checks {
            for host in 0..options.nodes {
                let name = Arc::clone(run.world.catalog.origin_name(check as u32));
                run.streams.push(Stream {
                    host,
                    name,
                    row: rows[check % rows.len()],
                    outcomes: Outcomes::default(),
                });
                run.schedule_error(run.streams.len() - 1);
            }
        }
        run
    }

    fn schedule_error(&mut self, index: usize) {
        let row = self.streams[index].row;
        let share = row.percent / 100.0 / f64::from(self.traffic.burst);
        let tries = self.rng.exponential(-1.0 / (-share).ln_1p());
        let delay_us = tries * f64::from(self.traffic.nodes) / row.rate * SECOND_US as f64;
        self.errors
            .insert((self.world.now_us + delay_us as u64, index), tries as u32);
    }

    /// Returns the host and the target of each probe in the next second.
    fn play_second(&mut self) -> Vec<(usize, std::net::SocketAddr)> {
        let end_us = self.world.now_us + SECOND_US;
        self.world.script.connection_log = Some(Vec::new());
        let error = if self.traffic.connections {
            Tries::new(0, 0, 1)
        } else {
            Tries::new(0, 1, 0)
        };
        while let Some(next) = self
            .errors
            .first_entry()
            .filter(|next| next.key().0 < end_us)
        {
            let ((at_us, index), successes) = next.remove_entry();
            driver::run_events_until(&mut self.world, at_us);
            let stream = &self.streams[index];
            stream.outcomes.record_successes(successes);
            for finding in
                (0..self.traffic.burst).filter_map(|_| stream.outcomes.record(error, at_us * 1_000))
            {
                inputs::with_agent(&mut self.world, stream.host, |agent, now| {
                    agent.report_failures(now, [&*stream.name], finding)
                });
            }
            self.schedule_error(index);
        }
        driver::run_events_until(&mut self.world, end_us);
        let probes = self.world.script.connection_log.take().unwrap_or_default();
        probes
            .iter()
            .for_each(|(host, _)| self.probes_by_host[*host] += 1);
        for (host, &count) in self.probes_by_host.iter().enumerate() {
            inputs::with_agent(&mut self.world, host, |agent, now| {
                agent.host.record_probe_count(now, count)
            });
        }
        probes
    }
}
