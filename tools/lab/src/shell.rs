//! Runs external programs. An error includes the command line and the program's standard error.

use std::io::Write as _;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, bail};

/// Maps each external program to its Debian package, for the error about a missing program.
const PACKAGES: &[(&str, &str)] = &[
    ("nft", "nftables"),
    ("ip", "iproute2"),
    ("nginx", "nginx-light"),
    ("curl", "curl"),
    ("unbound", "unbound"),
    ("openssl", "openssl"),
    ("socat", "socat"),
    ("faketime", "faketime"),
    ("nsenter", "util-linux"),
    ("setpriv", "util-linux"),
    ("chrt", "util-linux"),
];

/// Runs the command line `argv` to completion, and returns its standard output.
///
/// # Errors
/// Fails if the program cannot be started or exits unsuccessfully.
pub(crate) fn run(argv: &[&str]) -> Result<String> {
    run_with_input(argv, "")
}

/// Runs the command line `argv` with `input` on its standard input, and returns its standard
/// output.
pub(crate) fn run_with_input(argv: &[&str], input: &str) -> Result<String> {
    let command_line = argv.join(" ");
    let mut child = Command::new(argv[0])
        .args(&argv[1..])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .with_context(|| missing_program_message(argv[0]))?;
    let stdin = child.stdin.take();
    let input = input.to_owned();
    // A separate thread writes the input. Otherwise, a program that fills its output pipe before it
    // has read all input would deadlock with this thread.
    let writer = std::thread::spawn(move || {
        stdin.map_or(Ok(()), |mut stdin| stdin.write_all(input.as_bytes()))
    });
    let output = child
        .wait_with_output()
        .with_context(|| command_line.clone())?;
    // A write error is ignored, because a program that stops reading early reports its failure in
    // its exit status.
    let _ = writer.join();
    if !output.status.success() {
        bail!(
            "`{command_line}` failed ({}): {}",
            output.status,
            String::from_utf8_lossy(&output.stderr).trim()
        );
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Returns the error message for a `program` that cannot be started. The message names the package
/// to install, if it is known.
pub(crate) fn missing_program_message(program: &str) -> String {
    match PACKAGES.iter().find(|(name, _)| *name == program) {
        Some((_, package)) => format!("cannot start `{program}`: install the package {package}"),
        None => format!("cannot start `{program}`"),
    }
}
