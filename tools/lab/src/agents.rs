//! The agents: their lives and their ends. They are the built
//! `watchfire` program, and nothing of it is linked here but the table's
//! reader.

use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

use crate::clock::{self, Us};
use crate::faults::fakes;
use crate::homes::{Homes, metrics_address, origin_name};
use crate::net::{self, Namespaces};
use crate::scenario::PopSpec;
use crate::shell;

/// Where a scenario has its agents listen for scrapes, on any address.
const METRICS_PORT: u16 = 9946;

/// All agents of a run. Those past the POP's own are spare names for twins.
pub(crate) struct Agents {
    program: PathBuf,
    /// Another build, for scenarios that change it.
    other: Option<PathBuf>,
    dir: PathBuf,
    net: Namespaces,
    /// Their files.
    pub(crate) homes: Homes,
    agents: Vec<Agent>,
}

/// One agent.
struct Agent {
    /// It starts by the other build.
    by_other: bool,
    /// A wrong clock, in `faketime`'s words.
    clock: Option<String>,
    child: Option<Child>,
    /// Whether its end was asked for.
    ending: bool,
}

/// An agent that ended though nobody asked for it.
#[derive(Clone, Debug)]
pub(crate) struct Exit {
    /// Which one.
    pub(crate) agent: usize,
    /// How.
    pub(crate) how: String,
    /// The last lines of its text.
    pub(crate) said: String,
}

impl Agents {
    /// Writes the files of all agents; starts none. `spare` more are prepared
    /// for twins.
    pub(crate) fn prepare(
        (program, other): (&Path, Option<&Path>),
        dir: &Path,
        net: &Namespaces,
        pop: &PopSpec,
        spare: usize,
    ) -> Result<Self> {
        let agent = || Agent {
            by_other: false,
            clock: None,
            child: None,
            ending: false,
        };
        Ok(Self {
            program: program.to_owned(),
            other: other.map(Path::to_owned),
            dir: dir.to_owned(),
            net: net.clone(),
            homes: Homes::prepare(program, dir, pop, spare)?,
            agents: (0..pop.agents + spare).map(|_| agent()).collect(),
        })
    }

    /// Has an agent start by the other build, or by the judged one, from now on.
    pub(crate) fn start_by(&mut self, index: usize, other: bool) -> Result<()> {
        if other && self.other.is_none() {
            bail!("this scenario changes the agents' program: name the other build with --other");
        }
        self.agents[index].by_other = other;
        // The released build rejects `[reports]`.
        self.homes.set_accepts_reports(index, !other)
    }

    /// Returns whether an agent uses the build that `--other` names.
    pub(crate) fn uses_other(&self, index: usize) -> bool {
        self.agents[index].by_other
    }

    /// Returns the metrics page of an agent in a POP that has proxies.
    pub(crate) fn scrape(&self, index: usize) -> Result<String> {
        let namespace = format!("--net=/run/netns/{}", self.net.agent(index));
        let url = format!("http://{}/metrics", metrics_address(index));
        shell::run(&["nsenter", &namespace, "curl", "-fsS", "-m", "5", &url])
    }

    /// Gives an agent a wrong clock from its next start on.
    pub(crate) fn set_clock(&mut self, index: usize, offset: &str) {
        self.agents[index].clock = Some(offset.to_owned());
    }

    /// Probes of all agents that began more than 5 ms late, if the scenario has them
    /// listen for scrapes at [`METRICS_PORT`].
    pub(crate) fn late_probes(&self) -> Option<u64> {
        let hub = format!("--net=/run/netns/{}", self.net.hub());
        let late = |agent: usize| {
            let page = format!(
                "http://{}:{METRICS_PORT}/metrics",
                net::agent_address(agent)
            );
            let page = shell::run(&["nsenter", &hub, "curl", "-sS", "-m", "5", &page]).ok()?;
            let value = |name: &str| {
                // Behind the name there are braces, even where nothing is between them.
                let line = page.lines().find(|line| line.starts_with(name));
                line?.rsplit(' ').next()?.parse::<f64>().ok()
            };
            let name = "watchfire_probe_lateness_seconds";
            let in_time = value(&format!("{name}_bucket{{le=\"0.005\"}}"))?;
            Some((value(&format!("{name}_count"))? - in_time) as u64)
        };
        self.running().into_iter().map(late).sum()
    }

    /// How many there are, spare ones included.
    pub(crate) const fn len(&self) -> usize {
        self.agents.len()
    }

    /// Starts an agent that does not run.
    pub(crate) fn start(&mut self, index: usize) -> Result<()> {
        let namespace = self.net.agent(index);
        let other = self.other.as_ref();
        let agent = &mut self.agents[index];
        let program = other.filter(|_| agent.by_other).unwrap_or(&self.program);
        if agent.child.is_some() {
            bail!("{} runs already", self.homes.name(index));
        }
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.homes.log(index))?;
        let mut command = net::inside(&namespace);
        if let Some(offset) = &agent.clock {
            command.args(fakes::environment(offset)?);
        }
        let child = command
            .arg(program)
            .arg("run")
            .arg("--config")
            .arg(self.homes.config(index))
            .env("RUST_LOG", "info")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .process_group(0)
            .spawn()
            .with_context(|| format!("cannot start {}", self.homes.name(index)))?;
        if agent.clock.is_some() {
            fakes::note(&self.dir, child.id())?;
        }
        agent.child = Some(child);
        agent.ending = false;
        Ok(())
    }

    /// Process id of an agent that runs.
    pub(crate) fn pid(&self, index: usize) -> Option<u32> {
        Some(self.agents[index].child.as_ref()?.id())
    }

    /// Agents that run, as far as is known.
    pub(crate) fn running(&self) -> Vec<usize> {
        (0..self.agents.len())
            .filter(|&index| self.agents[index].child.is_some())
            .collect()
    }

    /// Sends an agent a signal.
    pub(crate) fn signal(&self, index: usize, signal: Signal) -> Result<()> {
        match self.pid(index) {
            Some(pid) => Ok(kill(Pid::from_raw(pid.cast_signed()), signal)?),
            None => bail!("{} does not run", self.homes.name(index)),
        }
    }

    /// Kills an agent: no goodbye, no cleaning up.
    pub(crate) fn kill(&mut self, index: usize) -> Result<Us> {
        let agent = &mut self.agents[index];
        agent.ending = true;
        let Some(mut child) = agent.child.take() else {
            return Ok(clock::now());
        };
        let at = clock::now();
        child.kill()?;
        child.wait()?;
        Ok(at)
    }

    /// Asks an agent to leave, and waits until it has.
    pub(crate) fn leave(&mut self, index: usize, within: Duration) -> Result<()> {
        self.agents[index].ending = true;
        self.signal(index, Signal::SIGTERM)?;
        let until = clock::now() + clock::us(within);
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

    /// Agents that ended since the last look though nobody asked for it.
    pub(crate) fn exits(&mut self) -> Vec<Exit> {
        let mut exits = Vec::new();
        for (index, agent) in self.agents.iter_mut().enumerate() {
            let Some(child) = agent.child.as_mut() else {
                continue;
            };
            let Ok(Some(status)) = child.try_wait() else {
                continue;
            };
            agent.child = None;
            if !agent.ending {
                let text = fs::read_to_string(self.homes.log(index)).unwrap_or_default();
                let lines: Vec<&str> = text.lines().collect();
                exits.push(Exit {
                    agent: index,
                    how: status.to_string(),
                    said: lines[lines.len().saturating_sub(5)..].join("\n"),
                });
            }
        }
        exits
    }

    /// Asks an agent by its own command line.
    pub(crate) fn ask(&self, index: usize, verb: &str) -> Result<Value> {
        let path = self.homes.socket(index);
        let output = Command::new(&self.program)
            .args([verb, "--json", "--socket"])
            .arg(&path)
            .output()?;
        if !output.status.success() {
            bail!(
                "{} refused: {}",
                self.homes.name(index),
                String::from_utf8_lossy(&output.stderr)
            );
        }
        Ok(serde_json::from_slice(&output.stdout)?)
    }

    /// Takes an origin out on an agent, as an operator does.
    pub(crate) fn take_out(
        &self,
        index: usize,
        origin: usize,
        length: Option<Duration>,
    ) -> Result<()> {
        let program = self.program.display().to_string();
        let socket = self.homes.socket(index);
        let (socket, origin) = (socket.display().to_string(), origin_name(origin));
        let mut words = vec![&*program, "origin", "down", &*origin, "--socket", &*socket];
        let length = length.map(|length| format!("{}s", length.as_secs()));
        if let Some(length) = &length {
            words.extend(["--for", length]);
        }
        shell::run(&words).map(drop)
    }

    /// Kills all that run.
    pub(crate) fn kill_all(&mut self) {
        for agent in &mut self.agents {
            agent.ending = true;
            if let Some(child) = &mut agent.child {
                // One that is gone already is as dead.
                let _ = child.kill();
            }
        }
        for agent in &mut self.agents {
            if let Some(mut child) = agent.child.take() {
                let _ = child.wait();
            }
        }
    }
}

impl Drop for Agents {
    fn drop(&mut self) {
        self.kill_all();
    }
}
