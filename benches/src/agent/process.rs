//! Starts, reloads and observes one `watchfire run` process.

use std::fmt::{self, Write as _};
use std::fs;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use tempfile::TempDir;
use watchfire_table::{Cursor, Reader, TableVerdict, monotonic_ns};
use watchfire_testkit::AgentProcess;

use super::Result;
use super::kind::Kind;
use super::link::NETWORK;
use super::metrics::Scrape;
use super::origins::{Latency, Origins};
use super::testbed::{Testbed, run_to_end};
use super::window::{SAMPLE_INTERVAL, Window};
use crate::nginx_origin::SERVER_NAME;
use crate::progress;

/// The maximum number of origins that an agent can load.
pub(super) const CHECKS_MAX: u32 = 500_000;
/// The value of `probe.in_flight_max` for delayed origins and reused connections. It is the largest
/// valid value, and permits 172,000 probes per second at the mean response time of 110 ms.
const LARGE_IN_FLIGHT_MAX: u32 = 19_000;
/// The agent's gossip port. Like `METRICS_PORT`, it is below the ephemeral range, so no probe or
/// origin uses it.
const GOSSIP_PORT: u16 = 946;
const METRICS_PORT: u16 = 948;
const START_TIMEOUT: Duration = Duration::from_secs(90);
/// The time that an agent gets to mark new origins Up before it is measured anyway.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(12);
/// The pause between all origins becoming Up and the start of a measurement.
const SETTLE_PAUSE: Duration = Duration::from_millis(500);

/// The settings in which the benchmark's agents differ.
#[derive(Clone, Debug)]
pub(super) struct AgentConfig<'a> {
    pub(super) binary: &'a Path,
    pub(super) backend: &'a str,
    /// The CPU cores to which the agent is pinned. Each core gets one probe thread.
    pub(super) cores: Vec<usize>,
    /// The agent's number in its POP, from 1. All other members join member 1.
    pub(super) member: u8,
}

impl<'a> AgentConfig<'a> {
    /// Returns the configuration of a single agent on the prober's core.
    pub(super) fn new(testbed: &'a Testbed) -> Self {
        Self {
            binary: &testbed.watchfire,
            backend: &testbed.options.backend,
            cores: vec![testbed.prober_core()],
            member: 1,
        }
    }

    fn to_toml(&self, origins: &Origins) -> String {
        let Self {
            backend, member, ..
        } = self;
        let join = if *member == 1 {
            String::new()
        } else {
            format!("\"{}:{GOSSIP_PORT}\"", member_ip(1))
        };
        let mut probe_keys = String::new();
        if origins.latency == Latency::Delayed || origins.kind.reuses_connections() {
            probe_keys += &format!("in_flight_max = {LARGE_IN_FLIGHT_MAX}\n");
        }
        if let Some(root) = origins.root_certificate() {
            probe_keys += &format!("tls_roots = {root:?}\n");
        }
        format!(
            "[node]\nname = \"bench-{member}\"\nstate_dir = \".\"\n\
             [gossip]\nbind = \"{ip}:{GOSSIP_PORT}\"\njoin = [{join}]\n\
             [origins]\nfiles = [\"origins.toml\"]\nwatch = false\n\
             [probe]\nbackend = \"{backend}\"\nthreads = {threads}\npin_cores = {cores:?}\n\
             allow = [\"127.16.0.0/12\", \"{NETWORK}\"]\njoin_patience = \"100ms\"\n{probe_keys}\
             [table]\npath = \"table\"\n\
             [admin]\nsocket = \"admin.sock\"\n\
             [metrics]\nlisten = \"{ip}:{METRICS_PORT}\"\n",
            ip = member_ip(*member),
            threads = self.cores.len(),
            cores = self.cores,
        )
    }
}

const fn member_ip(member: u8) -> Ipv4Addr {
    Ipv4Addr::new(127, 77, 0, member)
}

/// The numbers of Unknown and Down origins in an agent's shared-memory verdict table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Verdicts {
    /// The number of origins that are Unknown or missing. If the table is stale, all origins count
    /// as Unknown.
    pub(super) unknown: u32,
    pub(super) down: u32,
}

impl Verdicts {
    /// Sets each count to the maximum of its own value and the value in `other`.
    pub(super) fn raise_to(&mut self, other: Self) {
        self.unknown = self.unknown.max(other.unknown);
        self.down = self.down.max(other.down);
    }

    pub(super) fn are_all_up(self) -> bool {
        self == Self::default()
    }
}

/// The probe rate, CPU usage, verdicts and metrics of an agent during one measurement.
#[derive(Clone, Copy, Debug)]
pub(super) struct Observation {
    pub(super) window: Window,
    /// The highest numbers of Unknown and Down origins seen during the measurement.
    pub(super) verdicts: Verdicts,
    /// The mean connect time that the agent reported, in milliseconds.
    pub(super) connect_ms: Option<f64>,
    /// The factor by which the agent was lengthening its check intervals at the end of the
    /// measurement.
    pub(super) stretch: Option<f64>,
}

impl fmt::Display for Observation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Verdicts { unknown, down } = self.verdicts;
        write!(f, "{}, {unknown} Unknown, {down} Down", self.window)?;
        if let Some(connect_ms) = self.connect_ms {
            write!(f, ", connect {connect_ms:.2} ms")?;
        }
        if let Some(stretch) = self.stretch {
            write!(f, ", stretch {stretch:.2}")?;
        }
        Ok(())
    }
}

/// A running agent. Dropping the value kills the process.
pub(super) struct Agent {
    process: AgentProcess,
    binary: PathBuf,
    directory: TempDir,
    member: u8,
    checks: u32,
}

impl Agent {
    /// Starts an agent with `checks` checks and waits until it has loaded them.
    pub(super) fn start(
        testbed: &Testbed,
        config: &AgentConfig<'_>,
        origins: &Origins,
        checks: u32,
    ) -> Result<Self> {
        let directory =
            (tempfile::Builder::new().prefix("watchfire-bench-")).tempdir_in("/dev/shm")?;
        let config_path = directory.path().join("agent.toml");
        fs::write(&config_path, config.to_toml(origins))?;
        write_origins(directory.path(), origins, checks)?;
        let log = (testbed.options.logs.as_deref().unwrap_or(directory.path()))
            .join(
                directory
                    .path()
                    .file_name()
                    .expect("the directory has a name"),
            )
            .with_extension("log");
        let cores: Vec<_> = config.cores.iter().map(usize::to_string).collect();
        // The parent-death signal stops the agent even if the benchmark is killed.
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL", "taskset", "-c", &cores.join(",")]);
        let mut agent = Self {
            process: AgentProcess::spawn(command.arg(config.binary), &config_path, log)?,
            binary: config.binary.to_owned(),
            directory,
            member: config.member,
            checks,
        };
        let started = Instant::now();
        while !agent.path("admin.sock").exists() || !agent.path("table").exists() {
            agent.process.ensure_running()?;
            if started.elapsed() > START_TIMEOUT {
                let what = format!("did not start within {START_TIMEOUT:?}");
                return Err(agent.process.failure(&what).into());
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        Ok(agent)
    }

    /// Changes the number of checks, and returns when the agent has applied the reload.
    pub(super) fn reload(&mut self, origins: &Origins, checks: u32) -> Result<()> {
        self.process.ensure_running()?;
        write_origins(self.directory.path(), origins, checks)?;
        run_to_end(
            Command::new(&self.binary)
                .args(["reload", "--allow-removals", "--socket"])
                .arg(self.path("admin.sock")),
        )?;
        self.checks = checks;
        Ok(())
    }

    /// Waits until every origin is Up, for at most [`SETTLE_TIMEOUT`]. Returns the largest number
    /// of origins that were Down meanwhile.
    pub(super) fn settle(&mut self) -> Result<u32> {
        let started = Instant::now();
        let mut down = 0;
        loop {
            std::thread::sleep(SAMPLE_INTERVAL);
            let verdicts = self.read_verdicts()?;
            down = down.max(verdicts.down);
            if verdicts.are_all_up() {
                std::thread::sleep(SETTLE_PAUSE);
                return Ok(down);
            }
            if started.elapsed() > SETTLE_TIMEOUT {
                progress::log(format_args!(
                    "  {} of {} origins are not Up after {SETTLE_TIMEOUT:?}",
                    verdicts.unknown + verdicts.down,
                    self.checks
                ));
                return Ok(down);
            }
        }
    }

    /// Measures the agent for `duration` and samples its table once per second.
    pub(super) fn observe(
        &mut self,
        origins: &mut Origins,
        duration: Duration,
    ) -> Result<Observation> {
        let before = self.scrape()?;
        let mut verdicts = Verdicts::default();
        let window = Window::measure(origins, self.process.id(), || {
            let started = Instant::now();
            for second in 1..=duration.as_secs() {
                verdicts.raise_to(self.read_verdicts()?);
                std::thread::sleep(Duration::from_secs(second).saturating_sub(started.elapsed()));
            }
            Ok(())
        })?;
        verdicts.raise_to(self.read_verdicts()?);
        let after = self.scrape()?;
        Ok(Observation {
            window,
            verdicts,
            connect_ms: after.connect_ms_since(&before),
            stretch: after.stretch(),
        })
    }

    /// Counts the verdicts in the agent's table.
    pub(super) fn read_verdicts(&mut self) -> Result<Verdicts> {
        self.process.ensure_running()?;
        let reader = Reader::open(&self.path("table"))?;
        let (mut cursor, mut name) = (Cursor::default(), [0; 255]);
        let (mut up, mut down) = (0, 0);
        loop {
            match reader.next(&mut cursor, &mut name) {
                Ok(Some((_, entry))) => {
                    up += u32::from(entry.verdict == TableVerdict::Up);
                    down += u32::from(entry.verdict == TableVerdict::Down);
                }
                Ok(None) => break,
                // The table has grown into a new file, which happens once per doubling.
                Err(_) => return self.read_verdicts(),
            }
        }
        let unknown = if reader.freshness(monotonic_ns()).fresh {
            self.checks.saturating_sub(up + down)
        } else {
            self.checks
        };
        Ok(Verdicts { unknown, down })
    }

    pub(super) fn scrape(&self) -> Result<Scrape> {
        Scrape::fetch(SocketAddrV4::new(member_ip(self.member), METRICS_PORT))
    }

    pub(super) fn pid(&self) -> u32 {
        self.process.id()
    }

    /// Sends SIGKILL without waiting for the process to exit.
    pub(super) fn kill(&mut self) -> Result<()> {
        Ok(self.process.kill()?)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }
}

fn write_origins(directory: &Path, origins: &Origins, checks: u32) -> Result<()> {
    if checks > CHECKS_MAX {
        return Err(format!(
            "the load of {checks} checks exceeds the agent's limit of {CHECKS_MAX} origins; \
             lower --capacity or --loads"
        )
        .into());
    }
    // All checks open their connections at once, and the origins' core needs seconds for that.
    let is_slow = origins.kind == Kind::HttpsReuse;
    let timeout = if is_slow { "10s" } else { "500ms" };
    let (keys, interval_ms) = (origins.kind.keys(), origins.interval_ms);
    let mut text =
        format!("[check.c]\n{keys}\ninterval = '{interval_ms}ms'\ntimeout = '{timeout}'\n");
    if origins.kind.uses_tls() {
        writeln!(text, "host = '{SERVER_NAME}'")?;
    }
    for origin in 0..checks {
        let address = origins.address(origin);
        writeln!(
            text,
            "[[origin]]\nname = \"o{origin}\"\naddress = \"{address}\"\nuse = \"c\""
        )?;
    }
    Ok(fs::write(directory.join("origins.toml"), text)?)
}
