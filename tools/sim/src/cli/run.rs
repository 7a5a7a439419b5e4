//! The `run` subcommand, which runs a range of seeds and prints a summary.

use std::fs::File;
use std::io::BufWriter;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::Context;
use clap::Args;
use watchfire_sim::agent::{Mutation, ensure_mutations_supported};
use watchfire_sim::cpu::Cores;
use watchfire_sim::faults::{Fault, FaultSet};
use watchfire_sim::measure::Measures;
use watchfire_sim::options::{CpuOptions, Options};
use watchfire_sim::reports::{ReportOptions, ReportScenario};
use watchfire_sim::run::{self, SeedResult, Summary};
use watchfire_sim::stats::Sample;
use watchfire_sim::trace::History;
use watchfire_sim::uplink::Uplink;

use super::progress;

/// Options of `run`.
#[derive(Debug, Args)]
#[command(after_long_help = faults_help())]
pub(crate) struct RunArgs {
    /// Number of agents in the POP.
    #[arg(long, default_value_t = 24, value_parser = clap::value_parser!(u16).range(2..=1_024))]
    nodes: u16,
    /// Number of checks. Each check has its own origin.
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    checks: u32,
    /// Number of consecutive seeds to run.
    #[arg(long, default_value_t = 10)]
    seeds: u64,
    /// First seed to run.
    #[arg(long, default_value_t = 0)]
    first_seed: u64,
    /// Faults to inject: `all`, `none` or a comma-separated list. `-NAME` removes a fault from the
    /// list.
    #[arg(long, default_value = "none", allow_hyphen_values = true)]
    faults: FaultSet,
    /// Fraction of datagrams that the fault `loss` drops, from 0 to 1.
    #[arg(long, default_value_t = 0.05, value_parser = parse_fraction)]
    loss: f64,
    /// Check interval, in milliseconds.
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u64).range(100..=600_000))]
    interval_ms: u64,
    /// Interval while a check's verdict is about to change, in milliseconds [default: the check
    /// interval].
    #[arg(long, value_parser = clap::value_parser!(u64).range(100..=600_000))]
    fast_interval_ms: Option<u64>,
    /// Probe timeout, in milliseconds. The timeout may exceed the interval [default: half of the
    /// interval].
    #[arg(long, value_parser = clap::value_parser!(u64).range(10..=30_000))]
    timeout_ms: Option<u64>,
    /// Give every fifth check a timeout of at most 500 ms.
    #[arg(long, requires = "timeout_ms")]
    mixed_timeouts: bool,
    /// Duration of the idle period at the end of the workload, in seconds.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(5..=3_600))]
    quiet_s: u64,
    /// Encrypt gossip frames with a real key instead of adding a checksum.
    #[arg(long)]
    sealed: bool,
    /// Set random overrides throughout the run, and make one agent's wall clock wrong by an hour.
    #[arg(long)]
    overrides: bool,
    /// Address the origins by DNS name.
    ///
    /// The addresses change every 2 s, and resolvers lag by up to 10 s. All resolvers then fail for
    /// a minute, and finally every origin moves to a new address.
    #[arg(long, conflicts_with = "cores")]
    by_name: bool,
    /// Replace the standard workload with an uplink outage or a mass failure of origins.
    #[arg(long, value_enum)]
    uplink: Option<Uplink>,
    /// Number of outages per seed with `--uplink series`.
    #[arg(long, default_value_t = 6, requires = "uplink")]
    outages: u32,
    /// Replace the standard workload with a scenario in which the proxies report failed requests.
    #[arg(long, value_enum, conflicts_with_all = ["uplink", "cores", "by_name", "overrides"])]
    reports: Option<ReportScenario>,
    /// Percentage of the origins that the proxies report during an uplink outage or during faults.
    #[arg(long, default_value_t = 100, requires = "reports", value_parser = clap::value_parser!(u32).range(..=100))]
    reported_percent: u32,
    /// Time from the start of a failure until the proxies notice it, in milliseconds.
    #[arg(long, default_value_t = 0, requires = "reports", value_parser = clap::value_parser!(u64).range(..=600_000))]
    report_delay_ms: u64,
    /// Duration of the uplink outage or of the reports about a healthy origin, in milliseconds.
    #[arg(long, default_value_t = 120_000, requires = "reports", value_parser = clap::value_parser!(u64).range(1..=1_800_000))]
    duration_ms: u64,
    /// Simulate CPU time: `own` gives each agent a core, and a number sets how many cores all
    /// agents share.
    ///
    /// With this option, the agents run the production probe engine, and the simulator checks
    /// bounds on their traffic, probes and CPU use.
    #[arg(long)]
    cores: Option<Cores>,
    /// Inject the named bug. The `mutations` subcommand lists the names.
    #[arg(long, value_parser = parse_mutation)]
    mutation: Option<Mutation>,
    /// Run only the first seed, and write its events to this file.
    #[arg(long, value_name = "FILE")]
    trace: Option<PathBuf>,
    /// Number of worker threads [default: one per CPU].
    #[arg(long)]
    threads: Option<usize>,
    /// Print the result as one JSON object on the last line.
    #[arg(long)]
    json: bool,
}

impl RunArgs {
    pub(crate) fn run(self) -> anyhow::Result<bool> {
        anyhow::ensure!(
            self.fast_interval_ms <= Some(self.interval_ms),
            "--fast-interval-ms must not exceed --interval-ms"
        );
        let options = Options {
            nodes: self.nodes.into(),
            checks: self.checks as usize,
            faults: self.faults,
            loss: self.loss,
            interval_us: self.interval_ms * 1_000,
            timeout_us: self.timeout_ms.map(|ms| ms * 1_000),
            fast_us: self.fast_interval_ms.map(|ms| ms * 1_000),
            reports: self.reports.map(|scenario| ReportOptions {
                scenario,
                reported_percent: self.reported_percent,
                delay_us: self.report_delay_ms * 1_000,
                duration_us: self.duration_ms * 1_000,
            }),
            mixed_timeouts: self.mixed_timeouts,
            quiet_s: self.quiet_s,
            sealed: self.sealed,
            mutation: self.mutation,
            uplink: self.uplink,
            outages: self.outages,
            overrides: self.overrides,
            by_name: self.by_name,
            cpu: self.cores.map(CpuOptions::with_cores),
            ..Options::default()
        };
        let results = match &self.trace {
            Some(path) => vec![run_traced_seed(options, self.first_seed, path)?],
            None => self.run_seeds(options),
        };
        let summary = Summary::from_results(&options, &results);
        if self.json {
            println!("{}", summary.to_json());
        } else {
            print_summary(&options, &summary);
        }
        Ok(summary.violations == 0)
    }

    fn run_seeds(&self, options: Options) -> Vec<SeedResult> {
        let seeds = self.first_seed..self.first_seed.saturating_add(self.seeds);
        let bar = progress::create_bar(self.seeds, "seeds");
        let failed = AtomicUsize::new(0);
        let done = |result: &SeedResult| {
            bar.inc(1);
            for violation in result.violations.iter().take(1) {
                let failed = failed.fetch_add(1, Ordering::Relaxed) + 1;
                bar.set_prefix(format!("{failed} failed"));
                bar.suspend(|| print_violation(&options, result.seed, violation));
            }
            true
        };
        let threads = self.threads.unwrap_or_else(run::default_thread_count);
        let results = run::run_seeds(options, seeds, threads, &done);
        bar.finish_and_clear();
        results
    }
}

fn run_traced_seed(options: Options, seed: u64, path: &PathBuf) -> anyhow::Result<SeedResult> {
    let file = File::create(path)
        .with_context(|| format!("cannot write the history to {}", path.display()))?;
    let (result, trace) = run::run_seed(
        options,
        seed,
        History::with_sink(Box::new(BufWriter::new(file))),
    );
    trace
        .finish()
        .with_context(|| format!("cannot write the history to {}", path.display()))?;
    for violation in &result.violations {
        print_violation(&options, seed, violation);
    }
    Ok(result)
}

pub(super) fn print_violation(
    options: &Options,
    seed: u64,
    violation: &watchfire_sim::oracle::Violation,
) {
    let at_s = violation.at_us as f64 / 1e6;
    let node = violation
        .node
        .map_or(String::new(), |node| format!(" n{node}"));
    eprintln!(
        "seed {seed} at {at_s:.3} s{node}: {}: {}\n  {}",
        violation.invariant,
        violation.message,
        run::replay_command(options, seed)
    );
}

fn print_summary(options: &Options, summary: &Summary) {
    let m = &summary.measures;
    println!(
        "{} nodes, {} checks, {} seeds, faults: {}",
        options.nodes, options.checks, summary.seeds, options.faults
    );
    if options.reports.is_some() {
        print_report_measures(m);
    } else {
        print_workload_measures(options, m);
    }
    if !options.faults.is_empty() {
        println!("  faults fired: {:?}", summary.fired.counts_by_name());
    }
    match &summary.replay {
        None => println!("no violation in {} events", m.steps),
        Some(replay) => println!(
            "{} violations in {} seeds; replay the first with: {replay}",
            summary.violations,
            summary.failed.len()
        ),
    }
}

fn print_workload_measures(options: &Options, m: &Measures) {
    print_percentiles("crash detected by the first member", &m.detect_first_ms);
    print_percentiles("crash detected by all members", &m.detect_all_ms);
    print_percentiles("takeover gap beyond the interval", &m.takeover_gap_ms);
    print_percentiles("one transition to reach every table", &m.spread_ms);
    print_percentiles("mass transition to reach every table", &m.mass_spread_ms);
    println!("  live members declared dead: {}", m.false_positives);
    print_false_downs(m);
    println!(
        "  duplicate probes in the quiet period: {} of {}",
        m.quiet_duplicates, m.quiet_probes
    );
    println!(
        "  idle: {:.0} bytes/s and {:.1} packets/s per node, including headers",
        m.idle_bytes_per_node_s(),
        m.idle_packets_per_node_s()
    );
    println!(
        "  mass transition: {:.0} bytes per transition and replica",
        m.mass_bytes_per_slot(options.nodes)
    );
}

fn print_report_measures(m: &Measures) {
    print_percentiles("first report to Down in every table", &m.report_to_down_ms);
    println!(
        "  {} reports, forwarded in {} datagrams; {} triggered probes; {} control probes",
        m.proxy_reports, m.report_datagrams, m.triggered_probes, m.control_probes
    );
    print_false_downs(m);
}

fn print_false_downs(m: &Measures) {
    println!("  false Downs: {}", m.false_downs);
    println!(
        "  false Downs by an isolated member (not a violation): {}",
        m.isolated_downs
    );
}

fn print_percentiles(name: &str, sample: &Sample) {
    let at = |share| {
        sample
            .percentile(share)
            .map_or("-".to_owned(), |ms| format!("{ms:.1}"))
    };
    println!(
        "  {name:<44} p50 {:>9}  p99 {:>9}  max {:>9} ms  ({} values)",
        at(0.5),
        at(0.99),
        at(1.0),
        sample.len()
    );
}

fn parse_fraction(text: &str) -> Result<f64, String> {
    let share: f64 = text.parse().map_err(|_| "not a number".to_owned())?;
    let is_share = (0.0..=1.0).contains(&share);
    is_share
        .then_some(share)
        .ok_or_else(|| "the value must be between 0 and 1".to_owned())
}

pub(super) fn parse_mutation(name: &str) -> Result<Mutation, String> {
    ensure_mutations_supported()?;
    Mutation::ALL
        .iter()
        .copied()
        .find(|mutation| mutation.as_str() == name)
        .ok_or_else(|| {
            let known: Vec<_> = Mutation::ALL
                .iter()
                .map(|mutation| mutation.as_str())
                .collect();
            format!("there is no such bug; the names are {}", known.join(", "))
        })
}

fn faults_help() -> String {
    let lines = Fault::ALL
        .iter()
        .map(|fault| format!("  {:<16} {}\n", fault.as_str(), fault.description()));
    format!("Faults:\n{}", lines.collect::<String>())
}
