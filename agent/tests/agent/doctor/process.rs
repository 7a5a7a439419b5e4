//! `doctor` tests the limits of the running agent, and otherwise names its own process.

use std::process::Command;

use nix::sched::{CpuSet, sched_getaffinity};
use nix::unistd::Pid;
use serde_json::Value;
use watchfire_testkit::can_sandbox;

use super::TIMEOUT;
use crate::support::{Agent, Pop, WATCHFIRE};

/// Runs `doctor` through the command `wrapper`, and returns its findings.
fn diagnose(agent: &Agent, wrapper: &str) -> Value {
    let script = format!("exec {wrapper} \"$0\" doctor --json --config \"$1\"");
    let mut command = Command::new("sh");
    command.args(["-c", &script, WATCHFIRE]).arg(agent.config());
    serde_json::from_slice(&command.output().unwrap().stdout).unwrap()
}

#[track_caller]
fn assert_finding(report: &Value, what: &str, weight: &str, part: &str) {
    let mut findings = report["findings"].as_array().unwrap().iter();
    let has_part = |it: &Value| it["found"].as_str().unwrap().contains(part);
    let is_found = findings.any(|it| it["what"] == what && it["weight"] == weight && has_part(it));
    assert!(is_found, "no {what} with {part:?} in {report:#}");
}

fn allowed_cpus() -> Vec<usize> {
    let mask = sched_getaffinity(Pid::from_raw(0)).unwrap();
    let all = 0..CpuSet::count();
    all.filter(|&cpu| mask.is_set(cpu).unwrap()).collect()
}

#[test]
fn the_limits_and_the_namespace_of_the_agent_are_tested() {
    if !can_sandbox() {
        return;
    }
    let mut pop = Pop::new(1);
    let agent = &mut pop.agents[0];
    agent.write_origins("");
    agent.edit("[probe]", "[probe]\nthreads = 2");
    let report = diagnose(agent, "prlimit --nofile=900");
    assert_finding(&report, "limits", "advice", "`watchfire doctor` process");
    assert_finding(&report, "open files", "advice", "limit is 900,");

    let script = format!(
        "ip link set lo up && echo 40000 40099 > /proc/sys/net/ipv4/ip_local_port_range && \
         exec prlimit --nofile=800 taskset -c {} \"$@\"",
        allowed_cpus()[0]
    );
    let wrapper = ["unshare", "-rn", "sh", "-c", &script, "sh"];
    agent.wrapper = wrapper.map(str::to_owned).to_vec();
    agent.start();
    agent.wait_for_status(TIMEOUT);
    let report = diagnose(agent, "prlimit --nofile=900");
    let pid = format!("the running agent (PID {})", agent.pid());
    assert_finding(&report, "limits", "ok", &pid);
    assert_finding(&report, "open files", "advice", "limit is 800,");
    assert_finding(&report, "cpu affinity", "advice", "1 CPU for 2 probe");
    assert_finding(&report, "local ports", "advice", "100 ports");
    assert_finding(&report, "neighbours", "ok", "IPv4 neighbour table");
}

#[test]
fn a_blocked_io_uring_is_reported_only_for_the_agent() {
    let seccomp = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/agent/doctor/seccomp.py");
    let families = "AF_INET AF_INET6 AF_UNIX AF_NETLINK";
    let mut pop = Pop::new(1);
    let agent = &mut pop.agents[0];
    agent.write_origins("");
    agent.start();
    agent.wait_for_status(TIMEOUT);
    if agent.status()["backend"] == "io_uring" {
        let wrapper = format!("/usr/bin/python3 {seccomp} '{families}' io_uring_setup");
        assert_finding(&diagnose(agent, &wrapper), "io_uring", "ok", "available");
    }
    agent.stop();
    let wrapper = ["/usr/bin/python3", seccomp, families, "io_uring_setup"];
    agent.wrapper = wrapper.map(str::to_owned).to_vec();
    agent.start();
    agent.wait_for_status(TIMEOUT);
    assert_finding(&diagnose(agent, ""), "io_uring", "advice", "with epoll");
}

#[test]
fn the_agent_validates_its_own_configuration_file() {
    if !can_sandbox() {
        return;
    }
    let mut pop = Pop::new(1);
    let agent = &mut pop.agents[0];
    agent.write_origins("");
    agent.edit("[probe]", "[probe]\nsource_addresses = [\"192.0.2.7\"]");
    let script = "ip link set lo up && ip addr add 192.0.2.7 dev lo && exec \"$@\"";
    let wrapper = ["unshare", "-rn", "sh", "-c", script, "sh"];
    agent.wrapper = wrapper.map(str::to_owned).to_vec();
    agent.start();
    agent.wait_for_status(TIMEOUT);
    assert_finding(&diagnose(agent, ""), "configuration", "ok", "is valid");
    agent.edit("192.0.2.7", "192.0.2.8");
    let report = diagnose(agent, "");
    assert_finding(&report, "configuration", "wrong", "bind to 192.0.2.8");
}
