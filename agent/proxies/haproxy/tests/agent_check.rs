//! Tests that a real HAProxy follows the table through its agent-check, using the example
//! configuration.

use std::collections::HashMap;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use watchfire_haproxy::agent_check::{self, SentStates, SentStore};
use watchfire_table::{Entry, Reader, TableVerdict, Writer, WriterOptions, monotonic_ns};
use watchfire_testkit::{ProxyProcess, has_haproxy, program};
use watchfire_wire::{Actor, Cause, NodeId};

const UP: [&str; 2] = ["2", "0"];
const DOWN: [&str; 2] = ["0", "0"];
const MAINT: [&str; 2] = ["0", "1"];
const DRAIN_BY_HAND: [&str; 2] = ["2", "8"];
const ORIGINS: [&str; 4] = ["origin-a", "origin-b", "origin-c", "origin-d"];

fn tmpfs_dir() -> tempfile::TempDir {
    tempfile::tempdir_in("/dev/shm").expect("/dev/shm is a writable tmpfs")
}

struct NoStore;

impl SentStore for NoStore {
    fn load(&mut self) -> SentStates {
        SentStates::default()
    }

    fn store(&mut self, _: &SentStates, _: &[u8]) {}
}

/// An HAProxy process that runs the example configuration.
struct Haproxy {
    _process: ProxyProcess,
    socket: PathBuf,
}

impl Haproxy {
    fn start(folder: &Path, agent_port: u16) -> Self {
        let example = Path::new(env!("CARGO_MANIFEST_DIR")).join("haproxy.cfg");
        let mut configuration = fs::read_to_string(example).expect("there");
        let socket = folder.join("haproxy.sock");
        for (from, to) in [
            ("unix@haproxy.sock", socket.display().to_string()),
            (
                "bind 127.0.0.1:8080",
                format!("bind unix@{}", folder.join("web").display()),
            ),
            ("agent-port 5777", format!("agent-port {agent_port}")),
            ("agent-inter 500ms", "agent-inter 20ms".to_owned()),
        ] {
            assert!(configuration.contains(from));
            configuration = configuration.replace(from, &to);
        }
        let _process = ProxyProcess::haproxy(folder, &configuration).expect("haproxy starts");
        Self { _process, socket }
    }

    /// Returns each server's operational state ("0" stopped, "2" running) and administrative state
    /// ("0" ready, "8" draining), as HAProxy encodes them.
    fn server_states(&self) -> Option<HashMap<String, [String; 2]>> {
        let mut socket = UnixStream::connect(&self.socket).ok()?;
        socket.write_all(b"show servers state origins\n").ok()?;
        let mut table = String::new();
        socket.read_to_string(&mut table).ok()?;
        let rows = table
            .lines()
            .map(|line| line.split(' ').collect::<Vec<_>>());
        let servers = rows.filter(|row| row.get(1) == Some(&"origins") && row.len() > 6);
        let state = |row: Vec<&str>| (row[3].to_owned(), [row[5].to_owned(), row[6].to_owned()]);
        Some(servers.map(state).collect())
    }

    /// Sends `command` to HAProxy's runtime API, as an operator would, and returns the response.
    fn send_command(&self, command: &str) -> String {
        let mut socket = UnixStream::connect(&self.socket).expect("haproxy runs");
        writeln!(socket, "{command}").expect("haproxy reads");
        let mut answer = String::new();
        socket.read_to_string(&mut answer).expect("haproxy answers");
        answer
    }

    /// Waits until the server `name` has the `expected` weight. Its initial weight is 1.
    fn await_weight(&self, name: &str, expected: &str) {
        let start = Instant::now();
        loop {
            let weight = self.send_command(&format!("get weight origins/{name}"));
            if weight.starts_with(expected) {
                return;
            }
            assert!(
                start.elapsed() < Duration::from_secs(10),
                "{name}, not {expected}: {weight}"
            );
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// Waits until the server `name` has the `expected` operational and administrative states.
    fn await_state(&self, name: &str, expected: [&str; 2]) {
        let start = Instant::now();
        loop {
            let states = self.server_states();
            let state = states.as_ref().and_then(|states| states.get(name));
            if state.is_some_and(|state| state == &expected) {
                return;
            }
            assert!(
                start.elapsed() < Duration::from_secs(10),
                "{name}, not {expected:?}: {states:?}"
            );
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}

#[test]
fn haproxy_follows_the_table_through_its_agent_check() {
    if !has_haproxy() {
        return;
    }
    let folder = tmpfs_dir();
    let path = folder.path().join("table");
    let actor = Actor {
        node: NodeId::from_name("n1"),
        epoch: 1,
        boot: 2,
    };
    let options = WriterOptions {
        stale_after_ms: 60_000,
        ..WriterOptions::new(actor, "n1")
    };
    let mut writer = Writer::open(&path, &options, monotonic_ns()).expect("writable");
    let mut set = |name: &str, verdict| {
        let entry = Entry {
            verdict,
            reason: Cause::from_code(1),
            ..Entry::default()
        };
        writer.set(name.as_bytes(), &entry).expect("it fits");
    };
    for name in ORIGINS {
        set(name, TableVerdict::Up);
    }
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = listener.local_addr().expect("bound").port();
    let reader = Reader::open(&path).expect("a table");
    listener.set_nonblocking(true).expect("a socket");
    std::thread::spawn(move || {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime
            .enable_all()
            .build()
            .expect("a runtime")
            .block_on(async {
                agent_check::serve(listener, reader, NoStore).expect("a listener");
                std::future::pending::<()>().await;
            });
    });
    let haproxy = Haproxy::start(folder.path(), port);

    haproxy.await_state("origin-a", UP);
    set("origin-a", TableVerdict::Down);
    haproxy.await_state("origin-a", DOWN);
    set("origin-b", TableVerdict::Draining);
    haproxy.await_weight("origin-b", "0 ");
    // An Unknown verdict reverts `down`.
    set("origin-a", TableVerdict::Unknown);
    set("origin-c", TableVerdict::Unknown);
    haproxy.await_state("origin-a", UP);
    haproxy.await_state("origin-c", UP);
    haproxy.await_state("origin-d", UP);
    set("origin-a", TableVerdict::Up);
    set("origin-b", TableVerdict::Up);
    haproxy.await_state("origin-a", UP);
    haproxy.await_state("origin-b", UP);
    haproxy.await_weight("origin-b", "1 ");

    // A state that an operator has set manually is preserved, whatever the verdict.
    for (word, up, down) in [
        ("maint", MAINT, MAINT),
        ("drain", DRAIN_BY_HAND, ["0", "8"]),
    ] {
        haproxy.send_command(&format!("set server origins/origin-b state {word}"));
        for (verdict, state) in [
            (TableVerdict::Up, up),
            (TableVerdict::Down, down),
            (TableVerdict::Draining, up),
            (TableVerdict::Unknown, up),
            (TableVerdict::Up, up),
        ] {
            set("origin-b", verdict);
            std::thread::sleep(Duration::from_millis(200));
            haproxy.await_state("origin-b", state);
        }
        haproxy.send_command("set server origins/origin-b state ready");
        haproxy.await_state("origin-b", UP);
    }
}

#[test]
fn haproxy_accepts_the_example_as_printed() {
    if !has_haproxy() {
        return;
    }
    let folder = tmpfs_dir();
    let example = Path::new(env!("CARGO_MANIFEST_DIR")).join("haproxy.cfg");
    let check = Command::new(program("haproxy"))
        .current_dir(folder.path())
        .arg("-c")
        .arg("-f")
        .arg(example)
        .output()
        .expect("haproxy is installed");
    let stderr = String::from_utf8_lossy(&check.stderr);
    assert!(check.status.success(), "{stderr}");
}

/// Runs HAProxy in its own network namespace, where the example's ports are free.
#[test]
fn haproxy_starts_with_the_example_as_printed() {
    let own_network = Command::new("unshare").args(["--net", "true"]).output();
    if !has_haproxy() || !own_network.is_ok_and(|it| it.status.success()) {
        eprintln!("skipped: no haproxy, or no right to a network namespace");
        return;
    }
    let folder = tmpfs_dir();
    let mut command = Command::new("unshare");
    command
        .current_dir(folder.path())
        .args(["--net", "sh", "-c"])
        .arg("ip link set lo up && exec \"$0\" -db -f \"$1\"")
        .arg(program("haproxy"))
        .arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("haproxy.cfg"));
    let log = folder.path().join("haproxy.log");
    let _process = ProxyProcess::spawn(&mut command, log).expect("unshare has just run");
    let socket = folder.path().join("haproxy.sock");
    let haproxy = Haproxy { _process, socket };
    for name in ORIGINS {
        haproxy.await_state(name, UP);
    }
}
