//! Network namespaces for a test, and for a second host behind a veth pair.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use nix::unistd::geteuid;
use watchfire_testkit::{can_sandbox, current_test_command, has_program};

/// Set in the process that runs inside the namespace.
const INSIDE: &str = "WATCHFIRE_TEST_NAMESPACE";

/// The environment variable that makes the drivers use their fallbacks.
pub(crate) const DISABLE_FEATURES: &str = "WATCHFIRE_DISABLE_FEATURES";

/// The features that Linux 6.1 lacks.
pub(crate) const MISSING_IN_6_1: &str = "direct-descriptors,ring-socket-options,ring-bind,\
    ring-ping-options,batch-wait,no-iowait,port-range";

/// Returns the flags of `unshare` for a new network namespace. Root gets no user namespace, in which
/// its rings would share a limit on locked memory with other tests.
pub(crate) fn unshare_flags() -> &'static str {
    if geteuid().is_root() { "-n" } else { "-rn" }
}

/// Runs `play` in a new network namespace, once as this kernel is and once as on Linux 6.1.
pub(crate) fn in_namespace(play: fn()) {
    in_namespaces(&["", MISSING_IN_6_1], play);
}

/// Runs `play` in a new network namespace for each list of features in `disabled`.
pub(crate) fn in_namespaces(disabled: &[&str], play: fn()) {
    if std::env::var_os(INSIDE).is_some() {
        return play();
    }
    if !(has_program("ip") && has_program("nft") && can_sandbox()) {
        return;
    }
    for features in disabled {
        let status = Command::new("unshare")
            .arg(unshare_flags())
            .args(current_test_command())
            .env(INSIDE, "1")
            .env(DISABLE_FEATURES, features)
            .status()
            .expect("these tests need unshare");
        assert!(status.success(), "{DISABLE_FEATURES}={features}: {status}");
    }
}

/// A second network namespace, connected by a veth pair.
pub(crate) struct FarHost(Child);

impl FarHost {
    pub(crate) fn new() -> Self {
        let sleeper = Command::new("unshare")
            .args(["--net", "sleep", "120"])
            .stdout(Stdio::null())
            .spawn()
            .expect("unshare");
        // The namespace exists once `unshare` has executed `sleep`.
        let comm = format!("/proc/{}/comm", sleeper.id());
        while std::fs::read_to_string(&comm).is_ok_and(|name| name.trim() != "sleep") {
            std::thread::sleep(Duration::from_millis(5));
        }
        let far = Self(sleeper);
        let (pid, enter) = (far.0.id(), far.enter());
        run(&format!(
            "ip link add va type veth peer name vo netns {pid}"
        ));
        for line in [
            "ip addr add 10.77.0.1/24 dev va".to_owned(),
            "ip -6 addr add fd77::1/64 dev va nodad".to_owned(),
            "ip link set va up".to_owned(),
            format!("{enter} ip addr add 10.77.0.2/24 dev vo"),
            format!("{enter} ip -6 addr add fd77::2/64 dev vo nodad"),
            format!("{enter} ip link set vo up"),
            format!("{enter} ip link set lo up"),
            format!("{enter} sysctl -qw net.ipv4.icmp_ratelimit=0 net.ipv6.icmp.ratelimit=0"),
        ] {
            run(&line);
        }
        far
    }

    /// Returns the prefix that runs a shell command on this host.
    pub(crate) fn enter(&self) -> String {
        format!("nsenter -t {} -n", self.0.id())
    }
}

impl Drop for FarHost {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Sets these rules at a hook of the filter, here or behind `enter`.
pub(crate) fn nft(enter: &str, hook: &str, rules: &[String]) {
    let rules = rules.join("\n");
    let table = format!(
        "table inet t {{ chain c {{ type filter hook {hook} priority 0;\n{rules}\n}}\n}}\n"
    );
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), table).expect("a rule set");
    run(&format!("{enter} nft -f {}", file.path().display()));
}

pub(crate) fn run(line: &str) {
    let status = Command::new("sh").args(["-c", line]).status();
    assert!(status.expect("a shell").success(), "{line}");
}
