//! The servers that agents depend on: nginx, unbound and the delay line.
//!
//! These servers run at a real-time priority, so that they respond however busy the agents are.
//! Otherwise, a server that is starved of CPU time would distort the measurements of the agents.
//! Without permission for that priority, the servers run at the lowest nice value.

use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};

use crate::{clock, net, shell};

/// The real-time priority of the helper servers that the lab starts. It is below the priority of
/// the lab's own threads.
const PRIORITY: &str = "5";

/// How long a server may take to become ready.
const START_TIMEOUT: Duration = Duration::from_secs(20);

/// A server process. It is killed when this value is dropped.
pub(crate) struct LabDaemon(Child);

impl LabDaemon {
    /// Runs `command` in `namespace` with its standard error in the file `stderr`, and waits until
    /// `is_ready` returns `true`.
    pub(crate) fn start(
        namespace: &str,
        command: &[&str],
        stderr: &Path,
        is_ready: impl Fn() -> bool,
    ) -> Result<Self> {
        let mut launcher = net::command_in_namespace(namespace);
        if shell::run(&["chrt", "-f", PRIORITY, "true"]).is_ok() {
            launcher.args(["chrt", "-f", PRIORITY]);
        } else {
            launcher.args(["nice", "-n", "-20"]);
        }
        Self::launch(launcher, command, stderr, is_ready)
    }

    /// Starts a server like [`start`](Self::start), but without real-time priority, so that it
    /// competes with the agents for CPU time.
    pub(crate) fn start_at_normal_priority(
        namespace: &str,
        command: &[&str],
        stderr: &Path,
        is_ready: impl Fn() -> bool,
    ) -> Result<Self> {
        Self::launch(
            net::command_in_namespace(namespace),
            command,
            stderr,
            is_ready,
        )
    }

    fn launch(
        mut launcher: Command,
        command: &[&str],
        stderr: &Path,
        is_ready: impl Fn() -> bool,
    ) -> Result<Self> {
        let program = command[0];
        let child = launcher
            .args(command)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(fs::File::create(stderr)?)
            .process_group(0)
            .spawn()
            .with_context(|| shell::missing_program_message("nsenter"))?;
        let mut daemon = Self(child);
        let deadline = clock::now() + clock::to_micros(START_TIMEOUT);
        while !is_ready() {
            if let Some(status) = daemon.0.try_wait()? {
                // chrt, nice and setpriv exit with 127 if the program is not installed.
                if status.code() == Some(127) {
                    bail!(shell::missing_program_message(program));
                }
                let output = fs::read_to_string(stderr).unwrap_or_default();
                bail!("{program} exited at startup ({status}): {}", output.trim());
            }
            if clock::now() > deadline {
                bail!("{program} did not become ready within {START_TIMEOUT:?}");
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        Ok(daemon)
    }

    /// Returns the process id.
    pub(crate) fn pid(&self) -> u32 {
        self.0.id()
    }
}

impl Drop for LabDaemon {
    fn drop(&mut self) {
        // Both calls fail only if the process has already exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
