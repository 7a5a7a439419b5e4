//! Writes the simulator's measurements as Markdown tables and SVG charts, with their seeds.

use std::path::{Path, PathBuf};

use crate::faults::{Fault, FaultSet};
use crate::options::Options;
use crate::plot::{self, Chart, PlotError, Series, cumulative_distribution};
use crate::run::{self, Summary};
use crate::stats::Sample;

/// The POP sizes, seed counts and durations of the simulations that make up a benchmark report.
#[derive(Clone, Debug)]
pub struct Scale {
    /// The numbers of nodes and checks in the main runs.
    pub main: (usize, usize),
    /// The number of seeds for each main run.
    pub main_seeds: u64,
    /// The number of checks in the additional large run, or 0 to skip that run.
    pub large_checks: usize,
    /// The POP sizes for the section on scaling.
    pub sizes: Vec<usize>,
    /// The number of seeds for each entry of [`Scale::sizes`].
    pub size_seeds: u64,
    /// The number of worker threads.
    pub threads: usize,
}

impl Scale {
    /// Returns the scale of the published benchmarks, without the large run. The report then takes
    /// several minutes on two cores.
    #[must_use]
    pub fn full(threads: usize) -> Self {
        Self {
            main: (168, 5_000),
            main_seeds: 3,
            large_checks: 0,
            sizes: vec![4, 8, 16, 32, 64, 128, 168],
            size_seeds: 3,
            threads,
        }
    }

    /// Returns a small scale, which only tests that the report can be generated.
    #[must_use]
    pub fn quick(threads: usize) -> Self {
        Self {
            main: (16, 200),
            main_seeds: 2,
            large_checks: 0,
            sizes: vec![4, 16],
            size_seeds: 1,
            threads,
        }
    }
}

/// The error for a report that could not be written.
#[derive(Debug, thiserror::Error)]
pub enum ReportError {
    /// A chart could not be written.
    #[error(transparent)]
    Plot(#[from] PlotError),
    /// The Markdown file could not be written.
    #[error("cannot write {}: {source}; check that its folder exists and can be written", path.display())]
    Text {
        /// The path of the Markdown file.
        path: PathBuf,
        /// The underlying I/O error.
        source: std::io::Error,
    },
}

/// Runs all simulations, and writes `simulation.md` and its charts into `folder`. Calls `step` with
/// a progress message before each simulation.
///
/// # Errors
///
/// Returns an error if a file cannot be written.
pub fn write_report(folder: &Path, scale: &Scale, step: &dyn Fn(&str)) -> Result<(), ReportError> {
    let mut report = Report {
        folder,
        scale,
        step,
        text: String::new(),
    };
    report.append_introduction();
    report.append_workload_section()?;
    report.append_scaling_section()?;
    let path = folder.join("simulation.md");
    std::fs::write(&path, &report.text).map_err(|source| ReportError::Text { path, source })
}

struct Report<'a> {
    folder: &'a Path,
    scale: &'a Scale,
    step: &'a dyn Fn(&str),
    text: String,
}

impl Report<'_> {
    fn append_line(&mut self, line: &str) {
        self.text.push_str(line);
        self.text.push('\n');
    }

    fn append_chart(
        &mut self,
        file: &str,
        chart: Chart<'_>,
        series: &[Series],
    ) -> Result<(), PlotError> {
        plot::write_line_chart(&self.folder.join(file), chart, series)?;
        self.append_line(&format!("\n![{}]({file})\n", chart.title));
        Ok(())
    }

    fn append_introduction(&mut self) {
        self.append_line("# Simulator report");
        self.append_line("");
        self.append_line("`watchfire-sim report` wrote this page. The simulated network has a round-trip time of 0.2 ms. The check interval is 1 s, and the gossip period is 200 ms. The same build and seeds produce the same figures on every machine.");
    }

    fn run_and_summarize(&self, options: &Options, seeds: u64) -> Summary {
        let results = run::run_seeds(*options, 0..seeds, self.scale.threads, &|_| true);
        Summary::from_results(options, &results)
    }

    fn append_workload_section(&mut self) -> Result<(), ReportError> {
        let (nodes, checks) = self.scale.main;
        let seeds = self.scale.main_seeds;
        self.append_line(&format!(
            "\n## The standard workload: {nodes} nodes, {checks} checks, seeds 0 to {}\n",
            seeds - 1
        ));
        self.append_line("One origin fails, half of all origins fail and recover, one agent crashes and restarts, and a minute without faults follows. Times are in milliseconds, as p50 / p99 / maximum.\n");
        self.append_line("| | loss 0 | loss 5 % | loss 20 % |");
        self.append_line("| --- | --- | --- | --- |");
        let runs: Vec<Summary> = [0.0, 0.05, 0.2]
            .into_iter()
            .map(|loss| {
                (self.step)(&format!("{nodes} nodes, {checks} checks, loss {loss}"));
                self.run_and_summarize(&options_with_loss(nodes, checks, loss), seeds)
            })
            .collect();
        let row = |name: &str, cell: &dyn Fn(&Summary) -> String| {
            let cells: Vec<String> = runs.iter().map(cell).collect();
            format!("| {name} | {} |", cells.join(" | "))
        };
        let lines = [
            row("crash detected by the first member", &|s| {
                format_percentiles(&s.measures.detect_first_ms)
            }),
            row("crash detected by all members", &|s| {
                format_percentiles(&s.measures.detect_all_ms)
            }),
            row("takeover gap beyond the interval", &|s| {
                format_percentiles(&s.measures.takeover_gap_ms)
            }),
            row("one transition in every table", &|s| {
                format_percentiles(&s.measures.spread_ms)
            }),
            row("each transition of the mass failure in every table", &|s| {
                format_percentiles(&s.measures.mass_spread_ms)
            }),
            row("bytes per mass transition and replica", &|s| {
                format!("{:.0}", s.measures.mass_bytes_per_slot(nodes))
            }),
            row("duplicate probes in the final minute", &|s| {
                format!(
                    "{} of {}",
                    s.measures.quiet_duplicates, s.measures.quiet_probes
                )
            }),
            row("idle bytes/s per node, including headers", &|s| {
                format!("{:.0}", s.measures.idle_bytes_per_node_s())
            }),
            row("live members declared dead", &|s| {
                s.measures.false_positives.to_string()
            }),
            row("false Downs", &|s| s.measures.false_downs.to_string()),
            row("violations of an invariant", &|s| s.violations.to_string()),
        ];
        for line in lines {
            self.append_line(&line);
        }
        self.append_line("\nPacket loss rarely changes the time to detect a crash, because pings follow a fixed schedule and a suspicion has a fixed timeout.");
        self.append_takeover_chart(&runs)?;
        if self.scale.large_checks > 0 {
            self.append_large_run();
        }
        Ok(())
    }

    fn append_takeover_chart(&mut self, runs: &[Summary]) -> Result<(), ReportError> {
        let names = ["loss 0", "loss 5 %", "loss 20 %"];
        let spread = |of: &dyn Fn(&Summary) -> &Sample| -> Vec<Series> {
            names
                .iter()
                .zip(runs)
                .map(|(name, s)| cumulative_distribution(name, of(s).values()))
                .collect()
        };
        let chart = Chart {
            title: "Probe gap after a crash",
            x_label: "time between probes minus the interval, ms",
            y_label: "cumulative share of checks",
            log_x: false,
        };
        self.append_chart(
            "takeover.svg",
            chart,
            &spread(&|s| &s.measures.takeover_gap_ms),
        )?;
        Ok(())
    }

    fn append_large_run(&mut self) {
        let (nodes, checks) = (self.scale.main.0, self.scale.large_checks);
        (self.step)(&format!("{nodes} nodes, {checks} checks"));
        let s = self.run_and_summarize(&options_with_loss(nodes, checks, 0.0), 1);
        self.append_line(&format!(
            "Once with {checks} checks (seed 0, loss 0): crash known to all after {} ms, takeover gap {}, one transition everywhere {}, each of a mass everywhere {}, {} second probes in the quiet minute, {} violations.",
            format_percentiles(&s.measures.detect_all_ms),
            format_percentiles(&s.measures.takeover_gap_ms),
            format_percentiles(&s.measures.spread_ms),
            format_percentiles(&s.measures.mass_spread_ms),
            s.measures.quiet_duplicates,
            s.violations,
        ));
    }

    fn append_scaling_section(&mut self) -> Result<(), ReportError> {
        let seeds = self.scale.size_seeds;
        self.append_line(&format!(
            "\n## POP size (10 checks per node, loss 0, seeds 0 to {})\n",
            seeds - 1
        ));
        self.append_line("| nodes | crash known to all, ms | takeover gap, ms | one transition everywhere, ms | mass, each, ms |");
        self.append_line("| --- | --- | --- | --- | --- |");
        let mut spread = Vec::new();
        let mut mass = Vec::new();
        for n in self.scale.sizes.clone() {
            (self.step)(&format!("{n} nodes"));
            let m = self
                .run_and_summarize(&options_with_loss(n, 10 * n, 0.0), seeds)
                .measures;
            self.append_line(&format!(
                "| {n} | {} | {} | {} | {} |",
                format_percentiles(&m.detect_all_ms),
                format_percentiles(&m.takeover_gap_ms),
                format_percentiles(&m.spread_ms),
                format_percentiles(&m.mass_spread_ms)
            ));
            spread.push((n as f64, m.spread_ms.percentile(0.99).unwrap_or(0.0)));
            mass.push((n as f64, m.mass_spread_ms.percentile(0.99).unwrap_or(0.0)));
        }
        let chart = Chart {
            title: "Time for a transition to reach every table",
            x_label: "nodes",
            y_label: "p99, ms",
            log_x: false,
        };
        let series = [
            Series {
                name: "one transition".into(),
                points: spread,
            },
            Series {
                name: "mass failure".into(),
                points: mass,
            },
        ];
        Ok(self.append_chart("convergence.svg", chart, &series)?)
    }
}

fn options_with_loss(nodes: usize, checks: usize, loss: f64) -> Options {
    let faults = if loss > 0.0 {
        FaultSet::NONE.with(Fault::Loss)
    } else {
        FaultSet::NONE
    };
    Options {
        nodes,
        checks,
        faults,
        loss,
        ..Options::default()
    }
}

fn format_percentiles(sample: &Sample) -> String {
    let at = |share| {
        sample
            .percentile(share)
            .map_or("-".to_owned(), |ms| format!("{ms:.1}"))
    };
    format!("{} / {} / {}", at(0.5), at(0.99), at(1.0))
}
