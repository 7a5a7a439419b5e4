//! Runs a test in its own namespaces, where it can use fixed ports and paths.

use std::env;
use std::ffi::OsString;
use std::process::Command;

use crate::report_skip;

/// The environment variable that marks the child process that runs inside the sandbox.
const INSIDE: &str = "WATCHFIRE_TEST_SANDBOX";

/// Runs `test` with a private loopback network and an empty `/dev/shm`. Every process that it
/// starts ends with it.
///
/// The test binary runs the calling test again in a child process, so this call must be the whole
/// body of a `#[test]` function.
///
/// # Panics
/// Panics if `test` fails. If the host does not allow user namespaces, the test is skipped with a
/// notice, or fails under `CI=true`.
pub fn in_sandbox(test: impl FnOnce()) {
    run_sandboxed(test, true);
}

/// Runs `test` like [`in_sandbox`], for a test that must not fall back to epoll. Root gets no user
/// namespace, in which its rings would share a limit on locked memory with other tests.
pub fn in_sandbox_with_io_uring(test: impl FnOnce()) {
    run_sandboxed(test, !nix::unistd::geteuid().is_root());
}

fn run_sandboxed(test: impl FnOnce(), has_user_namespace: bool) {
    if env::var_os(INSIDE).is_some() {
        return test();
    }
    if !can_sandbox() {
        return;
    }
    let output = unshare(has_user_namespace)
        .args(current_test_command())
        .env(INSIDE, "1")
        .output()
        .expect("unshare has just run");
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    // The harness also succeeds if the name matches no test.
    let passed = output.status.success() && stdout.contains(" 1 passed;");
    assert!(passed, "{stdout}{stderr}");
    // The output may contain skip notices.
    eprint!("{stderr}");
}

/// Returns the program and the arguments that run only the calling test in a new process.
///
/// # Panics
/// Panics unless it is called on a test's own thread.
#[must_use]
pub fn current_test_command() -> [OsString; 4] {
    let thread = std::thread::current();
    let name = thread.name().expect("the harness names a test's thread");
    let program = env::current_exe().expect("the test binary has a path");
    [
        program.into(),
        "--exact".into(),
        name.into(),
        "--nocapture".into(),
    ]
}

/// Returns whether this host allows the namespaces of [`in_sandbox`]. If it does not, reports that
/// the test is skipped, or panics under `CI=true`.
#[must_use]
pub fn can_sandbox() -> bool {
    let cause = match unshare(true).arg("true").output() {
        Ok(output) if output.status.success() => return true,
        Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        Err(error) => format!("failed to run unshare: {error}"),
    };
    report_skip(format!("user namespaces are unavailable ({cause})"));
    false
}

fn unshare(has_user_namespace: bool) -> Command {
    let prepare = "mount -t tmpfs none /dev/shm && ip link set lo up && \"$@\"";
    let mut command = Command::new("unshare");
    command
        .args(has_user_namespace.then_some("--map-root-user"))
        .args(["--net", "--mount", "--mount-proc"])
        .args(["--pid", "--fork", "--kill-child"])
        .args(["sh", "-c", prepare, "sh"]);
    command
}
