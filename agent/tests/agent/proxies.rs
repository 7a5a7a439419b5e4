//! Runs the tests of the proxy integrations in `tools/proxies`, which start the real proxies.

use std::path::Path;
use std::process::Command;

use watchfire_testkit::can_sandbox;

use crate::support::WATCHFIRE;

/// Runs `command` in `tools/proxies`.
fn run(command: &[&str]) {
    if !can_sandbox() {
        return;
    }
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tools/proxies");
    let status = Command::new(directory.join(command[0]))
        .args(&command[1..])
        .current_dir(directory)
        .env("PYTHONDONTWRITEBYTECODE", "1")
        .env("WATCHFIRE", WATCHFIRE)
        .env("WATCHFIRE_LIBRARY_DIR", crate::library::build_library_dir())
        .status()
        .unwrap();
    assert!(status.success(), "{command:?} failed");
}

/// Defines one test for each Python module, which runs behind the command `$prefix`.
macro_rules! modules {
    ($prefix:expr => $($name:ident)*) => {$(
        #[test]
        fn $name() {
            let command = ["./run.py", "test", concat!("test_", stringify!($name))];
            crate::proxies::run(&[&$prefix[..], &command].concat());
        }
    )*};
}

modules!([] => nginx haproxy agent_check envoy varnish serve each_address paths restarts follow on_call authority announced attach avoidance trial init);

mod debian_13 {
    modules!(["debian-13"] => nginx haproxy agent_check varnish each_address restarts follow authority announced attach);
}

#[test]
fn operator_day_with_dns() {
    if watchfire_testkit::has_root("act as other users") {
        run(&[
            "operator_day.py",
            "--no-shorten",
            "--dns",
            "--seeds=2",
            "--proxies",
            "haproxy",
            "nginx",
            "envoy",
        ]);
    }
}

#[test]
fn operator_day_counts_probes() {
    if watchfire_testkit::has_root("act as other users") {
        run(&[
            "operator_day.py",
            "--proxies",
            "haproxy",
            "envoy",
            "--steps",
            "dns per_server 2 1, count_probes",
        ]);
    }
}

#[test]
fn operator_day() {
    if watchfire_testkit::has_root("act as other users") {
        run(&[
            "operator_day.py",
            "--no-shorten",
            "--proxies",
            "haproxy",
            "nginx",
            "varnish",
        ]);
    }
}

#[test]
fn newer_nginx() {
    run(&["newer-nginx"]);
}

#[test]
fn takeover() {
    run(&[
        "debian-13",
        "--suite=forky",
        "./run.py",
        "test",
        "test_takeover",
    ]);
}
