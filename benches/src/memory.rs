//! Measures the memory per origin in a POP of real agents, before and after a series of reloads.
//!
//! The benchmark reads the agents' anonymous resident memory from `/proc`, so the result includes
//! allocator overhead and fragmentation. The table is shared memory and is not included.

use std::fmt::Write as _;
use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::Parser;
use serde_json::json;
use tempfile::TempDir;
use watchfire_table::{Cursor, Reader, TableVerdict};
use watchfire_testkit::AgentProcess;

use crate::probe::farm::FarmProcess;
use crate::probe::room;
use crate::{Result, progress};

const FIRST_ORIGIN: Ipv4Addr = Ipv4Addr::new(127, 16, 0, 1);
/// The agents' gossip port. It is below the ephemeral range, so no probe uses it.
const GOSSIP_PORT: u16 = 946;
/// The time that the agents get to mark all origins Up.
const UP_TIMEOUT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The pause after each reload, which lets an agent release that reload's memory before the next
/// one.
const RELOAD_PAUSE: Duration = Duration::from_secs(2);

/// Measure the memory per origin in a POP of real agents, before and after reloads
#[derive(Debug, Parser)]
#[command(name = "watchfire-benches memory")]
struct Options {
    /// The agent binary [default: `watchfire` beside this program]
    #[arg(long, value_name = "PATH")]
    watchfire: Option<PathBuf>,
    /// The number of HTTP origins, each with its own name, address and Host header
    #[arg(long, default_value_t = 50_000, value_parser = clap::value_parser!(u32).range(1_000..=500_000))]
    origins: u32,
    /// The number of agents in the POP
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u8).range(1..=32))]
    agents: u8,
    /// The number of reloads, each of which changes one line
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    reloads: u32,
    /// The check interval, in seconds
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=60))]
    interval: u32,
    /// The time between the last change and a measurement, in seconds
    #[arg(long, default_value_t = 25)]
    settle: u64,
    /// Print the result as one JSON object
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(args: impl Iterator<Item = String>) -> Result<()> {
    let options = Options::parse_from(std::iter::once(String::new()).chain(args));
    let binary = match &options.watchfire {
        Some(path) => path.clone(),
        None => std::env::current_exe()?.with_file_name("watchfire"),
    };
    if !binary.is_file() {
        return Err(format!(
            "the agent {} does not exist; build it with `cargo build --release -p watchfire`, or \
             correct --watchfire",
            binary.display()
        )
        .into());
    }
    watchfire_origin::raise_open_files()?;
    if !room::enter()? {
        return Err("failed to create a network namespace; run the benchmark as root".into());
    }
    let farm = FarmProcess::start_at(FIRST_ORIGIN, options.origins, 0)?;

    progress::log(format_args!(
        "starting {} agents without origins",
        options.agents
    ));
    let empty = Pop::start(&binary, options.agents, "")?.measure(0, options.settle.min(5))?;

    progress::log(format_args!(
        "starting them with {} origins",
        options.origins
    ));
    let mut pop = Pop::start(&binary, options.agents, &origins_file(&options, &farm, 0))?;
    let loaded = pop.measure(options.origins, options.settle)?;
    let mut reload_times = Vec::new();
    for reload in 1..=options.reloads {
        progress::log(format_args!("reload {reload} of {}", options.reloads));
        reload_times.extend(pop.reload(&origins_file(&options, &farm, reload))?);
        sleep(RELOAD_PAUSE);
    }
    let reloaded = pop.measure(options.origins, options.settle)?;
    reload_times.sort_unstable();
    let reload_time = reload_times[reload_times.len() / 2];
    report(&options, [&empty, &loaded, &reloaded], reload_time);
    Ok(())
}

/// Returns the origins file in which the first `changed` origins have a new `Host` header.
fn origins_file(options: &Options, farm: &FarmProcess, changed: u32) -> String {
    let mut text = format!(
        "[defaults]\nkind = \"http\"\ninterval = \"{}s\"\ntimeout = \"2s\"\npath = \"/health\"\n",
        options.interval
    );
    for origin in 0..options.origins {
        let label = if origin < changed { "new" } else { "www" };
        writeln!(
            text,
            "\n[[origin]]\nname = \"origin-{origin:06}.example.com\"\naddress = \"{}\"\n\
             host = \"{label}.customer-{origin:06}.example.com\"",
            farm.address(origin)
        )
        .expect("writing to a string cannot fail");
    }
    text
}

/// Prints the memory per origin and the reload time. `empty`, `loaded` and `reloaded` hold each
/// agent's resident bytes without origins, with origins, and after the reloads.
fn report(options: &Options, [empty, loaded, reloaded]: [&[u64]; 3], reload_time: Duration) {
    let per_origin = |bytes: &[u64]| -> Vec<u64> {
        let above = bytes
            .iter()
            .zip(empty)
            .map(|(all, empty)| all.saturating_sub(*empty));
        above
            .map(|bytes| bytes / u64::from(options.origins))
            .collect()
    };
    let (before, after) = (per_origin(loaded), per_origin(reloaded));
    let growth = |agent: usize| 100.0 * (after[agent] as f64 / before[agent].max(1) as f64 - 1.0);
    if options.json {
        let agent = |agent: usize| {
            json!({
                "empty_bytes": empty[agent],
                "bytes_per_origin": before[agent],
                "bytes_per_origin_after_reloads": after[agent],
                "growth_percent": growth(agent),
            })
        };
        let result = json!({
            "origins": options.origins,
            "reloads": options.reloads,
            "reload_median_ms": reload_time.as_secs_f64() * 1e3,
            "agents": (0..empty.len()).map(agent).collect::<Vec<_>>(),
        });
        return println!("{result}");
    }
    println!(
        "Anonymous resident memory with {} HTTP origins, before and after {} reloads",
        options.origins, options.reloads
    );
    println!("agent  without origins  bytes per origin  after reloads   growth");
    for (agent, empty) in empty.iter().enumerate() {
        println!(
            "{:5}  {:11.1} MiB  {:16}  {:13}  {:+5.1} %",
            agent + 1,
            *empty as f64 / f64::from(1 << 20),
            before[agent],
            after[agent],
            growth(agent)
        );
    }
    println!("Median duration of `watchfire reload`: {reload_time:.0?}");
}

/// Running agents that share one origins file. Dropping the value kills them.
struct Pop<'a> {
    binary: &'a Path,
    agents: Vec<AgentProcess>,
    directory: TempDir,
}

impl<'a> Pop<'a> {
    fn start(binary: &'a Path, count: u8, origins: &str) -> Result<Self> {
        let mut pop = Self {
            binary,
            directory: (tempfile::Builder::new().prefix("watchfire-bench-"))
                .tempdir_in("/dev/shm")?,
            agents: Vec::new(),
        };
        fs::write(pop.directory.path().join("origins.toml"), origins)?;
        for agent in 0..usize::from(count) {
            let config = format!(
                "[node]\nname = \"bench-{agent}\"\nstate_dir = \".\"\n\
                 [gossip]\nbind = \"127.77.0.{}:{GOSSIP_PORT}\"\n\
                 join = [\"127.77.0.1:{GOSSIP_PORT}\", \"127.77.0.2:{GOSSIP_PORT}\"]\n\
                 [origins]\nfiles = [\"origins.toml\"]\nwatch = false\n\
                 [probe]\nallow = [\"127.16.0.0/12\"]\n\
                 [table]\npath = \"{agent}.table\"\n[admin]\nsocket = \"{agent}.sock\"\n",
                agent + 1
            );
            fs::write(pop.path(agent, "conf"), config)?;
            let (config, log) = (pop.path(agent, "conf"), pop.path(agent, "log"));
            // The parent-death signal stops the agent even if the benchmark is killed.
            let mut command = Command::new("setpriv");
            command.args(["--pdeathsig", "KILL"]).arg(binary);
            pop.agents
                .push(AgentProcess::spawn(&mut command, &config, log)?);
        }
        Ok(pop)
    }

    /// Replaces the origins file and reloads each agent in turn. Returns the time that each took.
    fn reload(&self, origins: &str) -> Result<Vec<Duration>> {
        fs::write(self.directory.path().join("origins.toml"), origins)?;
        let reload = |agent| {
            let started = Instant::now();
            let output = Command::new(self.binary)
                .args(["reload", "--socket"])
                .arg(self.path(agent, "sock"))
                .output()?;
            if !output.status.success() {
                let error = String::from_utf8_lossy(&output.stderr);
                return Err(format!("failed to reload agent {}: {error}", agent + 1).into());
            }
            Ok(started.elapsed())
        };
        (0..self.agents.len()).map(reload).collect()
    }

    /// Waits until every agent shows `origins` origins as Up, and then for `settle_seconds`.
    /// Returns the anonymous resident memory of each agent, in bytes.
    fn measure(&mut self, origins: u32, settle_seconds: u64) -> Result<Vec<u64>> {
        let started = Instant::now();
        loop {
            sleep(POLL_INTERVAL);
            self.ensure_running()?;
            let counts = (0..self.agents.len()).map(|agent| count_up(&self.path(agent, "table")));
            let up = counts.min().flatten();
            if up == Some(origins) {
                break;
            }
            let state = format!("{} of {origins} origins are Up", up.unwrap_or(0));
            if started.elapsed() > UP_TIMEOUT {
                return Err(format!("only {state} after {UP_TIMEOUT:?}; raise --interval").into());
            }
            progress::log(format_args!("  {state}"));
        }
        progress::log(format_args!("  measuring in {settle_seconds} s"));
        sleep(Duration::from_secs(settle_seconds));
        self.ensure_running()?;
        let pids = self.agents.iter().map(|agent| agent.id());
        pids.map(anonymous_bytes).collect()
    }

    fn ensure_running(&mut self) -> Result<()> {
        let mut agents = self.agents.iter_mut();
        Ok(agents.try_for_each(AgentProcess::ensure_running)?)
    }

    fn path(&self, agent: usize, extension: &str) -> PathBuf {
        self.directory.path().join(format!("{agent}.{extension}"))
    }
}

/// Counts the origins that are Up. Returns `None` while the table is being created or replaced.
fn count_up(table: &Path) -> Option<u32> {
    let reader = Reader::open(table).ok()?;
    let (mut cursor, mut name, mut up) = (Cursor::default(), [0; 255], 0);
    while let Some((_, entry)) = reader.next(&mut cursor, &mut name).ok()? {
        up += u32::from(entry.verdict == TableVerdict::Up);
    }
    Some(up)
}

fn anonymous_bytes(pid: u32) -> Result<u64> {
    let path = format!("/proc/{pid}/smaps_rollup");
    let text = fs::read_to_string(&path)?;
    let value = text
        .lines()
        .find_map(|line| line.strip_prefix("Anonymous:"));
    let kib = value.and_then(|value| value.trim().strip_suffix(" kB")?.parse::<u64>().ok());
    Ok(kib.ok_or_else(|| format!("{path} has no valid `Anonymous` line"))? * 1_024)
}
