//! The text output of every subcommand, compared with the transcripts in `golden/`.
//!
//! After an intended change of output, regenerate the transcripts and review the diff:
//! `SNAPSHOTS=overwrite tools/test golden::text`.
//!
//! Each scenario also runs with its output connected to a closed pipe. Every subcommand must then
//! complete its work and exit with the status that the transcript shows.

mod masks;
mod session;

use std::fs;
use std::path::Path;

use watchfire_table::TableVerdict::{Down, Up};

use self::session::{Output, Session, write};
use crate::support::watchfire;

/// Defines both tests of each scenario, and the list of scenarios.
macro_rules! scenarios {
    ($($name:ident),*) => {
        const SCENARIOS: &[&str] = &[$(stringify!($name)),*];
        mod text {
            $(#[test]
            fn $name() {
                super::Session::play(stringify!($name), super::Output::Captured, super::$name);
            })*
        }
        mod closed_pipe {
            $(#[test]
            fn $name() {
                super::Session::play(stringify!($name), super::Output::Closed, super::$name);
            })*
        }
    };
}

scenarios!(
    check, config, inspect, operate, doctor, run, proxies, bench, demo
);

fn check(session: &mut Session) {
    session.run("check http://127.0.0.1:8080/health");
    session.run("check http://127.0.0.1:8080/sick");
    session.run("check 127.0.0.1:9");
    session.run("check nonsense://127.0.0.1:9");
    let _server = session::start_tls_server();
    session.run("check tls://127.0.0.1:8443 --host shop.test --roots cert.pem");
    write(
        "origins.toml",
        r#"origin = [
            { name = "one", address = "127.0.0.1:8080" },
            { name = "two", address = "127.0.0.1:8080", check = [{ path = "/" }, { path = "/sick" }] },
            { name = "denied", address = "127.0.0.1:7946" },
        ]
"#,
    );
    for name in ["one", "two", "denied", "absent"] {
        session.run(&format!("check {name} --config agent.toml"));
    }
}

fn config(session: &mut Session) {
    session.run("config example");
    session.run("config check agent.toml");
    write("origins.toml", "[[origin]]\nname = \"a\"\nadress = \"\"\n");
    session.run("config check agent.toml");
    let backend = "backend shop\n  option httpchk\n  server one 192.0.2.10:80 check\n";
    write("haproxy.cfg", backend);
    session.run("config convert haproxy haproxy.cfg");
    write("remark.cfg", &format!("{backend}  option external-check\n"));
    session.run("config convert haproxy remark.cfg");
    // `init` validates the default paths, which must not depend on this host.
    let mut mount = std::process::Command::new("mount");
    mount.args(["-t", "tmpfs", "none", "/run"]);
    assert!(mount.status().unwrap().success());
    // Without a socket, the steps would depend on this host's directories.
    let socket = "global\n  stats socket /run/haproxy/admin.sock mode 660 level admin\n";
    write("haproxy.cfg", &format!("{socket}{backend}"));
    session.run(
        "init --dir etc --join pop.example --interface 127.0.0.0/8 --snapshot --from haproxy.cfg",
    );
    session.run("config check etc/origins.d/haproxy.toml");
    session.run("key new --id 2");
    session.run("key new other.key");
    session.run("key new other.key");
    session.run("generate package");
    session.run("--version");
}

fn inspect(session: &mut Session) {
    let _agent = session.start_agent();
    for (is_healthy, verdict) in [(false, Down), (true, Up)] {
        session.set_shop_healthy(is_healthy);
        session.wait_for("shop", verdict);
    }
    for line in [
        "status",
        "why shop",
        "why db",
        "why absent",
        "check shop --everywhere",
        "top --once",
        "page",
        "events --name shop",
        "flapping",
        "outages --until 2020-01-01",
        "table get shop",
        "table get absent",
        "table dump",
        "table stat",
        "table verify",
    ] {
        session.ask(line);
    }
    session.follow("table watch --config agent.toml", 2);
    session.follow("events --follow --name db --config agent.toml", 1);
}

fn operate(session: &mut Session) {
    let _agent = session.start_agent();
    for line in [
        "origin down shop --dry-run",
        "origin down shop",
        "origin up db",
        "origin drain shop --for 1h --why maintenance",
        "origin list",
        "origin auto shop",
        "origin add extra 127.0.0.1:8080 path=/extra",
        "origin added",
        "origin remove extra",
        "origin remove extra",
        "origin report db",
        "origin report absent",
        "member evict edge-9 --why broken",
        "member list",
        "member forget edge-9",
        "freeze",
        "unfreeze",
        "config diff",
    ] {
        session.ask(line);
    }
    let origins = fs::read_to_string("origins.toml").unwrap();
    write("origins.toml", &origins.replace("/shop", "/health"));
    for line in ["config diff", "reload", "config diff", "drain", "undrain"] {
        session.ask(line);
    }
}

fn doctor(session: &mut Session) {
    let _agent = session.start_agent();
    session.run_host_dependent("doctor --pop --config /dev/shm/agent.toml");
}

fn run(session: &mut Session) {
    session.run("run --config missing.toml");
    write("origins.toml", "");
    session.run_agent_briefly();
}

fn proxies(session: &mut Session) {
    let _agent = session.start_agent();
    session.run("sync haproxy missing.sock --table /dev/shm/table --dry-run --once");
    session.run("serve --listen 192.0.2.1:5778 --table /dev/shm/table");
}

fn bench(session: &mut Session) {
    session.run("bench origins --count 2");
    session.run("bench probe --targets 2 --rate 20 --duration 1");
}

fn demo(session: &mut Session) {
    session.run("demo --origins 20 --nodes 3 --seconds 18");
}

/// Returns the subcommands below `path` that have no subcommands of their own.
fn subcommands(path: &str) -> Vec<String> {
    let args: Vec<_> = path.split_whitespace().chain(["--help"]).collect();
    let help = String::from_utf8(watchfire(&args).stdout).unwrap();
    let Some((_, list)) = help.split_once("\nCommands:\n") else {
        return vec![path.trim().to_owned()];
    };
    let lines = list.lines().take_while(|line| !line.is_empty());
    lines
        .filter_map(|line| line.strip_prefix("  ")?.split(' ').next())
        .filter(|name| !["", "help"].contains(name))
        .flat_map(|name| subcommands(&format!("{path} {name}")))
        .collect()
}

#[test]
fn every_subcommand_has_a_transcript() {
    let read = |name: &&str| fs::read_to_string(session::transcript_path(name)).unwrap();
    let transcripts: String = SCENARIOS.iter().map(read).collect();
    let mut missing = subcommands("");
    assert!(missing.contains(&"origin drain".to_owned()), "{missing:?}");
    missing.retain(|name| {
        let mut commands = transcripts.lines();
        !commands.any(|line| format!("{line} ").starts_with(&format!("$ watchfire {name} ")))
    });
    let this_file = Path::new(file!()).display();
    assert!(missing.is_empty(), "add {missing:?} to {this_file}");
}
