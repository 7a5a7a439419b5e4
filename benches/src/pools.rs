//! Measures an agent to which the workers of a proxy declare many pools: its memory, and the CPU time and the
//! delay of a change. The measurements are repeated after a reload of the proxy and a restart of the agent.

mod workers;

use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::Parser;
use serde_json::{Value, json};
use watchfire_table::{Reader, TableVerdict, monotonic_ns};
use watchfire_testkit::AgentProcess;

use self::workers::{Site, Workers};
use crate::probe::farm::FarmProcess;
use crate::probe::room;
use crate::{Result, progress};

const FIRST_ORIGIN: Ipv4Addr = Ipv4Addr::new(127, 16, 0, 1);
const TIMEOUT: Duration = Duration::from_secs(400);

/// The time between two changes. It exceeds the workers' tick, so that the agent handles each change by itself.
const CHANGE_GAP: Duration = Duration::from_millis(2_370);

/// The time in which an agent finishes the work for a change, including the review of the rate limits.
const SETTLING_TIME: Duration = Duration::from_secs(11);

/// The CPU time within [`SETTLING_TIME`] below which the agent is idle, in milliseconds.
const IDLE_CPU_MS: f64 = 150.0;

/// The number of spare addresses, to which the changed pools move.
const SPARE_ORIGINS: u32 = 1_000;

const AGENT: &str = "node = { name = 'bench-INDEX', state_dir = '.' }\n\
    gossip = { bind = '127.77.0.INDEX:946', join = ['127.77.0.1:946'] }\n\
    origins.files = []\nprobe.allow = ['127.16.0.0/12']\ntable.path = 'table'\nadmin.socket = 'socket'\n\
    tenants.default.checks_max = 20\n";

/// Measure an agent's memory with declared pools, and the cost and the delay of a change
#[derive(Debug, Parser)]
#[command(name = "watchfire-benches pools")]
struct Options {
    /// The agent binary [default: `watchfire` beside this program]
    #[arg(long, value_name = "PATH")]
    watchfire: Option<PathBuf>,
    /// The number of pools, each with two servers, its own host name and its own tenant
    #[arg(long, default_value_t = 50_000, value_parser = clap::value_parser!(u32).range(1_000..=200_000))]
    pools: u32,
    /// The number of servers in the POP. The last one is measured, and the others have one worker
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u8).range(1..=16))]
    servers: u8,
    /// The number of worker processes
    #[arg(long, default_value_t = 192, value_parser = clap::value_parser!(u16).range(1..=1_024))]
    workers: u16,
    /// The number of changes in each measurement
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=30))]
    changes: u32,
    /// Make a tenth of the tenants send invalid, oversized or changed pools once a second
    #[arg(long)]
    abuse: bool,
    /// Print the result as one JSON object
    #[arg(long)]
    json: bool,
}

struct Bench<'a> {
    options: &'a Options,
    site: &'a Site,
    agent: AgentProcess,
    workers: Workers,
    peers: Vec<(AgentProcess, Workers)>,
    changed: u32,
}

pub(crate) fn run(args: impl Iterator<Item = String>) -> Result<()> {
    let options = Options::parse_from(std::iter::once(String::new()).chain(args));
    let beside = std::env::current_exe()?.with_file_name("watchfire");
    let binary = options.watchfire.clone().unwrap_or(beside);
    watchfire_origin::raise_open_files()?;
    if !room::enter()? {
        return Err("failed to create a network namespace; run the benchmark as root".into());
    }
    let farm = FarmProcess::start_at(FIRST_ORIGIN, 2 * options.pools + SPARE_ORIGINS, 0)?;
    let directory = tempfile::tempdir_in("/dev/shm")?;
    let prepare = |index: u8| -> Result<(PathBuf, Site)> {
        let home = directory.path().join(index.to_string());
        fs::create_dir(&home)?;
        fs::write(
            home.join("agent.toml"),
            AGENT.replace("INDEX", &index.to_string()),
        )?;
        let site = Site {
            table: home.join("table"),
            first: farm.address(0),
            pools: options.pools,
            has_abuse: options.abuse,
        };
        Ok((home, site))
    };
    let mut servers = Vec::new();
    for index in 1..=options.servers {
        let (home, site) = prepare(index)?;
        servers.push((start_agent(&binary, &home)?, home, site));
    }
    sleep(SETTLING_TIME);
    let (agent, home, site) = servers.pop().ok_or("the POP has no server")?;
    // The servers share this machine's cores, which cannot fill all of their tables at once.
    let mut peers = Vec::new();
    for (index, (agent, _, site)) in (1..).zip(servers) {
        progress::log(format_args!("server {index} declares its pools"));
        peers.push((agent, Workers::start(&site, 1)?));
    }
    progress::log(format_args!("the measured server declares its pools"));
    let mut bench = Bench {
        agent,
        peers,
        workers: Workers::start(&site, options.workers)?,
        options: &options,
        site: &site,
        changed: 0,
    };
    let mut results = vec![bench.measure("start")?];
    let successors = Workers::start(&site, options.workers)?;
    sleep(SETTLING_TIME);
    bench.workers = successors;
    results.push(bench.measure("reload")?);
    bench.agent.kill()?;
    bench.agent.wait()?;
    bench.agent = start_agent(&binary, &home)?;
    results.push(bench.measure("restart")?);
    if options.json {
        println!("{}", json!({ "phases": results }));
    } else {
        results.iter().for_each(|result| println!("{result:#}"));
    }
    Ok(())
}

fn start_agent(binary: &Path, home: &Path) -> Result<AgentProcess> {
    // The parent-death signal stops the agent even if the benchmark is killed.
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL"]).arg(binary);
    Ok(AgentProcess::spawn(
        &mut command,
        &home.join("agent.toml"),
        home.join("log"),
    )?)
}

impl Bench<'_> {
    fn measure(&mut self, phase: &str) -> Result<Value> {
        progress::log(format_args!("{phase}: waiting for the verdicts"));
        let calm = (0..self.site.pools).filter(|pool| !self.site.is_abused(*pool));
        let names = Vec::from_iter(calm.map(|pool| self.site.name_entry(pool, 2 * pool)));
        // A restarted agent has no checks until the workers have reconnected.
        sleep(SETTLING_TIME);
        self.wait_until_up(&names)?;
        sleep(SETTLING_TIME);
        self.workers.wait_until_calm()?;
        // The agent may still be receiving the POP's verdicts, or taking its checks back.
        wait_until("an idle agent", || {
            if self.site.has_abuse {
                return true;
            }
            let before = self.read_cpu_time().unwrap_or_default();
            sleep(SETTLING_TIME);
            self.read_cpu_time().unwrap_or_default() - before < IDLE_CPU_MS
        })?;
        progress::log(format_args!("{phase}: measuring"));
        let before = self.read_cpu_time()?;
        sleep(self.options.changes * CHANGE_GAP + SETTLING_TIME);
        let (idle_end, mut delays_ms) = (self.read_cpu_time()?, Vec::new());
        for _ in 0..self.options.changes {
            self.changed += 1;
            let (pool, origin) = (10 * self.changed + 1, 2 * self.site.pools + self.changed);
            let began = Instant::now();
            let peers = self.peers.iter().map(|(_, workers)| workers);
            for workers in peers.chain([&self.workers]) {
                workers.move_server(pool, origin)?;
            }
            self.wait_until_up(&[self.site.name_entry(pool, origin)])?;
            delays_ms.push(began.elapsed().as_millis());
            sleep(CHANGE_GAP.saturating_sub(began.elapsed()));
        }
        sleep(SETTLING_TIME);
        let added_ms = (self.read_cpu_time()? - idle_end) - (idle_end - before);
        let status = fs::read_to_string(format!("/proc/{}/status", self.agent.id()))?;
        let read_mb = |key| {
            let kib = status
                .lines()
                .find_map(|line| line.strip_prefix(key)?.split_whitespace().next());
            kib.and_then(|kib| Some(kib.parse::<u64>().ok()? * 1_024 / 1_000_000))
        };
        let result = json!({
            "phase": phase,
            "resident_mb": read_mb("VmRSS:"),
            "peak_resident_mb": read_mb("VmHWM:"),
            "cpu_ms_per_change": (added_ms / f64::from(self.options.changes) * 10.0).round() / 10.0,
            "ms_until_first_verdict": delays_ms,
        });
        progress::log(format_args!("{result}"));
        Ok(result)
    }

    fn wait_until_up(&mut self, mut names: &[String]) -> Result<()> {
        let (began, table) = (Instant::now(), Reader::open_unpopulated(&self.site.table)?);
        while let [name, rest @ ..] = names {
            let entry = table.get(name.as_bytes(), monotonic_ns()).entry();
            if entry.is_some_and(|entry| entry.verdict == TableVerdict::Up) {
                names = rest;
            } else if began.elapsed() > TIMEOUT {
                return Err(self
                    .agent
                    .failure(&format!("does not find {name} Up"))
                    .into());
            } else {
                sleep(Duration::from_millis(5));
            }
        }
        Ok(())
    }

    /// Returns the CPU time of the agent's threads, other than the probe threads, in milliseconds.
    fn read_cpu_time(&self) -> Result<f64> {
        let mut total_ms = 0.0;
        for thread in fs::read_dir(format!("/proc/{}/task", self.agent.id()))? {
            let thread = thread?.path();
            if !fs::read_to_string(thread.join("comm")).is_ok_and(|it| it.starts_with("probe")) {
                total_ms += read_cpu_ms(&thread);
            }
        }
        Ok(total_ms)
    }
}

/// Returns the CPU time of the thread whose `directory` is in `/proc`, or 0 if it has ended.
fn read_cpu_ms(directory: &Path) -> f64 {
    let text = fs::read_to_string(directory.join("schedstat")).unwrap_or_default();
    let ns = text.split(' ').next().and_then(|it| it.parse::<f64>().ok());
    ns.unwrap_or(0.0) / 1e6
}

fn wait_until(goal: &str, mut is_reached: impl FnMut() -> bool) -> Result<()> {
    let began = Instant::now();
    while !is_reached() {
        if began.elapsed() > TIMEOUT {
            return Err(format!("timed out while waiting for {goal}").into());
        }
    }
    Ok(())
}
