//! The findings of `watchfire doctor` about this host and the configuration.

use std::net::{TcpListener, UdpSocket};
use std::path::Path;

use nix::unistd::geteuid;
use watchfire_api::{AdminError, HostDiagnosis, HostFaultStatus, Status};
use watchfire_config::{AgentConfig, ConfigError};
use watchfire_daemon::bridges::{self, Bridges};
use watchfire_daemon::diagnosis::process::check_process;
use watchfire_daemon::diagnosis::system::{
    check_gossip_mtu, check_table_free_space, read_kernel_version,
};
use watchfire_daemon::diagnosis::{config_error_finding, identify_file};
use watchfire_daemon::runtime::{check_config, check_config_with};
use watchfire_host::Origins;

use super::finding::{Finding, Severity};
use super::{join, owners};
use crate::cli::text::count_with_noun;

/// The oldest recommended kernel, which is also the oldest that the io_uring backend runs on.
const RECOMMENDED_KERNEL: (u32, u32) = (6, 1);

/// The maximum number of warnings about origins files. `watchfire config check` lists all.
const WARNINGS_SHOWN: usize = 5;

/// Runs all diagnostic checks of this host and of the configuration file `config`. `running` is the
/// status of the local agent, if one is running, and `socket` is its admin socket.
pub(super) fn diagnose_host(
    config: Option<&Path>,
    running: Option<&Status>,
    socket: Option<&Path>,
) -> Vec<Finding> {
    let (release, version) = read_kernel_version();
    let mut findings = vec![check_kernel_version(&release, version)];
    let diagnosis = running.and(socket).map(watchfire_api::fetch_host_diagnosis);
    findings.push(describe_tested_process(diagnosis.as_ref()));
    let diagnosis = diagnosis.and_then(Result::ok);
    let agent = config.and_then(|file| watchfire_daemon::runtime::load_agent_config(file).ok());
    match config {
        Some(file) => findings.extend(check_config_file(file, agent.as_ref(), diagnosis.as_ref())),
        None => findings.push(Finding::advice(
            "configuration",
            "no configuration file was checked",
            "run `watchfire doctor --config FILE` to check the agent's configuration",
        )),
    }
    let probe = agent.as_ref().map(|it| it.probe.clone());
    let agent = agent.filter(|it| it.host_errors.is_empty());
    if let Some(diagnosis) = diagnosis {
        findings.extend(diagnosis.findings.into_iter().map(Finding::from));
    } else {
        findings.extend(check_process(&probe.unwrap_or_default(), None));
        if let Some(agent) = &agent {
            findings.push(check_table_free_space(&agent.table.path));
            findings.push(check_gossip_mtu(agent));
        }
    }
    let faults = running.iter().flat_map(|it| &it.local.host_faults);
    findings.extend(faults.filter_map(describe_fault));
    if let Some(agent) = &agent {
        findings.extend(join::diagnose_join_addresses(agent));
        if running.is_none() {
            findings.extend(check_ports_free(agent));
        }
    }
    findings
}

/// Returns the finding that names the process whose limits are tested. `diagnosis` is the response
/// of the agent, if one is running.
fn describe_tested_process(diagnosis: Option<&Result<HostDiagnosis, AdminError>>) -> Finding {
    let uid = geteuid();
    let own = format!("tested the limits of this `watchfire doctor` process (UID {uid})");
    match diagnosis {
        Some(Ok(HostDiagnosis { pid, .. })) => Finding::ok(
            "limits",
            format!("tested the limits of the running agent (PID {pid})"),
        ),
        Some(Err(error)) => Finding::advice(
            "limits",
            format!("{own}, because the running agent failed to test its own: {error}"),
            "read the agent's limits from /proc/PID/limits",
        ),
        None => Finding::advice(
            "limits",
            format!("{own}, because no agent answers"),
            "a service has other limits than a shell, so run `watchfire doctor` again while the \
             agent is running",
        ),
    }
}

/// Returns the finding for `fault`. The test of the conntrack table has a finding of its own.
fn describe_fault(fault: &HostFaultStatus) -> Option<Finding> {
    let subject = match &*fault.cause {
        "conntrack_table_full" => return None,
        "neighbour_table_full" => "neighbours",
        _ => "interfaces",
    };
    Some(Finding::problem(subject, &fault.text, &fault.remedy))
}

/// Validates `file`, whose settings are `agent`. If the running agent uses that file, its `diagnosis`
/// determines whether the settings can be applied.
fn check_config_file(
    file: &Path,
    agent: Option<&AgentConfig>,
    diagnosis: Option<&HostDiagnosis>,
) -> Vec<Finding> {
    let id = identify_file(file);
    let mut findings = Vec::new();
    let checked = match diagnosis.filter(|it| id.is_some() && it.config_file_id == id) {
        Some(diagnosis) => {
            findings.extend(diagnosis.config_findings.iter().cloned().map(Finding::from));
            check_config_with(file, |_| Vec::new())
        }
        None => check_config(file),
    };
    let describe = |error: ConfigError| config_error_finding(&error.to_string());
    match checked {
        Ok(reading) if reading.read.as_ref().is_none_or(|it| it.held.is_empty()) => {
            let is_valid = findings.is_empty();
            let origins = reading.read.map(|it| it.origins).unwrap_or_default();
            let count = count_with_noun(origins.origin_count(), "origin");
            findings.extend(check_bridges(&origins.origins, agent));
            if let Some(agent) = agent {
                findings.extend(owners::diagnose_owners(&origins, agent));
            }
            let warnings = origins.warnings.iter().take(WARNINGS_SHOWN);
            findings.extend(warnings.map(|it| Finding {
                severity: Severity::Advice,
                ..config_error_finding(it.to_string().trim_start_matches("warning: "))
            }));
            let found = format!("{} is valid and defines {count}", file.display());
            findings.extend(is_valid.then(|| Finding::ok("configuration", found)));
        }
        Ok(reading) => {
            let held = reading.read.into_iter().flat_map(|read| read.held);
            findings.extend(held.flat_map(|held| held.errors).map(describe));
        }
        Err(errors) => findings.extend(errors.0.into_iter().map(describe)),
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

#[cfg(test)]
mod tests {
    use super::*;
    use watchfire_daemon::diagnosis::system::parse_kernel_version;

    #[test]
    fn kernels_are_compared_by_number() {
        assert_eq!(parse_kernel_version("6.1.0-13-amd64"), (6, 1));
        assert_eq!(parse_kernel_version("5.15"), (5, 15));
        assert_eq!(parse_kernel_version(""), (0, 0));
        assert_eq!(
            check_kernel_version("6.12.3", parse_kernel_version("6.12.3")).severity,
            Severity::Ok
        );
        assert_eq!(
            check_kernel_version("5.15", parse_kernel_version("5.15")).severity,
            Severity::Advice
        );
    }

    #[test]
    fn config_error_is_split_into_problem_and_remedy() {
        let finding = config_error_finding("a.toml:1: what\n  help: do that");
        assert_eq!(finding.observation, "a.toml:1: what");
        assert_eq!(finding.remedy.as_deref(), Some("do that"));
    }
}
