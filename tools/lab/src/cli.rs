//! The command line.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use clap::{Args, Parser, Subcommand};
use nix::unistd::geteuid;

use crate::cleanup;
use crate::distance::delay;
use crate::net::Layout;
use crate::report::{LabReport, Machine};
use crate::runner::{self, Options, Run};
use crate::scenario::Scenario;
use crate::soak;

/// Run a POP of real agents in network namespaces, inject faults, and check the results
#[derive(Parser)]
#[command(
    name = "watchfire-lab",
    version,
    after_help = "The lab needs root privileges, an otherwise idle machine, and the packages \
                  nftables, iproute2, util-linux and nginx-light.\n\n\
                  Examples:\n  cargo build --release -p watchfire -p watchfire-lab\n  \
                  watchfire-lab list\n  watchfire-lab run steady-16\n  \
                  watchfire-lab run steady-168 --runs 5 --out report\n\n\
                  Exit status: 0 if all bounds were met, 1 if a bound was missed, 2 if the lab \
                  could not run."
)]
struct Cli {
    #[command(subcommand)]
    verb: LabVerb,
}

#[derive(Subcommand)]
enum LabVerb {
    /// Run scenarios and compare the measurements with their bounds
    Run(RunOptions),
    /// List the bundled scenarios
    List {
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// Run the short scenarios that CI uses
    Ci(Common),
    /// Inject random faults for hours, and check for convergence and resource leaks
    Soak {
        /// Duration of the test, in hours
        #[arg(long, default_value_t = 1.0)]
        hours: f64,
        /// Number of agents
        #[arg(long, default_value_t = 16)]
        agents: usize,
        /// Number of checks
        #[arg(long, default_value_t = 1_000)]
        checks: usize,
        #[command(flatten)]
        common: Common,
    },
    /// Remove the namespaces, cgroups, mounts and files that earlier runs left behind
    Clean {
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// Clean up after a lab once standard input ends
    #[command(hide = true)]
    Reap { id: String },
    /// Delay the packets of the TUN device on standard input
    #[command(hide = true)]
    Delay { microseconds: u64 },
}

#[derive(Args)]
struct RunOptions {
    /// Names of bundled scenarios, or paths of scenario files
    #[arg(required = true, value_name = "SCENARIO")]
    scenarios: Vec<String>,
    /// Number of runs per scenario; each run uses the next seed
    #[arg(long, default_value_t = 1)]
    runs: u64,
    /// Use this number of agents instead of the scenario's
    #[arg(long)]
    agents: Option<usize>,
    /// Use this number of checks instead of the scenario's
    #[arg(long)]
    checks: Option<usize>,
    /// Use this network layout instead of the scenario's
    #[arg(long, value_enum)]
    layout: Option<Layout>,
    #[command(flatten)]
    common: Common,
}

#[derive(Args)]
struct Common {
    /// Seed for the random selection of agents, origins and faults
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Agent binary to test [default: `watchfire` in the directory of this program]
    #[arg(long, value_name = "FILE")]
    watchfire: Option<PathBuf>,
    /// Second agent binary for upgrade scenarios, such as the last release
    #[arg(long, value_name = "FILE")]
    other: Option<PathBuf>,
    /// HTTP module for nginx, for scenarios that run nginx beside the agents
    #[arg(long, value_name = "FILE")]
    nginx_module: Option<PathBuf>,
    /// Write a JSON report of all scenarios to this file
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Write a JSON report and a Markdown page with plots for each scenario to this directory
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Save the logs of the agents, the origins and the resolver in the --out directory
    #[arg(long, requires = "out")]
    keep: bool,
}

/// Reads the command line and does what it says.
pub(crate) fn main() -> ExitCode {
    let done = match Cli::parse().verb {
        LabVerb::Run(options) => run(&options),
        LabVerb::Ci(common) => ci(&common),
        LabVerb::Soak {
            hours,
            agents,
            checks,
            common,
        } => soak(hours, agents, checks, &common),
        LabVerb::List { json } => list(json).map(|()| true),
        LabVerb::Clean { json } => {
            clean(json);
            Ok(true)
        }
        LabVerb::Reap { id } => {
            cleanup::reap(&id);
            Ok(true)
        }
        LabVerb::Delay { microseconds } => {
            delay::run(Duration::from_micros(microseconds)).map(|()| true)
        }
    };
    match done {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(1),
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::from(2)
        }
    }
}

fn run(options: &RunOptions) -> Result<bool> {
    let mut scenarios = Vec::new();
    for name in &options.scenarios {
        let mut scenario = Scenario::load(name)?;
        scenario.pop.agents = options.agents.unwrap_or(scenario.pop.agents);
        scenario.pop.checks = options.checks.unwrap_or(scenario.pop.checks);
        scenario.pop.layout = options.layout.unwrap_or(scenario.pop.layout);
        scenario.check()?;
        scenarios.push(scenario);
    }
    play(&scenarios, options.runs, &options.common)
}

fn ci(common: &Common) -> Result<bool> {
    let mut scenarios = Scenario::all()?;
    scenarios.retain(|scenario| scenario.ci);
    play(&scenarios, 1, common)
}

fn soak(hours: f64, agents: usize, checks: usize, common: &Common) -> Result<bool> {
    let length = Duration::try_from_secs_f64(hours * 3_600.0)
        .context("invalid value for --hours: use a non-negative number, such as 0.5")?;
    let scenario = soak::scenario(agents, checks)?;
    play_by(&[scenario], 1, common, |scenario, options, seed| {
        runner::with_lab(scenario, options, seed, |lab| soak::play(lab, length))
    })
}

fn play(scenarios: &[Scenario], runs: u64, common: &Common) -> Result<bool> {
    play_by(scenarios, runs, common, runner::play)
}

/// Plays scenarios in a way of its own, and reports.
fn play_by(
    scenarios: &[Scenario],
    runs: u64,
    common: &Common,
    by: impl Fn(&Scenario, &Options<'_>, u64) -> Run,
) -> Result<bool> {
    if !geteuid().is_root() {
        bail!("the lab needs root privileges to create network namespaces: run it with sudo");
    }
    let program = program(common.watchfire.as_deref())?;
    let machine = Machine::here(&program);
    let mut reports = Vec::new();
    for scenario in scenarios {
        let scenario = &scenario.with_defaults_of(&program)?;
        let mut played = Vec::new();
        for number in 0..runs {
            let seed = common.seed + number;
            eprintln!(
                "{}: {} agents, {} checks, run {} of {runs}",
                scenario.name,
                scenario.pop.agents,
                scenario.pop.checks,
                number + 1
            );
            let text = common.out.as_deref().filter(|_| common.keep);
            let text = text.map(|dir| dir.join(format!("{}-{}", scenario.name, number + 1)));
            let options = Options {
                program: &program,
                other: common.other.as_deref(),
                nginx_module: common.nginx_module.as_deref(),
                keep: text.as_deref(),
            };
            played.push(by(scenario, &options, seed));
        }
        let report = LabReport::of(scenario, &machine, played);
        for line in report.lines() {
            println!("{line}");
        }
        if let Some(dir) = &common.out {
            report.write(dir)?;
        }
        reports.push(report);
    }
    if let Some(file) = &common.json {
        fs::write(file, serde_json::to_string_pretty(&reports)?)
            .with_context(|| format!("cannot write {}", file.display()))?;
    }
    // Last, where it is seen in a long log and kept in one that is cut.
    let passed = reports.iter().filter(|report| report.passed).count();
    println!("{passed} of {} scenarios passed", reports.len());
    for failure in reports.iter().flat_map(LabReport::failures) {
        println!("FAILED {failure}");
    }
    Ok(passed == reports.len())
}

/// The agents' program: the one named, or the one that was built beside this.
fn program(named: Option<&Path>) -> Result<PathBuf> {
    let path = match named {
        Some(path) => path.to_owned(),
        None => std::env::current_exe()?.with_file_name("watchfire"),
    };
    let path = fs::canonicalize(&path).with_context(|| {
        format!(
            "failed to find the agent binary {}: run `cargo build --release -p watchfire`, or \
             pass --watchfire",
            path.display()
        )
    })?;
    Ok(path)
}

fn list(json: bool) -> Result<()> {
    let all = Scenario::all()?;
    if json {
        let rows: Vec<_> = all
            .iter()
            .map(|scenario| {
                serde_json::json!({
                    "name": scenario.name,
                    "about": scenario.about,
                    "agents": scenario.pop.agents,
                    "checks": scenario.pop.checks,
                    "ci": scenario.ci,
                })
            })
            .collect();
        println!("{}", serde_json::Value::from(rows));
        return Ok(());
    }
    for scenario in &all {
        println!(
            "{:<21} {:>4} agents {:>6} checks{}  {}",
            scenario.name,
            scenario.pop.agents,
            scenario.pop.checks,
            if scenario.ci { "  ci" } else { "    " },
            scenario.about
        );
    }
    Ok(())
}

fn clean(json: bool) {
    let left = cleanup::left_over();
    for id in &left {
        cleanup::remove(id);
    }
    if json {
        println!("{}", serde_json::json!({ "removed": left }));
    } else if left.is_empty() {
        println!("no leftovers found");
    } else {
        println!("removed the leftovers of {}", left.join(", "));
    }
}
