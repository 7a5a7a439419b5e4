//! Runs subcommands in a sandbox with fixed ports and paths, and records a transcript.

use std::fmt::Write as _;
use std::fs;
use std::io::{BufRead as _, BufReader, PipeReader, Read as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use watchfire_table::{Reader, TableVerdict};

use super::masks;
use crate::support::origin::{Origin, Reply};
use crate::support::program::Running;
use crate::support::{WATCHFIRE, signal, watchfire};

const TIMEOUT: Duration = Duration::from_secs(60);

const AGENT: &str = r#"
node = { name = "edge-1", state_dir = "state" }
gossip = { bind = "127.0.0.1:7946", key_file = "pop.key" }
probe = { backend = "epoll", allow = ["127.0.0.0/8"], user_agent = "watchfire" }
table = { path = "table", capacity = 256 }
admin = { socket = "admin.sock", listen = "127.0.0.1:9947", token_file = "api.token" }
reports = { socket = "reports.sock" }
origins = { files = ["origins.toml"], watch = false }
defaults = { interval = "2s", timeout = "2s", rise = 1, fall = 1 }
"#;

const ORIGINS: &str = r#"origin = [
    { name = "shop", address = "127.0.0.1:8080", path = "/shop" },
    { name = "db", address = "127.0.0.1:9", kind = "tcp" },
]
"#;

/// Where the standard output and standard error of each subcommand go.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Output {
    /// Both go to one pipe, which is read into the transcript.
    Captured,
    /// Both go to a pipe that has no reader.
    Closed,
}

pub(super) struct Session {
    output: Output,
    transcript: String,
    is_shop_healthy: Arc<AtomicBool>,
}

impl Session {
    /// Runs `scenario` in a sandbox, and compares the result with the transcript `name`.
    pub(super) fn play(name: &str, output: Output, scenario: fn(&mut Self)) {
        watchfire_testkit::in_sandbox(|| {
            let mut session = Self::new(output);
            scenario(&mut session);
            let path = transcript_path(name);
            if output == Output::Captured {
                let expected = snapbox::Data::read_from(&path, None).raw();
                snapbox::assert_data_eq!(session.transcript, expected);
            } else {
                let expected = fs::read_to_string(path).unwrap();
                let is_kept = |line: &&str| line.starts_with("$ ") || line.starts_with("[exit ");
                let expected: Vec<_> = expected.lines().filter(is_kept).collect();
                let actual: Vec<_> = session.transcript.lines().filter(is_kept).collect();
                assert_eq!(actual, expected);
            }
        });
    }

    fn new(output: Output) -> Self {
        std::env::set_current_dir("/dev/shm").unwrap();
        write("agent.toml", AGENT);
        write("origins.toml", ORIGINS);
        write("api.token", "0123456789abcdef0123456789abcdef\n");
        assert!(watchfire(&["key", "new", "pop.key"]).status.success());
        let is_shop_healthy = Arc::new(AtomicBool::new(true));
        let is_healthy = Arc::clone(&is_shop_healthy);
        Origin::on("127.0.0.1:8080", move |path| match path {
            "/sick" => Reply::Status(503),
            "/shop" if !is_healthy.load(Ordering::Relaxed) => Reply::Status(503),
            _ => Reply::Status(200),
        });
        Self {
            output,
            transcript: String::new(),
            is_shop_healthy,
        }
    }

    pub(super) fn set_shop_healthy(&self, is_healthy: bool) {
        self.is_shop_healthy.store(is_healthy, Ordering::Relaxed);
    }

    /// Starts the agent outside the transcript, and waits for both verdicts.
    pub(super) fn start_agent(&self) -> Running {
        let mut command = command("run --config /dev/shm/agent.toml");
        let agent = Running(command.spawn().unwrap());
        self.wait_for("shop", TableVerdict::Up);
        self.wait_for("db", TableVerdict::Down);
        agent
    }

    pub(super) fn wait_for(&self, name: &str, verdict: TableVerdict) {
        wait_until(&format!("{name} is {verdict}"), || {
            let entries = Reader::open(Path::new("table")).map(|table| table.entries());
            let mut entries = entries.into_iter().flatten();
            entries.any(|(it, entry)| it == name.as_bytes() && entry.verdict == verdict)
        });
    }

    /// Runs a subcommand, and records its output and exit status.
    pub(super) fn run(&mut self, line: &str) {
        let (process, pipe) = self.spawn(line);
        let text = read_to_end(pipe);
        self.record(line, &text, Some(wait_for_exit(process)));
    }

    /// Runs a subcommand against the agent.
    pub(super) fn ask(&mut self, line: &str) {
        self.run(&format!("{line} --config agent.toml"));
    }

    /// Runs a subcommand whose exit status is 0 or 1, depending on the host.
    pub(super) fn run_host_dependent(&mut self, line: &str) {
        let (process, pipe) = self.spawn(line);
        let text = read_to_end(pipe);
        let status = wait_for_exit(process);
        std::assert_matches!(status.code(), Some(0 | 1), "{status}: {text}");
        self.record(line, &text, None);
    }

    /// Reads `count` lines from a subcommand that prints indefinitely, and closes the pipe as
    /// `head` does. The subcommand must then exit, although it has nothing more to print.
    pub(super) fn follow(&mut self, line: &str, count: usize) {
        let (process, pipe) = self.spawn(line);
        let lines = pipe.into_iter().flat_map(|it| BufReader::new(it).lines());
        let text: String = lines.take(count).map(|it| it.unwrap() + "\n").collect();
        self.record(line, &text, Some(wait_for_exit(process)));
    }

    /// Records the log of an agent from its start until SIGTERM ends it.
    pub(super) fn run_agent_briefly(&mut self) {
        let line = "run --config /dev/shm/agent.toml";
        let (agent, pipe) = self.spawn(line);
        wait_until("the agent answers", || {
            let status = watchfire(&["status", "--config", "agent.toml"]).status;
            status.success()
        });
        signal(&agent.0, Signal::SIGTERM);
        let text = read_to_end(pipe);
        self.record(line, &text, Some(wait_for_exit(agent)));
    }

    fn spawn(&self, line: &str) -> (Running, Option<PipeReader>) {
        let (reader, writer) = std::io::pipe().unwrap();
        let reader = (self.output == Output::Captured).then_some(reader);
        let mut command = command(line);
        command.stdout(writer.try_clone().unwrap()).stderr(writer);
        (Running(command.spawn().unwrap()), reader)
    }

    fn record(&mut self, line: &str, text: &str, status: Option<ExitStatus>) {
        let text = masks::apply(line, text);
        let status = status.map_or("[exit status: 0 or 1]".to_owned(), |it| format!("[{it}]"));
        writeln!(self.transcript, "$ watchfire {line}\n{text}{status}\n").unwrap();
    }
}

pub(super) fn transcript_path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/agent/golden/{name}.txt"))
}

/// Writes a file that only its owner can read.
pub(super) fn write(name: &str, text: &str) {
    fs::write(name, text).unwrap();
    fs::set_permissions(name, fs::Permissions::from_mode(0o600)).unwrap();
}

/// Starts a TLS server for `shop.test` on port 8443. Its certificate is in `cert.pem`.
pub(super) fn start_tls_server() -> Running {
    let openssl = |line: &str| {
        let mut command = Command::new("openssl");
        command.args(line.split(' ')).stdin(Stdio::null());
        command.stdout(Stdio::null()).stderr(Stdio::null());
        command
    };
    let request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90 \
                   -subj /CN=shop.test -addext subjectAltName=DNS:shop.test \
                   -keyout key.pem -out cert.pem";
    assert!(openssl(request).status().unwrap().success());
    let serve = "s_server -www -accept 127.0.0.1:8443 -cert cert.pem -key key.pem \
                 -ciphersuites TLS_AES_128_GCM_SHA256";
    Running(openssl(serve).spawn().unwrap()).wait_for_port(8443)
}

fn command(line: &str) -> Command {
    let mut command = Command::new(WATCHFIRE);
    command.args(line.split(' ')).env_clear();
    command.stdin(Stdio::null());
    command
}

fn read_to_end(pipe: Option<PipeReader>) -> String {
    let mut text = String::new();
    if let Some(mut pipe) = pipe {
        pipe.read_to_string(&mut text).unwrap();
    }
    text
}

fn wait_for_exit(mut process: Running) -> ExitStatus {
    wait_until("the subcommand exits", || {
        process.0.try_wait().unwrap().is_some()
    });
    process.0.wait().unwrap()
}

fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    let began = Instant::now();
    while !holds() {
        assert!(began.elapsed() < TIMEOUT, "timed out waiting until {what}");
        std::thread::sleep(Duration::from_millis(10));
    }
}
