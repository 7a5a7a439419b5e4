//! The findings of `watchfire doctor` about this host and the configuration.

use std::fs;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::path::Path;

use nix::ifaddrs::getifaddrs;
use nix::sys::resource::{Resource, getrlimit};
use nix::sys::statvfs::statvfs;
use watchfire_api::Status;
use watchfire_config::AgentConfig;
use watchfire_host::Origins;
use watchfire_probe::{
    Backend, Conntrack, FILES_BESIDE, Options as ProbeOptions, Prober, StartError, UringError,
};

use super::finding::{Finding, Severity};
use super::join;
use crate::bridges::{self, Bridges};
use crate::cli::text::{MANUAL_DIR, count_with_noun};
use crate::daemon::{check_config, nearest_existing_ancestor};

/// The oldest recommended kernel, which is also the oldest that the io_uring backend runs on.
const RECOMMENDED_KERNEL: (u32, u32) = (6, 1);

/// The first kernel version since [`RECOMMENDED_KERNEL`] that counts rings against `RLIMIT_MEMLOCK`.
const LOCKED_RINGS_KERNEL: (u32, u32) = (6, 14);

/// The approximate size of one probe thread's ring, in bytes.
const RING_BYTES: u64 = 1 << 20;

/// The combined size of the IPv6 and UDP headers of a gossip datagram, in bytes.
const HEADERS_BYTES: u32 = 48;

/// The minimum recommended free space on the table's file system, in bytes. With less, the agent
/// may be unable to grow the table.
const TABLE_MIN_FREE_BYTES: u64 = 32 << 20;

/// The conntrack table usage, in percent, at which `watchfire doctor` recommends a larger limit.
const CONNTRACK_ADVICE_PERCENT: u64 = 75;

/// The maximum number of warnings about origins files. `watchfire config check` lists all.
const WARNINGS_SHOWN: usize = 5;

/// Runs all diagnostic checks of this host and of the configuration file `config`. `running` is the
/// status of the local agent, if one is running.
pub(super) fn diagnose_host(config: Option<&Path>, running: Option<&Status>) -> Vec<Finding> {
    let release = nix::sys::utsname::uname()
        .map(|it| it.release().to_string_lossy().into_owned())
        .unwrap_or_default();
    let version = parse_kernel_version(&release);
    let memlock_limit = getrlimit(Resource::RLIMIT_MEMLOCK).map_or(u64::MAX, |(soft, _)| soft);
    let mut findings = vec![check_kernel_version(&release, version)];
    let Some(file) = config else {
        let probe = ProbeOptions::default();
        findings.push(check_io_uring(&probe));
        findings.extend(check_kernel_features(&probe));
        findings.extend([
            check_open_files_limit(&probe),
            check_memlock_limit(&probe, version, memlock_limit),
            check_clock_sync(),
        ]);
        findings.extend([check_conntrack_usage(), check_interface_access()]);
        findings.push(Finding::advice(
            "configuration",
            "no configuration file was checked",
            "run `watchfire doctor --config FILE` to check the agent's configuration",
        ));
        return findings;
    };
    let agent = crate::daemon::load_agent_config(file);
    match check_config(file) {
        Ok(reading) if reading.read.as_ref().is_none_or(|it| it.held.is_empty()) => {
            let origins = reading.read.map(|it| it.origins).unwrap_or_default();
            let count = origins.origin_count();
            findings.extend(check_bridges(&origins.origins, agent.as_ref().ok()));
            let warnings = origins.warnings.iter().take(WARNINGS_SHOWN);
            findings.extend(warnings.map(|it| Finding {
                weight: Severity::Advice,
                ..config_error_finding(it.to_string().trim_start_matches("warning: "))
            }));
            findings.push(Finding::ok(
                "configuration",
                format!(
                    "{} is valid and defines {}",
                    file.display(),
                    count_with_noun(count, "origin")
                ),
            ));
        }
        Ok(reading) => {
            let held = reading.read.into_iter().flat_map(|read| read.held);
            let errors = held.flat_map(|held| held.errors);
            findings.extend(errors.map(|error| config_error_finding(&error.to_string())));
        }
        Err(errors) => {
            findings.extend(
                errors
                    .0
                    .iter()
                    .map(|error| config_error_finding(&error.to_string())),
            );
        }
    }
    let default = ProbeOptions::default();
    let probe = agent.as_ref().map_or(&default, |agent| &agent.probe);
    findings.push(check_io_uring(probe));
    findings.extend(check_kernel_features(probe));
    findings.extend([
        check_open_files_limit(probe),
        check_memlock_limit(probe, version, memlock_limit),
        check_clock_sync(),
    ]);
    findings.extend([check_conntrack_usage(), check_interface_access()]);
    if let Some(agent) = agent.as_ref().ok().filter(|it| it.host_errors.is_empty()) {
        findings.push(check_table_free_space(&agent.table.path));
        findings.push(check_gossip_mtu(agent));
        findings.extend(join::diagnose_join_addresses(agent));
        if running.is_none() {
            findings.extend(check_ports_free(agent));
        }
    }
    findings
}

/// Warns about the `origins` whose fixed or resolved address is on a local container bridge.
fn check_bridges(origins: &Origins, agent: Option<&AgentConfig>) -> Option<Finding> {
    let bridges = Bridges::current();
    let mut names = bridges.find_origins(origins);
    if let Some(agent) = agent {
        names.extend(bridges.find_resolved(origins, &agent.table.path));
    }
    let found = bridges::describe(&names)?;
    Some(Finding::advice("configuration", found, bridges::REMEDY))
}

fn config_error_finding(error: &str) -> Finding {
    let (found, next) = error
        .split_once("help: ")
        .unwrap_or((error, "run `watchfire config check` for details"));
    Finding::problem("configuration", found.trim_end(), next)
}

fn check_kernel_version(release: &str, version: (u32, u32)) -> Finding {
    if version >= RECOMMENDED_KERNEL {
        Finding::ok("kernel", release)
    } else {
        Finding::advice(
            "kernel",
            format!("Linux {release} is older than the recommended minimum, Linux 6.1"),
            "upgrade the kernel; the io_uring backend, which uses less CPU time than epoll, needs \
             Linux 6.1 or later",
        )
    }
}

fn check_io_uring(probe: &ProbeOptions) -> Finding {
    if probe.backend == Backend::Epoll {
        return Finding::ok("io_uring", "not used, because probe.backend is \"epoll\"");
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

/// Returns a finding for each kernel feature that the probe threads replace with a fallback.
fn check_kernel_features(probe: &ProbeOptions) -> impl Iterator<Item = Finding> {
    // Ignore the error, because `check_io_uring` already reports an unavailable backend.
    let fallbacks = watchfire_probe::detect_fallbacks(probe).unwrap_or_default();
    (fallbacks.into_iter()).map(|fallback| Finding::ok("kernel feature", fallback.to_string()))
}

fn check_open_files_limit(probe: &ProbeOptions) -> Finding {
    let Ok((_, hard)) = getrlimit(Resource::RLIMIT_NOFILE) else {
        return Finding::advice(
            "open files",
            "failed to read the file descriptor limit",
            "check the limit with `ulimit -Hn`",
        );
    };
    let wanted = u64::from(probe.in_flight_max) * probe.threads as u64 + FILES_BESIDE;
    if hard >= wanted {
        return Finding::ok(
            "open files",
            format!("the hard limit is {hard}, and the agent needs {wanted}"),
        );
    }
    Finding::advice(
        "open files",
        format!("the hard limit is {hard}, but the configured concurrency needs {wanted}"),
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
    } else if table.max > 0 && table.count * 100 >= table.max * CONNTRACK_ADVICE_PERCENT {
        Finding::advice("conntrack", usage, remedy)
    } else {
        Finding::ok("conntrack", usage)
    }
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

fn check_table_free_space(path: &Path) -> Finding {
    // Configuration validation already rejects a path that is not on a tmpfs.
    let Some(Ok(found)) = nearest_existing_ancestor(path).map(statvfs) else {
        return Finding::problem(
            "table",
            format!("failed to access the file system of {}", path.display()),
            "create the table's directory on a tmpfs, such as /run/watchfire",
        );
    };
    let free = found
        .blocks_available()
        .saturating_mul(found.fragment_size());
    let found = format!(
        "{}: the file system has {} MiB free",
        path.display(),
        free >> 20
    );
    if free >= TABLE_MIN_FREE_BYTES {
        return Finding::ok("table", found);
    }
    Finding::advice(
        "table",
        found,
        "free some space on that file system; when the table grows, the agent writes a new table \
         file before it deletes the old one",
    )
}

/// Checks that the MTU of the gossip interface fits datagrams of the configured size without
/// fragmentation.
fn check_gossip_mtu(agent: &AgentConfig) -> Finding {
    let needed = u32::try_from(agent.gossip.datagram_bytes).unwrap_or(u32::MAX) + HEADERS_BYTES;
    let Some((interface, mtu)) = find_interface_and_mtu(agent.gossip.advertise) else {
        return Finding::advice(
            "mtu",
            format!(
                "the MTU is unknown, because no local interface has the address {}",
                agent.gossip.advertise.ip()
            ),
            format!(
                "if gossip.advertise is a NAT address, make sure that the path between the \
                 members has an MTU of at least {needed}"
            ),
        );
    };
    if mtu >= needed {
        return Finding::ok(
            "mtu",
            format!("{interface} has an MTU of {mtu}, and gossip needs {needed}"),
        );
    }
    Finding::problem(
        "mtu",
        format!("{interface} has an MTU of {mtu}, but gossip needs {needed}"),
        format!(
            "set datagram_bytes = {} in the [gossip] section on all members",
            mtu.saturating_sub(HEADERS_BYTES)
        ),
    )
}

/// Returns the name and MTU of the local interface that has the IP address of `addr`.
fn find_interface_and_mtu(addr: SocketAddr) -> Option<(String, u32)> {
    let has = |it: &nix::ifaddrs::InterfaceAddress| {
        let storage = it.address.as_ref()?;
        let v4 = storage.as_sockaddr_in().map(|it| it.ip().into());
        let ip = v4.or_else(|| storage.as_sockaddr_in6().map(|it| it.ip().into()));
        (ip == Some(addr.ip())).then(|| it.interface_name.clone())
    };
    // The loopback interface handles all of 127.0.0.0/8, even addresses that it does not list.
    let local = addr.ip().is_loopback().then(|| "lo".to_owned());
    let name = getifaddrs().ok()?.find_map(|it| has(&it)).or(local)?;
    let mtu = read_trimmed(&format!("/sys/class/net/{name}/mtu"))
        .parse()
        .ok()?;
    Some((name, mtu))
}

/// Checks that no other process uses a port on which the agent listens.
fn check_ports_free(agent: &AgentConfig) -> Vec<Finding> {
    let finding = |key: &str, addr, tool: &str, bound: std::io::Result<()>| match bound {
        Ok(()) => Finding::ok("port", format!("{key} {addr} is free")),
        Err(error) => Finding::problem(
            "port",
            format!("{key}: failed to bind {addr}: {error}"),
            format!("run `{tool}` to find the process that uses the port"),
        ),
    };
    let tcp = |addr| TcpListener::bind(addr).map(drop);
    let gossip = agent.gossip.bind;
    let bound = UdpSocket::bind(gossip).and_then(|_| tcp(gossip));
    let mut findings = vec![finding("gossip.bind", gossip, "ss -ltunp", bound)];
    let admin_listen = agent.admin_tcp.as_ref().map(|admin| admin.listen);
    for (key, listen) in [
        ("metrics.listen", agent.metrics_listen),
        ("agent_check.listen", agent.agent_check_listen),
        ("admin.listen", admin_listen),
    ] {
        findings.extend(listen.map(|addr| finding(key, addr, "ss -ltnp", tcp(addr))));
    }
    findings
}

fn read_trimmed(path: &str) -> String {
    fs::read_to_string(path)
        .unwrap_or_default()
        .trim()
        .to_owned()
}

/// Parses the major and minor version from a kernel release such as `6.1.0-13-amd64`.
fn parse_kernel_version(release: &str) -> (u32, u32) {
    let mut parts = release.split(|c: char| !c.is_ascii_digit()).map(str::parse);
    let mut next = || parts.next().and_then(Result::ok).unwrap_or(0);
    (next(), next())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::doctor::finding::Severity;

    #[test]
    fn kernels_are_compared_by_number() {
        assert_eq!(parse_kernel_version("6.1.0-13-amd64"), (6, 1));
        assert_eq!(parse_kernel_version("5.15"), (5, 15));
        assert_eq!(parse_kernel_version(""), (0, 0));
        assert_eq!(
            check_kernel_version("6.12.3", parse_kernel_version("6.12.3")).weight,
            Severity::Ok
        );
        assert_eq!(
            check_kernel_version("5.15", parse_kernel_version("5.15")).weight,
            Severity::Advice
        );
    }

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
            assert_eq!(finding.weight, expected, "{backend} {threads} {version:?}");
        }
    }

    #[test]
    fn the_loopback_has_an_mtu_for_all_its_addresses() {
        let (name, mtu) = find_interface_and_mtu("127.9.9.9:1".parse().unwrap()).unwrap();
        assert!(name == "lo" && mtu >= 1_280, "{name} {mtu}");
        assert_eq!(find_interface_and_mtu("192.0.2.1:1".parse().unwrap()), None);
    }

    #[test]
    fn config_error_is_split_into_problem_and_remedy() {
        let finding = config_error_finding("a.toml:1: what\n  help: do that");
        assert_eq!(finding.found, "a.toml:1: what");
        assert_eq!(finding.next.as_deref(), Some("do that"));
    }
}
