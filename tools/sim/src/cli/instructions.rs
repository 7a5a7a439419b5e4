//! The `instructions` subcommand, which counts the agents' instructions per event with callgrind.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, anyhow, ensure};
use clap::Args;
use serde_json::json;
use watchfire_sim::instructions::{EVENTS, PERIOD_S, PERIODS, play};

/// The greatest growth of a count for ten times the checks.
const GROWTH_MAX: f64 = 1.5;

/// Options of `instructions`.
#[derive(Debug, Args)]
pub(crate) struct InstructionsArgs {
    /// Number of agents in the POP.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u16).range(4..=168))]
    nodes: u16,
    /// Number of checks in the first run. The second run has ten times as many.
    #[arg(long, default_value_t = 5_000, value_parser = clap::value_parser!(u32).range(100..=50_000))]
    checks: u32,
    /// Omit the second run.
    #[arg(long)]
    once: bool,
    /// Existing directory in which to keep the profiles, for callgrind_annotate.
    #[arg(long, value_name = "DIR")]
    profiles: Option<PathBuf>,
    /// Print the result as one JSON object.
    #[arg(long)]
    json: bool,
    /// Play the periods without counting. The command runs itself under callgrind in this way.
    #[arg(long, hide = true)]
    play: bool,
}

impl InstructionsArgs {
    pub(crate) fn run(self) -> anyhow::Result<bool> {
        if self.play {
            let played = play(self.nodes.into(), self.checks, end_period);
            played.map_err(|name| anyhow!("a verdict is missing after the period {name}"))?;
            return Ok(true);
        }
        let temporary = tempfile::tempdir()?;
        let directory = self.profiles.as_deref().unwrap_or(temporary.path());
        let few = self.count_per_event(self.checks, directory)?;
        let factor = if self.once { 1 } else { 10 };
        let many = match self.once {
            true => few.clone(),
            false => self.count_per_event(factor * self.checks, directory)?,
        };
        let names = std::iter::once("idle_second").chain(PERIODS);
        let rows = Vec::from_iter(names.zip(few.into_iter().zip(many)));
        if self.json {
            let counts = rows
                .iter()
                .map(|(name, it)| ((*name).to_owned(), json!(it)));
            println!("{}", serde_json::Value::from_iter(counts));
        } else {
            let (few, many) = (self.checks, factor * self.checks);
            println!("{:<22}{few:>12}{many:>12}  Growth", "Checks");
            for (name, (few, many)) in &rows {
                println!("{name:<22}{few:>12.0}{many:>12.0}{:>8.2}", many / few);
            }
        }
        Ok(rows.iter().all(|(_, (few, many))| many / few <= GROWTH_MAX))
    }

    /// Returns the instructions of all agents for an idle second, and for one event of each period.
    fn count_per_event(&self, checks: u32, directory: &Path) -> anyhow::Result<Vec<f64>> {
        eprintln!("counting the instructions with {checks} checks, which can take minutes");
        let profile = directory.join(format!("checks-{checks}"));
        let status = Command::new("valgrind")
            .args(["--quiet", "--tool=callgrind", "--collect-atstart=no"])
            .arg("--toggle-collect=watchfire_sim::driver::inputs::run_agent::<*>")
            .arg("--dump-before=watchfire_sim::cli::instructions::end_period")
            .arg(format!("--callgrind-out-file={}", profile.display()))
            .arg(std::env::current_exe()?)
            .args(["instructions", "--play"])
            .arg(format!("--nodes={}", self.nodes))
            .arg(format!("--checks={checks}"))
            .status()
            .context("failed to run valgrind; install it")?;
        ensure!(status.success(), "the run under valgrind failed: {status}");
        // The first profile covers the start of the POP.
        let read = |period: usize| read_total(&profile.with_extension((period + 2).to_string()));
        let idle = read(0)?;
        ensure!(
            idle > 0.0,
            "callgrind has not found the function `run_agent`"
        );
        let mut counts = vec![idle / PERIOD_S as f64];
        for period in 1..=PERIODS.len() {
            counts.push((read(period)? - idle) / f64::from(EVENTS));
        }
        Ok(counts)
    }
}

/// Makes callgrind write a profile, which it does whenever this function is called.
#[inline(never)]
fn end_period() {
    std::hint::black_box(line!());
}

fn read_total(profile: &Path) -> anyhow::Result<f64> {
    let context = || format!("failed to read the profile {}", profile.display());
    let text = std::fs::read_to_string(profile).with_context(context)?;
    let total = text.lines().find_map(|line| line.strip_prefix("totals: "));
    total.unwrap_or_default().parse().with_context(context)
}
