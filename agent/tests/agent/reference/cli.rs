//! `cli.md`, from the `--help` output of every visible subcommand.

use std::collections::BTreeMap;
use std::process::{Command, Stdio};

use regex::{Captures, Regex};

use super::{Markdown, code, prose, sentence};
use crate::support::WATCHFIRE;

const INTRODUCTION: &str = "
# Command line

This page describes every subcommand of the `watchfire` program. The man pages contain the same
text. Every subcommand also accepts `-h` to print a summary and `--help` to print its full help.

A subcommand exits with status 0 on success, and with status 2 after an error such as an invalid
argument. Some subcommands exit with status 1 to report a negative result, such as a failed probe.

## Shared options

Each option is described once. A subcommand that shares an option links to its description, either
here or under the first subcommand that has it.
";

/// A paragraph of help text, or a heading with the indented lines below it.
enum Block<'a> {
    Text(String),
    Section(&'a str, Vec<&'a str>),
}

fn help(command: &str) -> String {
    let output = Command::new(WATCHFIRE)
        .args(command.split(' ').skip(1))
        .arg("--help")
        // The terminal's width and colours must not affect the page.
        .env_clear()
        .env("COLUMNS", "10000")
        .stdin(Stdio::null())
        .output()
        .unwrap();
    assert!(output.status.success(), "{command}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn parse(help: &str) -> Vec<Block<'_>> {
    let mut blocks = Vec::new();
    let mut lines = help.lines().peekable();
    while let Some(line) = lines.next() {
        let is_indented = |line: &&str| line.starts_with(' ');
        if let Some(usage) = line.strip_prefix("Usage: ") {
            let more = std::iter::from_fn(|| lines.next_if(is_indented)).map(str::trim);
            blocks.push(Block::Section(
                "Usage",
                [usage].into_iter().chain(more).collect(),
            ));
        } else if let Some(heading) = line.strip_suffix(':')
            && lines.peek().is_some_and(is_indented)
        {
            let body = std::iter::from_fn(|| lines.next_if(|it| it.is_empty() || is_indented(it)));
            blocks.push(Block::Section(heading, body.collect()));
        } else if !line.is_empty() {
            let more = std::iter::from_fn(|| lines.next_if(|it| !it.is_empty()));
            let paragraph: Vec<_> = [line].into_iter().chain(more).collect();
            blocks.push(Block::Text(paragraph.join(" ")));
        }
    }
    blocks
}

/// Splits a two-column list into terms and their descriptions. `term` matches the start of an item.
fn items<'a>(lines: &[&'a str], term: &str) -> Vec<(&'a str, String)> {
    let term = Regex::new(term).unwrap();
    let mut items: Vec<(&str, String)> = Vec::new();
    for line in lines {
        if term.is_match(line) {
            let line = line.trim();
            let (name, description) = line.split_once("  ").unwrap_or((line, ""));
            items.push((name, description.trim().to_owned()));
        } else {
            let (_, description) = items.last_mut().expect("a list starts with a term");
            *description += &format!("\n{}", line.trim());
        }
    }
    items
}

/// Converts help text to a Markdown sentence. Flags and quoted examples become code spans, because
/// mdBook would otherwise replace their dashes and quotes with typographic ones.
fn markdown(text: &str) -> String {
    let literal = Regex::new(r"`[^`]*`|\B--[a-z][a-z0-9-]*|\B'[^' ][^']*'\B").unwrap();
    let text = literal.replace_all(text, |it: &Captures<'_>| code(it[0].trim_matches('`')));
    sentence(&prose(&text))
}

/// Returns the list item of an argument or option.
fn argument(name: &str, description: &str) -> String {
    let default = Regex::new(r"\[default:\s+([^\]]*)\]").unwrap();
    let value = default.captures(description);
    let value = value.map_or(String::new(), |it| format!(" (default `{}`)", &it[1]));
    let description = default.replace(description, "");
    let inline = Regex::new(r"\[possible values:\s+([^\]]*)\]").unwrap();
    let description = inline.replace(&description, "\n\nPossible values: $1");
    let paragraph = |text: &str| {
        let Some(values) = text.strip_prefix("Possible values:\n- ") else {
            return markdown(text);
        };
        let value = |item: &str| match item.split_once(':') {
            Some((name, meaning)) => format!("<br>{}: {}", code(name), markdown(meaning)),
            None => format!("<br>{}", code(item)),
        };
        values.split("\n- ").map(value).collect()
    };
    let paragraphs = description.split("\n\n").map(str::trim);
    let paragraphs: Vec<_> = paragraphs
        .filter(|it| !it.is_empty())
        .map(paragraph)
        .collect();
    assert!(!paragraphs.is_empty(), "{name} has no help");
    format!("`{name}`{value}: {}", paragraphs.join(" "))
}

/// The anchor of the section that describes each argument or option, by its list item.
type Described = BTreeMap<String, String>;

/// Appends the arguments or options in `lines` to the section `anchor`. An item that the page has
/// already described becomes a link.
fn list_arguments(lines: &[&str], anchor: &str, described: &mut Described, page: &mut Markdown) {
    let (mut own, mut links) = (Vec::new(), Vec::new());
    for (name, text) in items(lines, r"^ {2,6}[-<\[]") {
        let item = argument(name, &text);
        if let Some(section) = described.get(&item) {
            let flag = name.split(' ').rfind(|it| it.starts_with("--"));
            links.push(format!("[`{}`](#{section})", flag.unwrap_or(name)));
        } else if name != "-h, --help" {
            described.insert(item.clone(), anchor.to_owned());
            own.push(item);
        }
    }
    own.extend((!links.is_empty()).then(|| format!("Shared: {}", links.join(", "))));
    page.list(own);
}

/// Appends the sections of `command` and of its subcommands to `page`.
fn describe(command: &str, described: &mut Described, page: &mut Markdown) {
    let level = if command.matches(' ').count() < 2 {
        "##"
    } else {
        "###"
    };
    page.block(&format!("{level} {command}"));
    let help = help(command);
    let mut subcommands = Vec::new();
    for block in parse(&help) {
        match block {
            Block::Text(text) => page.block(&markdown(&text)),
            Block::Section("Usage", lines) => {
                page.block(&format!("```text\n{}\n```", lines.join("\n")));
            }
            Block::Section("Commands", lines) => {
                let mut links = Vec::new();
                for (name, summary) in items(&lines, r"^  \S") {
                    if name != "help" {
                        let path = format!("{command} {name}");
                        let link = format!("[{}](#{})", code(name), path.replace(' ', "-"));
                        links.push((link, markdown(&summary)));
                        subcommands.push(path);
                    }
                }
                // The sections of nested subcommands follow directly, so they need no summary.
                page.list(links.into_iter().map(|(link, summary)| match command {
                    "watchfire" => format!("{link}: {summary}"),
                    _ => link,
                }));
            }
            Block::Section("Exit status", lines) => {
                let items = items(&lines, r"^  \d").into_iter();
                page.block("Exit status:");
                page.list(items.map(|(status, text)| format!("{status}: {}", markdown(&text))));
            }
            Block::Section(_, lines) if lines[0].trim().starts_with(['-', '<', '[']) => {
                list_arguments(&lines, &command.replace(' ', "-"), described, page);
            }
            Block::Section(heading, lines) => {
                let lines = lines.iter().map(|it| it.strip_prefix("  ").unwrap_or(it));
                let text = lines.collect::<Vec<_>>().join("\n");
                page.block(&format!(
                    "{}:\n\n```text\n{}\n```",
                    prose(heading),
                    text.trim_end()
                ));
            }
        }
    }
    for subcommand in subcommands {
        describe(&subcommand, described, page);
    }
}

#[test]
fn reference_is_current() {
    let mut page = Markdown::new("the help texts in agent/src/cli/", INTRODUCTION);
    let mut described = Described::new();
    // `watchfire status` has exactly the options that all clients of the admin API share.
    for block in parse(&help("watchfire status")) {
        if let Block::Section("Options", lines) = block {
            list_arguments(&lines, "shared-options", &mut described, &mut page);
        }
    }
    describe("watchfire", &mut described, &mut page);
    page.assert_committed("cli.md");
}
