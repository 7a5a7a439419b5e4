//! `watchfire doctor`: diagnoses problems on this host and in the POP, and suggests remedies.

mod conditions;
mod gossip;
mod host;
mod join;
mod owners;
mod pop;
mod proxies;

use std::fs::File;
use std::path::Path;

use clap::Args;
use watchfire_api::{AdminCall, Status, call_agent};
use watchfire_daemon::diagnosis::finding::{self, Finding, Severity};

use super::client::{AgentAddress, DEFAULT_CONFIG_PATH, default_temporary_agent_dir};
use super::output::{Failure, Format, negative_unless, print_json};
use super::text::runbook_reference;

#[derive(Args)]
#[command(after_help = "Example:\n  \
                        sudo -u watchfire watchfire doctor --pop\n\n\
                        Exit status:\n  \
                        0  no problem was found, although the output may contain advice\n  \
                        1  at least one problem was found\n  \
                        2  the diagnosis could not run")]
pub(super) struct Options {
    /// Also examine the other members of the POP that the running agent knows, and connect to their gossip ports
    #[arg(long)]
    pop: bool,
    #[command(flatten)]
    agent: AgentAddress,
    #[command(flatten)]
    format: Format,
}

pub(super) fn run_doctor_command(options: &Options) -> Result<(), Failure> {
    let socket = options.agent.resolve_socket_path();
    let status = socket.and_then(|socket| Ok(call_agent::<Status>(&socket, &AdminCall::Status)?));
    let running = status.as_ref().ok();
    // Skip the default configuration file if the user selected another agent or cannot read it.
    let uses_default_config = || {
        options.agent.socket.is_none()
            && default_temporary_agent_dir().is_none()
            && File::open(DEFAULT_CONFIG_PATH).is_ok()
    };
    let default_config = || uses_default_config().then_some(Path::new(DEFAULT_CONFIG_PATH));
    let config = options.agent.config.as_deref().or_else(default_config);
    let socket = options.agent.resolve_socket_path().ok();
    let mut findings = host::diagnose_host(config, running, socket.as_deref());
    match &status {
        Ok(status) => {
            findings.push(Finding::ok("agent", pop::summarize_agent(status)));
            findings.extend(pop::diagnose_agent(status));
            findings.extend(gossip::diagnose_faults(status));
            findings.extend(conditions::diagnose_conditions(&status.local));
            findings.extend(proxies::diagnose_modules(status));
            findings.extend(proxies::diagnose_integrations(status));
            findings.extend(proxies::diagnose_coverage(status));
            if options.pop {
                findings.extend(pop::diagnose_pop(status));
                findings.push(gossip::test_tcp(status));
            }
        }
        Err(error) => findings.push(unreachable_agent_finding(error, options.pop)),
    }
    let is_wrong = |finding: &&Finding| finding.severity == Severity::Wrong;
    let wrong = findings.iter().filter(is_wrong).count();
    if options.format.json {
        print_json(&serde_json::json!({ "wrong": wrong, "findings": findings }))?;
    } else {
        for finding in &findings {
            let mark = match finding.severity {
                Severity::Ok => "ok    ",
                Severity::Advice => "advice",
                Severity::Wrong => "WRONG ",
            };
            let found = finding.observation.replace('\n', &format!("\n{:24}", ""));
            outln!("{mark}  {:<14}  {found}", finding.subject);
            for line in finding.remedy.iter().flat_map(|next| next.lines()) {
                outln!("{:24}{line}", "");
            }
        }
    }
    negative_unless(wrong == 0)
}

/// Returns the remedy that refers to `section` of the runbook.
fn see_runbook(section: &str) -> String {
    format!("see {}", runbook_reference(section))
}

/// Returns the finding for an unreachable agent. If `needed` is set, as for `--pop`, the finding is
/// a problem. Otherwise it is only advice, because the user may not have started an agent yet.
fn unreachable_agent_finding(error: &Failure, needed: bool) -> Finding {
    let text = match error {
        Failure::Error(text) => text.as_str(),
        Failure::Negative => "the agent did not respond",
    };
    let (found, next) = text
        .split_once("\n  help: ")
        .unwrap_or((text, "start the agent"));
    if needed {
        Finding::problem("agent", found, next)
    } else {
        Finding::advice("agent", found, next)
    }
}
