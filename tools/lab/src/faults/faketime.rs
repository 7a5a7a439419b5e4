//! Skews the wall clock of agents by preloading libfaketime.
//!
//! The `faketime` wrapper is not used, because it would remain the agent's parent process, and a
//! signal from the lab would reach only the wrapper. libfaketime creates shared-memory files for
//! each process, which a killed process leaves behind. The lab records the process ids so that
//! cleanup can remove these files.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};

use crate::run_paths::RUNS_DIR;

/// The file in a run's directory that lists the ids of the processes with skewed clocks.
const PID_LIST_FILE: &str = "wrong-clocks";

/// Returns a command prefix that shifts a program's wall clock by `offset`, such as "+2h". The
/// monotonic clock is not shifted, because it is never wrong on a real machine either.
pub(crate) fn faketime_command_prefix(offset: &str) -> Result<Vec<String>> {
    let library =
        find_libfaketime().context("libfaketime is not there: install the package faketime")?;
    Ok(vec![
        "env".to_owned(),
        format!("LD_PRELOAD={}", library.display()),
        format!("FAKETIME={offset}"),
        "FAKETIME_DONT_FAKE_MONOTONIC=1".to_owned(),
        "DONT_FAKE_MONOTONIC=1".to_owned(),
    ])
}

/// Returns the path of the thread-safe libfaketime, searching every architecture's directory in
/// /usr/lib.
fn find_libfaketime() -> Option<PathBuf> {
    let folders = fs::read_dir("/usr/lib").ok()?.flatten();
    let files = folders.map(|folder| folder.path().join("faketime/libfaketimeMT.so.1"));
    files.into_iter().find(|file| file.is_file())
}

/// Records in the run's directory `dir` that the process `pid` uses libfaketime.
pub(crate) fn record_skewed_process(dir: &Path, pid: u32) -> Result<()> {
    let mut notes = File::options()
        .create(true)
        .append(true)
        .open(dir.join(PID_LIST_FILE))?;
    Ok(writeln!(notes, "{pid}")?)
}

/// Removes libfaketime's shared-memory files for the processes that are recorded in `dir`.
pub(crate) fn remove_shm_files(dir: &Path) {
    let notes = fs::read_to_string(dir.join(PID_LIST_FILE)).unwrap_or_default();
    for pid in notes.lines() {
        for file in [
            format!("faketime_shm_{pid}"),
            format!("sem.faketime_sem_{pid}"),
        ] {
            // A process that exited normally has already removed its files.
            let _ = fs::remove_file(Path::new(RUNS_DIR).join(file));
        }
    }
}
