//! The cost of TLS in a real agent. The origin is nginx, with many distinct P-256 certificates
//! that an intermediate CA has issued. All CPU times are those of the whole agent process.

use std::collections::HashMap;
use std::fmt::Write as _;
use std::fs::{self, File};
use std::io::{BufRead as _, BufReader};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::Parser;
use nix::time::clock_getcpuclockid;
use nix::unistd::Pid;
use serde_json::{Value, json};
use tempfile::TempDir;
use watchfire_testkit::AgentProcess;

use crate::nginx_origin::NginxOrigin;
use crate::probe::pairs::median;
use crate::probe::room;
use crate::{Result, progress};

const PORT: u16 = 8443;
/// The address of the first origin.
const FIRST_ORIGIN: Ipv4Addr = Ipv4Addr::new(127, 16, 0, 1);
/// The time that an agent may take to start, in addition to the time for its probes.
const START_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Measure the CPU time of a full TLS handshake, and count how many checks resume their sessions
#[derive(Debug, Parser)]
#[command(name = "watchfire-benches tls")]
struct Options {
    /// The agent binary; repeat the option to compare builds [default: `watchfire` in the
    /// directory of this program]
    #[arg(long = "watchfire", value_name = "FILE")]
    agents: Vec<PathBuf>,
    /// Number of distinct certificates
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..=5_000))]
    certificates: u32,
    /// Probes per second; a lower rate makes each probe more expensive, especially a TCP probe
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..=5_000))]
    rate: u32,
    /// Number of paired runs that compare full handshakes with TCP probes; 0 skips them
    #[arg(long, default_value_t = 5)]
    rounds: u32,
    /// Duration of one run, in seconds
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
    /// Number of checks whose session resumption is counted; 0 skips that measurement
    #[arg(long, default_value_t = 30_000, value_parser = clap::value_parser!(u32).range(..=60_000))]
    checks: u32,
    /// The TLS version that nginx accepts
    #[arg(long, default_value = "1.3", value_parser = ["1.2", "1.3"])]
    tls_version: String,
    /// Print the result as one JSON object on the last line
    #[arg(long)]
    json: bool,
}

/// Runs the `tls` subcommand.
pub(crate) fn run(args: impl Iterator<Item = String>) -> Result<()> {
    let name = "watchfire-benches tls".to_owned();
    let mut options = Options::parse_from(std::iter::once(name).chain(args));
    if options.agents.is_empty() {
        let sibling = std::env::current_exe()?.with_file_name("watchfire");
        options.agents.push(sibling);
    }
    if let Some(missing) = options.agents.iter().find(|agent| !agent.is_file()) {
        let missing = missing.display();
        return Err(
            format!("failed to find the agent {missing}; build it, or set --watchfire").into(),
        );
    }
    if room::cores() < 2 {
        return Err("failed to find two CPU cores; the agent and nginx need one each".into());
    }
    // In its own namespace, the benchmark counts only the agent's connections.
    if !room::enter()? {
        return Err("failed to create a network namespace; run the benchmark as root".into());
    }
    // A child process inherits the CPU affinity of this thread.
    room::pin(1)?;
    progress::log(format_args!(
        "starting nginx with {} certificates",
        options.certificates
    ));
    let mut origins = Origins::start(&options)?;
    room::pin(0)?;
    let handshakes = compare_handshakes(&options, &mut origins)?;
    let mut agents = Vec::new();
    for (agent, handshake) in options.agents.iter().zip(handshakes) {
        let resumption = (options.checks > 0)
            .then(|| measure_resumption(agent, options.checks, &mut origins))
            .transpose()?;
        agents.push(json!({
            "agent": agent.to_string_lossy(),
            "full_handshake": handshake,
            "resumption": resumption,
        }));
    }
    if options.json {
        let (certificates, version) = (options.certificates, options.tls_version);
        let all = json!({"certificates": certificates, "tls_version": version, "agents": agents});
        println!("{all}");
    } else {
        agents.iter().for_each(print_table);
    }
    Ok(())
}

fn print_table(result: &Value) {
    println!("{}", result["agent"].as_str().unwrap_or_default());
    for (path, label) in [
        ("/full_handshake/tcp_us", "CPU per TCP probe (µs)"),
        ("/full_handshake/https_us", "CPU per full handshake (µs)"),
        ("/full_handshake/ratio", "Full handshake in TCP probes"),
        ("/resumption/checks", "HTTPS checks"),
        ("/resumption/resumed", "Checks that resumed"),
        ("/resumption/first_us", "CPU per first probe (µs)"),
        ("/resumption/second_us", "CPU per second probe (µs)"),
        ("/resumption/resident_mb", "Resident memory (MB)"),
    ] {
        if let Some(figure) = result.pointer(path) {
            println!("  {label:<30}{:>10}", figure.to_string());
        }
    }
}

/// Measures TCP probes and full handshakes in turn. Returns the medians for each agent.
fn compare_handshakes(options: &Options, origins: &mut Origins) -> Result<Vec<Option<Value>>> {
    let window = Duration::from_secs(options.seconds);
    let mut pairs = vec![Vec::new(); options.agents.len()];
    for round in 1..=options.rounds {
        for (agent, pairs) in options.agents.iter().zip(&mut pairs) {
            let tcp_us = measure_cpu_us(agent, Kind::Tcp, window, origins)?;
            let https_us = measure_cpu_us(agent, Kind::FullHandshake, window, origins)?;
            progress::log(format_args!(
                "round {round} of {}: tcp {tcp_us:.1} µs, full handshake {https_us:.1} µs ({})",
                options.rounds,
                agent.display()
            ));
            pairs.push((tcp_us, https_us));
        }
    }
    let summarize = |pairs: &Vec<(f64, f64)>| {
        let median_of =
            |figure: fn(&(f64, f64)) -> f64| median(pairs.iter().map(figure).collect()).map(round);
        Some(json!({
            "tcp_us": median_of(|pair| pair.0)?,
            "https_us": median_of(|pair| pair.1)?,
            "ratio": median_of(|pair| pair.1 / pair.0)?,
        }))
    };
    Ok(pairs.iter().map(summarize).collect())
}

/// Returns the CPU time per probe in microseconds, with one check per certificate.
/// The measurement starts after the second probe of every check.
fn measure_cpu_us(
    binary: &Path,
    kind: Kind,
    window: Duration,
    origins: &mut Origins,
) -> Result<f64> {
    let checks = origins.certificates;
    let mut agent = Agent::start(binary, kind, checks, origins)?;
    let warm = count_connections()? + 2 * u64::from(checks);
    while count_connections()? < warm {
        agent.wait()?;
    }
    origins.take_requests()?;
    let (cpu_before, connections_before) = (agent.cpu_us()?, count_connections()?);
    sleep(window);
    let cpu_us = agent.cpu_us()? - cpu_before;
    let probes = (count_connections()? - connections_before) as f64;
    let requests = origins.take_requests()?;
    // A probe that fails early is cheap, so nginx must confirm the handshakes.
    let completed = match kind {
        Kind::Tcp => probes,
        _ => requests.iter().filter(|it| !it.resumed).count() as f64,
    };
    let due = f64::from(origins.rate) * window.as_secs_f64();
    if completed < 0.8 * due.max(probes) {
        let log = agent.warnings();
        return Err(format!(
            "failed to measure: only {completed} of {due} probes completed; use an idle machine \
             or a lower --rate. The agent's warnings:\n{log}"
        )
        .into());
    }
    Ok(cpu_us / probes)
}

/// Runs `checks` HTTPS checks on one probe thread until nginx has seen each of them twice, and
/// counts those whose second request used a resumed session.
fn measure_resumption(binary: &Path, checks: u32, origins: &mut Origins) -> Result<Value> {
    let mut agent = Agent::start(binary, Kind::Resuming, checks, origins)?;
    let mut seen = HashMap::<String, u32>::new();
    let (mut requests, mut second, mut resumed) = (0, 0, 0);
    // The CPU time and the number of requests, before the first request and after the first pass.
    let mut start = (agent.cpu_us()?, 0);
    let mut first_pass = None;
    let mut report_at = Instant::now();
    while second < checks {
        agent.wait()?;
        for request in origins.take_requests()? {
            let count = seen.entry(request.name).or_default();
            *count += 1;
            requests += 1;
            second += u32::from(*count == 2);
            resumed += u32::from(*count == 2 && request.resumed);
        }
        if start.1 == 0 {
            start = (agent.cpu_us()?, requests);
        }
        if first_pass.is_none() && seen.len() == checks as usize {
            first_pass = Some((agent.cpu_us()?, requests));
        }
        if Instant::now() >= report_at {
            report_at += Duration::from_secs(5);
            let first = seen.len();
            progress::log(format_args!(
                "of {checks} checks: {first} probed, {second} twice, {resumed} resumed"
            ));
        }
    }
    let end = (agent.cpu_us()?, requests);
    let cpu_us = |from: (f64, u32), to: (f64, u32)| {
        (to.1 > from.1).then(|| round((to.0 - from.0) / f64::from(to.1 - from.1)))
    };
    Ok(json!({
        "checks": checks,
        "resumed": resumed,
        "first_us": first_pass.and_then(|middle| cpu_us(start, middle)),
        "second_us": first_pass.and_then(|middle| cpu_us(middle, end)),
        "resident_mb": round(agent.resident_kb()? * 1.024 / 1_000.0),
    }))
}

#[derive(Clone, Copy)]
enum Kind {
    Tcp,
    FullHandshake,
    Resuming,
}

/// A running `watchfire run`, which is stopped when this value is dropped.
struct Agent {
    process: AgentProcess,
    started: Instant,
    /// The maximum time for which [`Self::wait`] continues to wait for probes.
    timeout: Duration,
    _folder: TempDir,
}

impl Agent {
    fn start(binary: &Path, kind: Kind, checks: u32, origins: &mut Origins) -> Result<Self> {
        // The agent's table must be on a tmpfs.
        let folder = tempfile::tempdir_in("/dev/shm")?;
        fs::copy(
            origins.nginx.root_certificate(),
            folder.path().join("root.pem"),
        )?;
        let config = "[node]\nname = 'bench'\nstate_dir = 'state'\n\
             [gossip]\nbind = '127.0.0.1:7946'\ninsecure = true\n\
             [probe]\nthreads = 1\nallow = ['127.16.0.0/12']\ntls_roots = 'root.pem'\n\
             [table]\npath = 'table'\n[admin]\nsocket = 'admin.sock'\n\
             [origins]\nfiles = ['origins.toml']\n";
        let config_path = folder.path().join("agent.toml");
        fs::write(&config_path, config)?;
        fs::write(
            folder.path().join("origins.toml"),
            origins.checks(kind, checks)?,
        )?;
        // Discard the requests of the previous agent, after nginx has flushed its log.
        sleep(POLL_INTERVAL);
        origins.take_requests()?;
        let log = folder.path().join("agent.log");
        Ok(Self {
            process: AgentProcess::spawn(&mut Command::new(binary), &config_path, log)?,
            started: Instant::now(),
            timeout: START_TIMEOUT + 4 * origins.interval(checks),
            _folder: folder,
        })
    }

    /// Sleeps for one poll interval. Fails if the agent has exited or the timeout has passed.
    fn wait(&mut self) -> Result<()> {
        sleep(POLL_INTERVAL);
        self.process.ensure_running()?;
        if self.started.elapsed() > self.timeout {
            let (log, timeout) = (self.warnings(), self.timeout);
            let cause = format!("the agent did not probe all checks within {timeout:?}");
            return Err(format!("failed to measure: {cause}. Its warnings:\n{log}").into());
        }
        Ok(())
    }

    fn warnings(&self) -> String {
        let log = self.process.log();
        let lines = log.split_inclusive('\n');
        lines.filter(|line| !line.contains(" INFO ")).collect()
    }

    fn cpu_us(&self) -> Result<f64> {
        let clock = clock_getcpuclockid(Pid::from_raw(self.process.id().cast_signed()))?;
        Ok(Duration::from(clock.now()?).as_secs_f64() * 1e6)
    }

    fn resident_kb(&self) -> Result<f64> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.process.id()))?;
        let resident = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
        let resident = resident.ok_or("the agent's /proc status lacks VmRSS")?;
        Ok(resident.trim_end_matches("kB").trim().parse()?)
    }
}

/// A request in the access log of nginx.
struct Request {
    /// The server name, which identifies the check.
    name: String,
    resumed: bool,
}

/// nginx with one virtual server for each certificate.
struct Origins {
    nginx: NginxOrigin,
    certificates: u32,
    /// The probe rate that the generated checks produce, in probes per second.
    rate: u32,
    log: BufReader<File>,
    /// The part of a log line that nginx has written so far.
    line: String,
}

impl Origins {
    fn start(options: &Options) -> Result<Self> {
        let mut http = format!(
            "log_format tls '$ssl_session_reused $ssl_server_name';\n\
             access_log access.log tls buffer=64k flush=50ms;\n\
             server_names_hash_max_size 32768; server_names_hash_bucket_size 128;\n\
             ssl_protocols TLSv{}; ssl_session_timeout 1h;\n",
            options.tls_version
        );
        for site in 0..options.certificates {
            let backlog = if site == 0 { "backlog=4096" } else { "" };
            writeln!(
                http,
                "server {{ listen {PORT} ssl {backlog}; server_name *.site{site}.test; \
                 ssl_certificate {site}.pem; ssl_certificate_key {site}.key; return 200 ok; }}"
            )?;
        }
        let main = "worker_rlimit_nofile 8400;";
        let mut nginx = NginxOrigin::start(options.certificates, main, 8_192, &http)?;
        nginx.process.await_port(PORT)?;
        Ok(Self {
            certificates: options.certificates,
            rate: options.rate,
            log: BufReader::new(File::open(nginx.folder.path().join("access.log"))?),
            line: String::new(),
            nginx,
        })
    }

    /// Returns the interval at which `checks` checks produce the requested probe rate.
    fn interval(&self, checks: u32) -> Duration {
        Duration::from_secs(checks.into()) / self.rate
    }

    /// Returns an origins file in which every check has its own address and server name.
    fn checks(&self, kind: Kind, count: u32) -> Result<String> {
        let keys = match kind {
            Kind::Tcp => "kind = 'tcp'",
            Kind::FullHandshake => "kind = 'https'\ntls_resumption = false",
            Kind::Resuming => "kind = 'https'",
        };
        let interval_ms = self.interval(count).as_millis();
        // A failed probe discards its session, so a backlog at nginx must not cause timeouts.
        let mut text =
            format!("[defaults]\n{keys}\ninterval = '{interval_ms}ms'\ntimeout = '10s'\n");
        for check in 0..count {
            let ip = Ipv4Addr::from_bits(FIRST_ORIGIN.to_bits() + check);
            writeln!(
                text,
                "[[origin]]\nname = 'o{check}'\naddress = '{ip}:{PORT}'"
            )?;
            if !matches!(kind, Kind::Tcp) {
                let site = check % self.certificates;
                writeln!(text, "host = 'o{check}.site{site}.test'")?;
            }
        }
        Ok(text)
    }

    /// Returns the requests that nginx has logged since the previous call.
    fn take_requests(&mut self) -> Result<Vec<Request>> {
        let mut requests = Vec::new();
        while self.log.read_line(&mut self.line)? > 0 && self.line.ends_with('\n') {
            let fields = self.line.trim_end().split_once(' ');
            let (reused, name) = fields.ok_or("nginx logged a malformed line")?;
            requests.push(Request {
                name: name.to_owned(),
                resumed: reused == "r",
            });
            self.line.clear();
        }
        Ok(requests)
    }
}

/// Returns the number of outgoing TCP connections in the network namespace so far.
fn count_connections() -> Result<u64> {
    Ok(watchfire_origin::KernelCounts::read()?.connection_attempts)
}

fn round(figure: f64) -> f64 {
    (figure * 10.0).round() / 10.0
}
