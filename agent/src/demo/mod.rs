//! `watchfire demo`: runs a small POP on this machine and reports how it behaves.
//!
//! The test origins (the farm) run in this process, and each agent runs in a child process. The
//! scenario waits for convergence, makes some origins fail and recover, kills an agent and restarts
//! it. The report is based on the farm's request log and on the agents' tables, never on the
//! agents' own counters.

mod analysis;
mod pop;
mod progress;
mod report;
mod tables;
mod warm_up;

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use clap::builder::RangedI64ValueParser;
use clap::{Args, value_parser};
use tempfile::TempDir;
use watchfire_config::user_agent;
use watchfire_origin::{ExchangeStage, Farm, FarmOptions, OriginFault, now_us};
use watchfire_table::{Reader, TableVerdict};

use self::analysis::{FarmLog, Handover, Window, percentile};
use self::pop::{DemoPop, USER_AGENT_OF_NODE};
use self::progress::TimeBar;
pub(crate) use self::report::DemoReport;
use self::report::UNCOVERED_AFTER;
use self::tables::{WatchedFlip, Watcher};

/// The probe interval of the demo's checks. The report's analysis also depends on this value, and
/// on `RISE` and `FALL`.
const INTERVAL: Duration = Duration::from_secs(1);
const RISE: usize = 2;
const FALL: usize = 3;

/// The period after the demo kills an agent in which overlapping probes of that agent's origins
/// count as handovers rather than duplicates.
const TAKEOVER_WINDOW: Duration = Duration::from_secs(2);

/// The maximum difference between the times at which two agents probe an origin in the same
/// interval. Both compute the same schedule, but their processes wake up at different times.
const PHASE_SLACK: Duration = Duration::from_millis(50);

/// The time within which every table must show an origin's change. A later change counts as a wrong
/// verdict.
const FLIP_TIMEOUT: Duration = Duration::from_secs(8);

/// The demo makes one in `ORIGINS_PER_FLIP` origins fail, up to a total of `FLIPPED_MAX`.
const ORIGINS_PER_FLIP: u32 = 125;
const FLIPPED_MAX: u32 = 40;

/// The minimum duration of the scenario. If the user requests a longer demo, the extra time extends
/// the two steady-state phases.
const SCENARIO_DURATION: Duration = Duration::from_secs(18);

const DIR_PREFIX: &str = "watchfire-demo-";

/// The demo's settings from the command line.
#[derive(Args, Clone, Debug)]
pub(crate) struct Options {
    /// Number of test origins, from 1 to 10000
    #[arg(long, default_value_t = 1_000, value_parser = value_parser!(u32).range(1..=10_000))]
    origins: u32,
    /// Number of agent processes, from 2 to 32
    #[arg(long, default_value_t = 5, value_parser = RangedI64ValueParser::<usize>::from(2..=32))]
    nodes: usize,
    /// Approximate duration of the demo in seconds, from 18 to 600
    #[arg(long, default_value_t = 20, value_parser = value_parser!(u64).range(18..=600))]
    seconds: u64,
    /// Write a CSV record of every probe that the test origins received to FILE
    #[arg(long, value_name = "FILE")]
    trace: Option<PathBuf>,
}

/// An error that prevents the demo from completing.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DemoError {
    #[error(
        "an I/O operation of the demo failed: {0}\n  help: the demo needs a writable temporary directory, free ports on loopback and enough file descriptors (`ulimit -n`)"
    )]
    Io(#[from] std::io::Error),
    #[error("the demo's origin servers failed: {0}")]
    Farm(#[from] watchfire_origin::FarmError),
    #[error("{0}")]
    Agent(String),
    #[error("the demo was interrupted")]
    Interrupted,
}

/// Starts the origins and agents, runs the demo's scenario and returns the report.
pub(crate) fn run_demo(options: Options) -> Result<DemoReport, DemoError> {
    warm_up::start_with_sustainable_load(options, &watch_for_interrupts()?)?.run_scenario()
}

/// The origins, agents and observers of a running demo.
struct Scenario {
    options: Options,
    farm: Farm,
    pop: DemoPop,
    watcher: Watcher,
    names: Vec<String>,
    progress: TimeBar,
    interrupted: Arc<AtomicBool>,
    extra_steady_time: Duration,
    /// The agents' temporary directory. The directories are declared last, so that they are removed
    /// after the agents have been killed.
    _home: TempDir,
    _tables: TempDir,
}

impl Scenario {
    fn start(options: Options, interrupted: Arc<AtomicBool>) -> Result<Self, DemoError> {
        let progress = TimeBar::new(options.seconds);
        progress.start_phase("starting the origins and the agents");
        // This process needs a file descriptor for every connection and for each agent's table.
        watchfire_origin::raise_open_files()?;
        let farm = Farm::start(FarmOptions {
            count: options.origins,
            record: true,
            ..FarmOptions::default()
        })?;
        let names = Vec::from_iter((1..=options.origins).map(|it| format!("origin-{it:05}")));
        let home = TempDir::with_prefix(DIR_PREFIX)?;
        // The tables are on a tmpfs if possible.
        let tables = match Path::new("/dev/shm") {
            tmpfs if tmpfs.is_dir() => TempDir::with_prefix_in(DIR_PREFIX, tmpfs)?,
            _ => TempDir::with_prefix(DIR_PREFIX)?,
        };
        let origins = render_origins_file(&farm, &names);
        let port = farm.address(0).port();
        let mut pop =
            DemoPop::write_configs(home.path(), tables.path(), options.nodes, &origins, port)?;
        for index in 0..options.nodes {
            pop.start_agent(index)?;
        }
        pop.wait_for_tables().map_err(DemoError::Agent)?;
        let readers = pop.agents.iter().map(|agent| Reader::open(&agent.table));
        let readers = readers
            .collect::<Result<_, _>>()
            .map_err(|error| DemoError::Agent(error.to_string()))?;
        Ok(Self {
            watcher: Watcher::start(readers, names.clone()),
            extra_steady_time: Duration::from_secs(options.seconds)
                .saturating_sub(SCENARIO_DURATION)
                / 2,
            options,
            farm,
            pop,
            names,
            progress,
            interrupted,
            _home: home,
            _tables: tables,
        })
    }

    fn run_scenario(mut self) -> Result<DemoReport, DemoError> {
        let settled_us = now_us();
        self.watcher.state().expected.fill(Some(TableVerdict::Up));
        self.progress
            .start_phase("steady state: each origin is probed once per second");
        self.sleep_interruptibly(Duration::from_secs(2) + self.extra_steady_time)?;
        let flipped_us = now_us();

        let chosen = self.choose_origins_to_fail();
        self.progress
            .start_phase(&format!("making {} of the origins fail", chosen.len()));
        self.flip_origins_and_wait(&chosen, TableVerdict::Down)?;
        self.progress.start_phase("restoring the failed origins");
        self.flip_origins_and_wait(&chosen, TableVerdict::Up)?;
        self.record_wrong_verdicts();

        let victim = self.options.nodes / 2;
        let name = self.pop.agents[victim].name.clone();
        self.progress.start_phase(&format!("killing agent {name}"));
        self.watcher.state().skip[victim] = true;
        let killed_us = now_us();
        self.pop.kill_agent(victim)?;
        self.sleep_interruptibly(Duration::from_millis(3_500))?;
        self.record_wrong_verdicts();
        self.progress
            .start_phase(&format!("restarting agent {name}"));
        let restarted_us = now_us();
        self.pop.start_agent(victim)?;
        self.sleep_interruptibly(Duration::from_millis(3_500))?;
        self.watcher.state().skip[victim] = false;
        self.progress
            .start_phase("steady state: all agents are running again");
        self.sleep_interruptibly(Duration::from_secs(1) + self.extra_steady_time)?;
        self.record_wrong_verdicts();
        let tables_agree = self.all_tables_agree()?;
        let end_us = now_us();
        if let Some(index) = self.pop.find_exited_agent() {
            let message = format!("agent {} exited unexpectedly", self.pop.agents[index].name);
            return Err(DemoError::Agent(message));
        }

        let mut hits = Vec::new();
        self.farm.take_hits(&mut hits);
        let log = FarmLog::new(self.options.origins, &hits);
        if let Some(file) = &self.options.trace {
            self.write_trace(file, &log, killed_us)?;
        }
        let times = PhaseTimes {
            settled_us,
            flipped_us,
            killed_us,
            restarted_us,
            end_us,
        };
        let report = self.build_report(&log, &times, &name, tables_agree);
        self.progress.finish();
        Ok(report)
    }

    /// Returns the evenly spaced origins that the demo makes fail.
    ///
    /// The number is deliberately small. Before an origin is marked Down, two more agents probe it
    /// for a second opinion, and those probes count as duplicates.
    fn choose_origins_to_fail(&self) -> Vec<u32> {
        let count = (self.options.origins / ORIGINS_PER_FLIP).clamp(1, FLIPPED_MAX);
        let step = (self.options.origins / count) as usize;
        let chosen = (0..self.options.origins).step_by(step);
        chosen.take(count as usize).collect()
    }

    /// Makes `origins` recover if `to` is Up and fail otherwise, spread over one second. Then waits
    /// up to [`FLIP_TIMEOUT`] for all tables to show the verdict `to`.
    fn flip_origins_and_wait(
        &mut self,
        origins: &[u32],
        to: TableVerdict,
    ) -> Result<(), DemoError> {
        let tables = self.options.nodes;
        let pause = Duration::from_secs(1) / u32::try_from(origins.len()).unwrap_or(1).max(1);
        for (index, &origin) in origins.iter().enumerate() {
            self.watcher.state().expected[origin as usize] = None;
            let range = origin..origin + 1;
            let fault = match index % 2 {
                0 => OriginFault::Status(503),
                _ => OriginFault::Reset(ExchangeStage::Request),
            };
            match to {
                TableVerdict::Up => self.farm.clear_fault(range)?,
                _ => self.farm.set_fault(range, fault)?,
            }
            let flip = WatchedFlip {
                origin,
                set_us: now_us(),
                to,
                seen_us: vec![None; tables],
            };
            self.watcher.state().waiting.push(flip);
            self.sleep_interruptibly(pause)?;
        }
        let deadline = Instant::now() + FLIP_TIMEOUT;
        while !self.watcher.state().waiting.is_empty() && Instant::now() < deadline {
            self.sleep_interruptibly(Duration::from_millis(20))?;
        }
        let mut state = self.watcher.state();
        for &origin in origins {
            state.expected[origin as usize] = Some(to);
        }
        Ok(())
    }

    /// Records each origin whose verdict in a running agent's table differs from its real state.
    /// Call this only while no change is propagating.
    fn record_wrong_verdicts(&self) {
        let expected = self.watcher.state().expected.clone();
        let skip = self.watcher.state().skip.clone();
        for (table, agent) in self.pop.agents.iter().enumerate().filter(|it| !skip[it.0]) {
            let shown = tables::read_verdicts(&agent.table, &self.names).unwrap_or_default();
            for (origin, (expected, shown)) in expected.iter().zip(shown).enumerate() {
                if expected.is_some_and(|expected| expected != shown) {
                    self.watcher.state().record_wrong(table, origin, shown);
                }
            }
        }
    }

    fn all_tables_agree(&self) -> Result<bool, DemoError> {
        let mut all = Vec::new();
        for agent in &self.pop.agents {
            all.push(tables::read_verdicts(&agent.table, &self.names).map_err(DemoError::Agent)?);
        }
        Ok(all.array_windows().all(|[a, b]| a == b))
    }

    /// Writes all probes to `file` as CSV, sorted by origin and time. Times are in seconds relative
    /// to `killed_us`.
    fn write_trace(&self, file: &Path, log: &FarmLog, killed_us: u64) -> std::io::Result<()> {
        let mut out = std::io::BufWriter::new(std::fs::File::create(file)?);
        writeln!(out, "origin,at_s,took_ms,agent")?;
        for (origin, name) in self.names.iter().enumerate() {
            for probe in log.probes_of_origin(origin as u32) {
                writeln!(
                    out,
                    "{name},{:.6},{:.3},{}",
                    (probe.at_us as f64 - killed_us as f64) / 1e6,
                    us_to_ms(probe.ended_us.saturating_sub(probe.at_us)),
                    self.farm.user_agent(probe.user_agent)
                )?;
            }
        }
        out.flush()
    }

    fn build_report(
        &self,
        log: &FarmLog,
        times: &PhaseTimes,
        killed: &str,
        tables_agree: bool,
    ) -> DemoReport {
        let interval_us = duration_to_us(INTERVAL);
        let victim = self.find_agent_id(log, killed);
        let takeover = victim
            .map(|who| log.measure_takeover(who, times.killed_us))
            .unwrap_or_default();
        let span_us = interval_us - duration_to_us(PHASE_SLACK);
        let mut handovers = victim
            .map(|who| {
                log.find_handovers_after_restart(who, &takeover.owned, times.restarted_us, span_us)
            })
            .unwrap_or_default();
        let takeover_end_us = times.killed_us + duration_to_us(TAKEOVER_WINDOW);
        for &origin in &takeover.owned {
            let window = times.killed_us..takeover_end_us;
            handovers.push(Handover { origin, window });
        }
        let overlaps = log.count_overlaps(times.settled_us, span_us, &handovers);
        let steady_windows = [
            window_of_whole_intervals(times.settled_us, times.flipped_us),
            window_of_whole_intervals(times.flipped_us, times.killed_us),
        ];
        let whole = times.settled_us..times.end_us;
        let moved_back = log.count_prober_changes(times.restarted_us, times.end_us);
        let (flips, delays_us) = self.measure_flip_delays(log);
        let mut state = self.watcher.state();
        for WatchedFlip { origin, to, .. } in std::mem::take(&mut state.waiting) {
            let seconds = FLIP_TIMEOUT.as_secs();
            let message =
                format!("the verdict \"{to}\" did not reach every table within {seconds} s");
            state.wrong.insert(origin, message);
        }
        let wrong = state.wrong.clone();
        drop(state);
        for (origin, message) in &wrong {
            self.progress
                .print_note(&format!("{}: {message}", self.names[*origin as usize]));
        }
        DemoReport {
            nodes: self.options.nodes,
            origins: self.options.origins,
            probes: log.probe_count(),
            probes_per_check_interval_p50: log
                .median_probes_per_interval(&steady_windows, interval_us),
            duplicate_probes: overlaps.duplicates,
            handover_probes: overlaps.handovers,
            moved_checks: takeover.owned.len() as u64 + moved_back,
            killed: killed.to_owned(),
            takeover_gap_ms_p50: us_to_ms(percentile(&takeover.gaps_us, 50)),
            takeover_gap_ms_p99: us_to_ms(percentile(&takeover.gaps_us, 99)),
            takeover_gap_ms_max: us_to_ms(percentile(&takeover.gaps_us, 100)),
            detect_ms: us_to_ms(takeover.detected_us.unwrap_or(0)),
            flips,
            flip_to_all_tables_ms_p50: us_to_ms(percentile(&delays_us, 50)),
            flip_to_all_tables_ms_p99: us_to_ms(percentile(&delays_us, 99)),
            flip_to_all_tables_ms_max: us_to_ms(percentile(&delays_us, 100)),
            wrong_verdicts: wrong.len() as u64,
            uncovered_checks: log.count_uncovered_origins(whole, duration_to_us(UNCOVERED_AFTER)),
            tables_agree,
        }
    }

    /// Returns the number of origin state changes, and the sorted delay of each change that reached
    /// all tables. A delay runs from the response that completed `fall` or `rise` until the last
    /// table was updated.
    fn measure_flip_delays(&self, log: &FarmLog) -> (u64, Vec<u64>) {
        let state = self.watcher.state();
        let mut delays_us = Vec::from_iter(state.seen.iter().filter_map(|flip| {
            let needed = match flip.to {
                TableVerdict::Up => RISE,
                _ => FALL,
            };
            let cause_us = log.nth_probe_end_us(flip.origin, flip.set_us, needed)?;
            Some(flip.seen_by_all_us()?.saturating_sub(cause_us))
        }));
        delays_us.sort_unstable();
        ((state.seen.len() + state.waiting.len()) as u64, delays_us)
    }

    /// Returns the ID under which the farm logged the probes of the agent named `node`.
    fn find_agent_id(&self, log: &FarmLog, node: &str) -> Option<u32> {
        let agent = user_agent(USER_AGENT_OF_NODE, node);
        log.agent_ids()
            .into_iter()
            .find(|who| self.farm.user_agent(*who) == agent)
    }

    fn sleep_interruptibly(&self, duration: Duration) -> Result<(), DemoError> {
        let until = Instant::now() + duration;
        loop {
            if self.interrupted.load(Ordering::Relaxed) {
                return Err(DemoError::Interrupted);
            }
            let tally = self.watcher.state().tallies[0];
            self.progress.update_progress(tally);
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Ok(());
            }
            thread::sleep(left.min(Duration::from_millis(100)));
        }
    }
}

/// The times at which the scenario's phases started, in microseconds on the origin farm's clock.
struct PhaseTimes {
    settled_us: u64,
    flipped_us: u64,
    killed_us: u64,
    restarted_us: u64,
    end_us: u64,
}

/// Returns the longest window that ends at `to_us`, starts no earlier than `from_us` and spans a
/// whole number of probe intervals. The number of probes in such a window does not depend on an
/// origin's phase offset.
fn window_of_whole_intervals(from_us: u64, to_us: u64) -> Window {
    let interval_us = duration_to_us(INTERVAL);
    let length_us = (to_us - from_us) / interval_us * interval_us;
    to_us - length_us..to_us
}

fn render_origins_file(farm: &Farm, names: &[String]) -> String {
    let mut text = format!(
        "[defaults]\nkind = \"http\"\npath = \"/health\"\ninterval = \"{}s\"\n\
         timeout = \"500ms\"\nrise = {RISE}\nfall = {FALL}\n\n",
        INTERVAL.as_secs()
    );
    for (index, name) in names.iter().enumerate() {
        let address = farm.address(index as u32);
        text.push_str(&format!(
            "[[origin]]\nname = \"{name}\"\naddress = \"{address}\"\n\n"
        ));
    }
    text
}

/// Returns a flag that the first Ctrl-C sets, so that the demo can stop its agents and remove its
/// directories before it exits.
fn watch_for_interrupts() -> std::io::Result<Arc<AtomicBool>> {
    let flag = Arc::new(AtomicBool::new(false));
    let raised = flag.clone();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    thread::spawn(move || {
        runtime.block_on(async {
            // If the handler cannot be installed, Ctrl-C terminates the demo without cleanup.
            if tokio::signal::ctrl_c().await.is_ok() {
                raised.store(true, Ordering::Relaxed);
            }
        });
    });
    Ok(flag)
}

fn duration_to_us(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

fn us_to_ms(us: u64) -> f64 {
    us as f64 / 1_000.0
}
