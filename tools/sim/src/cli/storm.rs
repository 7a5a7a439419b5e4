//! The `storm` subcommand, which runs one overload scenario with simulated CPU time.

use std::fs::File;
use std::io::BufWriter;
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::Context;
use clap::Args;
use serde_json::json;
use watchfire_sim::agent::Mutation;
use watchfire_sim::cpu::event_loop::TurnOrder;
use watchfire_sim::cpu::{Cores, Costs};
use watchfire_sim::load::Row;
use watchfire_sim::options::{CpuOptions, Options};
use watchfire_sim::storm::{self, StormResult, StormScenario};
use watchfire_sim::trace::History;

/// Options of `storm`.
#[derive(Debug, Args)]
pub(crate) struct StormArgs {
    /// Scenario to run: start, cold-start, slow-all, slow-half, slow-one, hogs, restart-all,
    /// reload, kill-third, half-down, pulls-lost, no-ports or slow-network.
    #[arg(long, default_value = "start")]
    scenario: StormScenario,
    /// Number of agents in the POP.
    #[arg(long, default_value_t = 96, value_parser = clap::value_parser!(u16).range(2..=1_024))]
    nodes: u16,
    /// Number of checks. Each check has its own origin.
    #[arg(long, default_value_t = 2_000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    checks: u32,
    /// Number of cores that all agents share, or `own` to give each agent a core.
    #[arg(long, default_value = "2")]
    cores: Cores,
    /// Check interval, in milliseconds.
    #[arg(long, default_value_t = 5_000, value_parser = clap::value_parser!(u64).range(100..=600_000))]
    interval_ms: u64,
    /// Check interval while probe results contradict the verdict, in milliseconds.
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u64).range(100..=600_000))]
    fast_ms: u64,
    /// Probe timeout, in milliseconds.
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u64).range(10..=60_000))]
    timeout_ms: u64,
    /// Time between the starts of the first and the last agent, in milliseconds [default: 50 per
    /// agent].
    #[arg(long)]
    start_within_ms: Option<u64>,
    /// Virtual time at which the scenario's fault begins, in seconds.
    #[arg(long, default_value_t = 30)]
    at_s: u64,
    /// Virtual time at which the run ends, in seconds.
    #[arg(long, default_value_t = 70, value_parser = clap::value_parser!(u64).range(10..=86_400))]
    until_s: u64,
    /// Seed of the random number generator.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Read the CPU costs from a file that the `costs` subcommand wrote.
    #[arg(long, value_name = "FILE")]
    costs: Option<PathBuf>,
    /// Write the events of the run to this file.
    #[arg(long, value_name = "FILE")]
    trace: Option<PathBuf>,
    /// Make the event loop drain its sockets before it handles timers, unlike the production agent.
    #[arg(long)]
    sockets_first: bool,
    /// Inject the named bug. The `mutations` subcommand lists the names.
    #[arg(long, value_parser = super::run::parse_mutation)]
    mutation: Option<Mutation>,
    /// Print the result as one JSON object on the last line.
    #[arg(long)]
    json: bool,
}

impl StormArgs {
    pub(crate) fn run(self) -> anyhow::Result<bool> {
        let costs = match &self.costs {
            Some(path) => super::costs::read_cost_file(path)?,
            None => Costs::default(),
        };
        let storm = storm::Storm {
            scenario: self.scenario,
            options: Options {
                nodes: self.nodes.into(),
                checks: self.checks as usize,
                interval_us: self.interval_ms * 1_000,
                timeout_us: Some(self.timeout_ms * 1_000),
                fast_us: Some(self.fast_ms * 1_000),
                mutation: self.mutation,
                ..Options::default()
            },
            cpu: CpuOptions {
                cores: self.cores,
                costs,
                order: if self.sockets_first {
                    TurnOrder::SocketsFirst
                } else {
                    TurnOrder::default()
                },
            },
            start_within_us: self
                .start_within_ms
                .map_or(storm::START_APART_US * u64::from(self.nodes), |ms| {
                    ms * 1_000
                }),
            at_s: self.at_s,
            until_s: self.until_s,
        };
        let began = Instant::now();
        let trace = open_history(self.trace.as_deref())?;
        let (result, trace) = storm::run_storm(&storm, self.seed, trace);
        trace.finish().context("cannot write the history")?;
        let took_s = began.elapsed().as_secs_f64();
        if self.json {
            let mut all = serde_json::to_value(&result)?;
            let about = json!({
                "scenario": self.scenario.as_str(), "nodes": self.nodes, "checks": self.checks,
                "cores": self.cores.to_string(), "seed": self.seed, "well": result.has_passed(),
                "took_s": took_s,
            });
            if let (Some(all), Some(about)) = (all.as_object_mut(), about.as_object()) {
                all.extend(about.clone());
            }
            println!("{all}");
        } else {
            println!(
                "{} nodes, {} checks at {} s, cores: {}, {}, seed {} ({took_s:.0} s, {} events)",
                self.nodes,
                self.checks,
                self.interval_ms as f64 / 1e3,
                self.cores,
                self.scenario,
                self.seed,
                result.steps,
            );
            print_result(&result);
        }
        Ok(result.has_passed())
    }
}

/// Returns a history that is written to `path`, or one that is discarded.
pub(super) fn open_history(path: Option<&Path>) -> anyhow::Result<History> {
    let Some(path) = path else {
        return Ok(History::default());
    };
    let file = File::create(path)
        .with_context(|| format!("cannot write the history to {}", path.display()))?;
    Ok(History::with_sink(Box::new(BufWriter::new(file))))
}

fn print_result(result: &StormResult) {
    println!(
        "{:>5} {:>6} {:>6} {:>7} {:>6} {:>6} {:>6} {:>5} {:>12} {:>6} {:>6} {:>5} {:>5} {:>6} {:>5} {:>6} {:>10} {:>6} {:>12}",
        "until",
        "dg/s",
        "peak",
        "B/s",
        "bulk",
        "gossip",
        "probe",
        "busy",
        "probes/want",
        "unmeas",
        "by two",
        "none",
        "susp",
        "died",
        "false",
        "not up",
        "Down good",
        "drop",
        "turn/cpu ms"
    );
    for row in &result.rows {
        print_window_row(row);
    }
    let kinds = result.kinds.iter().filter(|(_, rate)| *rate >= 0.05);
    let kinds: Vec<String> = kinds
        .map(|(kind, rate)| format!("{kind} {rate:.1}"))
        .collect();
    println!("datagrams per agent and second: {}", kinds.join(", "));
    let at = |at: Option<f64>| at.map_or("never".to_owned(), |at| format!("at {at:.1} s"));
    println!("formed: {}", at(result.formed_s));
    println!(
        "calm to the end: {}",
        match result.calm_since_s {
            Some(since_s) => format!("since {since_s:.1} s"),
            None => "never".to_owned(),
        }
    );
    if let Some(ended_s) = result.trial_ended_s {
        println!("the trial ended: at {ended_s:.1} s");
    }
    if let Some(within_s) = result.down_within_s {
        println!("dead origins Down in all tables: within {within_s:.1} s of their first probe");
    }
    for complaint in result.failure_messages() {
        println!("{complaint}");
    }
    println!(
        "{}",
        if result.has_passed() {
            "all is well"
        } else {
            "not well"
        }
    );
}

fn print_window_row(row: &Row) {
    println!(
        "{:>4}s {:>6.1} {:>6} {:>7.0} {:>6.0} {:>5.2}% {:>5.2}% {:>4.0}% {:>6}/{:<5} {:>6} {:>6} {:>5} {:>5} {:>6} {:>5} {:>6} {:>10} {:>6} {:>6.0}/{:<5.1}",
        row.until_s,
        row.datagrams_per_s,
        row.datagrams_peak,
        row.bytes_per_s,
        row.bulk_bytes_per_s,
        row.gossip_cpu_percent,
        row.probe_cpu_percent,
        row.busy_percent,
        row.probes,
        row.wanted,
        row.unmeasured,
        row.by_two,
        row.by_none,
        row.suspected,
        row.died,
        row.false_downs,
        row.table_not_up,
        row.table_down,
        row.dropped,
        row.turn_ms.0,
        row.turn_ms.1,
    );
}
