//! The packaged systemd unit allows what the agent needs, and the agent logs what a stricter
//! sandbox blocks.

use std::collections::BTreeSet;
use std::net::TcpListener;
use std::process::Command;

use watchfire_table::TableVerdict::{Down, Up};
use watchfire_testkit::{can_sandbox, in_sandbox_with_io_uring, run_ok};

use super::TIMEOUT;
use crate::support::{Agent, Pop};

const UNIT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/watchfire.service");
const SECCOMP: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/agent/doctor/seccomp.py");
const ANALYZE: &str = "/usr/bin/systemd-analyze";

/// Returns the value of each assignment to `key` in the unit.
fn values(key: &str) -> Vec<String> {
    let unit = std::fs::read_to_string(UNIT).unwrap();
    let value = |line: &str| Some(line.strip_prefix(key)?.strip_prefix('=')?.to_owned());
    unit.lines().filter_map(value).collect()
}

/// Expands a system call, or a group such as `@clock`.
fn expand(name: &str) -> BTreeSet<String> {
    if !name.starts_with('@') {
        return [name.to_owned()].into();
    }
    let listed = Command::new(ANALYZE)
        .args(["syscall-filter", name])
        .output();
    let listed = String::from_utf8(listed.unwrap().stdout).unwrap();
    let members = listed.lines().skip(1).map(str::trim);
    members
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .flat_map(expand)
        .collect()
}

/// Returns the system calls that the unit's `SystemCallFilter=` lines allow.
fn allowed_calls() -> BTreeSet<String> {
    let mut allowed = BTreeSet::new();
    for value in values("SystemCallFilter") {
        let names = value.trim_start_matches('~').split_whitespace();
        let calls: BTreeSet<_> = names.flat_map(expand).collect();
        allowed = match value.starts_with('~') {
            true => &allowed - &calls,
            false => &allowed | &calls,
        };
    }
    allowed
}

fn confine(agent: &mut Agent, families: &str, denied_calls: &str) {
    let line = ["/usr/bin/python3", SECCOMP, families, denied_calls];
    agent.wrapper.extend(line.map(str::to_owned));
}

fn origin(address: &str) -> String {
    format!(
        "[[origin]]\nname = \"a\"\naddress = \"{address}\"\nkind = \"tcp\"\n\
         interval = \"300ms\"\ntimeout = \"300ms\"\nfall = 2\nrise = 3\n"
    )
}

fn shell(script: &str) {
    let status = Command::new("sh").args(["-ec", script]).status();
    assert!(status.unwrap().success(), "{script}");
}

#[test]
fn the_exposure_is_at_most_two() {
    if !watchfire_testkit::has_file(ANALYZE) {
        return;
    }
    run_ok(Command::new(ANALYZE).args(["security", "--offline=true", "--threshold=20", UNIT]));
}

#[test]
fn the_unit_allows_the_clock_status_proc_sys_and_the_events_file() {
    assert_eq!(values("ProtectClock"), [""; 0]);
    assert_eq!(values("ProcSubset"), [""; 0]);
    let example = include_str!("../../../examples/agent.toml");
    let directory = format!("file = \"/var/log/{}/", values("LogsDirectory")[0]);
    assert!(example.contains(&directory), "{directory}");
    if watchfire_testkit::has_file(ANALYZE) {
        let allowed = allowed_calls();
        assert!(allowed.contains("adjtimex") && allowed.contains("clock_adjtime"));
        assert!(!allowed.contains("clock_settime") && !allowed.contains("settimeofday"));
    }
}

#[test]
fn under_the_units_filters_a_lost_link_makes_no_origin_down() {
    if !watchfire_testkit::has_file(ANALYZE) {
        return;
    }
    in_sandbox_with_io_uring(|| {
        let namespace = "/dev/shm/far";
        shell(&format!(
            "touch {namespace}; unshare --net={namespace} true
             ip link add near type veth peer name far netns {namespace}
             ip addr add 192.0.2.1/24 dev near; ip link set near up
             nsenter --net={namespace} ip addr add 192.0.2.2/24 dev far"
        ));
        let set_link = |state| {
            shell(&format!(
                "nsenter --net={namespace} ip link set far {state}"
            ))
        };
        set_link("up");
        let _listener = std::thread::spawn(move || {
            let file = std::fs::File::open(namespace).unwrap();
            nix::sched::setns(file, nix::sched::CloneFlags::CLONE_NEWNET).unwrap();
            TcpListener::bind("192.0.2.2:80").unwrap()
        })
        .join()
        .unwrap();

        let mut pop = Pop::new(1);
        let agent = &mut pop.agents[0];
        let families = values("RestrictAddressFamilies").join(" ");
        let denied = &(&expand("@privileged") | &expand("@resources")) - &allowed_calls();
        confine(agent, &families, &Vec::from_iter(denied).join(" "));
        // One failure suffices, so even the probe that is under way when the link returns must not count.
        agent.write_origins(&origin("192.0.2.2:80").replace("fall = 2", "fall = 1"));
        agent.start();
        agent.wait("Up", TIMEOUT, || agent.count(Up) == 1);
        let last_reasons = || {
            assert_eq!(agent.count(Down), 0, "{}", agent.log());
            let output = agent.cli(&["why", "a", "--json"]);
            String::from_utf8(output.stdout).unwrap()
        };
        set_link("down");
        agent.wait("more losses than `fall`", TIMEOUT, || {
            let reasons = last_reasons();
            let losses = ["connect_timeout", "host_unreachable", "net_down"];
            losses.iter().flat_map(|key| reasons.matches(key)).count() > 3
        });
        let passes = last_reasons().matches("passed").count();
        set_link("up");
        agent.wait("more passes than `rise`", TIMEOUT, || {
            last_reasons().matches("passed").count() > passes + 3
        });
        assert_eq!(agent.count(Up), 1);
        assert!(!agent.log().contains("failed to"), "{}", agent.log());
    });
}

#[test]
fn each_blocked_call_is_logged_once() {
    if !watchfire_testkit::has_file(ANALYZE) || !can_sandbox() {
        return;
    }
    let mut pop = Pop::new(1);
    let agent = &mut pop.agents[0];
    let hide = "mount -t tmpfs none /proc/sys && exec \"$@\"";
    let line = [
        "unshare",
        "--map-root-user",
        "--mount",
        "sh",
        "-c",
        hide,
        "sh",
    ];
    agent.wrapper = line.map(str::to_owned).to_vec();
    confine(agent, "AF_INET AF_INET6 AF_UNIX", "adjtimex clock_adjtime");
    agent.write_origins(&origin("127.0.0.1:9"));
    agent.start();
    agent.wait("Down", TIMEOUT, || agent.count(Down) == 1);
    let log = agent.log();
    for subject in [
        "failed to list network interfaces",
        "failed to read the clock's status",
        "failed to read /proc/sys/net/ipv4/ip_local_port_range",
        "failed to read /proc/sys/net/netfilter/nf_conntrack_count",
    ] {
        assert_eq!(log.matches(subject).count(), 1, "{subject}\n{log}");
    }
}
