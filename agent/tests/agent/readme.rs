//! Runs the commands and examples that the README and the guide print.
//!
//! The README's commands start with `cargo`, and a release build is too slow for a test. They
//! therefore run as printed through a `cargo` shim, which accepts only the expected arguments. For
//! `cargo run`, the shim starts the binary that was built for this test. The two scripts are
//! replaced by ones that only record the call: `.ci/run` runs the test command, and the chart's
//! command is a benchmark.

mod guide;
mod markdown;
mod own_proxy;
mod proxies;
mod quickstart;
mod shell;
mod tutorial;

use std::fs;

use regex::Regex;
use watchfire_testkit::in_sandbox;

use markdown::{blocks, blocks_in, in_repository};
use shell::Shell;

const CARGO_SHIM: &str = r#"#!/bin/sh
echo "$*" >> "$HOME/cargo.log"
case "$*" in
  "run -- "*) shift 2; exec watchfire "$@" ;;
  "run --release -- bench "*) shift 3; exec watchfire "$@" --max-rate 100 --duration 1 ;;
  *) echo "unexpected arguments for cargo: $*" >&2; exit 2 ;;
esac
"#;

/// Runs `command`, which a reader leaves running in the first terminal, in the background.
fn start_agent(shell: &mut Shell, command: &str) {
    shell.succeed(&format!("{} > agent.out 2>&1 &", command.trim_end()));
}

/// Waits for each line of `sample` without its time, and starts a web server after the first.
fn assert_verdicts(shell: &mut Shell, sample: &str) {
    for (index, line) in sample.lines().enumerate() {
        let (_time, verdict) = line.split_once("  ").unwrap();
        shell.wait_for("cat agent.out", verdict);
        if index == 0 {
            shell.succeed("python3 -m http.server --bind 127.0.0.1 8000 > /dev/null 2>&1 &");
        }
    }
}

/// Asserts that `output` ends with the lines of `sample`, apart from their numbers.
fn assert_ends_like(output: &str, sample: &str) {
    let number = Regex::new(r"\d[\d.,]*").unwrap();
    let mask = |text: &str| number.replace_all(text.trim_end(), "N").into_owned();
    assert!(mask(output).ends_with(&mask(sample)), "{output}");
}

/// Asserts that every statement of `code` is in the synopsis of the C header.
fn assert_in_header(code: &str) {
    let header = fs::read_to_string(in_repository("agent/table/include/watchfire.h")).unwrap();
    for (statement, _comment) in code.lines().filter_map(|line| line.split_once(';')) {
        assert!(header.contains(&format!(" {statement};")), "{statement}");
    }
}

#[test]
fn every_command_of_the_readme_runs_as_printed() {
    in_sandbox(|| {
        let home = tempfile::tempdir().unwrap();
        fs::write(home.path().join("cargo"), CARGO_SHIM).unwrap();
        let mut shell = Shell::start("bash", home.path());
        for script in ["tools/test", "tools/proxies/gain"] {
            assert!(in_repository(script).is_file(), "{script}");
            shell.succeed(&format!(
                "echo 'echo {script} >> cargo.log' | install -D /dev/stdin {script}"
            ));
        }
        shell.succeed("chmod +x cargo; PATH=$HOME:$PATH; mount -t tmpfs none /run");

        let mut output = String::new();
        for block in blocks("README.md") {
            match block.language.as_str() {
                "sh" if block.text.contains(" -- run ") => start_agent(&mut shell, &block.text),
                "text" if block.text.contains(" is down: ") => {
                    assert_verdicts(&mut shell, &block.text);
                }
                "sh" => output += &shell.succeed(&block.text),
                "text" => assert_ends_like(&output, &block.text),
                "console" => {
                    let tested = blocks_in("docs/start/quickstart.md", "sh");
                    assert_eq!(block.text, tested[0].text);
                }
                "c" => assert_in_header(&block.text),
                _ => panic!("{}: no test runs this block", block.location),
            }
        }
        assert_eq!(
            shell.succeed("cat cargo.log"),
            "run -- demo\n\
             tools/test\n\
             run --release -- bench probe --sweep\n\
             tools/proxies/gain\n\
             run -- run http://127.0.0.1:8000/\n\
             run -- status\n\
             run -- why http://127.0.0.1:8000/\n\
             run -- top\n"
        );
        let report = Regex::new(r"Origins with a wrong verdict: 0\n").unwrap();
        assert!(report.is_match(&output), "{output}");
    });
}
