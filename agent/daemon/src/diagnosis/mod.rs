//! The tests of `watchfire doctor` whose results depend on the process that makes them: its limits,
//! its sandbox and its namespaces.
//!
//! A running agent makes these tests itself, for `GET /v1/host`. Without one, `watchfire doctor`
//! tests its own process.

pub mod finding;
pub mod process;
pub mod system;

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use watchfire_api::HostDiagnosis;
use watchfire_config::{AgentConfig, ConfigError};
use watchfire_probe::{Backend, Statistics};

use self::finding::Finding;
use self::process::check_process;
use self::system::{check_gossip_mtu, check_table_free_space};

/// A function that returns the settings that this process cannot apply.
pub(crate) type HostCheck = fn(&AgentConfig) -> Vec<ConfigError>;

/// Tests the process of the running agent, which has started with `config`.
pub(crate) fn diagnose_running_agent(
    config: &AgentConfig,
    prober: &Statistics,
    check_host: HostCheck,
) -> HostDiagnosis {
    let mut findings = check_process(&config.probe, Some(prober));
    findings.push(check_table_free_space(&config.table.path));
    findings.push(check_gossip_mtu(config));
    let mut diagnosis = HostDiagnosis {
        pid: std::process::id(),
        findings: findings.into_iter().map(Into::into).collect(),
        ..HostDiagnosis::default()
    };
    if let Ok(mut edited) = AgentConfig::load(&config.file) {
        // A test ring would compete with the agent's own rings for locked memory.
        if edited.probe.backend != Backend::IoUring || config.probe.backend == Backend::IoUring {
            edited.probe.backend = Backend::Epoll;
        }
        let errors = check_host(&edited).into_iter();
        let findings = errors.map(|error| config_error_finding(&error.to_string()).into());
        diagnosis.config_findings = findings.collect();
        diagnosis.config_file_id = identify_file(&config.file);
    }
    diagnosis
}

/// Returns an identifier of `file` that is the same in every mount namespace.
pub fn identify_file(file: &Path) -> Option<String> {
    let metadata = fs::metadata(file).ok()?;
    Some(format!("{}:{}", metadata.dev(), metadata.ino()))
}

pub fn config_error_finding(error: &str) -> Finding {
    let (found, next) = error
        .split_once("help: ")
        .unwrap_or((error, "run `watchfire config check` for details"));
    Finding::problem("configuration", found.trim_end(), next)
}
