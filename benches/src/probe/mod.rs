//! Compares the probe engine with the *floor*, a minimal loop that does the same kernel work. The
//! probers run alternately on one core, against an origin farm on another core.

pub(crate) mod contender;
mod datagrams;
pub(crate) mod farm;
mod instructions;
mod kinds;
mod packets;
pub(crate) mod pairs;
mod report;
pub(crate) mod room;
mod schedule;
pub(crate) mod workload;

use std::time::Duration;

use clap::Parser;
use serde_json::{Map, Value, json};
use watchfire_origin::KernelCounts;

use crate::{Result, progress};
use contender::{BenchKind, Contender, ContenderRun, Workload};
use farm::FarmProcess;
use instructions::Watch;
use packets::PacketCounter;
use pairs::{median, ratio};
use report::BenchReport;

/// Benchmark the probe engine on one core against test origins on another core.
#[derive(Debug, Parser)]
#[command(name = "watchfire-benches probe")]
struct Options {
    /// Print the result as one JSON object on the last line
    #[arg(long)]
    json: bool,
    /// Number of origins; a small number fits in the CPU caches and gives optimistic results
    #[arg(long, default_value_t = 10_000)]
    targets: u32,
    /// Number of concurrent probes
    #[arg(long, default_value_t = 256)]
    in_flight: usize,
    /// Duration of one run, in milliseconds
    #[arg(long, default_value_t = 700)]
    run_ms: u64,
    /// Number of paired runs; the report shows their medians
    #[arg(long, default_value_t = 9)]
    rounds: usize,
    /// Also measure the scheduling delay at half of the maximum rate, and the cost of 100,000
    /// checks relative to 1,000
    #[arg(long)]
    schedule: bool,
    /// Only measure the cost of each check kind relative to a half-open TCP probe
    #[arg(long)]
    kinds: bool,
    /// CPU core for the probe engine; the origins use the next core
    #[arg(long, default_value_t = 0)]
    core: usize,
}

/// Runs the `probe` subcommand.
///
/// # Errors
///
/// Fails if the origin farm or `io_uring` cannot be started. Also fails if probes of
/// healthy origins fail, because that invalidates the measurement.
pub(crate) fn run(args: impl Iterator<Item = String>) -> Result<()> {
    let name = "watchfire-benches probe".to_owned();
    let options = Options::parse_from(std::iter::once(name).chain(args));
    if room::cores() < 2 {
        return Err("prober and farm need a core each; this machine has one".into());
    }
    watchfire_origin::raise_open_files()?;
    let own_room = room::enter()?;
    let mut farm = FarmProcess::start(options.targets, options.core + 1)?;
    room::pin(options.core)?;
    let mut bench = Bench {
        load: Workload {
            targets: (0..options.targets)
                .map(|origin| farm.address(origin))
                .collect(),
            in_flight: options.in_flight,
            duration: Duration::from_millis(options.run_ms),
            core: Some(options.core),
        },
        counts_instructions: Watch::works(),
        report: BenchReport {
            verbose: !options.json,
            figures: Map::new(),
        },
    };
    bench.report.note("own_namespace", json!(own_room));
    bench
        .report
        .note("counts_instructions", json!(bench.counts_instructions));
    if options.kinds {
        kinds::measure(&mut bench.report, options.core, options.rounds)?;
        bench.report.end(options.json);
        return Ok(());
    }
    for kind in [BenchKind::Tcp, BenchKind::Http] {
        bench.against_floor(kind, &options, &mut farm)?;
    }
    bench.reuse(options.rounds)?;
    if options.schedule {
        bench.schedule(options.rounds)?;
    }
    if own_room {
        bench.packets(&farm)?;
    }
    bench.report.end(options.json);
    Ok(())
}

struct Bench {
    load: Workload,
    counts_instructions: bool,
    report: BenchReport,
}

impl Bench {
    /// Compares the probe engine with the minimal `io_uring` loop (the floor) in alternating runs.
    fn against_floor(
        &mut self,
        kind: BenchKind,
        options: &Options,
        farm: &mut FarmProcess,
    ) -> Result<()> {
        let mut floors = Column::default();
        let mut engines = Column::default();
        // One unmeasured run of each prober warms up the caches, the slabs and the farm.
        self.turn(Contender::Floor, kind)?;
        self.turn(Contender::Engine, kind)?;
        for _ in 0..options.rounds {
            floors.push(self.checked_turn(Contender::Floor, kind, farm)?);
            engines.push(self.checked_turn(Contender::Engine, kind, farm)?);
        }
        let word = kind.word();
        self.report.figure(
            &format!("{word}_cpu_vs_floor"),
            ratio(&engines.cpu, &floors.cpu),
        );
        self.report.figure(
            &format!("{word}_instr_vs_floor"),
            ratio(&engines.instructions, &floors.instructions),
        );
        self.report
            .figure(&format!("floor_{word}_cpu_us"), median(floors.cpu));
        self.report
            .figure(&format!("engine_{word}_cpu_us"), median(engines.cpu));
        self.report
            .figure(&format!("floor_{word}_rate_per_s"), median(floors.rate));
        self.report
            .figure(&format!("engine_{word}_rate_per_s"), median(engines.rate));
        self.report
            .figure(&format!("floor_{word}_instr"), median(floors.instructions));
        let user = median(engines.user_instructions);
        self.report.figure(&format!("{word}_user_instr"), user);
        Ok(())
    }

    /// Compares the cost of HTTP probes on keep-alive connections and on new connections. The
    /// number of origins equals the concurrency limit, so that every connection can stay open.
    fn reuse(&mut self, rounds: usize) -> Result<()> {
        let mut new = Column::default();
        let mut kept = Column::default();
        let all = self.load.targets.clone();
        self.load.targets.truncate(self.load.in_flight);
        for _ in 0..rounds {
            new.push(self.turn(Contender::Engine, BenchKind::Http)?);
            kept.push(self.turn(Contender::EngineReuse, BenchKind::Http)?);
        }
        self.load.targets = all;
        self.report
            .figure("reuse_vs_new", ratio(&kept.cpu, &new.cpu));
        self.report.figure("reuse_cpu_us", median(kept.cpu));
        Ok(())
    }

    /// Measures the packets per connection of the probe engine. Counting packets costs CPU time, so
    /// it uses separate runs.
    fn packets(&mut self, farm: &FarmProcess) -> Result<()> {
        for kind in [BenchKind::Tcp, BenchKind::Http] {
            let counter = PacketCounter::count(farm.address(0).port())?;
            self.turn(Contender::Engine, kind)?;
            let counted = counter.read()?;
            for (direction, packets) in [("sent", counted.to_farm), ("received", counted.from_farm)]
            {
                let name = format!("engine_{}_packets_{direction}", kind.word());
                let each = packets as f64 / counted.connections as f64;
                self.report.figure(&name, Some(each));
            }
        }
        Ok(())
    }

    /// Measures the scheduling delay of TCP checks at half the maximum rate, and the cost of
    /// 100,000 checks relative to 1,000.
    fn schedule(&mut self, rounds: usize) -> Result<()> {
        let greatest = self
            .report
            .figures
            .get("engine_tcp_rate_per_s")
            .and_then(Value::as_f64);
        let half = (greatest.ok_or("no rate was measured")? / 2.0) as u32;
        let (targets, core) = (self.load.targets.clone(), self.load.core);
        progress::log(format_args!(
            "measuring the scheduling delay at {half} probes per second"
        ));
        let seen = schedule::at_rate(&targets, core, half, SCHEDULE_FOR)?;
        self.report
            .note("schedule_rate_per_s", json!(seen.result.rate_per_s.round()));
        self.report
            .note("schedule_late_us_p50", json!(seen.result.late_us_p50));
        self.report
            .note("schedule_late_us_p99", json!(seen.result.late_us_p99));
        self.report
            .note("schedule_skipped", json!(seen.result.skipped));
        self.report
            .note("schedule_not_measured", json!(seen.result.not_measured));
        self.report
            .figure("schedule_busiest_vs_mean", seen.busiest_vs_mean);
        let rounds = rounds.min(SCHEDULE_ROUNDS_MAX);
        let seen = schedule::many_against_few(&targets, core, rounds)?;
        self.report
            .figure("cpu_100k_checks_vs_1k", ratio(&seen.many, &seen.few));
        self.report.figure("cpu_us_100k_checks", median(seen.many));
        self.report.figure("cpu_us_1k_checks", median(seen.few));
        self.report
            .note("rss_bytes_100k_checks", json!(seen.rss_bytes));
        Ok(())
    }

    /// Runs `contender` once, and fails if the origins counted fewer than 99 % of the probes that
    /// it reported. The origins' count also includes probes outside the measured period.
    fn checked_turn(
        &self,
        contender: Contender,
        kind: BenchKind,
        farm: &mut FarmProcess,
    ) -> Result<ContenderRun> {
        let (kernel_before, requests_before) = (KernelCounts::read()?, farm.requests()?);
        let run = self.turn(contender, kind)?;
        let seen = match kind {
            BenchKind::Tcp => KernelCounts::read()?.since(kernel_before).answered(),
            BenchKind::Http => farm.requests()? - requests_before,
        };
        if seen * 100 < run.probes * 99 {
            return Err(format!(
                "{contender:?} says {} {} probes, but the origins' side counted {seen}",
                run.probes,
                kind.word()
            )
            .into());
        }
        Ok(run)
    }

    fn turn(&self, contender: Contender, kind: BenchKind) -> Result<ContenderRun> {
        let watch = if self.counts_instructions {
            Some(Watch::start()?)
        } else {
            None
        };
        let mut run = contender.run(kind, &self.load)?;
        if let Some(watch) = watch {
            run.instructions = watch.read()?;
        }
        if run.failed > 0 || run.probes == 0 {
            return Err(format!(
                "{contender:?} {}: {run:?}; the farm is healthy, so look for room \
                 in ports, files and backlogs",
                kind.word()
            )
            .into());
        }
        progress::log(format_args!(
            "{contender:?} {}: {:.0}/s, {:.2} us per probe",
            kind.word(),
            run.rate(),
            run.cpu_us_each()
        ));
        Ok(run)
    }
}

/// The duration of the scheduling delay measurement.
const SCHEDULE_FOR: Duration = Duration::from_secs(4);
/// The maximum number of paired runs that compare 100,000 checks with 1,000. Each run takes several
/// seconds.
const SCHEDULE_ROUNDS_MAX: usize = 3;

/// The results of one prober's runs. Each vector has one value per run.
#[derive(Default)]
struct Column {
    cpu: Vec<f64>,
    rate: Vec<f64>,
    instructions: Vec<f64>,
    user_instructions: Vec<f64>,
}

impl Column {
    fn push(&mut self, run: ContenderRun) {
        self.cpu.push(run.cpu_us_each());
        self.rate.push(run.rate());
        if let Some(counted) = run.instructions {
            let probes = run.probes as f64;
            self.instructions
                .push((counted.user + counted.kernel) as f64 / probes);
            self.user_instructions.push(counted.user as f64 / probes);
        }
    }
}
