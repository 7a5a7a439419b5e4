//! Reads the resource usage of processes from /proc: CPU time by thread, memory and file
//! descriptors.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use nix::time::clock_getcpuclockid;
use nix::unistd::Pid;

/// The resource usage of one process.
#[derive(Clone, Debug, Default)]
pub(crate) struct ProcessUsage {
    /// The CPU time since the process started, in nanoseconds, by thread role (such as "gossip").
    pub(crate) cpu_ns: BTreeMap<String, u64>,
    /// The resident set size, in bytes.
    pub(crate) rss_bytes: u64,
    /// The anonymous part of the resident set, in bytes. A memory leak would appear here.
    pub(crate) heap_bytes: u64,
    /// The number of open file descriptors.
    pub(crate) files: usize,
    /// The number of threads.
    pub(crate) threads: usize,
}

impl ProcessUsage {
    /// Reads the usage of the process `pid`. Returns `None` if the process has exited.
    pub(crate) fn read_from_proc(pid: u32) -> Option<Self> {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        let mut cpu_ns = cpu_ns_by_thread_role(pid)?;
        // Only control threads exit before the process, whose clock still includes their time.
        let exited_ns = self::cpu_ns(pid)?.saturating_sub(cpu_ns.values().sum());
        *cpu_ns.entry("control".to_owned()).or_default() += exited_ns;
        let threads = parse_status_field(&status, "Threads:")? as usize;
        let files = fs::read_dir(format!("/proc/{pid}/fd")).ok()?.count();
        Some(Self {
            cpu_ns,
            rss_bytes: parse_status_field(&status, "VmRSS:")? * 1024,
            heap_bytes: parse_status_field(&status, "RssAnon:")? * 1024,
            files,
            threads,
        })
    }

    /// Returns the CPU time of all threads since the process started, in nanoseconds.
    pub(crate) fn cpu_total_ns(&self) -> u64 {
        self.cpu_ns.values().sum()
    }
}

/// Returns the CPU time of the process `pid` by thread role, in nanoseconds.
fn cpu_ns_by_thread_role(pid: u32) -> Option<BTreeMap<String, u64>> {
    let mut by_kind = BTreeMap::new();
    for task in fs::read_dir(format!("/proc/{pid}/task")).ok()? {
        let Ok(path) = task.map(|task| task.path()) else {
            continue;
        };
        // A thread can exit during the scan.
        let Ok(name) = fs::read_to_string(path.join("comm")) else {
            continue;
        };
        let Ok(ran) = fs::read_to_string(path.join("schedstat")) else {
            continue;
        };
        *by_kind
            .entry(thread_role(name.trim()).to_owned())
            .or_insert(0) += parse_schedstat_cpu_ns(&ran);
    }
    Some(by_kind)
}

/// Returns the total CPU time of the process `pid`, in nanoseconds. This is cheaper than
/// [`ProcessUsage::read_from_proc`].
pub(crate) fn cpu_ns(pid: u32) -> Option<u64> {
    let clock = clock_getcpuclockid(Pid::from_raw(pid.cast_signed())).ok()?;
    u64::try_from(Duration::from(clock.now().ok()?).as_nanos()).ok()
}

/// Returns whether the process `pid` has an io_uring instance open.
pub(crate) fn has_io_uring(pid: u32) -> bool {
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd"));
    let descriptors = descriptors.into_iter().flatten().flatten();
    descriptors
        .filter_map(|entry| fs::read_link(entry.path()).ok())
        .any(|target| target.as_os_str() == "anon_inode:[io_uring]")
}

/// Returns the CPU time of the calling thread, in nanoseconds.
pub(crate) fn current_thread_cpu_ns() -> u64 {
    let ran = fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    parse_schedstat_cpu_ns(&ran)
}

/// Returns the CPU time of the lab's own process, in nanoseconds.
pub(crate) fn current_process_cpu_ns() -> u64 {
    cpu_ns(std::process::id()).unwrap_or(0)
}

/// Returns the role of the agent thread called `name`: "gossip", "probe", "log" or "control".
fn thread_role(name: &str) -> &str {
    match name {
        "gossip" => "gossip",
        _ if name.starts_with("probe-") => "probe",
        _ if name.starts_with("tracing") => "log",
        _ => "control",
    }
}

fn parse_schedstat_cpu_ns(schedstat: &str) -> u64 {
    let first = schedstat.split_whitespace().next();
    first.and_then(|word| word.parse().ok()).unwrap_or(0)
}

fn parse_status_field(status: &str, key: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix(key))?;
    line.split_whitespace().next()?.parse().ok()
}

/// Returns the memory that new processes can use without swapping, in bytes.
pub(crate) fn available_memory_bytes() -> anyhow::Result<usize> {
    let text = fs::read_to_string("/proc/meminfo")?;
    let value = text.lines().find_map(|it| it.strip_prefix("MemAvailable:"));
    let kilobytes = value.unwrap_or_default().trim_end_matches("kB").trim();
    Ok(kilobytes.parse::<usize>()? * 1_024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proc_files_are_read() {
        assert_eq!(parse_schedstat_cpu_ns("123456 77 3\n"), 123_456);
        assert_eq!(
            parse_status_field("Name:\tx\nVmRSS:\t  2048 kB\n", "VmRSS:"),
            Some(2048)
        );
        assert_eq!(thread_role("probe-0"), "probe");
        assert_eq!(thread_role("watchfire"), "control");
    }

    #[test]
    fn usage_of_the_current_process_is_readable() {
        let own = ProcessUsage::read_from_proc(std::process::id()).unwrap();
        assert!(own.rss_bytes > 0 && own.files > 0 && own.threads > 0);
    }
}
