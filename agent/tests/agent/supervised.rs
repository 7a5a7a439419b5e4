//! What a service manager hears: ready when the table is there, signs of life,
//! and the end.

use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixDatagram;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::support::{Agent, Pop, origins_toml};
use watchfire_table::Reader;

const TIMEOUT: Duration = Duration::from_secs(20);

#[test]
fn ready_is_said_when_the_origins_are_in_the_table() {
    let mut pop = Pop::new(1);
    let agent = &mut pop.agents[0];
    let ear = UnixDatagram::bind(agent.home.join("notify")).unwrap();
    ear.set_read_timeout(Some(TIMEOUT)).unwrap();
    let hear = || {
        let mut heard = [0; 64];
        let count = ear.recv(&mut heard).unwrap();
        String::from_utf8(heard[..count].to_vec()).unwrap()
    };
    let path = agent.home.join("notify").display().to_string();
    agent.env.push(("NOTIFY_SOCKET".into(), path));
    agent.env.push(("WATCHDOG_USEC".into(), "1200000".into()));
    agent.write_origins(&origins_toml(0..40, 9));
    agent.start();
    assert_eq!(hear(), "READY=1");
    assert_eq!(Reader::open(&agent.table()).unwrap().entries().len(), 40);
    for _ in 0..5 {
        assert_eq!(hear(), "WATCHDOG=1");
    }
    assert!(agent.stop().success());
    while hear() != "STOPPING=1" {}
}

/// Runs an agent that takes its log for the journal's, until it says that it has started.
fn log_to_the_journal(socket: &str, has_started: &mut dyn FnMut(&Agent) -> bool) {
    let pop = Pop::new(1);
    let agent = &pop.agents[0];
    agent.write_origins("x\n");
    std::fs::write(agent.home.join("good.toml"), "").unwrap();
    agent.edit("[\"origins.toml\"]", "[\"origins.toml\", \"good.toml\"]");
    let log = std::fs::File::create(agent.home.join("log")).unwrap();
    let meta = log.metadata().unwrap();
    let mut child = Command::new(crate::support::WATCHFIRE)
        .args(["run", "--end-with", &std::process::id().to_string()])
        .args(["--journal", socket, "--config"])
        .arg(agent.config())
        .env("JOURNAL_STREAM", format!("{}:{}", meta.dev(), meta.ino()))
        .stderr(log)
        .spawn()
        .unwrap();
    let deadline = Instant::now() + TIMEOUT;
    while !has_started(agent) {
        assert!(Instant::now() < deadline, "{}", agent.log());
    }
    child.kill().unwrap();
    child.wait().unwrap();
}

#[test]
fn the_journal_is_told_priorities_and_fields() {
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("journal");
    let journal = UnixDatagram::bind(&socket).unwrap();
    journal.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut entries: Vec<String> = Vec::new();
    log_to_the_journal(socket.to_str().unwrap(), &mut |_| {
        let mut entry = vec![0; 1 << 17];
        let bytes = journal.recv(&mut entry).unwrap();
        entries.push(String::from_utf8_lossy(&entry[..bytes]).into_owned());
        entries[entries.len() - 1].contains("MESSAGE=agent started")
    });
    let started = &entries[entries.len() - 1];
    for field in [
        "PRIORITY=6\n",
        "SYSLOG_IDENTIFIER=watchfire\n",
        "WATCHFIRE_NODE=node-0\n",
    ] {
        assert!(started.contains(field), "no {field} in {started}");
    }
    let refused = entries
        .iter()
        .find(|entry| entry.contains("skipped an invalid origins file"));
    // Of several lines, so that it says its length.
    let refused = refused.unwrap();
    assert!(
        refused.contains("\nPRIORITY=3\n") && refused.contains("MESSAGE\n"),
        "{refused}"
    );
}

#[test]
fn without_its_socket_the_journal_is_told_priorities_and_no_times() {
    let mut log = String::new();
    log_to_the_journal("/nowhere", &mut |agent| {
        std::thread::sleep(Duration::from_millis(20));
        log = agent.log();
        log.contains("started")
    });
    assert!(log.lines().all(|line| line.starts_with('<')), "{log}");
    let priority_of = |word: &str| log.lines().find(|line| line.contains(word)).unwrap();
    assert!(
        priority_of("skipped an invalid origins file").starts_with("<3>"),
        "{log}"
    );
    assert!(priority_of("help: ").starts_with("<3>"), "{log}");
    assert!(priority_of("started").starts_with("<6>"), "{log}");
}
