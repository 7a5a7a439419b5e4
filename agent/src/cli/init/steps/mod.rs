//! Plans the commands with which this server begins and ends its trial.
//!
//! A command that edits the proxy's configuration is followed by a test of it. If that test fails,
//! the edit is undone and the proxy is not reloaded.

mod envoy;
mod haproxy;
mod nginx;
#[cfg(test)]
mod tests;
mod varnish;

use std::path::Path;

use nix::unistd::Group;
use serde::Serialize;
use watchfire_convert::Program;

use super::{Import, Options, PACKAGED_DIR};
use crate::cli::text::{MANUAL_DIR, shell_quote};
use crate::cli::transcript::escape_for_terminal;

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
}

/// The facts about this server that the steps depend on.
trait Host {
    fn has_file(&self, path: &str) -> bool;
    /// Returns whether `user` is a member of the table's group.
    fn is_reader(&self, user: &str) -> bool;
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
    let start = if options.dir == Path::new(PACKAGED_DIR) {
        "systemctl enable --now watchfire".to_owned()
    } else {
        format!(
            "watchfire run --config {}",
            quote_path(&options.dir.join("agent.toml"))
        )
    };
    steps.push(Step::new(Phase::Trial, "Start the agent.", [start]));
    if let Some(import) = import {
        steps.extend(plan_for_proxy(import, options, &ThisHost));
    }
    if is_key_new {
        let join = if options.join.is_empty() {
            "Set gossip.join, and copy"
        } else {
            "Copy"
        };
        let text = format!(
            "{join} {dir} to them before you run `watchfire init` there, because all agents of a POP need the same key."
        );
        steps.push(Step::new(Phase::Pop, text, []));
    }
    steps
}

fn plan_for_proxy(import: &Import, options: &Options, host: &dyn Host) -> Vec<Step> {
    let from = &options.from;
    let absolute = from
        .iter()
        .map(|path| std::path::absolute(path).unwrap_or_else(|_| path.clone()));
    // The commands cannot edit a pipe.
    let files = if crate::sources::follow::are_files(from) {
        absolute.collect()
    } else {
        Vec::new()
    };
    let converted = &import.converted;
    match import.program {
        Program::Haproxy => haproxy::plan(&converted.layout.admin_sockets, &files, host),
        Program::Nginx => nginx::plan(converted, files.first().map(|file| &**file), host),
        Program::Envoy => envoy::plan(
            import,
            options.avoid,
            files.first().map(|file| &**file),
            host,
        ),
        Program::Varnish => varnish::plan(converted, files.first().map(|file| &**file), host),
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

pub(super) fn print(steps: &[Step]) {
    let mut number = 0;
    for steps in steps.chunk_by(|a, b| a.phase == b.phase) {
        outln!(
            "\n{}",
            match steps[0].phase {
                Phase::Trial => "To begin the trial, in which Watchfire steers no requests:",
                Phase::Steering =>
                    "To end the trial (if the configuration changes first, run this command again):",
                Phase::Pop => "To add more servers:",
            }
        );
        for step in steps {
            number += 1;
            outln!("{number}. {}", wrap(&step.text).join("\n   "));
            for edit in &step.edits {
                if !edit.name.is_empty() {
                    outln!(
                        "   For the {} {}:",
                        edit.target,
                        escape_for_terminal(edit.name.as_bytes())
                    );
                }
                print_indented(edit.lines.lines());
            }
            print_indented(step.commands.iter().map(String::as_str));
        }
    }
}

fn print_indented<'a>(lines: impl Iterator<Item = &'a str>) {
    for line in lines {
        // A command must not be shortened, so each word is escaped by itself.
        let words = line
            .split(' ')
            .map(|word| escape_for_terminal(word.as_bytes()));
        outln!("       {}", Vec::from_iter(words).join(" "));
    }
}

fn wrap(text: &str) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text
        .split(' ')
        .map(|word| escape_for_terminal(word.as_bytes()))
    {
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

/// Returns the word by which `sed -i` edits `file`, without replacing a symlink.
fn quote_target(file: &Path) -> String {
    quote_path(&file.canonicalize().unwrap_or_else(|_| file.to_owned()))
}

/// Returns the command that removes the lines that end with `mark` from `file`, which is a quoted word.
fn remove_marked_lines(mark: &str, file: &str) -> String {
    format!("sed -i '/{mark}$/d' {file}")
}

/// Returns the command that runs `apply` if `test` passes, and `undo` otherwise.
fn guard(test: &str, apply: &str, undo: &str) -> String {
    format!("if {test}; then {apply}; else {undo}; fi")
}

/// Returns the command that installs the module `packages` from the current directory.
fn install(packages: &[&str]) -> String {
    let files = packages.iter().map(|package| format!(" ./{package}_*.deb"));
    format!(
        "apt-get install -y ./libwatchfire-table_*.deb{}",
        String::from_iter(files)
    )
}

/// Returns the command that lets `user` read the table, unless it can already.
fn grant_access(user: &str, host: &dyn Host) -> Option<String> {
    if host.is_reader(user) {
        return None;
    }
    Some(format!(
        "usermod --append --groups {READERS_GROUP} {}",
        shell_quote(user)
    ))
}

/// Returns the commands that add `settings` to the section `[Service]` of `unit`.
fn add_drop_in(unit: &str, name: &str, settings: &[String]) -> [String; 2] {
    let directory = format!("/etc/systemd/system/{unit}.service.d");
    [
        format!("mkdir -p {directory}"),
        format!(
            "printf '%s\\n' '[Service]' {} > {directory}/{name}.conf",
            settings.join(" ")
        ),
    ]
}
