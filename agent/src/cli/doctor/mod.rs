//! `watchfire doctor`: diagnoses problems on this host and in the POP, and suggests remedies.

mod finding;
mod host;
mod join;
mod pop;

use std::fs::File;
use std::path::Path;

use clap::Args;

use self::finding::{Finding, Weight};
use super::answer::{Failure, Format, print_json};
use super::asking::{AgentAddress, CONFIG, temporary_agent};

#[derive(Args)]
#[command(after_help = "Example:\n  \
                        sudo -u watchfire watchfire doctor --pop\n\n\
                        Exit status:\n  \
                        0  no problem was found, although the output may contain advice\n  \
                        1  at least one problem was found\n  \
                        2  the diagnosis could not run")]
pub(super) struct Options {
    /// Also examine the other members of the POP, using the information that the running agent has
    #[arg(long)]
    pop: bool,
    #[command(flatten)]
    agent: AgentAddress,
    #[command(flatten)]
    format: Format,
}

pub(super) fn run(options: &Options) -> Result<(), Failure> {
    let status = options.agent.socket().and_then(|socket| pop::ask(&socket));
    let running = status.as_ref().ok();
    // Whoever names another agent's socket, or may not read the file, has not asked for it.
    let is_asked_for = || {
        options.agent.socket.is_none() && temporary_agent().is_none() && File::open(CONFIG).is_ok()
    };
    let is_there = || is_asked_for().then_some(Path::new(CONFIG));
    let config = options.agent.config.as_deref().or_else(is_there);
    let mut findings = host::look(config, running);
    match &status {
        Ok(status) => {
            findings.push(Finding::ok("agent", pop::in_short(status)));
            findings.extend(pop::of_agent(status));
            if options.pop {
                findings.extend(pop::of_members(status));
            }
        }
        Err(error) => findings.push(no_agent(error, options.pop)),
    }
    let wrong = findings
        .iter()
        .filter(|it| it.weight == Weight::Wrong)
        .count();
    if options.format.json {
        print_json(&serde_json::json!({ "wrong": wrong, "findings": findings }))?;
    } else {
        for finding in &findings {
            let mark = match finding.weight {
                Weight::Ok => "ok    ",
                Weight::Advice => "advice",
                Weight::Wrong => "WRONG ",
            };
            let found = finding.found.replace('\n', &format!("\n{:24}", ""));
            say!("{mark}  {:<14}  {found}", finding.what);
            for line in finding.next.iter().flat_map(|next| next.lines()) {
                say!("{:24}{line}", "");
            }
        }
    }
    if wrong == 0 { Ok(()) } else { Err(Failure::No) }
}

/// Whoever asks about the POP needs an agent; whoever installs one has none yet.
fn no_agent(error: &Failure, needed: bool) -> Finding {
    let text = match error {
        Failure::Error(text) => text.as_str(),
        Failure::No => "the agent did not respond",
    };
    let (found, next) = text
        .split_once("\n  help: ")
        .unwrap_or((text, "start the agent"));
    if needed {
        Finding::wrong("agent", found, next)
    } else {
        Finding::advice("agent", found, next)
    }
}
