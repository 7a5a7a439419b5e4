//! This build starts on the state directory that each release wrote, and finds everything in it.
//!
//! Each directory in `released_state/` was written by the release of that name, through
//! `tools/compat/record_state.py`. The files hold absolute paths and fixed ports, so the tests run
//! in a sandbox. Never regenerate them.

mod history_exchange;
mod profile;

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant, SystemTime};

use serde_json::{Value, json};

use crate::support::origin::{Origin, Reply};
use crate::support::program::Running;
use crate::support::{WATCHFIRE, watchfire};

const FIXTURE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/agent/released_state");
const HOME: &str = "/dev/shm/watchfire";
const TIMEOUT: Duration = Duration::from_secs(60);

fn fixture(release: &str, name: &str) -> String {
    fs::read_to_string(Path::new(FIXTURE).join(release).join("state").join(name)).unwrap()
}

fn json_lines(text: &str) -> Vec<Value> {
    let values = text.lines().map(|line| serde_json::from_str(line).unwrap());
    values.collect()
}

/// Returns the JSON output of a subcommand, or null if it printed none.
fn query(line: &str) -> Value {
    let flags = ["--config", "agent.toml", "--json"];
    let args: Vec<_> = line.split(' ').chain(flags).collect();
    serde_json::from_slice(&watchfire(&args).stdout).unwrap_or_default()
}

fn wait_for_verdict(name: &str, verdict: &str) {
    let began = Instant::now();
    loop {
        let entry = query(&format!("table get {name}"));
        if entry["verdict"] == verdict {
            return;
        }
        assert!(
            began.elapsed() < TIMEOUT,
            "{name} is not {verdict}: {entry}"
        );
        std::thread::sleep(Duration::from_millis(50));
    }
}

fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let began = Instant::now();
    while !condition() {
        assert!(began.elapsed() < TIMEOUT, "timed out waiting for {what}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Connects to the link socket of an agent that is starting.
fn connect_link() -> UnixStream {
    let began = Instant::now();
    loop {
        match UnixStream::connect("table.link") {
            Ok(link) => {
                link.set_read_timeout(Some(TIMEOUT)).unwrap();
                return link;
            }
            Err(error) => assert!(began.elapsed() < TIMEOUT, "{error}"),
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Starts the webhook receiver, and returns the events that it accepts.
fn start_webhook() -> Receiver<Value> {
    let listener = TcpListener::bind("127.0.0.1:8081").unwrap();
    let (sender, events) = channel();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let mut reader = BufReader::new(&stream);
            let lines = reader.by_ref().lines().map_while(Result::ok);
            lines.take_while(|line| !line.is_empty()).for_each(drop);
            let mut batches = serde_json::Deserializer::from_reader(reader).into_iter();
            let batch: Vec<Value> = batches.next().and_then(Result::ok).unwrap_or_default();
            let _ = write!(&stream, "HTTP/1.1 204 OK\r\nConnection: close\r\n\r\n");
            for event in batch {
                let _ = sender.send(event);
            }
        }
    });
    events
}

/// Asserts that `actual` has every field of `expected`. It may have more.
fn assert_includes(actual: &Value, expected: &Value) {
    for (name, value) in expected.as_object().unwrap() {
        assert_eq!(&actual[name], value, "{name} of {actual}");
    }
}

fn assert_origins() {
    // `origins.toml` is invalid, the control plane is down and no name server answers, so each
    // of these verdicts depends on a stored file.
    for name in ["shop", "named", "added", "remote"] {
        wait_for_verdict(name, "up");
    }
    let added = json!({ "name": "added", "address": "127.0.0.1:8080" });
    assert_includes(&query("origin added")["added"][0], &added);
}

fn assert_overrides(release: &str) {
    wait_for_verdict("forced", "down");
    wait_for_verdict("drained", "draining");
    wait_for_verdict("expired", "up");
    let forced = json!({ "op": "down", "who": "root@edge-1", "why": "maintenance" });
    assert_includes(&query("why forced")["override"], &forced);
    let evicted = json!({ "name": "edge-9", "op": "evict", "why": "broken" });
    assert_includes(&query("member list")["evictions"][0], &evicted);

    // An override of an origin that is not configured here, for the longest time allowed.
    let stored: Value = serde_json::from_str(&fixture(release, "edge-1.overrides")).unwrap();
    let mut stored = stored["decisions"].as_array().unwrap().iter();
    let until_ms = &stored.find(|it| it["names"][0] == "elsewhere").unwrap()["until_ms"];
    let end = SystemTime::UNIX_EPOCH + Duration::from_millis(until_ms.as_u64().unwrap());
    let active = query("origin list");
    let mut active = active["overrides"].as_array().unwrap().iter();
    let found = active.find(|it| it["name"] == "elsewhere");
    let expected = (SystemTime::now() < end).then_some(until_ms);
    assert_eq!(found.map(|it| &it["until_ms"]), expected);
}

fn assert_history(release: &str) {
    let output = watchfire(&["events", "--config", "agent.toml", "--json"]);
    let events = json_lines(&String::from_utf8(output.stdout).unwrap());
    let mut stored = json_lines(&fixture(release, "edge-1.history"));
    stored.retain(|line| line["id"].is_string());
    assert!(
        stored.len() >= 9 && events.len() >= stored.len(),
        "{events:?}"
    );
    for (actual, expected) in events.iter().zip(&stored) {
        assert_includes(actual, expected);
    }
}

/// Asserts that the stored Downs have become spans, and that `release` could still read its file.
fn assert_spans(release: &str) {
    let stored = json_lines(&fixture(release, "edge-1.history"));
    let output = watchfire(&[
        "events",
        "--config",
        "agent.toml",
        "--json",
        "--kind",
        "down",
    ]);
    let spans = json_lines(&String::from_utf8(output.stdout).unwrap());
    for down in stored.iter().filter(|it| it["to"] == "down") {
        let is_match =
            |it: &Value| it["origin"] == down["origin"] && it["began_ms"] == down["since_ms"];
        assert!(spans.iter().any(is_match), "{down} is not in {spans:?}");
    }
    let file = fs::read_to_string("state/edge-1.history").unwrap();
    assert!(file.starts_with(&fixture(release, "edge-1.history")));
    let is_released = |it: &Value| it["id"].is_string() || it["op"].is_string();
    assert!(json_lines(&file).iter().all(is_released), "{file}");
}

/// Asserts that the `report` of `outages` has each kind of span that the recorder provokes.
fn assert_outages(report: &Value) {
    let outages = report["outages"].as_array().unwrap();
    for expected in [
        json!({ "origin": "blocked", "servers": ["edge-1"] }),
        json!({ "origin": "shop", "kind": "down", "detail": "status 503" }),
        json!({ "origin": "forced", "kind": "forced_down", "operator": "root@edge-1" }),
    ] {
        let found = outages.iter().find(|it| it["origin"] == expected["origin"]);
        assert_includes(found.unwrap_or(report), &expected);
    }
}

fn agent_check_reply(name: &str) -> String {
    let mut stream = TcpStream::connect("127.0.0.1:5777").unwrap();
    writeln!(stream, "{name}").unwrap();
    let mut reply = String::new();
    stream.read_to_string(&mut reply).unwrap();
    reply
}

/// Copies the files of `release` to their original path, and makes that the working directory.
fn restore_state(release: &str) {
    let fixture_dir = format!("{FIXTURE}/{release}");
    let copied = Command::new("cp").args(["-r", &fixture_dir, HOME]).status();
    assert!(copied.unwrap().success());
    std::env::set_current_dir(HOME).unwrap();
}

fn start_agent() -> Running {
    start_agent_with("agent.toml")
}

fn start_agent_with(config: &str) -> Running {
    let mut command = Command::new(WATCHFIRE);
    command.args(["run", "--config", &format!("{HOME}/{config}")]);
    Running(command.env_clear().spawn().unwrap())
}

/// Starts an agent on the state of `release`, asserts that it finds what every release stores, and
/// then calls `assert_more`.
fn assert_state_is_found(release: &str, assert_more: impl FnOnce()) {
    restore_state(release);
    fs::write("origins.toml", "this is not TOML\n").unwrap();
    // The time of this file dates the last load of release 0.3.0, so it must precede the edit below.
    if let Ok(conversion) = fs::File::open("state/edge-1.follow-f13533d033fecd06.json") {
        let earlier = SystemTime::now() - Duration::from_secs(60);
        conversion.set_modified(earlier).unwrap();
    }
    // Since release 0.3.0, the configuration follows this file. No proxy has loaded this edit.
    fs::write(
        "loaded.cfg",
        "backend loaded\n server two 127.0.0.1:8080 check\n",
    )
    .unwrap();
    Origin::on("0.0.0.0:8080", |path| match path {
        "/origins" => Reply::Status(503),
        _ => Reply::Status(200),
    });
    let events = start_webhook();
    let former_peer = UdpSocket::bind("127.0.0.1:7947").unwrap();
    let _agent = start_agent();

    assert_origins();
    assert_overrides(release);
    assert_history(release);
    // HAProxy was told to drain this origin before the restart, and must get its weight back.
    assert!(query("origin auto drained").is_object());
    wait_for_verdict("drained", "up");
    let reply = agent_check_reply("drained");
    assert!(reply.contains("100%"), "{reply}");
    let spooled = json_lines(&fixture(release, "edge-1.webhook/000000000000.jsonl"));
    assert!(spooled.len() >= 9);
    for expected in &spooled {
        assert_includes(&events.recv_timeout(TIMEOUT).unwrap(), expected);
    }
    // `gossip.join` lacks this address, so the agent knows it only from its state.
    former_peer.set_read_timeout(Some(TIMEOUT)).unwrap();
    former_peer.recv(&mut [0; 2_048]).unwrap();
    assert_more();
    assert_spans(release);
}

#[test]
fn the_state_of_2b82168_is_found() {
    watchfire_testkit::in_sandbox(|| assert_state_is_found("2b82168", || {}));
}

/// Asserts that the agent finds the files that release 0.1.1 added.
fn assert_files_since_0_1_1() {
    // Neither HAProxy nor a name server is running.
    for name in ["followed/one", "each/127.0.0.2:8080"] {
        wait_for_verdict(name, "up");
    }
    // HAProxy was told that this origin is down, so its removal must be reported as `up`.
    let shop = "origin = [{ name = 'shop', address = '127.0.0.1:8080' }]\n";
    fs::write("origins.toml", shop).unwrap();
    query("reload --allow-removals");
    wait_for_verdict("forced", "not_in_table");
    let reply = agent_check_reply("forced");
    assert!(reply.starts_with("up"), "{reply}");
}

#[test]
fn the_state_of_c03d2fea_is_found() {
    watchfire_testkit::in_sandbox(|| assert_state_is_found("c03d2fea", assert_files_since_0_1_1));
}

#[test]
fn the_state_of_84f3b957_is_found() {
    watchfire_testkit::in_sandbox(|| assert_state_is_found("84f3b957", assert_files_since_0_1_1));
}

/// Asserts that the agent also finds the files that release 0.3.0 added.
fn assert_files_since_0_3_0() {
    wait_for_verdict("loaded/one", "up");
    // The source has this time only if the saved conversion was readable.
    let status = query("status");
    let mut sources = status["origin_sources"].as_array().unwrap().iter();
    let followed = sources.find(|source| source["kind"] == "file").unwrap();
    assert!(followed["answered_ms"].is_u64(), "{followed}");
    assert_files_since_0_1_1();
}

#[test]
fn the_state_of_0_3_0_is_found() {
    watchfire_testkit::in_sandbox(|| assert_state_is_found("0.3.0", assert_files_since_0_3_0));
}

/// Asserts that the agent also finds the announcement, the trial and the agreements of an integration.
fn assert_files_since_0_4_0() {
    wait_for_verdict("announced/127.0.0.3:8080", "up");
    let mut link = UnixStream::connect("table.link").unwrap();
    link.set_read_timeout(Some(TIMEOUT)).unwrap();
    link.write_all(b"hello\thaproxy\tsync-haproxy\trecorded\n\0")
        .unwrap();
    let welcome = BufReader::new(&link).split(0).next().unwrap().unwrap();
    let welcome = String::from_utf8(welcome).unwrap();
    assert!(welcome.contains("memory\tagreed\t 1f 2e \n"), "{welcome}");
    // The totals are shown only during a dry run. The new address shows that the message was applied.
    link.write_all(
        b"figures\ttrial\t2 0 0 0 0\naddresses\tannounced\tannounced.test 127.0.0.4:8080\n\0",
    )
    .unwrap();
    wait_for_verdict("announced/127.0.0.4:8080", "up");
    let totals = json!({ "compared": 21, "failures": 20, "watchfire_first": 7, "proxy_first": 6 });
    assert_includes(&query("status")["local"]["trials"][0], &totals);
    assert_files_since_0_3_0();
}

#[test]
fn the_state_of_0_4_0_is_found() {
    watchfire_testkit::in_sandbox(|| assert_state_is_found("0.4.0", assert_files_since_0_4_0));
}

#[test]
fn the_state_of_0_5_0_is_found() {
    watchfire_testkit::in_sandbox(|| assert_state_is_found("0.5.0", assert_files_since_0_4_0));
}

#[test]
fn the_state_of_0_6_0_is_found() {
    watchfire_testkit::in_sandbox(|| assert_state_is_found("0.6.0", assert_files_since_0_4_0));
}

/// The tests in `history_exchange` read the new file `edge-1.spans`.
#[test]
fn the_state_of_0_7_0_is_found() {
    watchfire_testkit::in_sandbox(|| assert_state_is_found("0.7.0", assert_files_since_0_4_0));
}

#[test]
fn the_state_of_0_8_0_is_found() {
    watchfire_testkit::in_sandbox(|| assert_state_is_found("0.8.0", assert_files_since_0_4_0));
}

#[test]
fn the_spans_and_the_last_valid_check_in_the_state_of_0_8_0_are_found() {
    watchfire_testkit::in_sandbox(|| {
        restore_state("0.8.0");
        // Without this file, the spans can only come from `edge-1.db`.
        fs::remove_file("state/edge-1.history").unwrap();
        fs::write("origins.toml", "").unwrap();
        Origin::on("0.0.0.0:8080", |path| match path {
            "/declared" => Reply::Status(200),
            _ => Reply::Status(503),
        });
        let _agent = start_agent();
        // A worker of that release declares the pool with an invalid check.
        let mut link = connect_link();
        let pool = "ndeclared\tc2f\ttcustomer\tkfall\tvoften\ts127.0.0.7:8080";
        let messages = format!("hello\tpools\tedge\t\n\0bucket\t0\t3 2\npool\t3\t{pool}\n\0");
        link.write_all(messages.as_bytes()).unwrap();
        let mut replies = BufReader::new(&link).split(0).map(Result::unwrap);
        assert_eq!(replies.next().unwrap(), b"rights\ttrue\ttrue\n");
        assert!(replies.next().unwrap().starts_with(b"refused\t3\t"));
        wait_for_verdict("declared/127.0.0.7:8080", "up");

        let report = query("outages --since 2024-12-31 --until 2025-01-02 --name *");
        assert_outages(&report);
    });
}

#[test]
fn the_name_of_a_peer_and_the_fallback_of_a_pool_in_the_state_of_0_7_0_are_found() {
    watchfire_testkit::in_sandbox(|| {
        restore_state("0.7.0");
        fs::write("origins.toml", "").unwrap();
        // No proxy has loaded this edit, which lacks the recorded `nbsrv` rule.
        let backend = "backend loaded\n server one 127.0.0.1:8080 check\n";
        fs::write("loaded.cfg", backend).unwrap();
        let _agent = start_agent();
        let record = read_check_record();
        assert!(record.ends_with(" 1 0"), "{record}");
        // The peer is not running, so only the file connects its name with its address.
        wait_until("the admin API", || {
            query("member forget edge-2").is_object()
        });
        wait_until("the removal of the peer", || {
            let peers = fs::read_to_string("state/edge-1.peers").unwrap();
            !peers.contains("127.0.0.1:7947")
        });
    });
}

/// The saved conversion has the host 127.0.0.6, but Envoy rejected it and still runs 127.0.0.5.
#[test]
fn the_earlier_version_of_an_envoy_cluster_in_the_state_of_0_5_0_is_found() {
    watchfire_testkit::in_sandbox(|| {
        restore_state("0.5.0");
        fs::write("origins.toml", "").unwrap();
        Origin::on("0.0.0.0:8080", |_| Reply::Status(200));
        let _agent = start_agent();
        let mut link = connect_link();
        let hosts =
            b"hello\tenvoy\tenvoy\trecorded\n\0addresses\tedge\t127.0.0.5 127.0.0.5:8080\n\0";
        link.write_all(hosts).unwrap();
        wait_for_verdict("edge/127.0.0.5:8080", "up");
        wait_for_verdict("edge/127.0.0.6:8080", "not_in_table");
    });
}

/// Returns the link's record for `loaded/one`, which ends with the flags `has_fallback` and `is_agreed`.
fn read_check_record() -> String {
    let mut link = connect_link();
    link.write_all(b"hello\thaproxy\tsync-haproxy\trecorded\n\0")
        .unwrap();
    let mut lines = BufReader::new(&link).lines().map(Result::unwrap);
    let record = lines.find(|line| line.starts_with("check\tloaded/one\t"));
    record.unwrap()
}

/// Returns whether the agent sends an agreement for the check of `loaded/one`, whose pool has this `path`.
fn is_path_agreed(release: &str, path: &str) -> bool {
    let config = fs::read_to_string(Path::new(FIXTURE).join(release).join("agent.toml")).unwrap();
    let pool = format!(r#"["loaded.cfg"], pool = [{{ match = "*", path = "{path}" }}]"#);
    fs::write("agent.toml", config.replace(r#"["loaded.cfg"]"#, &pool)).unwrap();
    let _agent = start_agent();
    read_check_record().ends_with(" 1")
}

/// Release 0.5.0 applied a pool's own path without storing an agreement. Later, such a path may be a typo.
#[test]
fn only_a_path_that_0_5_0_has_applied_needs_no_agreement() {
    watchfire_testkit::in_sandbox(|| {
        for (release, expected) in [
            ("0.5.0", [true, true, false]),
            ("0.6.0", [false; 3]),
            ("0.7.0", [true, true, false]),
        ] {
            std::env::set_current_dir("/").unwrap();
            let _ = fs::remove_dir_all(HOME);
            restore_state(release);
            fs::write("origins.toml", "").unwrap();
            let backend = "backend loaded\n option httpchk\n server one 127.0.0.1:8080 check\n";
            fs::write("loaded.cfg", backend).unwrap();
            let saved = "state/edge-1.follow-f13533d033fecd06.json";
            let json = fs::read_to_string(saved).unwrap();
            fs::write(saved, json.replace(r#""kind":"tcp""#, r#""kind":"http""#)).unwrap();
            // Release 0.7.0 stores this hash for `/primary` when it starts on the state of 0.5.0.
            let load = "state/edge-1.follow-f13533d033fecd06.load";
            let json = fs::read_to_string(load).unwrap();
            let hashes = r#""agreed_paths":[17485632616944219048]"#;
            fs::write(load, json.replace(r#""agreed_paths":[]"#, hashes)).unwrap();
            let agreed =
                ["/primary", "/primary", "/primray"].map(|path| is_path_agreed(release, path));
            assert_eq!(agreed, expected, "{release}");
        }
    });
}
