//! The network namespace, the cores and the binaries that all parts share.

use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use super::{Options, Result};
use crate::probe::room;

/// The options and the agent binary that all agent benchmarks share. The benchmark's own threads
/// run on the same CPU core as the origins.
pub(super) struct Testbed {
    pub(super) options: Options,
    /// The agent binary under test.
    pub(super) watchfire: PathBuf,
}

impl Testbed {
    /// Validates `options` and moves the calling thread into a new network namespace.
    pub(super) fn enter(options: Options) -> Result<Self> {
        let watchfire = match &options.watchfire {
            Some(path) => path.clone(),
            None => std::env::current_exe()?.with_file_name("watchfire"),
        };
        for binary in std::iter::once(&watchfire).chain(&options.baseline) {
            run_to_end(Command::new(binary).arg("--version")).map_err(|error| {
                format!(
                    "{error}\n  help: build the agent with `cargo build --release -p watchfire`, \
                     or correct the path in --watchfire or --baseline"
                )
            })?;
        }
        let plot_directory = options.plot.parent().filter(|it| *it != Path::new(""));
        for directory in plot_directory.into_iter().chain(options.logs.as_deref()) {
            if !directory.is_dir() {
                let directory = directory.display();
                return Err(format!("{directory} is not a directory; create it first").into());
            }
        }
        for core in [options.core, options.core.saturating_add(1)] {
            room::pin(core).map_err(|error| {
                format!(
                    "failed to use core {core}: {error}; \
                     set --core to the first of two consecutive cores"
                )
            })?;
        }
        watchfire_origin::raise_open_files()?;
        if !room::enter()? {
            return Err("failed to create a network namespace; run the benchmark as root".into());
        }
        Ok(Self { options, watchfire })
    }

    pub(super) const fn prober_core(&self) -> usize {
        self.options.core
    }

    pub(super) const fn origin_core(&self) -> usize {
        self.options.core + 1
    }

    /// Returns the duration of one measurement.
    pub(super) const fn window(&self) -> Duration {
        Duration::from_secs(self.options.seconds)
    }

    /// Calls `start` while pinned to the prober's CPU core, so that any process it spawns inherits
    /// that affinity.
    pub(super) fn on_prober_core<T>(&self, start: impl FnOnce() -> T) -> io::Result<T> {
        room::pin(self.prober_core())?;
        let started = start();
        room::pin(self.origin_core())?;
        Ok(started)
    }
}

/// Runs `command` and returns its standard output. The error includes all of its output.
pub(super) fn run_to_end(command: &mut Command) -> Result<String> {
    let Output {
        status,
        stdout,
        stderr,
    } = (command.output()).map_err(|error| format!("failed to run {command:?}: {error}"))?;
    let stdout = String::from_utf8_lossy(&stdout).into_owned();
    if status.success() {
        return Ok(stdout);
    }
    let stderr = String::from_utf8_lossy(&stderr);
    Err(format!("{command:?} failed ({status}): {stdout}{stderr}").into())
}
