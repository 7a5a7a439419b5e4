//! Starts, stops and queries the agent processes. They run the built `watchfire` program, so the
//! lab observes them from outside.

use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use watchfire_testkit::AgentProcess;

use crate::agent_dirs::{AgentDirs, metrics_address, origin_name};
use crate::clock::{self, Micros};
use crate::faults::faketime;
use crate::net::{self, Namespaces};
use crate::scenario::PopSpec;
use crate::shell;

/// The port on which agents serve metrics in scenarios that set `metrics.listen` to `0.0.0.0:9946`.
const METRICS_PORT: u16 = 9946;

/// All agents of a run. Agents with an index of `pop.agents` or higher are spares, which the `twin`
/// step starts under a duplicate node name.
pub(crate) struct Agents {
    program: PathBuf,
    /// The second agent binary (`--other`), for scenarios that mix two builds.
    other: Option<PathBuf>,
    dir: PathBuf,
    net: Namespaces,
    /// The agents' directories and files.
    pub(crate) dirs: AgentDirs,
    agents: Vec<Agent>,
}

/// The launch settings and the process of one agent.
struct Agent {
    /// Whether the agent runs the second binary (the `--other` option) instead of the one under
    /// test.
    uses_other_build: bool,
    /// The offset of the agent's wall clock, in `faketime` syntax.
    clock: Option<String>,
    child: Option<AgentProcess>,
    /// Whether the lab has stopped or killed the agent, so that its exit is expected.
    exit_expected: bool,
}

/// An unexpected exit of an agent.
#[derive(Clone, Debug)]
pub(crate) struct Exit {
    /// The index of the agent.
    pub(crate) agent: usize,
    /// The exit status, formatted as text.
    pub(crate) how: String,
    /// The last five lines of the agent's log.
    pub(crate) last_log_lines: String,
}

impl Agents {
    /// Writes the files for the agents of `pop` and for `spare` additional agents. Does not start
    /// any agent.
    pub(crate) fn prepare(
        (program, other): (&Path, Option<&Path>),
        dir: &Path,
        net: &Namespaces,
        pop: &PopSpec,
        spare: usize,
    ) -> Result<Self> {
        let agent = || Agent {
            uses_other_build: false,
            clock: None,
            child: None,
            exit_expected: false,
        };
        Ok(Self {
            program: program.to_owned(),
            other: other.map(Path::to_owned),
            dir: dir.to_owned(),
            net: net.clone(),
            dirs: AgentDirs::prepare(program, dir, pop, spare)?,
            agents: (0..pop.agents + spare).map(|_| agent()).collect(),
        })
    }

    /// Selects the binary that the agent `index` runs from its next start. If `other` is set, it is
    /// the binary that the `--other` option names. Otherwise, it is the binary under test.
    pub(crate) fn select_build(&mut self, index: usize, other: bool) -> Result<()> {
        if other && self.other.is_none() {
            bail!("this scenario changes the agents' program: name the other build with --other");
        }
        self.agents[index].uses_other_build = other;
        Ok(())
    }

    /// Fetches the metrics page of the agent `index`. Works only in scenarios with proxies.
    pub(crate) fn scrape_metrics(&self, index: usize) -> Result<String> {
        let namespace = format!("--net=/run/netns/{}", self.net.agent_namespace(index));
        let url = format!("http://{}/metrics", metrics_address(index));
        shell::run(&["nsenter", &namespace, "curl", "-fsS", "-m", "5", &url])
    }

    /// Shifts the wall clock of the agent `index` by `offset`, starting with its next start.
    pub(crate) fn set_clock_offset(&mut self, index: usize, offset: &str) {
        self.agents[index].clock = Some(offset.to_owned());
    }

    /// Returns the number of probes that started more than 5 ms late, summed over the running
    /// agents. Returns `None` unless all of them serve metrics on [`METRICS_PORT`].
    pub(crate) fn count_late_probes(&self) -> Option<u64> {
        let hub = format!("--net=/run/netns/{}", self.net.hub_namespace());
        let late = |agent: usize| {
            let page = format!(
                "http://{}:{METRICS_PORT}/metrics",
                net::agent_address(agent)
            );
            let page = shell::run(&["nsenter", &hub, "curl", "-sS", "-m", "5", &page]).ok()?;
            let value = |name: &str| {
                // The name is matched as a prefix, because braces follow it even if there are no
                // labels.
                let line = page.lines().find(|line| line.starts_with(name));
                line?.rsplit(' ').next()?.parse::<f64>().ok()
            };
            let name = "watchfire_probe_lateness_seconds";
            let in_time = value(&format!("{name}_bucket{{le=\"0.005\"}}"))?;
            Some((value(&format!("{name}_count"))? - in_time) as u64)
        };
        self.running_indices().into_iter().map(late).sum()
    }

    /// Returns the number of agents, including the spare ones.
    pub(crate) const fn len(&self) -> usize {
        self.agents.len()
    }

    /// Starts the agent `index`. Fails if it is already running.
    pub(crate) fn start(&mut self, index: usize) -> Result<()> {
        let namespace = self.net.agent_namespace(index);
        let other = self.other.as_ref();
        let agent = &mut self.agents[index];
        let program = other
            .filter(|_| agent.uses_other_build)
            .unwrap_or(&self.program);
        if agent.child.is_some() {
            bail!("{} runs already", self.dirs.node_name(index));
        }

        let mut command = net::command_in_namespace(&namespace);
        if let Some(offset) = &agent.clock {
            command.args(faketime::faketime_command_prefix(offset)?);
        }
        command
            .arg(program)
            .env("RUST_LOG", "info")
            .process_group(0);
        let (config, log) = (self.dirs.config_path(index), self.dirs.log_path(index));
        let child = AgentProcess::spawn(&mut command, &config, log)
            .with_context(|| format!("cannot start {}", self.dirs.node_name(index)))?;
        if agent.clock.is_some() {
            faketime::record_skewed_process(&self.dir, child.id())?;
        }
        agent.child = Some(child);
        agent.exit_expected = false;
        Ok(())
    }

    /// Returns the process id of the agent `index`, or `None` if it is not running.
    pub(crate) fn pid(&self, index: usize) -> Option<u32> {
        Some(self.agents[index].child.as_ref()?.id())
    }

    /// Returns the indices of the agents that have been started and have not been seen to exit.
    pub(crate) fn running_indices(&self) -> Vec<usize> {
        (0..self.agents.len())
            .filter(|&index| self.agents[index].child.is_some())
            .collect()
    }

    /// Sends `signal` to the agent `index`. Fails if it is not running.
    pub(crate) fn send_signal(&self, index: usize, signal: Signal) -> Result<()> {
        match self.pid(index) {
            Some(pid) => Ok(kill(Pid::from_raw(pid.cast_signed()), signal)?),
            None => bail!("{} does not run", self.dirs.node_name(index)),
        }
    }

    /// Kills the agent `index` with SIGKILL, which simulates a crash. Returns the time of the kill.
    pub(crate) fn kill(&mut self, index: usize) -> Result<Micros> {
        let agent = &mut self.agents[index];
        agent.exit_expected = true;
        let Some(mut child) = agent.child.take() else {
            return Ok(clock::now());
        };
        let at = clock::now();
        child.kill()?;
        child.wait()?;
        Ok(at)
    }

    /// Sends SIGTERM to the agent `index`, and waits for it to exit. Kills it if it is still
    /// running after `within`.
    pub(crate) fn stop_gracefully(&mut self, index: usize, within: Duration) -> Result<()> {
        self.agents[index].exit_expected = true;
        self.send_signal(index, Signal::SIGTERM)?;
        let until = clock::now() + clock::to_micros(within);
        while clock::now() < until {
            let child = self.agents[index].child.as_mut();
            if child.is_none_or(|child| child.try_wait().is_ok_and(|end| end.is_some())) {
                self.agents[index].child = None;
                return Ok(());
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        self.kill(index).map(|_| ())
    }

    /// Reaps the agents that have exited since the previous call, and returns the unexpected exits.
    pub(crate) fn take_unexpected_exits(&mut self) -> Vec<Exit> {
        let mut exits = Vec::new();
        for (index, agent) in self.agents.iter_mut().enumerate() {
            let Some(child) = agent.child.as_mut() else {
                continue;
            };
            let Ok(Some(status)) = child.try_wait() else {
                continue;
            };
            agent.child = None;
            if !agent.exit_expected {
                let text = fs::read_to_string(self.dirs.log_path(index)).unwrap_or_default();
                let lines: Vec<&str> = text.lines().collect();
                exits.push(Exit {
                    agent: index,
                    how: status.to_string(),
                    last_log_lines: lines[lines.len().saturating_sub(5)..].join("\n"),
                });
            }
        }
        exits
    }

    /// Runs `watchfire {subcommand} --json` against the agent `index`, and returns the parsed
    /// output.
    pub(crate) fn query_json(&self, index: usize, subcommand: &str) -> Result<Value> {
        let path = self.dirs.admin_socket_path(index);
        let output = Command::new(&self.program)
            .args([subcommand, "--json", "--socket"])
            .arg(&path)
            .output()?;
        if !output.status.success() {
            bail!(
                "{} refused: {}",
                self.dirs.node_name(index),
                String::from_utf8_lossy(&output.stderr)
            );
        }
        Ok(serde_json::from_slice(&output.stdout)?)
    }

    /// Runs `watchfire origin down` for `origin` against the agent `index`. The override expires
    /// after `length`, if it is given.
    pub(crate) fn override_origin_down(
        &self,
        index: usize,
        origin: usize,
        length: Option<Duration>,
    ) -> Result<()> {
        let program = self.program.display().to_string();
        let socket = self.dirs.admin_socket_path(index);
        let (socket, origin) = (socket.display().to_string(), origin_name(origin));
        let mut words = vec![&*program, "origin", "down", &*origin, "--socket", &*socket];
        let length = length.map(|length| format!("{}s", length.as_secs()));
        if let Some(length) = &length {
            words.extend(["--for", length]);
        }
        shell::run(&words).map(drop)
    }

    /// Kills all running agents, and waits for them to exit.
    pub(crate) fn kill_all(&mut self) {
        for agent in &mut self.agents {
            agent.exit_expected = true;
            if let Some(child) = &mut agent.child {
                // An error means that the process has already exited.
                let _ = child.kill();
            }
        }
        for agent in &mut self.agents {
            agent.child = None;
        }
    }
}

impl Drop for Agents {
    fn drop(&mut self) {
        self.kill_all();
    }
}
