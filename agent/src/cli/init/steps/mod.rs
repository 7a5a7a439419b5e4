//! Plans the commands with which this server begins and ends its trial.
//!
//! A command that edits the proxy's configuration is followed by a test with the proxy's own program, as the
//! user of its master process. If that test or the reload fails, the edit is undone. If the proxy's setup is unknown, the steps
//! only list the lines to add.

mod change;
mod envoy;
mod haproxy;
mod modules;
mod nginx;
mod own_proxy;
#[cfg(test)]
mod tests;
mod varnish;

use std::path::Path;

use nix::unistd::Group;
use serde::Serialize;
use watchfire_convert::Program;
use watchfire_daemon::runtime::access;

use super::setup::{Identity, Setup, explain_gaps};
use super::{Import, Options, PACKAGED_DIR};
use crate::cli::text::{MANUAL_DIR, shell_quote};
use crate::cli::transcript::{escape_controls, is_unsafe_for_terminal};

/// The comment at the end of each line that a step adds, by which the line can be removed again.
const MARK: &str = "# Watchfire";
const READERS_GROUP: &str = "watchfire-readers";
/// The width to which the text of a step is wrapped.
const TEXT_COLUMNS: usize = 76;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Phase {
    /// The agent starts, and steers no requests.
    Trial,
    /// The proxy begins to use the verdicts.
    Steering,
    /// Other servers join.
    Pop,
}

#[derive(Debug, Serialize)]
pub(super) struct Step {
    phase: Phase,
    /// The instruction for people.
    text: String,
    /// The shell commands, which need root.
    commands: Vec<String>,
    /// The changes that no command can make.
    edits: Vec<Edit>,
}

/// Lines that the operator adds to the proxy's configuration.
#[derive(Debug, Serialize)]
struct Edit {
    /// The part of the configuration, such as `cluster` or `router`.
    target: &'static str,
    /// The name of that part, or an empty string.
    name: String,
    lines: String,
}

impl Step {
    fn new(
        phase: Phase,
        text: impl Into<String>,
        commands: impl IntoIterator<Item = String>,
    ) -> Self {
        Self {
            phase,
            text: text.into(),
            commands: commands.into_iter().collect(),
            edits: Vec::new(),
        }
    }

    /// Creates a step in which the operator adds `lines` to the part `target` of the configuration.
    fn manual(phase: Phase, text: String, target: &'static str, lines: String) -> Self {
        let name = String::new();
        Self {
            edits: vec![Edit {
                target,
                name,
                lines,
            }],
            ..Self::new(phase, text, [])
        }
    }
}

/// The facts about this server that the steps depend on.
trait Host {
    fn has_file(&self, path: &str) -> bool;
    /// Returns whether `user` is a member of the table's group.
    fn is_reader(&self, user: &str) -> bool;
    /// Returns the ID of that group, if it exists.
    fn readers_group(&self) -> Option<u32>;
    /// Returns whether the agent can give a running process access to the table.
    fn supports_acl(&self) -> bool;
}

struct ThisHost;

impl Host for ThisHost {
    fn has_file(&self, path: &str) -> bool {
        Path::new(path).exists()
    }

    fn is_reader(&self, user: &str) -> bool {
        let group = Group::from_name(READERS_GROUP).ok().flatten();
        user == "root" || group.is_some_and(|group| group.mem.iter().any(|member| member == user))
    }

    fn readers_group(&self) -> Option<u32> {
        Some(Group::from_name(READERS_GROUP).ok()??.gid.as_raw())
    }

    fn supports_acl(&self) -> bool {
        access::supports_acl(watchfire_config::TABLE.as_ref())
    }
}

/// Returns the steps that remain after `watchfire init`.
pub(super) fn plan(options: &Options, import: Option<&Import>, is_key_new: bool) -> Vec<Step> {
    let dir = options.dir.display();
    let mut steps = Vec::new();
    if import.is_none_or(|import| import.converted.origins.is_empty()) {
        let text = format!(
            "Define origins in a .toml file in {dir}/origins.d (see {MANUAL_DIR}/origins/origins.md)."
        );
        steps.push(Step::new(Phase::Trial, text, []));
    }
    steps.push(start_agent(options));
    if let Some(import) = import {
        steps.extend(plan_for_proxy(import, options, &ThisHost));
    }
    steps.extend(is_key_new.then(|| add_servers(options)));
    steps
}

/// Returns the steps that remain for a proxy that uses the library.
pub(super) fn plan_for_own_proxy(options: &Options, is_key_new: bool) -> Vec<Step> {
    let mut steps = vec![start_agent(options)];
    steps.extend(own_proxy::plan(options, &ThisHost));
    steps.extend(is_key_new.then(|| add_servers(options)));
    steps
}

fn start_agent(options: &Options) -> Step {
    let start = if options.dir == Path::new(PACKAGED_DIR) {
        "systemctl enable --now watchfire".to_owned()
    } else {
        let config = quote_path(&options.dir.join("agent.toml"));
        format!("watchfire run --config {config}")
    };
    Step::new(Phase::Trial, "Start the agent.", [start])
}

fn add_servers(options: &Options) -> Step {
    let join = if options.join.is_empty() {
        "Set gossip.join, and copy"
    } else {
        "Copy"
    };
    let text = format!(
        "{join} {} to them before you run `watchfire init` there, because all agents of a POP need the same key.",
        options.dir.display()
    );
    Step::new(Phase::Pop, text, [])
}

fn plan_for_proxy(import: &Import, options: &Options, host: &dyn Host) -> Vec<Step> {
    let from = &options.from;
    let absolute = from
        .iter()
        .map(|path| std::path::absolute(path).unwrap_or_else(|_| path.clone()));
    // The commands cannot edit a pipe.
    let files = if watchfire_daemon::sources::follow::are_files(from) {
        absolute.collect()
    } else {
        Vec::new()
    };
    let (converted, setup) = (&import.converted, &import.setup);
    let main = files.first().map(|file| &**file);
    match import.program {
        Program::Haproxy => haproxy::plan(&converted.layout.admin_sockets, &files, setup, host),
        Program::Nginx => nginx::plan(converted, main, setup, host),
        Program::Envoy => envoy::plan(import, options.avoid, main, host),
        Program::Varnish => varnish::plan(converted, main, setup, host),
    }
}

/// Returns the sentence that says why a step has no commands, and where to continue.
fn explain_manual_step(setup: &Setup, has_file: bool) -> String {
    if setup.is_in_container {
        format!("The proxy runs in a container, which {MANUAL_DIR}/start/containers.md describes.")
    } else if !setup.gaps.is_empty() {
        explain_gaps(&setup.gaps)
    } else if has_file {
        "For exact commands, run `watchfire init` as root while the proxy is running, or add --proxy-program \
         and --proxy-unit."
            .to_owned()
    } else {
        "For exact commands, run `watchfire init` with the proxy's main file.".to_owned()
    }
}

/// Returns the lines that make the proxy use verdicts. For Envoy, they belong to its first cluster.
pub(super) fn proxy_lines(import: &Import) -> String {
    match import.program {
        Program::Haproxy => haproxy::socket_lines(haproxy::DEFAULT_SOCKET),
        Program::Nginx => nginx::HTTP_DIRECTIVES.join("\n") + "\n",
        Program::Envoy => envoy::first_cluster_lines(import),
        Program::Varnish => varnish::lines("").join("\n") + "\n",
    }
}

/// Prints `steps` by phase. Only a proxy whose configuration was converted `has_trial`.
pub(super) fn print(steps: &[Step], has_trial: bool) {
    let mut number = 0;
    for steps in steps.chunk_by(|a, b| a.phase == b.phase) {
        let heading = match steps[0].phase {
            Phase::Trial if !has_trial => "To check the origins:",
            Phase::Steering if !has_trial => "To connect the proxy:",
            Phase::Trial => "To begin the trial, in which Watchfire steers no requests:",
            Phase::Steering => {
                "To end the trial (if the configuration changes first, run this command again):"
            }
            Phase::Pop => "To add more servers:",
        };
        outln!("\n{heading}");
        for step in steps {
            number += 1;
            outln!("{number}. {}", wrap(&step.text).join("\n   "));
            for edit in &step.edits {
                if !edit.name.is_empty() {
                    let name = escape_controls(&edit.name);
                    outln!("   For the {} {name}:", edit.target);
                }
                for line in edit.lines.lines() {
                    outln!("       {}", escape_controls(line));
                }
            }
            for command in &step.commands {
                outln!("       {}", escape_command(command));
            }
        }
    }
}

/// Returns an equivalent of `command` that is safe to print to a terminal. A control character can only
/// be inside single quotes, which this interrupts for an escape sequence of the shell.
fn escape_command(command: &str) -> String {
    let escape = |c: char| {
        if !is_unsafe_for_terminal(c) {
            return c.to_string();
        }
        let bytes = c.to_string().into_bytes();
        let sequences = bytes.iter().map(|byte| format!("\\{byte:03o}"));
        format!("'$'{}''", String::from_iter(sequences))
    };
    command.chars().map(escape).collect()
}

fn wrap(text: &str) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split(' ').map(escape_controls) {
        match lines.last_mut() {
            Some(line) if line.len() + word.len() < TEXT_COLUMNS => *line += &format!(" {word}"),
            _ => lines.push(word),
        }
    }
    lines
}

/// Returns `path` as one word of a command.
fn quote_path(path: &Path) -> String {
    shell_quote(&path.to_string_lossy())
}

/// Returns `words` as arguments of a command, each preceded by a space.
fn quote_words<'a>(words: impl IntoIterator<Item = &'a str>) -> String {
    let quote = |word| format!(" {}", shell_quote(word));
    words.into_iter().map(quote).collect()
}

/// Returns the command that runs one of the proxy's programs with `arguments`, as the proxy's `master`.
fn format_command(program: &Path, arguments: &[&str], master: Option<&Identity>) -> String {
    let prefix = master.map(Identity::format_prefix);
    prefix.unwrap_or_default() + &quote_path(program) + &quote_words(arguments.iter().copied())
}

/// Returns the command that lets `user` read the table, unless it can already.
fn grant_access(user: &str, host: &dyn Host) -> Option<String> {
    let name = shell_quote(user);
    (!host.is_reader(user)).then(|| format!("usermod --append --groups {READERS_GROUP} {name}"))
}

/// Returns the commands that let `user` read the table. If the `running` process with that identity relies
/// on the table's ACL, they wait for the agent to update it.
fn grant_access_now(user: &str, running: Option<&Identity>, host: &dyn Host) -> Vec<String> {
    let mut commands = Vec::from_iter(grant_access(user, host));
    if !commands.is_empty() && lacks_group(running, host) && host.supports_acl() {
        commands.push(format!("sleep {}", 2 * access::REFRESH_INTERVAL.as_secs()));
    }
    commands
}

/// Returns whether there is a `running` process, and it has started without the table's group.
fn lacks_group(running: Option<&Identity>, host: &dyn Host) -> bool {
    running.is_some_and(|process| host.readers_group().is_none_or(|id| !process.has_group(id)))
}

/// Returns the commands that add `settings` to the section `[Service]` of `unit`.
fn add_drop_in(unit: &str, name: &str, settings: &[String]) -> [String; 2] {
    let directory = shell_quote(&format!("/etc/systemd/system/{unit}.service.d"));
    let settings = settings.join(" ");
    [
        format!("mkdir -p {directory}"),
        format!("printf '%s\\n' '[Service]' {settings} > {directory}/{name}.conf"),
    ]
}
