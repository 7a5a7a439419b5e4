//! The `--help` output is the reference of the command line.

use std::process::Command;

use regex::Regex;

use super::repository;
use crate::support::WATCHFIRE;

/// The exit statuses that depend on the host, its load or a terminal, so that the compatibility gate
/// cannot reproduce them.
const NOT_REPRODUCIBLE: &str = "^((demo|doctor) [01]|origin (auto|down|drain|up) 1)$";

/// Returns the name and the help of the subcommand `name`, and of all subcommands below it.
fn list_helps(name: &str) -> Vec<(String, String)> {
    let mut command = Command::new(WATCHFIRE);
    let output = command
        .args(name.split_whitespace())
        .arg("--help")
        .output()
        .unwrap();
    assert!(output.status.success(), "{name}: {output:?}");
    let help = String::from_utf8(output.stdout).unwrap();
    let below = list_items(&help, "Commands")
        .into_iter()
        .filter(|it| *it != "help");
    let mut helps = Vec::from_iter(below.flat_map(|it| list_helps(format!("{name} {it}").trim())));
    helps.push((name.to_owned(), help));
    helps
}

/// Returns the first word of each item below `heading`.
fn list_items<'a>(help: &'a str, heading: &str) -> Vec<&'a str> {
    let section = help
        .split_once(&format!("\n{heading}:\n"))
        .unwrap_or_default()
        .1;
    let lines = section.lines().map_while(|line| line.strip_prefix("  "));
    let words = lines.filter_map(|line| line.split(' ').next());
    words.filter(|word| !word.is_empty()).collect()
}

#[test]
fn every_option_and_argument_has_a_description() {
    let bare = Regex::new(r"(?m)^ {2,6}[-<\[]\S*( \S+)* *\n *(\n|\z| {2,6}[-<\[])").unwrap();
    assert!(
        bare.is_match("      --json\n          \n\n") && bare.is_match("  <NAME>  \n  -h  Help")
    );
    let helps = list_helps("");
    assert!(helps.len() > 40, "{} subcommands", helps.len());
    for (name, help) in helps {
        assert_eq!(bare.find(&help), None, "{name}");
    }
}

#[test]
fn every_exit_status_of_a_released_subcommand_is_recorded() {
    let files = repository()
        .join("tools/compat/released")
        .read_dir()
        .unwrap();
    let record =
        String::from_iter(files.map(|it| std::fs::read_to_string(it.unwrap().path()).unwrap()));
    let (exempt, mut recorded) = (Regex::new(NOT_REPRODUCIBLE).unwrap(), Vec::new());
    for (name, help) in list_helps("") {
        let items = list_items(&help, "Exit status").into_iter();
        for status in items.filter(|it| it.parse::<u8>().is_ok()) {
            let case = format!("{name} {status}");
            if record.contains(&format!("subcommand {name} -> ")) && !exempt.is_match(&case) {
                let entry = Regex::new(&format!("(?m)^exit {name} (.* )?-> {status}$")).unwrap();
                assert!(entry.is_match(&record), "{case}");
                recorded.push(case);
            }
        }
    }
    assert!(
        recorded.iter().any(|it| it == "config convert 2"),
        "{recorded:?}"
    );
}
