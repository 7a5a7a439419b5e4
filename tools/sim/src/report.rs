//! Writes the simulator's measurements as Markdown tables and SVG charts, with their seeds.

mod deprecated;

pub use self::deprecated::*;

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::compare::net::LinkQuality;
use crate::compare::scenario::Slowness;
use crate::compare::{Contestant, change, scenario};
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
    /// The POP sizes for the section on idle traffic.
    pub idle_sizes: Vec<usize>,
    /// The number of seeds for each entry of [`Scale::sizes`].
    pub size_seeds: u64,
    /// The number of crashes for each compared implementation.
    pub crashes: u64,
    /// The numbers of slow members to test, out of [`Scale::mistakes_nodes`].
    pub slow: Vec<usize>,
    /// The POP size for the runs with slow members or packet loss.
    pub mistakes_nodes: usize,
    /// The duration of the runs with slow members or packet loss, in seconds.
    pub mistakes_s: u64,
    /// The number of changes in the comparison with chitchat.
    pub changes: usize,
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
            idle_sizes: vec![4, 16, 64, 168, 500, 1_000],
            size_seeds: 3,
            crashes: 12,
            slow: vec![1, 4, 8, 16, 24],
            mistakes_nodes: 64,
            mistakes_s: 300,
            changes: 30,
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
            idle_sizes: vec![4, 16],
            size_seeds: 1,
            crashes: 3,
            slow: vec![1, 4],
            mistakes_nodes: 16,
            mistakes_s: 60,
            changes: 3,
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
    /// The chitchat cluster for the comparison failed to start.
    #[error("chitchat did not start: {0}")]
    Peer(anyhow::Error),
}

/// The times for which a slow member is blocked and then runs, in microseconds. This is the
/// harshest setting that the Lifeguard paper (arXiv 1707.00788) ran for this duration.
pub const SLOW: (u64, u64) = (8_192_000, 64_000);

/// Runs all simulations, and writes `simulation.md` and its charts into `folder`. Calls `step` with
/// a progress message before each simulation.
///
/// # Errors
///
/// Returns an error if a file cannot be written or chitchat fails to start.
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
    report.append_idle_traffic_section()?;
    report.append_crash_detection_section()?;
    report.append_false_positives_section()?;
    report.append_replication_section()?;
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

    fn append_idle_traffic_section(&mut self) -> Result<(), ReportError> {
        self.append_line("\n## Idle traffic (seed 0, one minute, including headers)\n");
        self.append_line("| members | watchfire | foca |");
        self.append_line("| --- | --- | --- |");
        let mut series = Contestant::ALL.map(empty_series);
        for n in self.scale.idle_sizes.clone() {
            let mut cells = String::new();
            for (contestant, line) in Contestant::ALL.iter().zip(&mut series) {
                (self.step)(&format!("{n} idle members, {}", contestant.as_str()));
                let idle = contestant.measure_idle_traffic(n, LinkQuality::default(), 0);
                line.points.push((n as f64, idle.bytes_per_s));
                let _ = write!(
                    cells,
                    " {:.0} B/s in {:.1} packets/s |",
                    idle.bytes_per_s, idle.packets_per_s
                );
            }
            self.append_line(&format!("| {n} |{cells}"));
        }
        self.append_line("\nWatchfire's gossip period is a fifth of foca's. The measurement starts after 20 s or after 100 ms per member, whichever is later.");
        let chart = Chart {
            title: "Bytes sent per idle member and second",
            x_label: "members",
            y_label: "bytes/s",
            log_x: true,
        };
        Ok(self.append_chart("idle.svg", chart, &series)?)
    }

    fn append_crash_detection_section(&mut self) -> Result<(), ReportError> {
        let n = self.scale.main.0;
        let crashes = self.scale.crashes;
        self.append_line(&format!(
            "\n## Crash detection among {n} members (seeds 0 to {})\n",
            crashes - 1
        ));
        self.append_line(
            "| | first member, ms | all members, ms | crashes that some member missed |",
        );
        self.append_line("| --- | --- | --- | --- |");
        let mut series = Vec::new();
        for contestant in Contestant::ALL {
            (self.step)(&format!("{crashes} crashes, {}", contestant.as_str()));
            let found = contestant.measure_detection(n, LinkQuality::default(), 0..crashes);
            self.append_line(&format!(
                "| {} | {} | {} | {} |",
                contestant.as_str(),
                format_percentiles(&found.first_ms),
                format_percentiles(&found.all_ms),
                found.missed
            ));
            series.push(cumulative_distribution(
                contestant.as_str(),
                found.all_ms.values(),
            ));
        }
        let chart = Chart {
            title: "Time until all members detect a crash",
            x_label: "ms after the crash",
            y_label: "cumulative share of crashes",
            log_x: false,
        };
        Ok(self.append_chart("detection.svg", chart, &series)?)
    }

    fn append_false_positives_section(&mut self) -> Result<(), ReportError> {
        let (n, seconds) = (self.scale.mistakes_nodes, self.scale.mistakes_s);
        self.append_line(&format!(
            "\n## Healthy members declared dead ({n} members, {seconds} s, seed 0)\n"
        ));
        self.append_line(&format!(
            "A slow member repeatedly blocks for {} ms and then runs for {} ms. Each member's declarations count separately. The number in parentheses counts only the declarations made by healthy members.\n",
            SLOW.0 / 1_000,
            SLOW.1 / 1_000
        ));
        self.append_line("| | watchfire | foca |");
        self.append_line("| --- | --- | --- |");
        let mut series = Contestant::ALL.map(empty_series);
        let slow = self.scale.slow.iter().map(|&members| (members, 0.0));
        let settings: Vec<_> = slow.chain([(0, 0.05), (0, 0.2), (4, 0.05)]).collect();
        for (members, loss) in settings {
            let mut cells = String::new();
            for (contestant, line) in Contestant::ALL.iter().zip(&mut series) {
                (self.step)(&format!(
                    "{members} slow, loss {loss}, {}",
                    contestant.as_str()
                ));
                let slowness = Slowness {
                    members,
                    blocked_us: SLOW.0,
                    running_us: SLOW.1,
                };
                let impairment = LinkQuality {
                    loss,
                    ..LinkQuality::default()
                };
                let found: scenario::FalsePositives =
                    contestant.count_false_positives(n, impairment, slowness, seconds, 0);
                let _ = write!(cells, " {} ({}) |", found.false_positives, found.at_healthy);
                if loss == 0.0 {
                    line.points
                        .push((members as f64, found.false_positives as f64));
                }
            }
            self.append_line(&format!(
                "| {members} slow, {:.0} % loss |{cells}",
                loss * 100.0
            ));
        }
        let chart = Chart {
            title: "Healthy members declared dead",
            x_label: "slow members",
            y_label: "declarations",
            log_x: false,
        };
        Ok(self.append_chart("mistakes.svg", chart, &series)?)
    }
}

impl Report<'_> {
    /// Appends the section that compares replication with chitchat.
    fn append_replication_section(&mut self) -> Result<(), ReportError> {
        let (nodes, changes) = (self.scale.main.0, self.scale.changes);
        let values = 10 * nodes;
        self.append_line(&format!(
            "\n## Replication compared with chitchat ({nodes} nodes, {values} values, {changes} changes, seed 0)\n"
        ));
        self.append_line("For Watchfire, a change is a transition to Down, and its traffic includes two second opinions. chitchat 0.13 runs with its default period of 1 s and with Watchfire's period of 200 ms.\n");
        self.append_line("| | change in every replica, ms | idle, bytes/s per node | bytes per change and replica |");
        self.append_line("| --- | --- | --- | --- |");
        (self.step)(&format!("{changes} changes, watchfire"));
        let mut rows = vec![(
            "watchfire".to_owned(),
            change::measure_watchfire(nodes, values, changes, 0),
        )];
        for period in [Duration::from_secs(1), Duration::from_millis(200)] {
            let name = format!("chitchat, a round per {} ms", period.as_millis());
            (self.step)(&format!("{changes} changes, {name}"));
            let found = change::measure_chitchat(nodes, values, changes, period);
            rows.push((name, found.map_err(ReportError::Peer)?));
        }
        for (name, found) in rows {
            self.append_line(&format!(
                "| {name} | {} | {:.0} | {:.0} |",
                format_percentiles(&found.spread_ms),
                found.idle_bytes_per_s,
                found.bytes_per_change
            ));
        }
        Ok(())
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

/// Returns a series without points that is named after `contestant`.
fn empty_series(contestant: Contestant) -> Series {
    Series {
        name: contestant.as_str().into(),
        points: Vec::new(),
    }
}
