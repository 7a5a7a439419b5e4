//! The locations and names of the files and cgroups that a run creates.

use crate::net;

/// The parent directory of each run's files. It is a tmpfs, because the verdict tables require one.
pub(crate) const RUNS_DIR: &str = "/dev/shm";

/// The mount point of cgroup v1's CPU controller, which holds the cgroups of throttled agents.
pub(crate) const CPU_CGROUP_DIR: &str = "/sys/fs/cgroup/cpu";

/// Returns a machine-wide unique id for the run number `run` of this process.
pub(crate) fn run_id(run: usize) -> String {
    format!("{}{}x{run}", net::PREFIX, std::process::id())
}

/// Returns the process id of the lab that created the run `id`, or `None` if `id` is not a run id.
pub(crate) fn lab_pid_of_run(id: &str) -> Option<u32> {
    let (pid, run) = id.strip_prefix(net::PREFIX)?.split_once('x')?;
    run.parse::<usize>().ok()?;
    pid.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_id_contains_the_labs_pid() {
        assert_eq!(lab_pid_of_run("wflab123x4"), Some(123));
        assert_eq!(lab_pid_of_run("wflabel"), None);
        assert_eq!(lab_pid_of_run("other123x4"), None);
    }
}
