//! Helper processes, such as servers, and the output of commands.

use std::process::Output;

pub(crate) use watchfire_testkit::Running;

/// Parses the standard output as JSON.
#[track_caller]
pub(crate) fn json(output: &Output) -> serde_json::Value {
    serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{error}: {output:?}"))
}

/// Asserts that a command exited with status 2 and printed an error that contains `expected`.
#[track_caller]
pub(crate) fn assert_fails(output: &Output, expected: &str) {
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(2), "{output:?}");
    assert!(stderr.contains(expected), "no {expected:?} in: {stderr}");
}
