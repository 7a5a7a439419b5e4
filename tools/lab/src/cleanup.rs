//! Removes the resources of a run, even if the lab is killed.
//!
//! Every process of a run exits with the lab (`PR_SET_PDEATHSIG`), but namespaces, cgroups, mounts
//! and files remain. A second process, the reaper, therefore waits on a pipe for the lab to exit
//! and then removes them. The reaper has its own process group, so Ctrl-C does not reach it.

use std::fs;
use std::io::Read as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result};

use crate::faults::faketime;
use crate::run_paths::{CPU_CGROUP_DIR, RUNS_DIR, lab_pid_of_run};
use crate::{net, shell};

/// How long the cleanup process waits for killed processes to exit before it removes a run's
/// resources.
const EXIT_GRACE: Duration = Duration::from_millis(200);

/// The child process that cleans up after a run. Dropping this value triggers the cleanup and waits
/// for it.
pub(crate) struct Reaper(Child);

impl Reaper {
    /// Starts the child process that removes the resources of the run `id` when the run ends.
    pub(crate) fn start(id: &str) -> Result<Self> {
        // `/proc/self/exe` is used because a rebuild may have replaced the file at the original
        // path.
        let child = Command::new("/proc/self/exe")
            .args(["reap", id])
            .stdin(Stdio::piped())
            .process_group(0)
            .spawn()
            .context("cannot start the process that cleans up")?;
        Ok(Self(child))
    }
}

impl Drop for Reaper {
    fn drop(&mut self) {
        drop(self.0.stdin.take());
        // The reaper prints its own errors.
        let _ = self.0.wait();
    }
}

/// Runs the reaper: waits until the lab closes the reaper's standard input, and then removes the
/// resources of the run `id`.
pub(crate) fn clean_up_after_lab_exits(id: &str) {
    let mut nothing = Vec::new();
    // A read error is treated like the end of the input.
    let _ = std::io::stdin().read_to_end(&mut nothing);
    thread::sleep(EXIT_GRACE);
    remove_run(id);
}

/// Removes the cgroups, namespaces, mounts and files of the run `id`.
pub(crate) fn remove_run(id: &str) {
    remove_cgroups(id);
    net::Namespaces::remove(id);
    let dir = Path::new(RUNS_DIR).join(id);
    for mount in mounts_under(&dir) {
        let mount = mount.display().to_string();
        if let Err(error) = shell::run(&["umount", "-l", &mount]) {
            eprintln!("cannot unmount {mount}: {error:#}");
        }
    }
    faketime::remove_shm_files(&dir);
    if dir.exists()
        && let Err(error) = fs::remove_dir_all(&dir)
    {
        eprintln!("cannot remove {}: {error}", dir.display());
    }
}

/// Returns the ids of the runs that still have files or namespaces although their lab process has
/// exited.
pub(crate) fn find_leftover_runs() -> Vec<String> {
    let files = fs::read_dir(RUNS_DIR).into_iter().flatten().flatten();
    let files = files.filter_map(|entry| entry.file_name().into_string().ok());
    let spaces = net::list_lab_namespaces().into_iter();
    let mut ids: Vec<String> = files
        .chain(spaces)
        .filter_map(|name| Some(name.split('-').next()?.to_owned()))
        .filter(|id| {
            lab_pid_of_run(id).is_some_and(|pid| !Path::new(&format!("/proc/{pid}")).exists())
        })
        .collect();
    ids.sort();
    ids.dedup();
    ids
}

fn remove_cgroups(id: &str) {
    let top = Path::new(CPU_CGROUP_DIR).join(id);
    let inner = fs::read_dir(&top).into_iter().flatten().flatten();
    for group in inner.filter(|entry| entry.path().is_dir()) {
        // A cgroup that still contains processes cannot be removed, and is left for `watchfire-lab
        // clean`.
        let _ = fs::remove_dir(group.path());
    }
    let _ = fs::remove_dir(top);
}

fn mounts_under(dir: &Path) -> Vec<PathBuf> {
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let places = mounts.lines().filter_map(|line| line.split(' ').nth(1));
    places
        .map(PathBuf::from)
        .filter(|place| place.starts_with(dir))
        .collect()
}
