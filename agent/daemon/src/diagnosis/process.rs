//! The findings about the limits and the sandbox of a process.

use nix::ifaddrs::getifaddrs;
use nix::sched::{CpuSet, sched_getaffinity};
use nix::sys::resource::{Resource, getrlimit};
use nix::unistd::Pid;
use watchfire_probe::{
    Backend, Conntrack, FILES_BESIDE, NeighbourTable, Options as ProbeOptions, Prober, StartError,
    Statistics, UringError,
};

use super::finding::Finding;
use super::system::{read_kernel_version, read_trimmed};
use crate::phrases::{MANUAL_DIR, count_with_noun};

/// The first kernel version since Linux 6.1 that counts rings against `RLIMIT_MEMLOCK`.
const LOCKED_RINGS_KERNEL: (u32, u32) = (6, 14);

/// The approximate size of one probe thread's ring, in bytes.
const RING_BYTES: u64 = 1 << 20;

/// The usage of a kernel table, in percent, at which `watchfire doctor` recommends a larger limit.
const TABLE_ADVICE_PERCENT: u64 = 75;

/// Tests this process against the options `probe`. `prober` belongs to its probe threads, if it has
/// started any.
pub fn check_process(probe: &ProbeOptions, prober: Option<&Statistics>) -> Vec<Finding> {
    let memlock_limit = getrlimit(Resource::RLIMIT_MEMLOCK).map_or(u64::MAX, |(soft, _)| soft);
    let mut findings = vec![check_io_uring(probe, prober)];
    let fallbacks = match prober {
        Some(prober) => prober.feature_fallbacks().to_vec(),
        // Ignore the error, because `check_io_uring` already reports an unavailable backend.
        None => watchfire_probe::detect_fallbacks(probe).unwrap_or_default(),
    };
    findings.extend((fallbacks.iter()).map(|it| Finding::ok("kernel feature", it.to_string())));
    findings.extend([
        check_open_files_limit(probe, prober.is_some()),
        check_memlock_limit(probe, read_kernel_version().1, memlock_limit),
    ]);
    findings.extend(check_cpu_affinity(probe));
    findings.extend([
        check_local_ports(probe),
        check_clock_sync(),
        check_conntrack_usage(),
    ]);
    // `check_interface_access` reports that netlink is unavailable.
    for (family, v6) in [("IPv4", false), ("IPv6", true)] {
        let table = NeighbourTable::read(v6).ok().flatten();
        findings.extend(table.map(|it| check_neighbour_usage(family, it.count, it.max)));
    }
    findings.push(check_interface_access());
    findings
}

fn check_io_uring(probe: &ProbeOptions, prober: Option<&Statistics>) -> Finding {
    if probe.backend == Backend::Epoll {
        return Finding::ok("io_uring", "not used, because probe.backend is \"epoll\"");
    }
    if let Some(prober) = prober {
        return match prober.backend_fallback() {
            None => Finding::ok("io_uring", "available"),
            Some(cause) => Finding::advice(
                "io_uring",
                cause,
                "to use less CPU time than with epoll, remove the cause and restart the agent; in \
                 systemd, see LimitMEMLOCK=, LimitNOFILE= and SystemCallFilter=",
            ),
        };
    }
    let wanted = ProbeOptions {
        backend: Backend::IoUring,
        ..probe.clone()
    };
    let Err(error) = Prober::try_backend(&wanted) else {
        return Finding::ok("io_uring", "available");
    };
    let next = match read_trimmed("/proc/sys/kernel/io_uring_disabled").as_str() {
        _ if matches!(error, StartError::IoUring(UringError::Memory { .. })) => {
            "to use less CPU time than with epoll, raise the locked memory limit (LimitMEMLOCK= in \
             systemd)"
        }
        "1" | "2" => {
            "to use less CPU time than with epoll, enable io_uring with `sysctl \
             kernel.io_uring_disabled=0` (Linux 6.1 or later is required)"
        }
        _ => {
            "to use less CPU time than with epoll, run Linux 6.1 or later and make sure that no \
             seccomp profile blocks io_uring"
        }
    };
    let found = error
        .to_string()
        .lines()
        .next()
        .unwrap_or_default()
        .to_owned();
    if probe.backend == Backend::IoUring {
        Finding::problem(
            "io_uring",
            found,
            "set probe.backend = \"auto\", or run Linux 6.1 or later with io_uring enabled",
        )
    } else {
        Finding::advice("io_uring", found, next)
    }
}

/// Evaluates the hard limit, to which an agent raises its soft limit, or that soft limit if the agent
/// `has_started`.
fn check_open_files_limit(probe: &ProbeOptions, has_started: bool) -> Finding {
    let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) else {
        return Finding::advice(
            "open files",
            "failed to read the file descriptor limit",
            "check the limit with `ulimit -Hn`",
        );
    };
    let (kind, limit) = if has_started && soft < hard {
        ("soft", soft)
    } else {
        ("hard", hard)
    };
    let wanted = u64::from(probe.in_flight_max) * probe.threads as u64 + FILES_BESIDE;
    if limit >= wanted {
        return Finding::ok(
            "open files",
            format!("the {kind} limit is {limit}, and the agent needs {wanted}"),
        );
    }
    Finding::advice(
        "open files",
        format!("the {kind} limit is {limit}, but the configured concurrency needs {wanted}"),
        "raise the file descriptor limit (LimitNOFILE= in systemd) or lower probe.in_flight_max; \
         otherwise the agent runs fewer concurrent probes than configured",
    )
}

/// Compares `limit`, the soft limit on locked memory in bytes, with the rings of all probe threads.
fn check_memlock_limit(probe: &ProbeOptions, version: (u32, u32), limit: u64) -> Finding {
    if version < LOCKED_RINGS_KERNEL || probe.backend == Backend::Epoll {
        return Finding::ok("locked memory", "the limit does not apply to the probes");
    }
    let wanted = RING_BYTES * probe.threads as u64;
    if limit >= wanted {
        return Finding::ok("locked memory", "the limit is high enough for io_uring");
    }
    Finding::advice(
        "locked memory",
        format!(
            "the limit is {} KiB, but io_uring needs about {} KiB for {}",
            limit >> 10,
            wanted >> 10,
            count_with_noun(probe.threads, "probe thread")
        ),
        "raise the locked memory limit (LimitMEMLOCK= in systemd) or lower probe.threads",
    )
}

/// Compares the CPUs on which this process may run with the number of unpinned probe threads.
fn check_cpu_affinity(probe: &ProbeOptions) -> Option<Finding> {
    let mask = sched_getaffinity(Pid::this()).ok()?;
    let cpus = (0..CpuSet::count()).filter(|&cpu| mask.is_set(cpu).unwrap_or(false));
    let cpus = cpus.count();
    let found = format!(
        "the affinity mask has {} for {}",
        count_with_noun(cpus, "CPU"),
        count_with_noun(probe.threads, "probe thread")
    );
    Some(match &probe.pin_cores {
        Some(cores) => Finding::ok("cpu affinity", format!("{found}, pinned to {cores:?}")),
        None if cpus >= probe.threads => Finding::ok("cpu affinity", found),
        None => Finding::advice(
            "cpu affinity",
            found,
            "allow more CPUs (CPUAffinity= and AllowedCPUs= in systemd) or lower probe.threads",
        ),
    })
}

fn check_local_ports(probe: &ProbeOptions) -> Finding {
    let ((low, high), setting) = match probe.port_range {
        Some(range) => (range, "probe.port_range"),
        None => (
            watchfire_probe::ephemeral_port_range(),
            "net.ipv4.ip_local_port_range",
        ),
    };
    let count = (low..=high).len();
    let found = format!(
        "{setting} has {} ({low} to {high})",
        count_with_noun(count, "port")
    );
    if count * probe.source_addrs.len().max(1) >= probe.in_flight_max as usize {
        return Finding::ok("local ports", found);
    }
    Finding::advice(
        "local ports",
        format!(
            "{found}, but probe.in_flight_max is {}",
            probe.in_flight_max
        ),
        format!(
            "widen {setting} or lower probe.in_flight_max; a probe that finds no free port is not \
             measured"
        ),
    )
}

fn check_clock_sync() -> Finding {
    match watchfire_probe::read_clock_sync() {
        Ok(true) => Finding::ok("clock", "the system clock is synchronised"),
        Ok(false) => Finding::advice(
            "clock",
            "the kernel reports that the system clock is not synchronised",
            "run an NTP client such as chrony or systemd-timesyncd; certificate validation, event \
             timestamps and the expiry of overrides depend on the system clock",
        ),
        Err(error) => Finding::advice(
            "clock",
            format!("failed to read the clock's synchronisation status: {error}"),
            "allow the system calls adjtimex and clock_adjtime (in systemd, add them to \
             SystemCallFilter= and remove ProtectClock=)",
        ),
    }
}

fn check_conntrack_usage() -> Finding {
    let remedy = format!(
        "raise net.netfilter.nf_conntrack_max, or exempt probes with a notrack rule (see \
         {MANUAL_DIR}/origins/probes.md)"
    );
    let table = match Conntrack::read() {
        Ok(Some(table)) => table,
        Ok(None) => return Finding::ok("conntrack", "connection tracking is not loaded"),
        Err(error) => {
            return Finding::advice(
                "conntrack",
                format!("failed to read the usage of the conntrack table: {error}"),
                "make /proc/sys readable (in systemd, remove ProcSubset=pid); otherwise the agent \
                 cannot detect a full conntrack table and may mark healthy origins as Down",
            );
        }
    };
    let usage = format!("{} of {} entries are in use", table.count, table.max);
    if table.is_under_pressure() {
        let found = format!(
            "the conntrack table is full, so the agent does not count timeouts as origin \
             failures: {usage}"
        );
        Finding::problem("conntrack", found, remedy)
    } else if table.max > 0 && table.count * 100 >= table.max * TABLE_ADVICE_PERCENT {
        Finding::advice("conntrack", usage, remedy)
    } else {
        Finding::ok("conntrack", usage)
    }
}

/// Evaluates the usage of a neighbour table. A table at its limit can still evict old entries, so
/// only the running agent can report that it has lost probes.
fn check_neighbour_usage(family: &str, count: u32, max: u32) -> Finding {
    let usage = format!("{count} of {max} entries of the {family} neighbour table are in use");
    if u64::from(count) * 100 < u64::from(max) * TABLE_ADVICE_PERCENT {
        return Finding::ok("neighbours", usage);
    }
    let remedy = format!(
        "raise net.{}.neigh.default.gc_thresh3 and gc_thresh2 on the host (see \
         {MANUAL_DIR}/origins/probes.md)",
        family.to_lowercase()
    );
    Finding::advice("neighbours", usage, remedy)
}

fn check_interface_access() -> Finding {
    match getifaddrs() {
        Ok(_) => Finding::ok(
            "interfaces",
            "the link state of the network interfaces is readable",
        ),
        Err(error) => Finding::problem(
            "interfaces",
            format!(
                "failed to list the network interfaces, so the agent may mark healthy origins \
                 as Down if a local link fails: {error}"
            ),
            "allow netlink sockets (in systemd, add AF_NETLINK to RestrictAddressFamilies=)",
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::diagnosis::finding::Severity;

    #[test]
    fn the_locked_memory_limit_must_hold_every_ring_on_a_recent_kernel() {
        for (backend, threads, version, expected) in [
            (Backend::Auto, 8, (6, 18), Severity::Ok),
            (Backend::Auto, 16, (6, 14), Severity::Advice),
            (Backend::Auto, 16, (6, 12), Severity::Ok),
            (Backend::Epoll, 16, (6, 18), Severity::Ok),
        ] {
            let probe = ProbeOptions {
                threads,
                backend,
                ..ProbeOptions::default()
            };
            let finding = check_memlock_limit(&probe, version, 8 << 20);
            assert_eq!(
                finding.severity, expected,
                "{backend} {threads} {version:?}"
            );
        }
    }

    #[test]
    fn a_nearly_full_neighbour_table_gets_advice_for_its_family() {
        assert_eq!(check_neighbour_usage("IPv6", 767, 1_024).remedy, None);
        let remedy = check_neighbour_usage("IPv6", 768, 1_024).remedy.unwrap();
        assert!(remedy.contains("net.ipv6.neigh.default.gc_thresh3"));
    }
}
