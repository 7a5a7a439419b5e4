//! Runs real agents as child processes.

// Each test binary uses a different part of this module.
#![allow(dead_code, reason = "shared between test programs")]

pub(crate) mod browser;
pub(crate) mod dns;
pub(crate) mod nginx;
pub(crate) mod origin;
pub(crate) mod program;
pub(crate) mod schedule;
pub(crate) mod tls;
pub(crate) mod unmeasured;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use watchfire_origin::{Farm, FarmOptions};
use watchfire_table::{Entry, Reader, TableVerdict, monotonic_ns};
use watchfire_testkit::{AgentProcess, run_ok};

pub(crate) const WATCHFIRE: &str = env!("CARGO_BIN_EXE_watchfire");

/// The Debian path of the library that shifts a process's wall clock.
pub(crate) const FAKETIME_LIBRARY: &str = "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1";

const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs `watchfire` with `args`.
pub(crate) fn watchfire(args: &[&str]) -> Output {
    Command::new(WATCHFIRE).args(args).output().unwrap()
}

/// The files of one agent, and its process while it runs.
pub(crate) struct Agent {
    pub(crate) name: String,
    pub(crate) home: PathBuf,
    pub(crate) gossip: SocketAddr,
    /// Additional environment variables of the process.
    pub(crate) env: Vec<(String, String)>,
    /// A command that runs the agent, such as `setpriv` with its arguments.
    pub(crate) wrapper: Vec<String>,
    process: Option<AgentProcess>,
}

impl Agent {
    pub(crate) fn config(&self) -> PathBuf {
        self.home.join("agent.toml")
    }

    pub(crate) fn origins_file(&self) -> PathBuf {
        self.home.join("origins.toml")
    }

    /// Replaces `from` with `to` in `agent.toml`. Panics if `from` does not occur.
    pub(crate) fn edit(&self, from: &str, to: &str) {
        let text = fs::read_to_string(self.config()).unwrap();
        assert!(text.contains(from), "{from} is not in {text}");
        fs::write(self.config(), text.replace(from, to)).unwrap();
    }

    /// Asserts that every member's prober is healthy, and that every counter whose name satisfies
    /// `must_be_zero` is zero.
    pub(crate) fn assert_healthy(&self, must_be_zero: impl Fn(&str) -> bool) {
        let status = self.status();
        for member in status["members"].as_array().unwrap() {
            assert_eq!(member["prober_healthy"], true, "{member}");
        }
        for (name, count) in status["counters"].as_object().unwrap() {
            assert!(!must_be_zero(name) || *count == 0, "{name} is {count}");
        }
    }

    pub(crate) fn table(&self) -> PathBuf {
        self.home.join("table")
    }

    /// Atomically replaces the origins file with `text`.
    pub(crate) fn write_origins(&self, text: &str) {
        let temporary = self.home.join("origins.new");
        fs::write(&temporary, text).unwrap();
        fs::rename(&temporary, self.origins_file()).unwrap();
    }

    pub(crate) fn start(&mut self) {
        assert!(self.process.is_none(), "{} runs already", self.name);
        let program = WATCHFIRE.to_owned();
        let mut line = self.wrapper.iter().chain([&program]);
        let mut command = Command::new(line.next().unwrap());
        command.args(line).envs(self.env.iter().cloned());
        let process = AgentProcess::spawn(&mut command, &self.config(), self.home.join("log"));
        self.process = Some(process.unwrap());
    }

    /// Runs an agent that must fail to start, and returns its output without log lines.
    pub(crate) fn run_to_exit(&self) -> Output {
        let mut command = Command::new(WATCHFIRE);
        command.args(["run", "--config"]).arg(self.config());
        command.env("RUST_LOG", "off").output().unwrap()
    }

    pub(crate) fn pid(&self) -> u32 {
        self.process.as_ref().expect("the agent is running").id()
    }

    /// Returns the total time for which the agent's threads have waited for a CPU. It is zero if the
    /// kernel keeps no scheduler statistics.
    pub(crate) fn run_queue_time(&self) -> Duration {
        let of_thread = |thread: fs::DirEntry| {
            let stats = fs::read_to_string(thread.path().join("schedstat")).ok()?;
            Some(Duration::from_nanos(stats.split(' ').nth(1)?.parse().ok()?))
        };
        let threads = fs::read_dir(format!("/proc/{}/task", self.pid())).unwrap();
        threads.flatten().filter_map(of_thread).sum()
    }

    /// Sends SIGKILL and waits until the process has exited.
    pub(crate) fn kill(&mut self) {
        drop(self.process.take().expect("the agent is running"));
    }

    /// Waits until both files of the first agent's history contain `text`. Separate threads write them.
    pub(crate) fn wait_for_stored_history(&self, text: &str, timeout: Duration) {
        let has_text = |file: &str| {
            let bytes = fs::read(self.home.join("state").join(file));
            bytes.is_ok_and(|bytes| String::from_utf8_lossy(&bytes).contains(text))
        };
        self.wait("the stored history", timeout, || {
            has_text("node-0.history") && has_text("node-0.db-wal")
        });
    }

    pub(crate) fn signal(&self, which: nix::sys::signal::Signal) {
        signal(self.process.as_ref().expect("the agent is running"), which);
    }

    /// Sends SIGTERM and waits until the process has exited.
    pub(crate) fn stop(&mut self) -> std::process::ExitStatus {
        let mut child = self.process.take().expect("the agent is running");
        signal(&child, nix::sys::signal::Signal::SIGTERM);
        child.wait().unwrap()
    }

    pub(crate) fn is_running(&mut self) -> bool {
        self.process
            .as_mut()
            .is_some_and(|child| child.try_wait().unwrap().is_none())
    }

    /// Waits until the process exits by itself. Returns `None` after `timeout`.
    pub(crate) fn wait_for_exit(&mut self, timeout: Duration) -> Option<std::process::ExitStatus> {
        let deadline = Instant::now() + timeout;
        while Instant::now() < deadline {
            if let Some(status) = self.process.as_mut().unwrap().try_wait().unwrap() {
                self.process = None;
                return Some(status);
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        None
    }

    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.home.join("log")).unwrap_or_default()
    }

    /// Runs the subcommand `args` against this agent. If the agent is still starting, waits until
    /// its admin socket accepts connections.
    pub(crate) fn cli(&self, args: &[&str]) -> Output {
        let began = Instant::now();
        loop {
            let output = Command::new(WATCHFIRE)
                .args(args)
                .arg("--config")
                .arg(self.config())
                .output()
                .unwrap();
            let is_listening =
                !String::from_utf8_lossy(&output.stderr).contains("no agent answers");
            if is_listening || self.process.is_none() || began.elapsed() > Duration::from_secs(20) {
                return output;
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Polls until `condition` holds, and returns the elapsed time. Panics after `timeout`.
    pub(crate) fn wait(
        &self,
        what: &str,
        timeout: Duration,
        mut condition: impl FnMut() -> bool,
    ) -> Duration {
        let began = Instant::now();
        while !condition() {
            assert!(
                began.elapsed() < timeout,
                "{what}: not within {timeout:?}\n{}",
                self.log()
            );
            pause_between_polls(began);
        }
        began.elapsed()
    }

    /// Waits until `watchfire status` succeeds.
    pub(crate) fn wait_for_status(&self, timeout: Duration) {
        let responds = || self.cli(&["status"]).status.success();
        self.wait("a status", timeout, responds);
    }

    pub(crate) fn wait_for_log(&self, text: &str, timeout: Duration) {
        self.wait(text, timeout, || self.log().contains(text));
    }

    /// Adds a `[metrics]` section with the further keys `more`, and returns its address.
    pub(crate) fn serve_metrics(&self, more: &str) -> SocketAddr {
        let listen = free_addresses(1)[0];
        let section = format!("[metrics]\nlisten = \"{listen}\"\n{more}\n[origins]");
        self.edit("[origins]", &section);
        listen
    }

    /// Reloads the configuration. Panics if the reload fails.
    pub(crate) fn reload(&self) {
        let reads = || self.log().matches("configuration read").count();
        let before = reads();
        let output = self.cli(&["reload"]);
        // The command waits 8 s, and a debug build on a busy machine can need longer for a large
        // file. The reload then continues, and the log reports its end.
        if String::from_utf8_lossy(&output.stderr).contains("timed out while waiting") {
            self.wait("the reload", Duration::from_secs(60), || reads() > before);
        } else {
            assert!(output.status.success(), "{output:?}\n{}", self.log());
        }
    }

    /// Returns the output of `watchfire status --json`.
    pub(crate) fn status(&self) -> serde_json::Value {
        serde_json::from_str(&self.cli_ok(&["status", "--json"])).unwrap()
    }

    /// Returns the counter `name` from the status.
    pub(crate) fn counter(&self, name: &str) -> u64 {
        self.status()["counters"][name].as_u64().unwrap()
    }

    /// Runs a subcommand that must succeed, and returns its standard output.
    pub(crate) fn cli_ok(&self, args: &[&str]) -> String {
        let output = self.cli(args);
        assert!(
            output.status.success(),
            "{args:?}: {output:?}\n{}",
            self.log()
        );
        String::from_utf8(output.stdout).unwrap()
    }

    /// Returns the standard output of a subcommand, whatever its exit status.
    pub(crate) fn text(&self, args: &[&str]) -> String {
        String::from_utf8(self.cli(args).stdout).unwrap()
    }

    /// Returns the output of a subcommand with `--json`, whatever its exit status.
    pub(crate) fn json(&self, args: &[&str]) -> serde_json::Value {
        program::json(&self.cli(&[args, &["--json"]].concat()))
    }

    pub(crate) fn why(&self, origin: &str) -> serde_json::Value {
        self.json(&["why", origin])
    }

    /// Returns the table's entry for `origin`, or `None` if the entry or the table is missing.
    pub(crate) fn entry(&self, origin: &str) -> Option<Entry> {
        let reader = Reader::open(&self.table()).ok()?;
        reader.get(origin.as_bytes(), monotonic_ns()).entry()
    }

    /// Returns the verdict of each table entry. The result is empty if the table is missing.
    pub(crate) fn verdicts(&self) -> BTreeMap<String, TableVerdict> {
        let entries = Reader::open(&self.table()).map(|reader| reader.entries());
        let entries = entries.unwrap_or_default().into_iter();
        entries
            .map(|(name, it)| (String::from_utf8(name).unwrap(), it.verdict))
            .collect()
    }

    /// Requests `target` from the admin API, which is much cheaper than running a subcommand.
    /// Returns `None` if the agent does not respond with status 200.
    fn get(&self, target: &str) -> Option<serde_json::Value> {
        let mut socket = UnixStream::connect(self.home.join("admin.sock")).ok()?;
        let request = format!("GET {target} HTTP/1.0\r\nHost: localhost\r\n\r\n");
        socket.write_all(request.as_bytes()).ok()?;
        let mut response = String::new();
        socket.read_to_string(&mut response).ok()?;
        let (head, body) = response.split_once("\r\n\r\n")?;
        (head.split(' ').nth(1) == Some("200")).then(|| serde_json::from_str(body).unwrap())
    }

    /// Returns the number of members that this agent considers alive, or `None` if it
    /// suspects a member or does not respond.
    fn count_live_members(&self) -> Option<usize> {
        let status = self.get("/v1/status")?;
        let members = status["members"].as_array()?;
        let count = |state: &str| members.iter().filter(|it| it["state"] == state).count();
        (count("suspect") == 0).then(|| count("alive"))
    }

    /// Returns the number of table entries with `verdict`, or 0 if the table is missing or stale.
    pub(crate) fn count(&self, verdict: TableVerdict) -> usize {
        let Ok(reader) = Reader::open(&self.table()) else {
            return 0;
        };
        if !reader.freshness(monotonic_ns()).fresh {
            return 0;
        }
        let entries = reader.entries();
        entries
            .iter()
            .filter(|(_, entry)| entry.verdict == verdict)
            .count()
    }
}

/// A POP whose agents share one directory on a tmpfs.
pub(crate) struct Pop {
    pub(crate) agents: Vec<Agent>,
    dir: tempfile::TempDir,
}

impl Pop {
    /// Writes the configurations of `nodes` agents without origins. Does not start the agents.
    pub(crate) fn new(nodes: usize) -> Self {
        let dir = tempfile::Builder::new()
            .prefix("watchfire-test-")
            .tempdir_in("/dev/shm")
            .unwrap();
        let key = dir.path().join("pop.key");
        run_ok(Command::new(WATCHFIRE).args(["key", "new"]).arg(key));
        let addresses = free_addresses(nodes);
        let agents = addresses
            .iter()
            .enumerate()
            .map(|(index, gossip)| {
                let agent = Agent {
                    name: format!("node-{index}"),
                    home: dir.path().join(format!("node-{index}")),
                    gossip: *gossip,
                    env: Vec::new(),
                    wrapper: Vec::new(),
                    process: None,
                };
                fs::create_dir_all(&agent.home).unwrap();
                fs::write(agent.config(), agent_toml(&agent.name, *gossip, &addresses)).unwrap();
                agent.write_origins("");
                agent
            })
            .collect();
        Self { agents, dir }
    }

    pub(crate) fn path(&self) -> &Path {
        self.dir.path()
    }

    /// Starts all agents.
    pub(crate) fn start(&mut self) {
        self.agents.iter_mut().for_each(Agent::start);
    }

    /// Gives all agents the origins file `text`, and starts them.
    pub(crate) fn start_with(&mut self, text: &str) {
        for agent in &mut self.agents {
            agent.write_origins(text);
            agent.start();
        }
    }

    /// Gives all agents the origins file `text`, and reloads them in turn.
    pub(crate) fn reload_with(&self, text: &str) {
        for agent in &self.agents {
            agent.write_origins(text);
            agent.reload();
        }
    }

    fn running_agents(&self) -> impl Iterator<Item = &Agent> {
        self.agents.iter().filter(|agent| agent.process.is_some())
    }

    /// Returns the sum of the counter `name` over the running agents.
    pub(crate) fn sum_counter(&self, name: &str) -> u64 {
        self.running_agents().map(|it| it.counter(name)).sum()
    }

    /// Waits until the running agents agree on the membership, and no takeover or handover is
    /// pending for the checks of `origins`.
    pub(crate) fn wait_until_converged(&self, origins: impl IntoIterator<Item: AsRef<str>>) {
        let running = self.running_agents().count();
        for agent in self.running_agents() {
            agent.wait("a complete membership", CONVERGENCE_TIMEOUT, || {
                agent.count_live_members() == Some(running)
            });
        }
        let first = self.running_agents().next().expect("an agent is running");
        for origin in origins {
            let origin = origin.as_ref();
            let what = format!("one prober of {origin}");
            first.wait(&what, CONVERGENCE_TIMEOUT, || self.has_final_prober(origin));
        }
    }

    /// Returns whether each check of `origin` is probed by exactly one agent: the first in rank
    /// among those that have the origin and do not deny its address.
    fn has_final_prober(&self, origin: &str) -> bool {
        let target = format!("/v1/why?origin={origin}");
        let candidates: BTreeMap<&str, serde_json::Value> = self
            .running_agents()
            .filter_map(|agent| Some((agent.name.as_str(), agent.get(&target)?)))
            .filter(|(_, why)| why["reason"] != "denied")
            .collect();
        let (mut checks, mut probers) = (0, 0);
        for (name, why) in &candidates {
            let listed = why["checks"].as_array().filter(|all| !all.is_empty());
            let all = listed.map_or(std::slice::from_ref(why), Vec::as_slice);
            for check in all {
                let ranks = check["ranks"].as_array().unwrap().iter();
                let mut ranks = ranks.filter_map(serde_json::Value::as_str);
                let first = ranks.find(|member| candidates.contains_key(member));
                let is_probing = check["probed_here"] == true;
                if is_probing != (first == Some(name)) {
                    return false;
                }
                probers += usize::from(is_probing);
            }
            checks = all.len();
        }
        checks > 0 && probers == checks
    }

    /// Waits until every table has exactly `count` entries with `verdict`, and returns the elapsed
    /// time.
    pub(crate) fn wait_for(
        &self,
        verdict: TableVerdict,
        count: usize,
        timeout: Duration,
    ) -> Duration {
        let started = Instant::now();
        loop {
            let counts: Vec<_> = self
                .agents
                .iter()
                .map(|agent| agent.count(verdict))
                .collect();
            if counts.iter().all(|shown| *shown == count) {
                return started.elapsed();
            }
            assert!(
                started.elapsed() < timeout,
                "{counts:?} origins are {verdict} after {timeout:?}, not {count}\n{}",
                self.agents[0].log()
            );
            pause_between_polls(started);
        }
    }
}

/// Sleeps between two polls of a wait that started at `began`. A poll maps a table or starts a
/// process, and many tests poll at once, so a long wait polls less often.
fn pause_between_polls(began: Instant) {
    let (shortest, longest) = (Duration::from_millis(20), Duration::from_millis(100));
    std::thread::sleep((began.elapsed() / 10).clamp(shortest, longest));
}

pub(crate) fn agent_toml(name: &str, gossip: SocketAddr, join: &[SocketAddr]) -> String {
    let join: Vec<_> = join.iter().map(|addr| format!("\"{addr}\"")).collect();
    format!(
        "[node]\nname = \"{name}\"\nstate_dir = \"state\"\n\n\
         [gossip]\nbind = \"{gossip}\"\njoin = [{}]\nkey_file = \"../pop.key\"\n\n\
         [probe]\nuser_agent = \"watchfire/{{version}} ({{node}})\"\n\
         allow = [\"127.0.0.0/8\"]\n\n\
         [table]\npath = \"table\"\n\n\
         [admin]\nsocket = \"admin.sock\"\n\n\
         [origins]\nfiles = [\"origins.toml\"]\n",
        join.join(", ")
    )
}

/// Returns an origins file with one HTTP origin for each index in `range`, on consecutive loopback
/// addresses.
pub(crate) fn origins_toml(range: std::ops::Range<u32>, port: u16) -> String {
    let mut text = String::from("[defaults]\npath = \"/health\"\ninterval = \"1s\"\n\n");
    for index in range {
        text.push_str(&format!(
            "[[origin]]\nname = \"origin-{index}\"\naddress = \"{}:{port}\"\n\n",
            origin_address(index)
        ));
    }
    text
}

/// Returns the definition of one origin, with the further lines `keys`.
pub(crate) fn origin_toml(name: &str, address: impl Display, keys: &str) -> String {
    format!("[[origin]]\nname = \"{name}\"\naddress = \"{address}\"\n{keys}\n")
}

/// Returns the definitions of `count` origins at `address`. Origin N has the name `{prefix}N` and
/// the path `/N`.
pub(crate) fn path_origins(address: SocketAddr, count: usize, prefix: &str, keys: &str) -> String {
    let keys = |n| format!("path = \"/{n}\"\n{keys}");
    let origin = |n| origin_toml(&format!("{prefix}{n}"), address, &keys(n));
    (0..count).map(origin).collect()
}

/// Returns the definitions of the first `count` origins of `farm`. Origin N has the name
/// `{prefix}N`.
pub(crate) fn farm_origins(farm: &Farm, count: u32, prefix: &str, keys: &str) -> String {
    let origin = |n| origin_toml(&format!("{prefix}{n}"), farm.address(n), keys);
    (0..count).map(origin).collect()
}

/// Starts `count` healthy origins.
pub(crate) fn start_farm(count: u32) -> Farm {
    let options = FarmOptions {
        count,
        ..FarmOptions::default()
    };
    Farm::start(options).unwrap()
}

/// Writes a file that only its owner can read.
pub(crate) fn write_secret(path: &Path, content: impl AsRef<[u8]>) {
    fs::write(path, content).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o600)).unwrap();
}

/// Returns the Unix time in milliseconds.
pub(crate) fn now_ms() -> u64 {
    u64::try_from(std::time::UNIX_EPOCH.elapsed().unwrap().as_millis()).unwrap()
}

pub(crate) fn origin_address(index: u32) -> std::net::Ipv4Addr {
    std::net::Ipv4Addr::from(u32::from(std::net::Ipv4Addr::new(127, 40, 0, 1)) + index)
}

/// Returns `count` addresses that are free for UDP and TCP. They avoid 127.0.0.1, whose ephemeral
/// ports the probes use.
pub(crate) fn free_addresses(count: usize) -> Vec<SocketAddr> {
    static NEXT: AtomicU32 = AtomicU32::new(1);
    let net = u32::from(Ipv4Addr::new(127, 78, (std::process::id() % 250) as u8, 0));
    (0..count)
        .map(|_| {
            let ip = Ipv4Addr::from(net + NEXT.fetch_add(1, Ordering::Relaxed));
            SocketAddr::from((ip, watchfire_testkit::free_port()))
        })
        .collect()
}

/// Fetches the metrics at `metrics`, with `accept` as the Accept header.
pub(crate) fn scrape(metrics: SocketAddr, accept: &str) -> String {
    let (header, url) = (
        format!("Accept: {accept}"),
        format!("http://{metrics}/metrics"),
    );
    run_ok(Command::new("curl").args(["-sSf", "-H", &header, &url]))
}

pub(crate) fn signal(child: &Child, signal: nix::sys::signal::Signal) {
    let pid = nix::unistd::Pid::from_raw(i32::try_from(child.id()).unwrap());
    nix::sys::signal::kill(pid, signal).unwrap();
    // SIGSTOP takes effect only when the receiving thread is scheduled.
    if signal == nix::sys::signal::Signal::SIGSTOP {
        use nix::sys::wait::{Id, WaitPidFlag, waitid};
        let halted = WaitPidFlag::WSTOPPED | WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT;
        waitid(Id::Pid(pid), halted).unwrap();
    }
}
