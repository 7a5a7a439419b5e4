//! Runs one measurement: the warm-up, a sample per second, and the diagnosis of the limit.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use serde::Serialize;
use watchfire_config::{USER_AGENT, user_agent};
use watchfire_probe::{BenchPlan, BenchRate, BenchReport, Benchmark, CheckDraft, Conntrack};

use super::built_in::BuiltInOrigins;
use super::limit::{Facts, Limit};
use super::options::BenchProbeOptions;
use super::origins_load::{OriginsLoad, OriginsSample};
use super::print::Console;
use super::signals::catch_stop_signals;
use super::targets::{Source, build_check_draft};
use crate::cli::output::Failure;

/// The time between two samples, which is also the shortest warm-up.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// The longest warm-up.
const WARM_UP_MAX: Duration = Duration::from_secs(30);
/// The longest interval for which the warm-up covers the first probe of every check.
const WARM_UP_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// The longest time until a signal is noticed.
const SIGNAL_POLL: Duration = Duration::from_millis(50);

/// Runs measurements with the options of the command line, until it is interrupted.
pub(super) struct Runner<'a> {
    pub(super) options: &'a BenchProbeOptions,
    source: Source,
    /// The checks of a URL or a file of targets.
    specs: Vec<CheckDraft>,
    is_interrupted: Arc<AtomicBool>,
}

/// One check for each target, and the process that serves the targets if they are built in.
pub(super) struct Targets {
    specs: Vec<CheckDraft>,
    built_in: Option<BuiltInOrigins>,
}

/// The result of one measurement.
#[derive(Serialize)]
pub(super) struct Run {
    #[serde(flatten)]
    pub(super) report: BenchReport,
    /// The seconds before the measurement. It is 0 if the warm-up was interrupted, and the result
    /// then covers the warm-up.
    pub(super) warm_up_s: f64,
    pub(super) interrupted: bool,
    /// Whether a requested rate was delivered on schedule, with hardly any failures.
    #[serde(rename = "sustained")]
    pub(super) is_sustained: bool,
    /// The load of the built-in origins.
    pub(super) origins: Option<OriginsLoad>,
    /// Caveats about the meaning of the figures.
    pub(super) notes: Vec<String>,
    pub(super) limit: Limit,
}

impl<'a> Runner<'a> {
    /// Reads the targets, and starts to catch Ctrl-C.
    pub(super) fn new(options: &'a BenchProbeOptions, source: Source) -> Result<Self, Failure> {
        let specs = source.read(options)?;
        let is_interrupted = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&is_interrupted);
        catch_stop_signals(move || flag.store(true, Ordering::Relaxed))?;
        Ok(Self {
            options,
            source,
            specs,
            is_interrupted,
        })
    }

    pub(super) fn is_interrupted(&self) -> bool {
        self.is_interrupted.load(Ordering::Relaxed)
    }

    /// Returns the targets for a prober with `threads` threads, and starts them if they are built in.
    pub(super) fn prepare_targets(&self, threads: usize) -> Result<Targets, Failure> {
        let Source::BuiltIn(count) = self.source else {
            return Ok(Targets {
                specs: self.specs.clone(),
                built_in: None,
            });
        };
        let options = self.options;
        let default = threads.min(watchfire_origin::limits::THREADS_MAX);
        let threads = options.origin_threads.map_or(default, usize::from);
        let origins = BuiltInOrigins::start(&options.kind, count, threads)?;
        let addresses = origins.addresses.iter();
        let specs = addresses.map(|it| build_check_draft(options, &options.kind, *it, None));
        Ok(Targets {
            specs: specs.collect::<Result<_, _>>()?,
            built_in: Some(origins),
        })
    }

    /// Probes `targets` at `rate`. If there is a `console`, prints the setup and every sample.
    pub(super) fn measure(
        &self,
        targets: &mut Targets,
        threads: usize,
        rate: BenchRate,
        console: Option<Console>,
    ) -> Result<Run, Failure> {
        let mut first_origins = targets.sample_origins()?;
        let mut benchmark = Benchmark::start(self.build_plan(targets, threads, rate))?;
        let setup = *benchmark.setup();
        if let Some(console) = console {
            console.print_setup(&setup, targets.built_in.as_ref().map(|it| it.threads));
        }
        // The first probe of such a check costs more than later ones.
        let has_setup_cost =
            targets.specs[0].tls.is_some() || targets.specs[0].kind.keeps_connection();
        let interval = Duration::from_micros(setup.interval_us.unwrap_or(0));
        let warms_all = has_setup_cost && interval <= WARM_UP_INTERVAL_MAX;
        let mut warm_up_probes = if warms_all { setup.checks as u64 } else { 1 };
        let (mut last_origins, mut is_conntrack_full) = (first_origins.clone(), false);
        let began = Instant::now();
        let (mut due, mut end, mut warm_up) = (began, None, Duration::ZERO);
        while end != Some(due) {
            // After a stall, the samples that it has overrun are omitted.
            due += SAMPLE_INTERVAL * (1 + due.elapsed().as_secs() as u32);
            due = end.unwrap_or(due).min(due);
            self.run_until(&mut benchmark, due)?;
            let sampled_at = Instant::now();
            let sample = benchmark.sample();
            let origins = targets.sample_origins()?;
            let conntrack = Conntrack::read().ok().flatten();
            is_conntrack_full |= conntrack.is_some_and(Conntrack::is_under_pressure);
            if let Some(console) = console {
                let load = load_between(last_origins.as_ref(), origins.as_ref());
                let time = end.map(|_| sampled_at - began - warm_up);
                console.print_sample(time, &sample, load.as_ref());
            }
            last_origins = origins;
            if self.is_interrupted() {
                break;
            }
            warm_up_probes = warm_up_probes.saturating_sub(sample.probes + sample.not_measured);
            if end.is_none() && (warm_up_probes == 0 || began.elapsed() >= WARM_UP_MAX) {
                benchmark.end_warm_up();
                first_origins.clone_from(&last_origins);
                due = sampled_at;
                (warm_up, end) = (due - began, Some(due + self.options.duration()));
            }
        }
        let report = benchmark.report();
        let origins = load_between(first_origins.as_ref(), last_origins.as_ref());
        let mut notes = Vec::from_iter(describe_lost_reuse(&report, &targets.specs[0]));
        if has_setup_cost && (!warms_all || warm_up_probes > 0) {
            notes.push(
                "The result includes the first probes of checks, which cost more than later ones; \
                 use fewer targets or a shorter --interval."
                    .to_owned(),
            );
        }
        let facts = Facts {
            in_flight: self.options.in_flight,
            origins: origins.as_ref().map(|it| it.per_thread.clone()),
            is_conntrack_full,
            cores: std::thread::available_parallelism().map_or(1, usize::from),
            ..Facts::from_report(&report)
        };
        Ok(Run {
            warm_up_s: warm_up.as_secs_f64(),
            interrupted: self.is_interrupted(),
            is_sustained: facts.is_sustained(),
            limit: facts.diagnose(),
            origins,
            notes,
            report,
        })
    }

    fn build_plan(&self, targets: &Targets, threads: usize, rate: BenchRate) -> BenchPlan {
        let options = self.options;
        let ca_file = targets.built_in.as_ref().and_then(BuiltInOrigins::ca_file);
        let mut plan = BenchPlan::new(targets.specs.clone(), rate);
        plan.interval = options.interval();
        plan.prober = watchfire_probe::Options {
            threads,
            backend: options.backend.into(),
            pin_cores: options.pin_cores.clone(),
            in_flight_max: options.in_flight,
            user_agent: user_agent(USER_AGENT, "bench"),
            tls_roots: ca_file.map(Into::into),
            ..plan.prober
        };
        plan
    }

    /// Runs `benchmark` until `due` or an interruption.
    fn run_until(&self, benchmark: &mut Benchmark, due: Instant) -> Result<(), Failure> {
        while let Some(left) = due.checked_duration_since(Instant::now())
            && !self.is_interrupted()
        {
            benchmark.run_for(left.min(SIGNAL_POLL));
        }
        if benchmark.has_failed() {
            return Err("a probe thread exited during the benchmark\n  \
                        help: try --backend epoll, and run `watchfire doctor`"
                .into());
        }
        Ok(())
    }
}

impl Targets {
    fn sample_origins(&mut self) -> Result<Option<OriginsSample>, &'static str> {
        self.built_in
            .as_mut()
            .map(BuiltInOrigins::sample)
            .transpose()
    }
}

fn load_between(from: Option<&OriginsSample>, to: Option<&OriginsSample>) -> Option<OriginsLoad> {
    Some(to?.load_since(from?))
}

/// Returns a note if the checks, which are like `spec`, have too few slots to keep their connections.
fn describe_lost_reuse(report: &BenchReport, spec: &CheckDraft) -> Option<String> {
    let setup = &report.setup;
    let room = setup.slots as usize * setup.threads / 2;
    let is_short = setup.interval_us.is_some() && setup.checks > room;
    (spec.kind.keeps_connection() && is_short).then(|| {
        format!(
            "Only {} of {} checks kept their connection, because idle connections may use half of \
             the slots; raise --in-flight.",
            report.idle_connections, setup.checks
        )
    })
}
