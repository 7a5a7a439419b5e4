//! The state of one run of a scenario, and the operations that all steps share.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context as _, Result};
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

use crate::agents::{Agents, Exit};
use crate::analysis::probes::AccessLog;
use crate::analysis::span::TimeSpan;
use crate::analysis::stats;
use crate::canary::Canary;
use crate::clock::{self, Micros, SECOND};
use crate::distance::DistantPath;
use crate::faults::Faults;
use crate::journal::LogReader;
use crate::names::resolver::PopResolver;
use crate::net::Namespaces;
use crate::observe::{OriginState, TableWatcher};
use crate::origins::OriginServer;
use crate::packets::Packets;
use crate::proxies::Proxies;
use crate::run_paths::RUNS_DIR;
use crate::sampler::{Pids, Sampler};
use crate::scenario::{PopSpec, Scenario};
use crate::values::Selection;
use crate::{memory, procs, shell};

/// The interval at which a waiting step evaluates its condition.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The maximum delay until a probe appears in the parsed access log. It covers nginx's flush
/// interval and the log reader's poll interval.
pub(crate) const LOG_LAG: Micros = 400_000;

/// The number of agent addresses that are reserved beyond the POP's size. The `twin` step starts a
/// duplicate agent at such an address, and the `flood` step sends from it.
const SPARE_AGENTS: usize = 1;

/// The processes, observers and metrics of one run of a scenario.
pub(crate) struct Lab {
    pub(crate) scenario: Scenario,
    pub(crate) net: Namespaces,
    // The following fields are dropped in declaration order, so that clients stop before the
    // servers that they use.
    /// The thread that samples traffic and CPU time every second.
    pub(crate) sampler: Sampler,
    pub(crate) faults: Faults,
    proxies: Option<Proxies>,
    pub(crate) agents: Agents,
    pub(crate) origins: OriginServer,
    pub(crate) resolver: Option<PopResolver>,
    pub(crate) distance: Option<DistantPath>,
    pub(crate) observer: TableWatcher,
    pub(crate) journal: LogReader,
    pub(crate) canary: Canary,
    pub(crate) packets: Packets,
    /// The killed agents whose packets are dropped, so that not even the kernel responds for them.
    pub(crate) silenced: BTreeSet<usize>,
    pids: Pids,
    pub(crate) rng: ChaCha8Rng,
    pub(crate) metrics: BTreeMap<String, f64>,
    /// The metric counter values that the last `counters` step read, keyed by agent index and
    /// counter name.
    pub(crate) counters: BTreeMap<(usize, String), f64>,
    pub(crate) timeline: Vec<(Micros, String)>,
    pub(crate) exits: Vec<Exit>,
    /// When the run began.
    pub(crate) begun: Micros,
    /// When the last completed step started.
    pub(crate) previous_step_at: Micros,
    /// The end time of the last step that acted on the POP. Steps that only wait or measure do not
    /// update it.
    pub(crate) last_action_at: Micros,
    /// The time since which the condition of the last `wait` step has held.
    pub(crate) condition_met_at: Micros,
    /// The error of a `wait` step that timed out. It ends the run, because later steps would
    /// measure a POP in an unintended state.
    pub(crate) missed: Option<String>,
    /// The origins that are marked down by an override without an expiry.
    pub(crate) overridden_down: Vec<usize>,
    /// The number of measurements that were discarded because the machine stalled.
    pub(crate) voided: u64,
    /// The names of the steps whose metrics are distorted or missing because the machine stalled.
    pub(crate) stalled: BTreeSet<String>,
}

/// The result of evaluating the condition that a step waits for.
pub(crate) enum Wait<T> {
    /// The condition does not hold yet.
    Pending,
    /// The condition holds, and the wait returns this value.
    Done(T),
}

impl Lab {
    /// Creates the namespaces and files, and starts the origins and the observers. Does not start
    /// any agent.
    pub(crate) fn set_up(
        scenario: &Scenario,
        programs: (&Path, Option<&Path>),
        nginx_module: Option<&Path>,
        id: &str,
        seed: u64,
    ) -> Result<Self> {
        let pop = &scenario.pop;
        memory::require_room(pop, procs::available_memory_bytes()?)?;
        let dir = Path::new(RUNS_DIR).join(id);
        fs::create_dir_all(&dir).with_context(|| format!("cannot make {}", dir.display()))?;
        let all = pop.agents + SPARE_AGENTS;
        let mut net = Namespaces::create(id, pop.layout, all)?;
        let mut resolver = None;
        if let Some(names) = &pop.names {
            net.add_ipv6(all)?;
            resolver = Some(PopResolver::start(&net, &dir, names, pop.checks)?);
        }
        let distance = pop.distance.map(|it| DistantPath::start(&net, &dir, it));
        let distance = distance.transpose()?;
        let packets = Packets::start(&net, all)?;
        let origins = OriginServer::start(&net, &dir, pop)?;
        let mut agents = Agents::prepare(programs, &dir, &net, pop, SPARE_AGENTS)?;
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        for (pick, offset) in &pop.clocks {
            for agent in select_indices(&mut rng, pick, pop.agents) {
                agents.set_clock_offset(agent, offset);
            }
        }
        let faults = Faults::new(id, &dir);
        for agent in 0..all {
            fs::create_dir_all(agents.dirs.table_dir(agent))?;
        }
        if let Some((pick, bytes)) = &pop.small_tmpfs {
            for agent in select_indices(&mut rng, pick, pop.agents) {
                mount_small_tmpfs(&agents.dirs.table_dir(agent), *bytes)?;
            }
        }
        let tables = (0..all)
            .map(|agent| agents.dirs.table_path(agent))
            .collect();
        let logs = (0..all).map(|agent| agents.dirs.log_path(agent)).collect();
        let pids: Pids = Arc::new(Mutex::new(vec![None; all]));
        let observer = start_observer(tables, pop);
        Ok(Self {
            proxies: Proxies::start(&net, &agents.dirs, pop, nginx_module, seed)?,
            sampler: Sampler::start(packets.clone(), pids.clone()),
            journal: LogReader::start(origins.access_log_path(), logs, pop.checks),
            observer,
            canary: Canary::start(),
            scenario: scenario.clone(),
            net,
            faults,
            agents,
            origins,
            resolver,
            distance,
            packets,
            silenced: BTreeSet::new(),
            pids,
            rng,
            metrics: BTreeMap::new(),
            counters: BTreeMap::new(),
            timeline: Vec::new(),
            exits: Vec::new(),
            begun: clock::now(),
            previous_step_at: clock::now(),
            last_action_at: clock::now(),
            condition_met_at: 0,
            missed: None,
            overridden_down: Vec::new(),
            voided: 0,
            stalled: BTreeSet::new(),
        })
    }

    /// Returns the proxies, or an error if the scenario has none.
    pub(crate) fn proxies(&self) -> Result<&Proxies> {
        self.proxies.as_ref().context("this step needs pop.proxies")
    }

    /// Prints `text` as a progress message, and adds it to the report's timeline.
    pub(crate) fn log(&mut self, text: impl Into<String>) {
        let (now, text) = (clock::now(), text.into());
        eprintln!("  {:7.2} s  {text}", clock::seconds(now - self.begun));
        self.timeline.push((now, text));
    }

    /// Records `value` as the metric `{step}.{what}`.
    pub(crate) fn record_metric(&mut self, step: &str, what: &str, value: f64) {
        self.metrics.insert(format!("{step}.{what}"), value);
    }

    /// Records the p50, p99, maximum and mean of `sample` under `{step}.{what}`. Records nothing
    /// for an empty sample.
    pub(crate) fn record_sample(&mut self, step: &str, what: &str, sample: &[f64]) {
        for (figure, value) in stats::summary_statistics(sample) {
            self.record_metric(step, &format!("{what}.{figure}"), value);
        }
    }

    /// Returns the indices of the agents that `pick` selects.
    pub(crate) fn pick_agents(&mut self, pick: &Selection) -> Vec<usize> {
        select_indices(&mut self.rng, pick, self.scenario.pop.agents)
    }

    /// Returns the indices of the origins that `pick` selects.
    pub(crate) fn pick_origins(&mut self, pick: &Selection) -> Vec<usize> {
        select_indices(&mut self.rng, pick, self.scenario.pop.checks)
    }

    /// Returns a random number below `bound` from the run's seeded generator, or 0 if `bound` is 0.
    pub(crate) fn random_below(&mut self, bound: usize) -> usize {
        self.rng.random_range(0..bound.max(1))
    }

    /// Notifies the resource sampler and the verdict table observer of which agents are running,
    /// and updates `last_action_at`.
    pub(crate) fn sync_running_agents(&mut self) {
        let running = self.agents.running_indices();
        {
            let mut pids = self.pids.lock().expect("mutex is not poisoned");
            for (agent, pid) in pids.iter_mut().enumerate() {
                *pid = self.agents.pid(agent);
            }
        }
        self.observer.lock_observations().set_running(&running);
        self.last_action_at = clock::now();
    }

    /// Starts `agent`, and discards the membership view of its previous process.
    pub(crate) fn start_agent(&mut self, agent: usize) -> Result<()> {
        // An nftables update takes about 0.1 s. Running one for every agent would prevent 168
        // agents from starting at once.
        if self.silenced.remove(&agent) {
            self.packets.unblackhole_agent(agent)?;
        }
        self.journal.reset_view(agent, clock::now());
        self.agents.start(agent)
    }

    /// Calls `poll` repeatedly until it returns [`Wait::Done`]. Returns `None` if the timeout
    /// `within` expires first.
    pub(crate) fn wait_until<T>(
        &mut self,
        within: Duration,
        mut poll: impl FnMut(&mut Self) -> Result<Wait<T>>,
    ) -> Result<Option<T>> {
        let until = clock::now() + clock::to_micros(within);
        let mut last_progress_at = clock::now();
        loop {
            if let Wait::Done(result) = poll(self)? {
                return Ok(Some(result));
            }
            self.record_unexpected_exits();
            let now = clock::now();
            if now > until {
                return Ok(None);
            }
            if now > last_progress_at + 10 * SECOND {
                last_progress_at = now;
                let state = self.describe_pop();
                self.log(format!("... {state}"));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Sleeps for `length`, while still recording agents that exit unexpectedly.
    pub(crate) fn sleep(&mut self, length: Duration) -> Result<()> {
        self.wait_until(length, |_| Ok(Wait::<()>::Pending))
            .map(|_| ())
    }

    /// Logs and records the agents that have exited unexpectedly.
    pub(crate) fn record_unexpected_exits(&mut self) {
        let exits = self.agents.take_unexpected_exits();
        if exits.is_empty() {
            return;
        }
        for exit in &exits {
            self.log(format!(
                "n{} ended by itself ({}): {}",
                exit.agent, exit.how, exit.last_log_lines
            ));
        }
        self.exits.extend(exits);
        let last_action_at = self.last_action_at;
        self.sync_running_agents();
        self.last_action_at = last_action_at;
    }

    /// Returns a one-line summary of the POP's membership, probe rate and verdicts.
    pub(crate) fn describe_pop(&self) -> String {
        let running = self.agents.running_indices();
        let record = self.journal.lock_parsed_logs();
        let views = running.iter().map(|&agent| &record.views[agent]);
        let suspects: usize = views.clone().map(|view| view.suspects.len()).sum();
        let least = views
            .map(|view| view.member.iter().flatten().count() + 1)
            .min()
            .unwrap_or(0);
        let second = TimeSpan {
            from: clock::now() - LOG_LAG - SECOND,
            to: clock::now() - LOG_LAG,
        };
        let recent = record
            .probes
            .iter()
            .rev()
            .take_while(|probe| probe.at >= second.from);
        let probes = recent.filter(|probe| second.contains(probe.at)).count();
        drop(record);
        let board = self.observer.lock_observations();
        let (up, down) = running.iter().fold((0, 0), |(up, down), &agent| {
            (up + board.tally[agent][0], down + board.tally[agent][1])
        });
        format!(
            "{} agents, {least} known to the least informed, {suspects} suspicions, \
             {probes} probes/s, tables: {up} up, {down} down, {} false Downs",
            running.len(),
            board.false_downs.len()
        )
    }

    /// Returns the probes that the origins have logged so far, indexed by origin.
    pub(crate) fn access_log(&self) -> AccessLog {
        AccessLog::new(
            self.scenario.pop.checks,
            &self.journal.lock_parsed_logs().probes,
        )
    }

    /// Waits until all probes up to the current time have been read from the access log.
    pub(crate) fn wait_for_access_log(&mut self) -> Result<()> {
        self.sleep(Duration::from_micros(LOG_LAG))
    }

    /// Returns whether the machine stalled during `span`. If so, counts one discarded measurement.
    pub(crate) fn discard_if_stalled(&mut self, span: TimeSpan) -> bool {
        let met = self.canary.stalled_during(span);
        self.voided += u64::from(met);
        met
    }

    /// Records that a machine stall has invalidated the metrics of `step`.
    pub(crate) fn mark_step_stalled(&mut self, step: &str) {
        self.stalled.insert(step.to_owned());
    }

    /// Returns the interval of the checks, in microseconds.
    pub(crate) fn check_interval(&self) -> Micros {
        clock::to_micros(self.scenario.pop.interval.0)
    }
}

/// Returns the indices in `0..total` that `pick` selects, using `rng` for random selections.
fn select_indices(rng: &mut ChaCha8Rng, pick: &Selection, total: usize) -> Vec<usize> {
    pick.select_indices(total, |bound| rng.random_range(0..bound.max(1)))
}

/// Starts the thread that polls the verdict tables at the paths `tables`. If `pop.configured` is
/// set, only that many origins are expected to appear in them.
fn start_observer(tables: Vec<PathBuf>, pop: &PopSpec) -> TableWatcher {
    let observer = TableWatcher::start(tables, pop.checks);
    let configured = pop.configured.unwrap_or(pop.checks);
    let absent = OriginState {
        configured: false,
        good: true,
        settled: false,
    };
    observer
        .lock_observations()
        .set_origin_state(configured..pop.checks, absent);
    observer
}

fn mount_small_tmpfs(dir: &Path, bytes: u64) -> Result<()> {
    let size = format!("size={bytes}");
    let dir = dir.display().to_string();
    shell::run(&["mount", "-t", "tmpfs", "-o", &size, "wflab", &dir]).map(|_| ())
}
