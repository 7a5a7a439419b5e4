//! Limits the CPU time of individual agents with a quota of cgroup v1's CPU controller.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};

use crate::run_paths::CPU_CGROUP_DIR;

/// The period over which the CPU quota is enforced, in microseconds.
const PERIOD_US: u64 = 100_000;

/// The cgroups that limit the CPU time of a run's agents.
pub(crate) struct Throttles {
    top: PathBuf,
}

impl Throttles {
    pub(super) fn new(id: &str) -> Self {
        Self {
            top: Path::new(CPU_CGROUP_DIR).join(id),
        }
    }

    /// Limits the process `pid` of `agent` to `percent` percent of one core. A value of 100 or more
    /// removes the limit.
    pub(crate) fn set_cpu_limit(&self, agent: usize, pid: u32, percent: f64) -> Result<()> {
        let group = self.top.join(format!("a{agent}"));
        fs::create_dir_all(&group).with_context(|| {
            format!(
                "cannot make {}: is cgroup v1's cpu controller mounted?",
                group.display()
            )
        })?;
        let quota = if percent >= 100.0 {
            "-1".to_owned()
        } else {
            ((percent / 100.0 * PERIOD_US as f64) as u64)
                .max(1_000)
                .to_string()
        };
        write_cgroup_file(&group.join("cpu.cfs_period_us"), &PERIOD_US.to_string())?;
        write_cgroup_file(&group.join("cpu.cfs_quota_us"), &quota)?;
        write_cgroup_file(&group.join("cgroup.procs"), &pid.to_string())
    }
}

fn write_cgroup_file(path: &Path, text: &str) -> Result<()> {
    fs::write(path, text).with_context(|| format!("cannot write {text} to {}", path.display()))
}
