//! Runs every command of `docs/start/tutorial.md` as printed, and compares the sample output.
//!
//! The four hosts are the network and mount namespaces that the tutorial's last section creates.
//! The first line of each shell block is a comment that names its hosts. The test performs the one
//! step that the page gives in prose: it copies the gossip key to the other servers.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::LazyLock;

use regex::Regex;
use watchfire_testkit::in_sandbox;

use super::markdown::{Block, blocks};
use super::shell::{Outcome, Shell, wait_until};

/// Commands that change nothing. A block of these is repeated until it prints the sample output,
/// as a reader would repeat it. Every other block runs exactly once on each of its hosts.
const READ_ONLY: [&str; 7] = [
    "watchfire check ",
    "watchfire member list",
    "watchfire origin list",
    "watchfire status",
    "watchfire table ",
    "watchfire why ",
    "tail ",
];

/// A shell block, and the sample output that follows it.
struct Step {
    commands: Block,
    sample: String,
}

impl Step {
    /// Returns the comment in the first line, which says where the commands run.
    fn heading(&self) -> &str {
        self.commands.text.lines().next().unwrap_or_default()
    }

    fn lines(&self) -> impl Iterator<Item = &str> {
        self.commands.text.lines().skip(1)
    }

    /// Runs the commands in `shell`, and asserts that they succeed and print the sample output.
    fn run(&self, host: &str, shell: &mut Shell) {
        let Block { location, text, .. } = &self.commands;
        let mut attempt = || {
            let Outcome { status, output } = shell.run(text);
            if status == 0 && shows(&output, &self.sample) {
                return Ok(());
            }
            Err(format!(
                "{location}, on {host}:\n{text}\nexit status {status}, output:\n{output}\n\
                 the page shows:\n{}",
                self.sample
            ))
        };
        let is_read_only = |line: &str| READ_ONLY.iter().any(|start| line.starts_with(start));
        if self.lines().all(is_read_only) {
            wait_until(attempt);
        } else if let Err(error) = attempt() {
            panic!("{error}");
        }
    }
}

/// Returns all steps of the tutorial. Panics on a block that is neither commands nor their output.
fn steps() -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    for block in blocks("docs/start/tutorial.md") {
        match (block.language.as_str(), steps.last_mut()) {
            ("sh", _) => steps.push(Step {
                commands: block,
                sample: String::new(),
            }),
            ("text", Some(step)) if step.sample.is_empty() => step.sample = block.text,
            _ => panic!("{}: no test runs this block", block.location),
        }
    }
    steps
}

/// Removes and returns the step that starts with the comment `heading`.
fn take(steps: &mut Vec<Step>, heading: &str) -> Step {
    let index = steps.iter().position(|step| step.heading() == heading);
    steps.remove(index.unwrap_or_else(|| panic!("no block starts with {heading:?}")))
}

/// Masks the values that vary between runs (times, epochs, durations and the probe backend), and
/// collapses column padding. Names, addresses, counts and verdicts are not masked.
fn normalize(line: &str) -> String {
    static VARIABLE: LazyLock<Regex> = LazyLock::new(|| {
        let patterns = [
            r"\d{4}-\d\d-\d\dT[\d:.]+Z",
            r"\[\d\d/\w+/\d{4} [\d:]+\]",
            r"\b\d{13}\b",
            r"\b[\d.]+ ?(ms|s|m)\b( [\d.]+ ?(ms|s)\b)*",
            r"\b(io_uring|epoll)\b",
        ];
        Regex::new(&patterns.join("|")).unwrap()
    });
    let line = line.split_whitespace().collect::<Vec<_>>().join(" ");
    VARIABLE.replace_all(&line, "*").into_owned()
}

/// Returns whether `output` contains every line of `sample`, in the same order.
fn shows(output: &str, sample: &str) -> bool {
    let mut printed = output.lines().map(normalize);
    let mut expected = sample.lines().filter(|line| *line != "...").map(normalize);
    expected.all(|line| printed.any(|it| it == line))
}

fn copy_key(home: &Path) {
    let key = |host| home.join(format!("tutorial/{host}/pop.key"));
    for host in ["edge-2", "edge-3"] {
        fs::copy(key("edge-1"), key(host)).unwrap();
    }
}

#[test]
fn every_command_runs_as_printed() {
    in_sandbox(|| {
        let home = tempfile::tempdir().unwrap();
        let mut steps = steps();
        let set_up = take(&mut steps, "# On the machine, before step 1");
        let terminals = take(&mut steps, "# In four terminals, one line in each");
        let tear_down = take(&mut steps, "# On the machine, after step 11");

        let mut machine = Shell::start("bash", home.path());
        // `ip netns` keeps its files in /run, which must not be the real one.
        machine.succeed("mount -t tmpfs none /run");
        set_up.run("the machine", &mut machine);
        let mut shells = BTreeMap::new();
        for line in terminals.lines() {
            let host = line.split(' ').nth(3).expect("ip netns exec HOST");
            shells.insert(host, Shell::start(line, home.path()));
        }

        for step in &steps {
            let location = &step.commands.location;
            let hosts = step.heading().strip_prefix("# On ");
            let hosts = hosts.unwrap_or_else(|| panic!("{location}: the block names no host"));
            for host in hosts.replace(" and ", ", ").split(", ") {
                let shell = shells.get_mut(host);
                let shell = shell.unwrap_or_else(|| panic!("{location}: unknown host {host}"));
                step.run(host, shell);
            }
            if step.commands.text.contains("watchfire key new") {
                copy_key(home.path());
            }
        }

        drop(shells);
        tear_down.run("the machine", &mut machine);
        assert_eq!(machine.succeed("ip netns list"), "");
    });
}

#[test]
fn sample_output_may_differ_only_in_measured_values() {
    let sample = "...\nshop-1  up  4s  2.5 ms  edge-2\n3 checks\n";
    assert!(shows("x\nshop-1 up 1m 2s 11.0 ms edge-2\n3 checks", sample));
    assert!(!shows("shop-1 down 4s 2.5 ms edge-2\n3 checks", sample));
    assert!(!shows("shop-1 up 4s 2.5 ms edge-1\n3 checks", sample));
    assert!(!shows("shop-1 up 4s 2.5 ms edge-2\n2 checks", sample));
    assert!(!shows("3 checks\nshop-1 up 4s 2.5 ms edge-2", sample));
}
