//! Finds the highest rate that is sustained, for each number of probe threads.

use serde::Serialize;
use watchfire_probe::{BenchRate, BenchReport};
use watchfire_sweep::{Panel, Scale, Search, Series, render_svg};

use super::limit::{Limit, Resource, list_cpu_use, milliseconds};
use super::measure::{Run, Runner};
use super::origins_load::CpuUse;
use super::output_file::OutputFile;
use super::print::{Console, describe_prober, describe_targets, format_time};
use crate::cli::output::{Failure, print_json};
use crate::cli::text::{count_with_noun, format_table};

/// The first rate of a sweep, unless its ceiling is less than eight times as high.
const FIRST_RATE: u32 = 1_000;
/// The ceiling for the built-in origins, in probes per second.
const BUILT_IN_RATE_MAX: u32 = 10_000_000;
/// The resolution of the result.
const TOLERANCE_PERCENT: u32 = 5;

/// The measurements with one number of probe threads.
#[derive(Serialize)]
struct Sweep {
    threads: usize,
    /// The highest requested rate that was sustained, or 0.
    sustained_per_s: u32,
    /// The 99th percentile of the scheduling delay at that rate.
    late_us_p99: Option<u64>,
    /// The 99th percentile of the latency at that rate.
    latency_us_p99: Option<u64>,
    /// The limit at the next higher rate.
    limit: Limit,
    /// The complete measurements, by rising rate.
    steps: Vec<Run>,
}

/// The reason why a search ends early.
enum Abort {
    Interrupted,
    /// No probe passed, so a lower rate would fail too.
    NothingPassed,
    Failed(Failure),
}

/// Runs a sweep for each number of threads, prints the results and writes the chart.
pub(super) fn run_sweep(runner: &Runner<'_>) -> Result<(), Failure> {
    let options = runner.options;
    let chart = OutputFile::open(&options.chart)?;
    let mut sweeps = Vec::new();
    for &threads in &options.threads {
        if !runner.is_interrupted() {
            sweeps.push(search(runner, threads.into())?);
        }
    }
    let svg = draw_chart(&sweeps)?;
    let path = svg.as_ref().map(|_| options.chart.to_string_lossy());
    let written = svg.map_or(Ok(()), |svg| chart.write(svg.as_bytes()));
    let path = path.filter(|_| written.is_ok());
    if options.format.json {
        let interrupted = runner.is_interrupted();
        print_json(
            &serde_json::json!({ "sweeps": sweeps, "chart": path, "interrupted": interrupted }),
        )?;
    } else {
        if runner.is_interrupted() {
            outln!("The sweep was interrupted, so its last result may be too low.\n");
        }
        print_summary(&sweeps, path.as_deref());
    }
    Ok(written?)
}

fn search(runner: &Runner<'_>, threads: usize) -> Result<Sweep, Failure> {
    let console = Console(runner.options.format);
    let mut targets = runner.prepare_targets(threads)?;
    let max = runner.options.max_rate.unwrap_or(BUILT_IN_RATE_MAX);
    let start = FIRST_RATE.min(max.div_ceil(8));
    let mut steps: Vec<Run> = Vec::new();
    let mut is_first = true;
    let mut measure = |rate: u32| {
        let run = runner.measure(&mut targets, threads, BenchRate::PerSecond(rate), None);
        let run = run.map_err(Abort::Failed)?;
        if run.interrupted {
            return Err(Abort::Interrupted);
        }
        if std::mem::take(&mut is_first) {
            let duration = format_time(runner.options.duration().as_micros() as u64);
            console.print(format_args!(
                "Sweeping {}\n  {duration} per step, {}\n",
                run.describe_targets(),
                describe_prober(&run.report.setup)
            ));
            console.print_heading("REQUESTED", true, run.origins.is_some());
        }
        let suffix = if run.is_sustained {
            ""
        } else {
            "  not sustained"
        };
        console.print_row(&rate.to_string(), &run.report, run.origins.as_ref(), suffix);
        Ok(run)
    };
    let search = Search {
        start,
        increment: start,
        max,
        tolerance_percent: TOLERANCE_PERCENT,
    };
    let ended = search.find_highest(|rate| {
        let mut run = measure(rate)?;
        // A single pause of the machine must not end the search.
        if run.limit.name == Resource::Unknown {
            run = measure(rate)?;
        }
        let (is_sustained, has_passes) = (run.is_sustained, run.report.ok > 0);
        steps.push(run);
        if has_passes || steps.len() > 1 {
            Ok(is_sustained)
        } else {
            Err(Abort::NothingPassed)
        }
    });
    console.print("");
    steps.sort_by_key(Run::requested_per_s);
    let no_limit = |name, message: &str| Limit {
        name,
        message: message.to_owned(),
    };
    let limit = match (ended, steps.iter().find(|it| !it.is_sustained)) {
        (Err(Abort::Failed(failure)), _) => return Err(failure),
        (_, Some(step)) => step.limit.clone(),
        (Ok(_), None) => no_limit(Resource::None, "none up to the ceiling; raise --max-rate."),
        (Err(_), None) => no_limit(Resource::Unknown, "unknown. The sweep was interrupted."),
    };
    let best = find_best(&steps);
    Ok(Sweep {
        threads,
        sustained_per_s: best.map_or(0, Run::requested_per_s),
        late_us_p99: best.map(|it| it.report.late_us_p99),
        latency_us_p99: best.map(|it| it.report.latency_us_p99),
        limit,
        steps,
    })
}

/// Returns the sustained step with the highest rate.
fn find_best(steps: &[Run]) -> Option<&Run> {
    steps.iter().rfind(|it| it.is_sustained)
}

impl Run {
    fn requested_per_s(&self) -> u32 {
        self.report.setup.requested_per_s.unwrap_or(0)
    }

    fn describe_targets(&self) -> String {
        let origin_threads = self.origins.as_ref().map(|it| it.per_thread.len());
        describe_targets(&self.report.setup, origin_threads)
    }
}

fn print_summary(sweeps: &[Sweep], chart: Option<&str>) {
    let heading = [
        "THREADS",
        "HIGHEST SUSTAINED RATE",
        "CHECKS",
        "DELAY P99",
        "LATENCY P99",
        "CPU PER PROBE",
    ];
    let rows = sweeps.iter().map(|sweep| {
        let mut row = vec![sweep.threads.to_string()];
        match find_best(&sweep.steps).map(|it| &it.report) {
            Some(best) => row.extend([
                format!("{} probes/s", sweep.sustained_per_s),
                format!(
                    "{} every {}",
                    best.setup.checks,
                    format_time(best.setup.interval_us.unwrap_or(0))
                ),
                milliseconds(best.late_us_p99),
                milliseconds(best.latency_us_p99),
                format!("{:.1} us", best.cpu_us_per_probe),
            ]),
            None => row.push("none".to_owned()),
        }
        row
    });
    outln!("{}\n", format_table(&heading, rows));
    if let Some(path) = chart {
        outln!("Chart: {path}");
    }
    for sweep in sweeps {
        let threads = count_with_noun(sweep.threads, "thread");
        for note in find_best(&sweep.steps).iter().flat_map(|it| &it.notes) {
            outln!("Note for {threads}: {note}");
        }
        outln!("Limit with {threads}: {}", sweep.limit.message);
    }
}

fn build_series(sweep: &Sweep, value: fn(&BenchReport) -> f64) -> Series {
    let threads = count_with_noun(sweep.threads, "thread");
    let to_point = |step: &Run| (f64::from(step.requested_per_s()), value(&step.report));
    Series {
        name: format!("{threads}: {}/s sustained", sweep.sustained_per_s),
        points: sweep.steps.iter().map(to_point).collect(),
        circled: Some(sweep.sustained_per_s.into()),
    }
}

/// Returns the chart of `sweeps` as SVG, or `None` if they have no measurement.
fn draw_chart(sweeps: &[Sweep]) -> Result<Option<String>, Failure> {
    let Some(first) = sweeps.iter().flat_map(|it| &it.steps).next() else {
        return Ok(None);
    };
    let panel = |title: &str, y_label, scale, value: fn(&BenchReport) -> f64| Panel {
        title: title.to_owned(),
        x_label: "Requested rate (probes/s)",
        y_label,
        scale,
        series: Vec::from_iter(sweeps.iter().map(|sweep| build_series(sweep, value))),
    };
    let time_panel = |title, value| panel(title, "Milliseconds", Scale::Logarithmic, value);
    let panels = [
        panel("Achieved rate", "Probes/s", Scale::Achieved, |it| {
            it.rate_per_s
        }),
        panel(
            "CPU use of the busiest probe thread",
            "Percent of a core",
            Scale::Linear,
            |it| CpuUse::find_busiest(list_cpu_use(it)).cpu * 100.0,
        ),
        time_panel("Scheduling delay, p99", |it| it.late_us_p99 as f64 / 1e3),
        time_panel("Latency, p99", |it| it.latency_us_p99 as f64 / 1e3),
    ];
    let setup = &first.report.setup;
    let heading = [
        format!("Capacity for {} checks", setup.kind),
        format!(
            "Backend {}, {} per thread, timeout {}. A circle marks the highest sustained rate.",
            setup.backend,
            count_with_noun(setup.slots, "slot"),
            format_time(setup.timeout_us)
        ),
    ];
    Ok(Some(render_svg(&heading, &panels)?))
}
