//! Writes the results of a scenario as JSON, and as a Markdown page with plots.

mod plots;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result};
use serde::Serialize;

use crate::analysis::stats::{self, format_metric};
use crate::net::Layout;
use crate::runner::Run;
use crate::scenario::Scenario;

/// The results of all runs of one scenario.
#[derive(Debug, Serialize)]
pub(crate) struct LabReport {
    /// The name of the scenario.
    pub(crate) scenario: String,
    /// The scenario's one-sentence description.
    pub(crate) about: String,
    /// Whether every run passed.
    pub(crate) passed: bool,
    /// The number of agents in the POP.
    pub(crate) agents: usize,
    /// The number of checks in the POP.
    pub(crate) checks: usize,
    /// The interval of the checks, in seconds.
    pub(crate) interval_s: f64,
    /// The layout of the network namespaces.
    pub(crate) layout: Layout,
    /// The machine on which the scenario ran.
    pub(crate) machine: Machine,
    /// The result of each run.
    pub(crate) runs: Vec<Run>,
}

/// A description of the machine and the agent build that produced a report.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Machine {
    /// The number of available CPUs.
    pub(crate) processors: usize,
    /// The kernel's release.
    pub(crate) kernel: String,
    /// The output of `watchfire --version`.
    pub(crate) program: String,
}

impl Machine {
    /// Describes the current machine and the agent binary `program`.
    pub(crate) fn describe_host(program: &Path) -> Self {
        let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
        let version = std::process::Command::new(program)
            .arg("--version")
            .output();
        let version = version.map(|output| String::from_utf8_lossy(&output.stdout).into_owned());
        Self {
            processors: std::thread::available_parallelism().map_or(0, usize::from),
            kernel: kernel.trim().to_owned(),
            program: version.unwrap_or_default().trim().to_owned(),
        }
    }
}

impl LabReport {
    /// Creates the report for the completed `runs` of `scenario`.
    pub(crate) fn new(scenario: &Scenario, machine: &Machine, runs: Vec<Run>) -> Self {
        Self {
            scenario: scenario.name.clone(),
            about: scenario.about.clone(),
            passed: !runs.is_empty() && runs.iter().all(|run| run.passed),
            agents: scenario.pop.agents,
            checks: scenario.pop.checks,
            interval_s: scenario.pop.interval.0.as_secs_f64(),
            layout: scenario.pop.layout,
            machine: machine.clone(),
            runs,
        }
    }

    /// Returns the summary that is printed after the scenario: its result, and each run's errors
    /// and bounds.
    pub(crate) fn summary_lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        let word = if self.passed { "passed" } else { "FAILED" };
        lines.push(format!("{}: {word}", self.scenario));
        for (number, run) in self.runs.iter().enumerate() {
            if let Some(error) = &run.error {
                lines.push(format!("  run {}: {error}", number + 1));
            }
            if run.replays > 0 {
                let replays = run.replays;
                lines.push(format!("  run {}: after {replays} void", number + 1));
            }
            for verdict in &run.verdicts {
                let word = if verdict.holds { "ok " } else { "NOT" };
                lines.push(format!(
                    "  run {} {word} {:<44} {:>12}   must be {}",
                    number + 1,
                    verdict.metric,
                    format_metric(verdict.value),
                    verdict.bound
                ));
            }
        }
        lines
    }

    /// Returns one line of text for each error and each metric that was outside its expected range,
    /// across all runs.
    pub(crate) fn failure_lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for (number, run) in (1..).zip(&self.runs) {
            let void = if run.void {
                " (the machine stood still in every try)"
            } else {
                ""
            };
            // If an error ended the run early, the bounds of the skipped steps are not listed.
            let missed = run.describe_missed_bounds().filter(|_| run.error.is_none());
            for reason in run.error.clone().into_iter().chain(missed) {
                lines.push(format!("{}, run {number}: {reason}{void}", self.scenario));
            }
        }
        lines
    }

    /// Writes the JSON report, the Markdown page and the plots into `dir`.
    pub(crate) fn write(&self, dir: &Path) -> Result<()> {
        fs::create_dir_all(dir).with_context(|| format!("cannot make {}", dir.display()))?;
        let json = dir.join(format!("{}.json", self.scenario));
        fs::write(json, serde_json::to_string_pretty(self)?)?;
        let page = self.render_markdown(dir)?;
        fs::write(dir.join(format!("{}.md", self.scenario)), page)?;
        Ok(())
    }

    fn render_markdown(&self, dir: &Path) -> Result<String> {
        let mut page = String::new();
        let word = if self.passed { "passed" } else { "failed" };
        let _ = write!(
            page,
            "# {}: {word}\n\n{}\n\n{} agents, {} checks at {} s, namespaces {:?}; {} processors, \
             kernel {}, {}.\n\n",
            self.scenario,
            self.about,
            self.agents,
            self.checks,
            self.interval_s,
            self.layout,
            self.machine.processors,
            self.machine.kernel,
            self.machine.program,
        );
        self.append_bounds_table(&mut page);
        self.append_metrics_table(&mut page);
        for (number, run) in self.runs.iter().enumerate() {
            let prefix = format!("{}-{}", self.scenario, number + 1);
            let _ = writeln!(page, "\n## Run {} (seed {})\n", number + 1, run.seed);
            for (file, caption) in plots::draw_plots(&run.series, dir, &prefix)? {
                let _ = writeln!(page, "![{caption}]({file})");
            }
            let _ = writeln!(page, "\n| s | what happened |\n| ---: | --- |");
            for (at, what) in &run.timeline {
                let _ = writeln!(page, "| {at:.2} | {} |", what.replace('\n', " / "));
            }
            if !run.voids.is_empty() {
                let _ = writeln!(page, "\nThe machine stood still {} times.", run.voids.len());
            }
        }
        Ok(page)
    }

    fn append_bounds_table(&self, page: &mut String) {
        let _ = writeln!(page, "| metric | must be | {} |", self.run_column_headers());
        let _ = writeln!(page, "| --- | --- |{}", " ---: |".repeat(self.runs.len()));
        let Some(first) = self.runs.first() else {
            return;
        };
        for (index, verdict) in first.verdicts.iter().enumerate() {
            let cells: Vec<String> = self
                .runs
                .iter()
                .map(|run| {
                    run.verdicts.get(index).map_or(String::new(), |verdict| {
                        let value = format_metric(verdict.value);
                        if verdict.holds {
                            value
                        } else {
                            format!("**{value}**")
                        }
                    })
                })
                .collect();
            let _ = writeln!(
                page,
                "| {} | {} | {} |",
                verdict.metric,
                verdict.bound,
                cells.join(" | ")
            );
        }
    }

    fn append_metrics_table(&self, page: &mut String) {
        let _ = writeln!(page, "\n| everything measured | least | median | most |");
        let _ = writeln!(page, "| --- | ---: | ---: | ---: |");
        for (metric, values) in self.values_by_metric() {
            let cell = |share| format_metric(stats::percentile(&values, share));
            let _ = writeln!(
                page,
                "| {metric} | {} | {} | {} |",
                cell(0.0),
                cell(0.5),
                cell(1.0)
            );
        }
    }

    fn run_column_headers(&self) -> String {
        let heads: Vec<String> = (1..=self.runs.len())
            .map(|run| format!("run {run}"))
            .collect();
        heads.join(" | ")
    }

    /// Returns the values of each metric across all runs.
    fn values_by_metric(&self) -> BTreeMap<&str, Vec<f64>> {
        let mut gathered: BTreeMap<&str, Vec<f64>> = BTreeMap::new();
        for (metric, value) in self.runs.iter().flat_map(|run| &run.metrics) {
            gathered.entry(metric).or_default().push(*value);
        }
        gathered
    }
}
