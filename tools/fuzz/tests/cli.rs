//! Tests that the fuzzer runs a named target and rejects an unknown target.

use std::process::{Command, Output};

fn fuzz(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_watchfire-fuzz"))
        .args(arguments)
        .output()
        .expect("it starts")
}

#[test]
fn one_target_takes_bytes_for_its_time() {
    let run = fuzz(&["http", "--seconds", "1"]);
    let printed = String::from_utf8_lossy(&run.stdout).into_owned();
    assert!(run.status.success(), "{printed}");
    assert!(printed.contains("http"), "{printed}");
}

#[test]
fn an_unknown_target_is_refused_with_those_there_are() {
    let refused = fuzz(&["no-such"]);
    let printed = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert_eq!(refused.status.code(), Some(2), "{printed}");
    assert!(printed.contains("http"), "{printed}");
}
