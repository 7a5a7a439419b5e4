//! The command-line interface of `watchfire-lab`.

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
    subcommand: LabSubcommand,
}

#[derive(Subcommand)]
enum LabSubcommand {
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

/// Parses the command line, runs the subcommand, and returns the exit status.
pub(crate) fn main() -> ExitCode {
    let done = match Cli::parse().subcommand {
        LabSubcommand::Run(options) => run_named_scenarios(&options),
        LabSubcommand::Ci(common) => run_ci_scenarios(&common),
        LabSubcommand::Soak {
            hours,
            agents,
            checks,
            common,
        } => run_soak_test(hours, agents, checks, &common),
        LabSubcommand::List { json } => list_scenarios(json).map(|()| true),
        LabSubcommand::Clean { json } => {
            remove_leftovers(json);
            Ok(true)
        }
        LabSubcommand::Reap { id } => {
            cleanup::clean_up_after_lab_exits(&id);
            Ok(true)
        }
        LabSubcommand::Delay { microseconds } => {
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

fn run_named_scenarios(options: &RunOptions) -> Result<bool> {
    let mut scenarios = Vec::new();
    for name in &options.scenarios {
        let mut scenario = Scenario::load(name)?;
        scenario.pop.agents = options.agents.unwrap_or(scenario.pop.agents);
        scenario.pop.checks = options.checks.unwrap_or(scenario.pop.checks);
        scenario.pop.layout = options.layout.unwrap_or(scenario.pop.layout);
        scenario.validate()?;
        scenarios.push(scenario);
    }
    run_scenarios(&scenarios, options.runs, &options.common)
}

fn run_ci_scenarios(common: &Common) -> Result<bool> {
    let mut scenarios = Scenario::load_bundled()?;
    scenarios.retain(|scenario| scenario.ci);
    run_scenarios(&scenarios, 1, common)
}

fn run_soak_test(hours: f64, agents: usize, checks: usize, common: &Common) -> Result<bool> {
    let length = Duration::try_from_secs_f64(hours * 3_600.0)
        .context("invalid value for --hours: use a non-negative number, such as 0.5")?;
    let scenario = soak::build_scenario(agents, checks)?;
    run_and_report(&[scenario], 1, common, |scenario, options, seed| {
        runner::with_lab(scenario, options, seed, |lab| {
            soak::run_soak_test(lab, length)
        })
    })
}

fn run_scenarios(scenarios: &[Scenario], runs: u64, common: &Common) -> Result<bool> {
    run_and_report(scenarios, runs, common, runner::run_scenario)
}

/// Runs each scenario `runs` times by calling `run_scenario`, and prints and writes the reports.
/// Returns whether all scenarios passed.
fn run_and_report(
    scenarios: &[Scenario],
    runs: u64,
    common: &Common,
    run_scenario: impl Fn(&Scenario, &Options<'_>, u64) -> Run,
) -> Result<bool> {
    if !geteuid().is_root() {
        bail!("the lab needs root privileges to create network namespaces: run it with sudo");
    }
    let program = find_agent_binary(common.watchfire.as_deref())?;
    let machine = Machine::describe_host(&program);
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
            played.push(run_scenario(scenario, &options, seed));
        }
        let report = LabReport::new(scenario, &machine, played);
        for line in report.summary_lines() {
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
    // The failures are printed last, so that they are easy to find and survive in a truncated log.
    for report in reports
        .iter()
        .filter(|report| !report.passed && reports.len() > 1)
    {
        for (at, message) in report.runs.iter().flat_map(|run| &run.timeline) {
            eprintln!("{}: {at:.2} s  {message}", report.scenario);
        }
    }
    let passed = reports.iter().filter(|report| report.passed).count();
    println!("{passed} of {} scenarios passed", reports.len());
    for failure in reports.iter().flat_map(LabReport::failure_lines) {
        println!("FAILED {failure}");
    }
    Ok(passed == reports.len())
}

/// Returns the absolute path of the agent binary: `named` if it is given, and otherwise `watchfire`
/// in the directory of this program.
fn find_agent_binary(named: Option<&Path>) -> Result<PathBuf> {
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

fn list_scenarios(json: bool) -> Result<()> {
    let all = Scenario::load_bundled()?;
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

fn remove_leftovers(json: bool) {
    let left = cleanup::find_leftover_runs();
    for id in &left {
        cleanup::remove_run(id);
    }
    if json {
        println!("{}", serde_json::json!({ "removed": left }));
    } else if left.is_empty() {
        println!("no leftovers found");
    } else {
        println!("removed the leftovers of {}", left.join(", "));
    }
}
