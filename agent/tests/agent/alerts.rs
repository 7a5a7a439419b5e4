//! Provokes the cause of every alert in real agents, and checks that a real Prometheus fires the
//! alert. Only the durations in the rules are shortened.

mod dashboard;
mod fleet;
mod network;

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::support::origin::{Origin, Reply};
use crate::support::program::Running;
use crate::support::{Agent, Pop, WATCHFIRE, free_addresses, watchfire, write_secret};
use nix::sys::signal::Signal::{SIGCONT, SIGSTOP};
use watchfire_table::TableVerdict::Up;
use watchfire_table::link::Link;
use watchfire_table::{LazyReader, monotonic_ns};
use watchfire_testkit::{has_program, has_root};

const TIMEOUT: Duration = Duration::from_secs(90);

/// A number of origins that overflows both the log queue and a small table.
const NAMES: u32 = 24_000;

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// A Prometheus that scrapes its targets every two seconds.
struct Prometheus {
    _process: Running,
    address: SocketAddr,
    /// The names of all alerting rules.
    alerts: BTreeSet<String>,
}

impl Prometheus {
    /// Starts Prometheus with the alerting rules, and scrapes the agents of `pops`.
    fn start(folder: &Path, pops: &[FaultyPop]) -> Self {
        let rules = fs::read_to_string(repository().join("docs/monitoring/alerts.yml")).unwrap();
        let waits = |line: &&str| line.trim().starts_with("for: ");
        let at_once: Vec<_> = rules.lines().filter(|line| !waits(line)).collect();
        let at_once = at_once.join("\n");
        let at_once = at_once
            .replace("_age_seconds) > 600", "_age_seconds) > 0")
            .replace("_age_seconds) > 86400", "_age_seconds) > 0")
            .replace("_age_seconds > 3600", "_age_seconds > 0")
            .replace("events_waiting[10m]", "events_waiting[5s]");
        fs::write(folder.join("alerts.yml"), at_once).unwrap();
        let mut config = "global: { scrape_interval: 2s, scrape_timeout: 2s, \
                          evaluation_interval: 500ms }\nrule_files: [alerts.yml]\nscrape_configs:\n  \
                          - job_name: watchfire\n    static_configs:\n"
            .to_owned();
        let targets = pops.iter().flat_map(|it| {
            let metrics = it.metrics.iter();
            metrics.map(|metrics| (it.label, metrics))
        });
        for (pop, target) in targets {
            writeln!(
                config,
                "      - {{ targets: [\"{target}\"], labels: {{ pop: {pop} }} }}"
            )
            .unwrap();
        }
        let named = rules.lines();
        let named = named.filter_map(|line| line.trim().strip_prefix("- alert: "));
        Self {
            alerts: named.map(str::to_owned).collect(),
            ..Self::run(folder, &config, true)
        }
    }

    /// Starts Prometheus in `folder` with `config`, in which its default address is replaced.
    fn run(folder: &Path, config: &str, native_histograms: bool) -> Self {
        let address = free_addresses(1)[0];
        let config = config.replace("localhost:9090", &address.to_string());
        fs::write(folder.join("prometheus.yml"), config).unwrap();
        let process = Command::new("prometheus")
            .arg("--config.file=prometheus.yml")
            .arg("--storage.tsdb.path=data")
            .arg("--web.enable-remote-write-receiver")
            .arg("--storage.remote.flush-deadline=1s")
            .args(native_histograms.then_some("--enable-feature=native-histograms"))
            .arg(format!("--web.listen-address={address}"))
            .current_dir(folder)
            .stderr(fs::File::create(folder.join("log")).unwrap())
            .spawn()
            .expect("Prometheus is there (Debian's package prometheus)");
        Self {
            _process: Running(process),
            address,
            alerts: BTreeSet::new(),
        }
    }

    fn ask(&self, what: &str) -> serde_json::Value {
        let url = format!("http://{}/api/v1/{what}", self.address);
        let output = Command::new("curl").args(["-sf", &url]).output().unwrap();
        let answer: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        answer["data"].clone()
    }

    /// Returns the names of the firing alerts.
    fn firing_alerts(&self) -> BTreeSet<String> {
        let answer = self.ask("alerts");
        let alerts = answer["alerts"].as_array();
        let fire = alerts.into_iter().flatten();
        let fire = fire.filter(|it| it["state"] == "firing");
        fire.map(|it| it["labels"]["alertname"].as_str().unwrap().to_owned())
            .collect()
    }
}

/// A POP with a provoked fault, and its label in Prometheus.
struct FaultyPop {
    label: &'static str,
    pop: Pop,
    metrics: Vec<SocketAddr>,
}

impl FaultyPop {
    fn new(label: &'static str, agents: usize) -> Self {
        let pop = Pop::new(agents);
        let metrics = pop.agents.iter().map(|agent| agent.serve_metrics(""));
        let metrics = metrics.collect();
        Self {
            label,
            pop,
            metrics,
        }
    }

    fn start(mut self) -> Self {
        self.pop.start();
        self
    }
}

fn origin(name: &str, address: impl std::fmt::Display, path: &str) -> String {
    format!(
        "[[origin]]\nname = \"{name}\"\naddress = \"{address}\"\npath = \"/{path}\"\n\
         interval = \"300ms\"\ntimeout = \"150ms\"\n"
    )
}

/// Starts an agent with a failing origin, an overridden failing origin, an unresolvable origin, an
/// unreachable webhook and an invalid origins file.
fn misconfigured(at: SocketAddr) -> FaultyPop {
    let trouble = FaultyPop::new("sorrow", 1);
    let agent = &trouble.pop.agents[0];
    agent.edit("[\"origins.toml\"]", "[\"origins.toml\", \"broken.toml\"]");
    agent.edit(
        "[origins]",
        "[resolver]\nnameservers = [\"127.0.0.1:1\"]\n\n[events.webhook]\n\
         url = \"https://127.0.0.1:1/\"\n\n[origins]",
    );
    fs::write(agent.home.join("broken.toml"), "name = \n").unwrap();
    let nowhere = origin("nowhere", "nowhere.example:80", "");
    agent.write_origins(&(origin("bad", at, "503") + &origin("worse", at, "503") + &nowhere));
    let trouble = trouble.start();
    let agent = &trouble.pop.agents[0];
    let hidden = || agent.cli(&["origin", "up", "worse"]).status.success();
    agent.wait("the override", TIMEOUT, hidden);
    trouble
}

/// Starts two agents with different origins.
fn skew(at: SocketAddr) -> FaultyPop {
    let trouble = FaultyPop::new("skew", 2);
    for agent in &trouble.pop.agents {
        agent.write_origins(&origin("one", at, &agent.name));
    }
    trouble.start()
}

/// Starts two agents, of which only the unscraped one probes a failing origin.
fn unscraped(at: SocketAddr) -> FaultyPop {
    let mut trouble = FaultyPop::new("unscraped", 2);
    trouble.metrics.truncate(1);
    trouble.pop.agents[0].edit("[node]\n", "[node]\ncapacity = 0\n");
    for agent in &trouble.pop.agents {
        agent.write_origins(&origin("bad", at, "503"));
    }
    trouble.start()
}

/// Starts three agents with different keys, two of which have the same key id.
fn keys() -> FaultyPop {
    let trouble = FaultyPop::new("keys", 3);
    for (agent, id) in trouble.pop.agents.iter().zip(["1", "2", "1"]) {
        agent.edit("../pop.key", "own.key");
        let file = agent.home.join("own.key");
        write_secret(&file, watchfire(&["key", "new", "--id", id]).stdout);
    }
    trouble.start()
}

/// Starts an agent that waits for an absent member and therefore probes nothing.
fn waits(at: SocketAddr) -> FaultyPop {
    let trouble = FaultyPop::new("waits", 1);
    let agent = &trouble.pop.agents[0];
    agent.edit(
        "join = [",
        &format!("join = [\"{}\", ", free_addresses(1)[0]),
    );
    agent.edit("[probe]", "[probe]\njoin_patience = \"5m\"");
    agent.write_origins(&origin("one", at, "200"));
    trouble.start()
}

/// Starts a POP with 40 origins in 40 networks, which the test can make unresponsive.
fn dark(port: u16) -> FaultyPop {
    let trouble = FaultyPop::new("dark", 1);
    let all = (0..40).map(|n| origin(&format!("o{n}"), format!("127.50.{n}.1:{port}"), "dark"));
    trouble.pop.agents[0].write_origins(&all.collect::<String>());
    trouble.start()
}

/// Starts two agents with `count` origins, which the test can make ignore the first agent. That
/// agent owns no check, so only a report makes it probe.
fn blocked(label: &'static str, port: u16, count: usize) -> FaultyPop {
    let trouble = FaultyPop::new(label, 2);
    let at = |n| format!("127.52.{n}.1:{port}");
    let all: String = (0..count)
        .map(|n| origin(&format!("o{n}"), at(n), "blocked"))
        .collect();
    let first = &trouble.pop.agents[0];
    first.edit("[node]\n", "[node]\ncapacity = 0\n");
    first.edit(
        "[origins]",
        "[reports]\nsocket = \"reports.sock\"\n[origins]",
    );
    for agent in &trouble.pop.agents {
        agent.write_origins(&all);
    }
    let trouble = trouble.start();
    trouble.pop.wait_for(Up, count, TIMEOUT);
    trouble
}

/// Starts two agents, of which the first cannot probe the returned origin.
fn unmeasured() -> (FaultyPop, Origin) {
    let trouble = FaultyPop::new("unmeasured", 2);
    let server = crate::support::unmeasured::start_unmeasured_origin(&trouble.pop);
    let reports = "[reports]\nsocket = \"reports.sock\"\n[origins]";
    trouble.pop.agents[0].edit("[origins]", reports);
    for agent in &trouble.pop.agents {
        agent.write_origins(&origin("o0", server.addr, "ok"));
    }
    (trouble.start(), server)
}

/// Starts two agents, of which one has a small table and a blocked log.
fn small(at: SocketAddr) -> FaultyPop {
    let mut trouble = FaultyPop::new("small", 2);
    let agent = &mut trouble.pop.agents[1];
    agent.edit("[node]\n", "[node]\ncapacity = 0\n");
    agent.edit(
        "path = \"table\"",
        "path = \"small/table\"\ncapacity = 1024",
    );
    fs::create_dir(agent.home.join("small")).unwrap();
    // An agent records all first verdicts of other members only if it exports them.
    let events = "[events]\nfile = \"events.jsonl\"\nall = true\n[origins]";
    agent.edit("[origins]", events);
    agent.env.push(("RUST_LOG".into(), "debug".into()));
    // The agent holds both ends of the pipe and never reads it.
    let script = "cd \"$0\" && mount -t tmpfs -o size=1m none small && mkfifo unread && \
                  exec \"$@\" 2<>unread";
    let home = agent.home.display().to_string();
    let behind = ["unshare", "--mount", "bash", "-c", script, &home];
    agent.wrapper = behind.map(str::to_owned).to_vec();
    for agent in &trouble.pop.agents {
        agent.write_origins(&origin("n0", at, "200"));
    }
    trouble.start()
}

/// Starts an agent whose state directory hangs.
fn hung_disk() -> FaultyPop {
    let mut trouble = FaultyPop::new("disk", 1);
    crate::slow_disk::hang_syncs(&mut trouble.pop.agents[0]);
    trouble.start()
}

/// Starts an agent whose history database is damaged.
fn damaged_history() -> FaultyPop {
    let trouble = FaultyPop::new("damaged", 1);
    let agent = &trouble.pop.agents[0];
    let state = agent.home.join("state");
    fs::create_dir_all(&state).unwrap();
    fs::write(state.join(format!("{}.db", agent.name)), [b'x'; 4096]).unwrap();
    trouble.start()
}

/// Stops a thread of an agent until the agent ends.
fn stop_thread(agent: &Agent, thread: &str) -> Child {
    Command::new(repository().join("tools/package/stop-thread"))
        .args([&agent.pid().to_string(), thread])
        .spawn()
        .expect("Python is there")
}

/// Returns a POP that follows an edited configuration of HAProxy, and has no sync process.
fn unloaded(at: SocketAddr) -> FaultyPop {
    let trouble = FaultyPop::new("unloaded", 1);
    let agent = &trouble.pop.agents[0];
    let file = agent.home.join("haproxy.cfg");
    let write =
        |name| fs::write(&file, format!("backend shop\n server {name} {at} check\n")).unwrap();
    write("old");
    agent.edit(
        "[origins]",
        &format!(
            "[[origins.follow]]\nkind = \"haproxy\"\nfiles = [\"{}\"]\n\n[origins]",
            file.display()
        ),
    );
    agent.write_origins("");
    let trouble = trouble.start();
    trouble.pop.wait_for(Up, 1, TIMEOUT);
    write("new");
    trouble
}

#[test]
fn every_alert_fires_for_its_cause() {
    if !has_program("prometheus") || !has_root("stop threads and mount a tmpfs") {
        return;
    }
    let silent = Arc::new(AtomicBool::new(false));
    let is_silent = Arc::clone(&silent);
    let server = Origin::new("0.0.0.0", move |path| match path {
        "/dark" if is_silent.load(Ordering::Relaxed) => Reply::Hang,
        "/blocked" if is_silent.load(Ordering::Relaxed) => Reply::HangFor("(node-0)"),
        "/503" => Reply::Status(503),
        "/hang" => Reply::Hang,
        _ => Reply::Status(200),
    });
    let port = server.addr.port();
    let at = SocketAddr::from(([127, 0, 0, 1], port));
    let (dark, small) = (dark(port), small(at));
    let busy = FaultyPop::new("busy", 1);
    busy.pop.agents[0].write_origins(&origin("slow", at, "hang"));
    let hung = FaultyPop::new("hung", 2);
    let stretched = FaultyPop::new("stretched", 1);
    crate::capacity::exceed_capacity(&stretched.pop.agents);
    let (unmeasured, _server) = unmeasured();
    let mut all = vec![
        stretched.start(),
        misconfigured(at),
        skew(at),
        unscraped(at),
        keys(),
        waits(at),
        unloaded(at),
        hung_disk(),
        damaged_history(),
        busy.start(),
        hung.start(),
        blocked("denied", port, 1),
        blocked("cut", port, 4),
        unmeasured,
    ];
    dark.pop.wait_for(Up, 40, TIMEOUT);
    all.extend([dark, small]);

    // No HAProxy listens on this socket.
    let table = all[1].pop.agents[0].home.join("table");
    let mut sync = Command::new(WATCHFIRE);
    sync.args(["sync", "haproxy", "/nonexistent.sock", "--table"]);
    let _sync = Running(sync.arg(&table).spawn().unwrap());
    let reader = LazyReader::new(&table);
    let mut link = Link::new(&table, "haproxy", "objector", "");
    link.report_disputes([["shop/s1", "o0", "passes", "down"].map(String::from)]);

    let folder = tempfile::tempdir().unwrap();
    let prometheus = Prometheus::start(folder.path(), &all);
    let find = |label: &str| all.iter().position(|it| it.label == label).unwrap();
    let (busy, hung, small) = (find("busy"), find("hung"), find("small"));
    let reporters = [find("denied"), find("cut"), find("unmeasured")];
    // Prometheus detects an increase only after it has scraped the earlier value.
    let target_count: usize = all.iter().map(|it| it.metrics.len()).sum();
    all[0].pop.agents[0].wait("two scrapes of every agent", TIMEOUT, || {
        let query = "query?query=count_over_time(watchfire_uptime_seconds%5B5m%5D)%3E1";
        prometheus.ask(query)["result"].as_array().map(Vec::len) == Some(target_count)
    });
    silent.store(true, Ordering::Relaxed);
    let original = &all[find("sorrow")].pop.agents[0];
    crate::membership::clone_agent(original, original).agents[0].run_to_exit();
    let threads = &all[hung].pop.agents;
    let mut stopped = [
        stop_thread(&threads[0], "gossip"),
        stop_thread(&threads[1], "probe-0"),
    ];
    let many: String = (0..NAMES)
        .map(|n| origin(&format!("n{n}"), at, &(n % 8).to_string()))
        .collect();
    for agent in &all[small].pop.agents {
        agent.write_origins(&many);
    }

    // Another test provokes these alerts.
    let mut fired = BTreeSet::from(network::ALERTS.map(|(alert, _)| alert.to_owned()));
    let deadline = Instant::now() + TIMEOUT;
    let gone = BTreeSet::from(["WatchfireAgentGone".to_owned()]);
    loop {
        let fire = prometheus.firing_alerts();
        fired.extend(fire);
        let missing: BTreeSet<_> = prometheus.alerts.difference(&fired).cloned().collect();
        if missing.is_empty() {
            break;
        }
        if missing == gone && all[busy].pop.agents[0].is_running() {
            all[busy].pop.agents[0].kill();
        }
        assert!(Instant::now() < deadline, "{missing:?} did not fire");
        link.poll(monotonic_ns());
        reader.send_heartbeat("objector", 2, 1, monotonic_ns());
        for reporter in reporters {
            all[reporter].pop.agents[0].cli(&["origin", "report", "o0"]);
        }
        if all[busy].pop.agents[0].is_running() {
            // Simulate CPU starvation.
            all[busy].pop.agents[0].signal(SIGSTOP);
            sleep(Duration::from_millis(700));
            all[busy].pop.agents[0].signal(SIGCONT);
        }
        sleep(Duration::from_millis(300));
    }
    // This query works only on native histograms.
    let query = "query?query=histogram_quantile(0.5,watchfire_probe_duration_seconds)";
    let told = prometheus.ask(query);
    assert!(!told["result"].as_array().unwrap().is_empty(), "{told}");
    drop(all);
    for thread in &mut stopped {
        thread.wait().unwrap();
    }
}
