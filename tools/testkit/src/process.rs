//! Child processes that end with the test or benchmark that started them.

use std::fs::{self, File};
use std::io;
use std::net::TcpStream;
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// The timeout for a [`Running`] program to start listening.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout for a [`Running`] program to exit after SIGTERM.
const EXIT_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of log lines in the error of an agent.
const ERROR_LOG_LINES: usize = 20;

/// A `watchfire run` process. Dropping it kills the process.
#[derive(Debug)]
#[must_use = "dropping it kills the agent"]
pub struct AgentProcess {
    child: Child,
    log: PathBuf,
}

impl AgentProcess {
    /// Starts an agent with the configuration file `config`, and appends its output to `log`.
    /// `command` ends with the agent's binary, after any wrapper such as `taskset`.
    pub fn spawn(command: &mut Command, config: &Path, log: PathBuf) -> io::Result<Self> {
        let child = spawn_logged(command.args(["run", "--config"]).arg(config), &log)?;
        Ok(Self { child, log })
    }

    /// Returns a [`failure`](Self::failure) if the agent has exited.
    pub fn ensure_running(&mut self) -> io::Result<()> {
        match self.child.try_wait()? {
            Some(status) => Err(self.failure(&format!("exited ({status})"))),
            None => Ok(()),
        }
    }

    /// Returns the agent's log.
    #[must_use]
    pub fn log(&self) -> String {
        read_log(&self.log)
    }

    /// Returns the error "the agent `what`", which ends with the last lines of the log.
    #[must_use]
    pub fn failure(&self, what: &str) -> io::Error {
        let log = self.log();
        let lines: Vec<_> = log.lines().collect();
        let tail = lines[lines.len().saturating_sub(ERROR_LOG_LINES)..].join("\n");
        io::Error::other(format!("the agent {what}; its log ends with:\n{tail}"))
    }
}

impl Deref for AgentProcess {
    type Target = Child;

    fn deref(&self) -> &Child {
        &self.child
    }
}

impl DerefMut for AgentProcess {
    fn deref_mut(&mut self) -> &mut Child {
        &mut self.child
    }
}

impl Drop for AgentProcess {
    fn drop(&mut self) {
        // Both calls fail only if the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A helper process, such as a server. Dropping it sends SIGTERM and waits for the exit.
#[derive(Debug)]
pub struct Running(pub Child);

impl Running {
    /// Starts `command`. Panics if that fails.
    pub fn spawn(command: &mut Command) -> Self {
        let child = command.spawn();
        Self(child.unwrap_or_else(|error| panic!("failed to start {command:?}: {error}")))
    }

    /// Waits until the program accepts connections on `port`. Panics if it exits first.
    #[must_use]
    pub fn wait_for_port(mut self, port: u16) -> Self {
        wait_until(
            &format!("a listener on port {port}"),
            LISTEN_TIMEOUT,
            || {
                let is_listening = TcpStream::connect(("127.0.0.1", port)).is_ok();
                assert!(is_listening || self.is_running(), "the program exited");
                is_listening
            },
        );
        self
    }

    pub(crate) fn signal(&self, signal: Signal) -> nix::Result<()> {
        kill(Pid::from_raw(self.0.id().cast_signed()), signal)
    }

    fn is_running(&mut self) -> bool {
        matches!(self.0.try_wait(), Ok(None))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // SIGKILL would orphan a server's workers, so it is used only if SIGTERM has no effect.
        if self.is_running() {
            let _ = self.signal(Signal::SIGTERM);
        }
        let began = Instant::now();
        while self.is_running() && began.elapsed() < EXIT_TIMEOUT {
            std::thread::sleep(Duration::from_millis(2));
        }
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Runs `command` and returns its standard output. Panics unless it succeeds.
#[track_caller]
pub fn run_ok(command: &mut Command) -> String {
    match command.output() {
        Ok(output) if output.status.success() => String::from_utf8(output.stdout).expect("UTF-8"),
        failure => panic!("{command:?} failed: {failure:?}"),
    }
}

/// Polls until `condition` holds. After `timeout`, panics with a message that names `what`.
#[track_caller]
pub fn wait_until(what: &str, timeout: Duration, mut condition: impl FnMut() -> bool) {
    let began = Instant::now();
    while !condition() {
        assert!(began.elapsed() < timeout, "{what}: not within {timeout:?}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Starts `command`, and appends its output to `log`.
pub(crate) fn spawn_logged(command: &mut Command, log: &Path) -> io::Result<Child> {
    let file = File::options().create(true).append(true).open(log)?;
    command.stdin(Stdio::null()).stdout(file.try_clone()?);
    command.stderr(file).spawn().map_err(|error| {
        let program = command.get_program().display();
        io::Error::other(format!(
            "cannot start {program} ({error}); is it installed?"
        ))
    })
}

pub(crate) fn read_log(log: &Path) -> String {
    String::from_utf8_lossy(&fs::read(log).unwrap_or_default()).into_owned()
}
