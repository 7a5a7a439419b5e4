//! `watchfire run URL...` as an unprivileged user who can write only to `/dev/shm`.

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use serde_json::Value;
use watchfire_testkit::in_sandbox;

use crate::support::{WATCHFIRE, signal};

const TIMEOUT: Duration = Duration::from_secs(120);
const OUTPUT: &str = "/dev/shm/output";

/// Returns a command that runs as `uid`, without capabilities or environment variables.
fn as_user(uid: u32, arguments: &[&str]) -> Command {
    let mut command = Command::new("unshare");
    command.args([format!("--map-user={uid}"), format!("--map-group={uid}")]);
    command.args(["env", "-i", WATCHFIRE]).args(arguments);
    command
}

/// Runs a subcommand as `uid`, and returns its exit status, standard output and standard error.
fn call(uid: u32, arguments: &[&str]) -> (i32, String, String) {
    let output = as_user(uid, arguments).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    let status = output.status.code().unwrap();
    (status, text(output.stdout), text(output.stderr))
}

fn start(arguments: &[&str]) -> Child {
    let output = File::create(OUTPUT).unwrap();
    let mut command = as_user(1000, &[&["run", "--interval", "100ms"], arguments].concat());
    command.stderr(output.try_clone().unwrap()).stdout(output);
    command.spawn().unwrap()
}

fn wait_for_output(expected: &str) -> String {
    let started = Instant::now();
    loop {
        let output = fs::read_to_string(OUTPUT).unwrap();
        if output.contains(expected) {
            return output;
        }
        assert!(started.elapsed() < TIMEOUT, "no {expected:?} in:\n{output}");
        thread::sleep(Duration::from_millis(50));
    }
}

fn runtime_dirs() -> Vec<PathBuf> {
    let paths = glob::glob("/dev/shm/watchfire-run-*").unwrap();
    paths.map(Result::unwrap).collect()
}

fn mount_empty(options: &str, directories: &[&str]) {
    for directory in directories {
        let arguments = ["-t", "tmpfs", "-o", options, "none", directory];
        let status = Command::new("mount").args(arguments).status().unwrap();
        assert!(status.success());
    }
}

/// Answers requests for `/health?a=1` on port 8000 with 200 until the result is set to false.
fn serve() -> Arc<AtomicBool> {
    let is_healthy = Arc::new(AtomicBool::new(true));
    let (listener, state) = (
        TcpListener::bind("127.0.0.1:8000").unwrap(),
        Arc::clone(&is_healthy),
    );
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let mut request = [0; 2_048];
            let length = stream.read(&mut request).unwrap_or(0);
            let is_known = request[..length].starts_with(b"GET /health?a=1");
            let passes = is_known && state.load(Ordering::Relaxed);
            let status = if passes { 200 } else { 503 };
            let _ = write!(stream, "HTTP/1.1 {status} X\r\nContent-Length: 0\r\n\r\n");
        }
    });
    is_healthy
}

#[test]
fn a_user_checks_urls_and_inspects_the_agent_without_flags() {
    in_sandbox(|| {
        mount_empty("ro", &["/run", "/var/lib"]);
        let is_healthy = serve();
        let url = "http://localhost:8000/health?a=1";
        let long = format!("http://0.0.0.0:8000/health?a=1&b={}", "x".repeat(300));
        let mut agent = start(&[url, "127.0.0.1:8000", url, &long]);
        wait_for_output(&format!("{url} is up"));
        wait_for_output("127.0.0.1:8000 is up");
        let output = wait_for_output("x...4 is up");
        assert!(
            output.contains(&format!("watchfire why '{url}'\n")),
            "{output}"
        );

        for (arguments, expected) in [
            (&["status"][..], "3 origins (3 up"),
            (&["why", url], "is up"),
            (&["top"], "temporary"),
            (&["table", "dump"], url),
            (&["events"], url),
        ] {
            let (status, stdout, stderr) = call(1000, arguments);
            assert!(status == 0 && stdout.contains(expected), "{stdout}{stderr}");
        }
        let status: Value = serde_json::from_str(&call(1000, &["status", "--json"]).1).unwrap();
        let gossip = status["members"][0]["addr"].as_str().unwrap();
        assert!(gossip.starts_with("127.0.0.1:"), "{gossip}");
        let [directory] = &runtime_dirs()[..] else {
            panic!("{:?}", runtime_dirs());
        };
        let mode = fs::metadata(directory).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o700);
        assert_eq!(call(1001, &["status"]).0, 2, "another user finds the agent");

        let (status, _, error) = call(1000, &["run", "127.0.0.1:8001"]);
        let pid = format!("as process {}", agent.id());
        assert!(status == 2 && error.contains(&pid), "{error}");

        is_healthy.store(false, Ordering::Relaxed);
        wait_for_output(&format!("{url} is down"));
        signal(&agent, Signal::SIGINT);
        assert!(agent.wait().unwrap().success());
        assert_eq!(runtime_dirs(), [""; 0].map(PathBuf::from));
    });
}

#[test]
fn dead_urls_become_down_and_a_killed_agent_does_not_block_the_next() {
    in_sandbox(|| {
        mount_empty("ro", &["/run", "/var/lib"]);
        let mut killed = start(&["http://127.0.0.1:8000/"]);
        wait_for_output("http://127.0.0.1:8000/ is down: the origin refused");
        killed.kill().unwrap();
        killed.wait().unwrap();
        assert_eq!(call(1000, &["status"]).0, 2);

        // A listener that never accepts makes the probe time out, which the brake would delay.
        let _silent = TcpListener::bind("127.0.0.1:8000").unwrap();
        let mut agent = start(&["--json", "--timeout", "100ms", "http://127.0.0.1:8000/"]);
        let output = wait_for_output("\"verdict\":\"down\"");
        for line in output.lines() {
            serde_json::from_str::<Value>(line).expect(line);
        }
        assert_eq!(runtime_dirs().len(), 1);
        // The terminal was closed.
        signal(&agent, Signal::SIGHUP);
        assert!(agent.wait().unwrap().success());
        assert_eq!(runtime_dirs().len(), 0);
    });
}

#[test]
fn a_key_applies_to_the_urls_whose_kind_has_it() {
    in_sandbox(|| {
        mount_empty("ro", &["/run", "/var/lib"]);
        let _is_healthy = serve();
        let (http, script) = ("http://127.0.0.1:8000/", "send-expect://127.0.0.1:8000");
        let steps = r#"steps=[{ send = "GET / HTTP/1.0" }, { expect = "HTTP/1.1 503" }]"#;
        let mut agent = start(&["--key", "path=/health?a=1", "--key", steps, http, script]);
        wait_for_output(&format!("{http} is up"));
        let output = wait_for_output(&format!("{script} is up"));
        assert!(!output.contains("no verdict"), "{output}");
        signal(&agent, Signal::SIGTERM);
        assert!(agent.wait().unwrap().success());
    });
}

#[test]
fn a_reachable_system_agent_has_priority_and_the_choice_is_printed() {
    in_sandbox(|| {
        mount_empty("rw", &["/run", "/var/lib"]);
        let config = "[node]\nname = \"system\"\n[gossip]\nbind = \"127.0.0.1:7946\"\n[table]\n\
                      [origins]\nfiles = []\n";
        fs::write("/dev/shm/agent.toml", config).unwrap();
        let mut system = as_user(1000, &["run", "--config", "/dev/shm/agent.toml"]);
        let log = File::create(OUTPUT).unwrap();
        let mut system = system.stderr(log).spawn().unwrap();
        wait_for_output("agent started");
        fs::remove_file(OUTPUT).unwrap();

        let mut temporary = start(&["127.0.0.1:8000"]);
        let output = wait_for_output("is down");
        let node = |arguments: &[&str]| {
            let (_, status, note) = call(1000, &[arguments, &["--json"]].concat());
            let status: Value = serde_json::from_str(&status).expect(&note);
            (status["members"][0]["name"].clone(), note)
        };
        let (name, note) = node(&["status"]);
        assert!(
            name == "system" && note.contains("using the system agent"),
            "{name} {note}"
        );
        let suggested = output
            .lines()
            .find_map(|it| it.strip_prefix("  watchfire status"));
        let flags = suggested.unwrap().split_whitespace();
        assert_eq!(
            node(&["status"].into_iter().chain(flags).collect::<Vec<_>>()).0,
            "temporary"
        );

        signal(&system, Signal::SIGTERM);
        assert!(system.wait().unwrap().success());
        let (name, note) = node(&["status"]);
        assert!(
            name == "temporary" && note.contains("cannot connect"),
            "{name} {note}"
        );
        signal(&temporary, Signal::SIGTERM);
        assert!(temporary.wait().unwrap().success());
    });
}

#[test]
fn invalid_arguments_are_errors_that_leave_no_files() {
    in_sandbox(|| {
        for (arguments, expected) in [
            (&["ftp://127.0.0.1/"][..], "unknown check kind"),
            (&["127.0.0.1"], "has no port"),
            (&["--key", "rice=2", "127.0.0.1:1"], "rice"),
            (&["Cargo.toml"], "pass --config Cargo.toml"),
            (&["--expect", "ok", "http://127.0.0.1/"], "expect"),
            (
                &["--config", "agent.toml", "127.0.0.1:1"],
                "cannot be used with",
            ),
        ] {
            let (status, _, error) = call(1000, &[&["run"], arguments].concat());
            assert!(status == 2 && error.contains(expected), "{error}");
            assert!(!error.contains("/dev/shm"), "{error}");
            assert_eq!(runtime_dirs().len(), 0);
        }
    });
}
