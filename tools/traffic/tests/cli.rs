//! The harness depends on a clear error for a misspelled behaviour, which would otherwise cause no fault.

use std::io::Write as _;
use std::process::{Command, Stdio};

#[test]
fn an_unknown_behaviour_is_an_error() {
    let mut child = Command::new(env!("CARGO_BIN_EXE_watchfire-traffic"))
        .arg("0")
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    writeln!(
        child.stdin.take().unwrap(),
        r#"{{"origin": ["::1", {{"state": 503}}]}}"#
    )
    .unwrap();
    let output = child.wait_with_output().unwrap();
    assert!(!output.status.success());
    assert!(String::from_utf8_lossy(&output.stderr).contains("unknown field `state`"));
}
