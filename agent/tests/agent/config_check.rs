//! `config check` and `run` refuse the same, by the same words, and a start
//! that fails leaves nothing behind.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use crate::support::{Agent, Pop, WATCHFIRE, origin_toml, watchfire};
use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::sys::signal::Signal::SIGHUP;
use nix::unistd::Pid;

const TIMEOUT: Duration = Duration::from_secs(20);

fn check(agent: &Agent) -> Output {
    let mut check = Command::new(WATCHFIRE);
    let check = check.args(["config", "check"]).arg(agent.config());
    check.env("RUST_LOG", "off").output().unwrap()
}

fn error(output: &Output) -> String {
    assert_eq!(output.status.code(), Some(2), "{output:?}");
    String::from_utf8(output.stderr.clone()).unwrap()
}

const GOOD: &str = "[[origin]]\nname = \"a\"\naddress = \"127.0.0.1:9\"\n";

#[test]
fn both_refuse_the_same_by_the_same_words() {
    let probe = |line: &str| ("[probe]".to_owned(), format!("[probe]\n{line}"));
    let table = |line: &str| ("[table]".to_owned(), format!("[table]\n{line}"));
    let swap = |from: &str, to: &str| (from.to_owned(), to.to_owned());
    let cases = [
        (probe("tls_roots = \"nowhere.pem\""), "nowhere.pem"),
        (probe("tls_roots = \"agent.toml\""), "no usable certificate"),
        (probe("pin_cores = [999]"), "core 999"),
        (probe("pin_cores = []"), "core"),
        (probe("source_addresses = [\"192.0.2.77\"]"), "192.0.2.77"),
        (probe("threads = 65"), "threads = 65"),
        (probe("in_flight_max = 0"), "in_flight_max"),
        (probe("port_range = [9, 8]"), "not a valid port range"),
        (probe("dscp = 64"), "dscp"),
        (
            swap("watchfire/{version} ({node})", "a\\nb"),
            "not a valid User-Agent header",
        ),
        (probe("per_address_per_s = 0"), "[probe]"),
        (probe("backend = \"dpdk\""), "dpdk"),
        (probe("deny = [\"10.0.0.1/8\"]"), "10.0.0.0/8"),
        (probe("prefix_bits_v4 = 33"), "prefix_bits_v4"),
        (table("group = \"nobody-has-this\""), "nobody-has-this"),
        (table("capacity = 1"), "capacity"),
        (table("mode = \"0777\""), "mode"),
        (swap("path = \"table\"", "path = \"/proc/table\""), "tmpfs"),
        (swap("path = \"table\"", "path = \"/var/tmp/t\""), "tmpfs"),
        (
            swap("bind = \"127.", "bind = \"127.999."),
            "not an IP address",
        ),
        (swap("join = [", "join = [\"x y\", "), "invalid entry"),
        (swap("join = [", "join = [\"x:0\", "), "not a port"),
        (
            swap("[gossip]", "[gossip]\nport = 7946"),
            "conflicts with gossip.bind",
        ),
        (
            swap("[gossip]", "[gossip]\ninterface = \"eth0\""),
            "conflicts with gossip.bind",
        ),
        (swap("join = [", "join = [\"[::1]:1\", "), "IP version"),
        (swap("../pop.key", "../no.key"), "no.key"),
        (swap("\"node-0\"", "\"node 0\""), "not a valid node name"),
        (swap("[node]", "[node]\ncapacity = 70000"), "70000"),
        (swap("\"origins.toml\"", "\"no.d/*.toml\""), "no.d"),
        (swap("\"origins.toml\"", "\"no.toml\""), "no.toml"),
        (swap("\"origins.toml\"", "\"[\""), "pattern"),
        (swap("\"admin.sock\"", "\"agent.toml\""), "is not a socket"),
        (
            swap("[admin]", "[metrics]\nlisten = \"192.0.2.77:1\"\n[admin]"),
            "metrics.listen",
        ),
        (
            swap(
                "[admin]",
                "[agent_check]\nlisten = \"192.0.2.77:1\"\n[admin]",
            ),
            "agent_check.listen",
        ),
        (
            swap("[origins]", "[origins]\nremovals_max_percent = 101"),
            "removals_max_percent",
        ),
        (swap("[origins]", "[defaults]\nrice = 2\n[origins]"), "rice"),
        (swap("[origins]", "[defaults]\nrise = 0\n[origins]"), "rise"),
        (
            swap("[origins]", "[events]\nfile = \"agent.toml/e\"\n[origins]"),
            "events.file",
        ),
        (
            swap("[admin]", "[admin]\nlisten = \"192.0.2.77:1\""),
            "not a loopback address",
        ),
        (
            swap("[admin]", "[admin]\nlisten = \"127.0.0.1:1\""),
            "without admin.token_file",
        ),
        (
            swap(
                "[admin]",
                "[admin]\nlisten = \"127.0.0.1:1\"\ntoken_file = \"no.token\"",
            ),
            "token_file",
        ),
        (
            swap("[admin]", "[admin]\ngroup = \"nobody-has-this\""),
            "admin.group",
        ),
        (swap("[admin]", "[admin"), "agent.toml:"),
        (swap("[table]", "[tabel]"), "tabel"),
    ];
    for ((from, to), word) in cases {
        let pop = Pop::new(1);
        let agent = &pop.agents[0];
        agent.write_origins(GOOD);
        assert!(check(agent).status.success(), "{:?}", check(agent));
        agent.edit(&from, &to);
        let (checked, ran) = (error(&check(agent)), error(&agent.run_to_exit()));
        assert_eq!(checked, ran, "{to}");
        assert!(checked.contains(word), "no {word} in {checked}");
        assert!(checked.contains("help: "), "{checked}");
        for left in ["table", "admin.sock"] {
            assert!(!agent.home.join(left).exists(), "{left} stays: {to}");
        }
    }
}

#[test]
fn a_relative_table_path_must_be_on_a_tmpfs() {
    let pop = Pop::new(1);
    let agent = &pop.agents[0];
    agent.write_origins(GOOD);
    let key = pop.path().join("pop.key");
    agent.edit("../pop.key", key.to_str().unwrap());
    let on_disk = tempfile::tempdir_in("/var/tmp").unwrap();
    for file in ["agent.toml", "origins.toml"] {
        fs::copy(agent.home.join(file), on_disk.path().join(file)).unwrap();
    }
    let check_in = |directory| {
        let mut check = Command::new(WATCHFIRE);
        let check = check.args(["config", "check", "agent.toml"]);
        check.current_dir(directory).output().unwrap()
    };
    assert!(check_in(agent.home.as_path()).status.success());
    let refused = error(&check_in(on_disk.path()));
    assert!(refused.contains("table is not on a tmpfs"), "{refused}");
}

#[test]
fn a_gossip_address_of_another_host_and_a_bad_mode_of_a_key_are_refused() {
    let pop = Pop::new(1);
    let agent = &pop.agents[0];
    let bind = format!("bind = \"{}\"", agent.gossip);
    agent.edit(&bind, "bind = \"192.0.2.77:7946\"");
    let key = pop.path().join("pop.key");
    fs::set_permissions(&key, fs::Permissions::from_mode(0o644)).unwrap();
    agent.edit("[probe]", "[probe]\npin_cores = [999]");
    let (checked, ran) = (error(&check(agent)), error(&agent.run_to_exit()));
    assert_eq!(checked, ran);
    // All of them, and not only the first.
    for word in [
        "192.0.2.77",
        "accessible to all users on this host",
        "core 999",
    ] {
        assert!(checked.contains(word), "no {word} in {checked}");
    }
    assert!(!agent.table().exists());
}

#[test]
fn every_mistake_of_both_files_is_shown() {
    let pop = Pop::new(1);
    let agent = &pop.agents[0];
    agent.write_origins(&format!("{GOOD}rise = 0\n[[origin]]\nname = \"b\"\n"));
    let checked = error(&check(agent));
    assert!(checked.contains("origins.toml:4:") && checked.contains("origins.toml:5:"));
    agent.edit("[table]", "[table]\ncapacity = 1");
    agent.edit("[probe]", "[probe]\ndscp = 64");
    let checked = error(&check(agent));
    assert!(
        checked.contains("capacity") && checked.contains("dscp"),
        "{checked}"
    );
}

#[test]
fn a_port_that_is_taken_leaves_nothing_behind() {
    let pop = Pop::new(1);
    let agent = &pop.agents[0];
    let taken = std::net::TcpListener::bind(agent.gossip).unwrap();
    assert!(check(agent).status.success(), "a running agent has it");
    assert!(error(&agent.run_to_exit()).contains("the port is already in use"));
    for left in ["table", "admin.sock"] {
        assert!(!agent.home.join(left).exists(), "{left} stays");
    }
    drop(taken);
}

#[test]
fn the_socket_of_an_agent_that_does_not_answer_is_left_alone() {
    let mut pop = Pop::new(2);
    pop.agents[0].start();
    let socket = pop.agents[0].home.join("admin.sock");
    pop.agents[0].wait("the admin socket", TIMEOUT, || socket.exists());
    pop.agents[1].edit("\"admin.sock\"", "\"../node-0/admin.sock\"");
    assert!(error(&pop.agents[1].run_to_exit()).contains("is in use by another process"));
    assert!(socket.exists());
    pop.agents[0].cli_ok(&["status"]);
    assert!(!pop.agents[1].table().exists());
}

#[test]
fn check_says_what_the_checks_cost_and_how_soon_they_tell() {
    let pop = Pop::new(1);
    let agent = &pop.agents[0];
    agent.write_origins(
        "[defaults]\nkind = \"tcp\"\n[[origin]]\nname = \"a\"\naddress = \"127.0.0.1:9\"\n\
         [[origin]]\nname = \"b\"\naddress = \"127.0.1.1:9\"\ninterval = \"2s\"\n",
    );
    let said = String::from_utf8(check(agent).stdout).unwrap();
    assert!(
        said.contains("2 checks to probe in 2 networks, 1.5 probes per second"),
        "{said}"
    );
    assert!(said.contains("WORST-CASE DETECTION TIME"), "{said}");
}

#[test]
fn diff_says_what_a_reload_would_do_and_does_nothing() {
    let mut pop = Pop::new(1);
    let agent = &mut pop.agents[0];
    let origin = |name, port: u16| origin_toml(name, format!("127.0.0.1:{port}"), "");
    agent.edit("[origins]", "[origins]\nwatch = false");
    agent.write_origins(&format!(
        "{}{}{}",
        origin("a", 1),
        origin("b", 1),
        origin("c", 1)
    ));
    agent.start();
    agent.wait("the admin socket", TIMEOUT, || {
        agent.home.join("admin.sock").exists()
    });
    assert_eq!(agent.cli(&["config", "diff"]).status.code(), Some(0));
    agent.write_origins(&format!(
        "{}{}{}",
        origin("a", 1),
        origin("b", 2),
        origin("d", 1)
    ));
    for _ in 0..2 {
        let diff = agent.cli(&["config", "diff"]);
        assert_eq!(diff.status.code(), Some(1), "{diff:?}");
        let said = String::from_utf8(diff.stdout).unwrap();
        assert_eq!(said, "+ d\n~ b\n- c\n1 added, 1 changed, 1 removed\n");
    }
    assert_eq!(agent.status()["origins"], 3);
    agent.write_origins("");
    let diff = agent.cli(&["config", "diff"]);
    assert!(error(&diff).contains("--allow-removals"));
    assert_eq!(agent.cli(&["reload"]).status.code(), Some(2));
    agent.cli_ok(&["reload", "--allow-removals"]);
    assert_eq!(agent.status()["origins"], 0);
}

#[test]
fn a_reload_says_what_waits_for_a_restart() {
    let mut pop = Pop::new(1);
    let agent = &mut pop.agents[0];
    agent.write_origins(GOOD);
    agent.start();
    agent.status();
    let text = fs::read_to_string(agent.config()).unwrap();
    let more = "[brake]\nshare_percent = 40\n[tenants.default]\nchecks_max = 9\n";
    fs::write(agent.config(), format!("{text}{more}")).unwrap();
    for _ in 0..2 {
        let said = agent.cli(&["reload"]);
        let said = format!("{said:?}");
        assert!(said.contains("restart the agent to apply: brake"), "{said}");
    }
}

#[test]
fn a_hangup_at_any_moment_of_the_start_is_a_reload() {
    for _ in 0..5 {
        let mut pop = Pop::new(1);
        let agent = &mut pop.agents[0];
        agent.start();
        let status = format!("/proc/{}/status", agent.pid());
        let deadline = Instant::now() + TIMEOUT;
        let hears = || {
            let text = fs::read_to_string(&status).unwrap_or_default();
            // The agent blocks the signal only until it has a handler, and this thread can miss that time.
            let masks = text.lines().filter_map(|line| {
                line.strip_prefix("SigBlk:\t")
                    .or_else(|| line.strip_prefix("SigCgt:\t"))
            });
            masks
                .filter_map(|mask| u64::from_str_radix(mask, 16).ok())
                .any(|mask| mask & 1 == 1)
        };
        while !hears() {
            assert!(Instant::now() < deadline, "{}", agent.log());
        }
        while !agent.log().contains("configuration read") {
            agent.signal(SIGHUP);
            assert!(agent.is_running(), "{}", agent.log());
            assert!(Instant::now() < deadline, "{}", agent.log());
            std::thread::sleep(Duration::from_millis(3));
        }
    }
}

/// What the table needs is taken when it is made.
#[test]
fn both_refuse_a_table_that_has_no_room() {
    if !watchfire_testkit::has_root("mount a tmpfs") {
        return;
    }
    let pop = Pop::new(1);
    let agent = &pop.agents[0];
    agent.write_origins(GOOD);
    agent.edit("path = \"table\"", "path = \"small/table\"");
    let small = agent.home.join("small");
    fs::create_dir(&small).unwrap();
    let config = agent.config();
    let said = |verb: &[&str]| {
        let script = "mount -t tmpfs -o size=64k none \"$0\" && exec \"$@\"";
        let mut command = Command::new("unshare");
        command.args(["--mount", "bash", "-c", script]).arg(&small);
        command.arg(WATCHFIRE).args(verb).arg(&config);
        error(&command.env("RUST_LOG", "off").output().unwrap())
    };
    let checked = said(&["config", "check"]);
    assert!(checked.contains("65536 bytes free"), "{checked}");
    assert_eq!(said(&["run", "--config"]), checked);
}

#[test]
fn the_default_timeout_is_two_seconds_within_the_tenants_limit() {
    let pop = Pop::new(1);
    let agent = &pop.agents[0];
    let quotas =
        "[tenants.default]\ntimeout_max = \"800ms\"\n[tenants.slow]\ntimeout_max = \"9s\"\n";
    agent.edit(
        "[origins]",
        &format!("{quotas}[tenants.free]\nchecks_max = 9\n[origins]"),
    );
    for (table, keys, timeout_ms) in [
        ("origin", "tenant = \"free\"\ninterval = \"100ms\"", 2_000),
        ("origin", "tenant = \"slow\"\nkind = \"https\"", 2_000),
        ("origin", "", 800),
        ("origin", "timeout = \"300ms\"", 300),
        ("reference", "tenant = \"free\"", 800),
    ] {
        agent.write_origins(&format!(
            "[[{table}]]\nname = \"a\"\naddress = \"127.0.0.1:9\"\n{keys}\n"
        ));
        let report = check_as_json(agent);
        assert_eq!(
            report["cost"]["classes"][0]["timeout_ms"], timeout_ms,
            "{keys}"
        );
        assert_eq!(report["warnings"], serde_json::json!([]));
    }
}

fn check_as_json(agent: &Agent) -> serde_json::Value {
    let output = watchfire(&[
        "config",
        "check",
        "--json",
        agent.config().to_str().unwrap(),
    ]);
    assert!(output.status.success(), "{output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

#[test]
fn check_lists_what_an_upgrade_changes_until_this_release_runs() {
    let mut pop = Pop::new(1);
    let agent = &mut pop.agents[0];
    let origin = |name: &str, keys: &str| {
        format!("[[origin]]\nname = \"{name}\"\naddress = \"127.0.0.1:9\"\n{keys}\n")
    };
    let several = "[[origin.check]]\ntimeout = \"1s\"\n[[origin.check]]\nkind = \"tcp\"";
    let origins = [
        origin("explicit", "timeout = \"500ms\""),
        origin("shop", ""),
        origin("several", several),
    ];
    agent.write_origins(&origins.concat());
    let remote = "[origins.remote]\nurl = \"https://127.0.0.1:9/?token=a\"\n[table]";
    agent.edit("[table]", remote);
    let saved = "# Written by the agent\n[[origin]]\nname = \"http://127.0.0.1:9/?b=c\"\nurl = \"http://127.0.0.1:9/?b=c\"\ntimeout = \"1s\"\n";
    let file = agent.home.join("state/node-0.remote.toml");
    std::fs::create_dir(agent.home.join("state")).unwrap();
    std::fs::write(&file, saved.replace("name = \"", "name = \"pool/")).unwrap();
    let text = String::from_utf8(check(agent).stdout).unwrap();
    assert!(text.contains("renamed to \"pool/127.0.0.1:9\""), "{text}");
    std::fs::write(&file, saved).unwrap();
    let expected = "timeout_max, for origin \"shop\" and 1 more;";
    assert!(text.contains(expected), "{text}");
    let keys = |agent: &Agent| {
        let changes = check_as_json(agent)["upgrade"].as_array().unwrap().clone();
        Vec::from_iter(changes.into_iter().map(|change| change["key"].clone()))
    };
    assert_eq!(
        keys(agent),
        [
            "default_timeout",
            "target_name",
            "redirect_to_http",
            "query_values"
        ]
    );
    agent.edit("[origins]", "[defaults]\ntimeout = \"2s\"\n[origins]");
    assert_eq!(
        keys(agent),
        ["target_name", "redirect_to_http", "query_values"]
    );
    agent.start();
    agent.wait_for_status(std::time::Duration::from_secs(20));
    assert_eq!(keys(agent), [""; 0]);
}

#[test]
fn a_fast_down_with_a_slow_recovery_causes_a_warning() {
    let pop = Pop::new(1);
    let agent = &pop.agents[0];
    let warning_with = |keys: &str| {
        let origin = "[[origin]]\nname = \"shop\"\naddress = \"192.0.2.1:80\"\n";
        agent.write_origins(&format!("{origin}interval = \"30s\"\n{keys}"));
        let config = agent.config();
        let output = watchfire(&["config", "check", "--json", config.to_str().unwrap()]);
        let json: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        let warnings = json["warnings"].as_array().unwrap();
        warnings.first().map(|warning| warning["key"].clone())
    };
    let fast = "fast_interval = \"200ms\"\n";
    assert_eq!(warning_with(""), None);
    assert_eq!(warning_with(fast), Some("slow_recovery".into()));
    assert_eq!(
        warning_with(&format!("{fast}down_interval = \"500ms\"\n")),
        None
    );
}

/// With `isolcpus=`, every process inherits a mask that lacks the isolated CPUs.
#[test]
fn a_core_outside_the_inherited_mask_can_be_pinned() {
    let own = sched_getaffinity(Pid::from_raw(0)).unwrap();
    let cores = Vec::from_iter((0..CpuSet::count()).filter(|it| own.is_set(*it).unwrap()));
    let (general, isolated) = (cores[0], cores[cores.len() - 1]);
    let pop = Pop::new(1);
    let agent = &pop.agents[0];
    agent.edit("[probe]", &format!("[probe]\npin_cores = [{isolated}]"));
    let mut inherited = CpuSet::new();
    inherited.set(general).unwrap();
    sched_setaffinity(Pid::from_raw(0), &inherited).unwrap();
    let checked = check(agent);
    sched_setaffinity(Pid::from_raw(0), &own).unwrap();
    assert!(checked.status.success(), "{checked:?}");
}
