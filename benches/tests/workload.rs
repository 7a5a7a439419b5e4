//! Runs the workload of the cost gate, which also makes the test build include its program.

use std::process::Command;

#[test]
fn every_probe_of_the_workload_passes() {
    if !watchfire_testkit::has_nginx() {
        return;
    }
    let mut command = Command::new(env!("CARGO_BIN_EXE_watchfire-benches"));
    let output = command.arg("workload").output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let parts = String::from_utf8(output.stdout).unwrap();
    assert!(parts.contains("probe_https_full 10\n") && parts.ends_with("pick_of_1000 1000\n"));
}
