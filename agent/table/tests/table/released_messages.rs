//! The library sends and reads the reports, heartbeats and link records of the releases, byte for byte.
//!
//! `tools/proxies/tests/test_released_messages.py` and `agent/tests/agent/released_state.rs` test the
//! agent's end. Never edit these messages.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::SocketAddr;
use std::os::unix::net::{UnixDatagram, UnixListener, UnixStream};
use std::time::Duration;

use watchfire_table::link::{ConvertedCheck, Link, pools};
use watchfire_table::{
    Client, ClientOptions, Finding, LazyReader, PoolOptions, Reporter, Severity, monotonic_ns,
};

use crate::common::{open_fresh_writer, temp_table};

const TIMEOUT: Option<Duration> = Some(Duration::from_secs(10));

fn receive(socket: &UnixDatagram) -> String {
    let mut buffer = [0; 1_024];
    socket.set_read_timeout(TIMEOUT).unwrap();
    let length = socket.recv(&mut buffer).unwrap();
    String::from_utf8(buffer[..length].to_vec()).unwrap()
}

#[test]
fn reports_have_the_released_bytes() {
    let (_folder, path) = temp_table();
    let agent = UnixDatagram::bind(&path).unwrap();
    let reporter = Reporter::open(&path).unwrap();
    reporter.report(b"shop").unwrap();
    assert_eq!(receive(&agent), "shop");
    for (severity, id) in [
        (Severity::Uncounted, "-"),
        (Severity::Isolated, "watchfire-isolated"),
        (Severity::Failing, "watchfire-failing"),
        (Severity::Sustained, "watchfire-sustained"),
        (Severity::Outage, "watchfire-outage"),
    ] {
        for (finding, field) in [
            (Finding::of_responses(severity), ""),
            (Finding::of_connections(severity), r#" connect_time="-""#),
        ] {
            reporter.report_finding(b"shop", finding).unwrap();
            let line = format!(r#"<11>1 - - - - {id} [watchfire{field} origin="shop"]"#);
            assert_eq!(receive(&agent), line);
        }
    }
}

#[test]
fn heartbeats_have_the_released_bytes() {
    let (_folder, path) = temp_table();
    let _writer = open_fresh_writer(&path);
    let agent = UnixDatagram::bind(path.with_extension("sync")).unwrap();
    let reader = LazyReader::new(&path);
    reader.send_heartbeat("edge", 3, 2, monotonic_ns());
    assert_eq!(receive(&agent), "reader\nedge\n3\n2\n");
    reader.send_problem("edge", "a problem");
    assert_eq!(receive(&agent), "reader\nedge\n0\n0\na problem");
}

/// Sends `message` as the agent, and lets `link` read it and reply.
fn send(agent: &BufReader<UnixStream>, link: &mut Link, message: &str) {
    write!(agent.get_ref(), "{message}\0").unwrap();
    link.poll(1);
}

fn read_message(agent: &mut BufReader<UnixStream>) -> String {
    let mut message = Vec::new();
    agent.read_until(0, &mut message).unwrap();
    String::from_utf8(message).unwrap()
}

#[test]
fn a_link_sends_and_reads_the_released_records() {
    let (_folder, path) = temp_table();
    let listener = UnixListener::bind(path.with_extension("link")).unwrap();
    let mut link = Link::new(&path, "haproxy", "the name", "/absent.sock");
    link.poll(1);
    let (stream, _) = listener.accept().unwrap();
    stream.set_read_timeout(TIMEOUT).unwrap();
    let mut agent = BufReader::new(stream);
    assert_eq!(
        read_message(&mut agent),
        "hello\thaproxy\tthe name\t/absent.sock\n\0"
    );

    send(
        &agent,
        &mut link,
        "welcome\t\ttrue\nmemory\tagreed\t 1f 2e \n",
    );
    assert_eq!(link.recall("agreed").as_deref(), Some(" 1f 2e "));
    let checks = "checks\t\t\n\
                  check\tshop/a\t1f 2 3 4 5 1 0 0 2e 1 0 0\n\
                  check\tshop/b\t1f 2 3 4 5 0 1 0 2e 0 1 0\n\
                  check\tshop/c\t1f 2 3 4 5 0 0 1 2e 0 0 1\n\
                  init-state\tshop/a\t\n\
                  variable\tPORT=4406aca6780a5ccc\t\n\
                  variable\tUNSET=\t\n";
    send(&agent, &mut link, checks);
    for name in ["shop/a", "shop/b", "shop/c"] {
        let mut check = ConvertedCheck::default();
        (check.fingerprint, check.signature) = (0x1f, 0x2e);
        (check.interval_ms, check.down_interval_ms) = (2, 3);
        (check.rise_ms, check.fall_ms) = (4, 5);
        [check.is_followed, check.runs_while_down] = [name == "shop/a"; 2];
        [check.is_adjusted, check.has_fallback] = [name == "shop/b"; 2];
        [check.is_unconfirmed, check.is_agreed] = [name == "shop/c"; 2];
        assert_eq!(link.converted_check(name.as_bytes()), Some(check));
    }

    let port = ("PORT".to_owned(), Some("8080".to_owned()));
    link.verify_variables(&BTreeMap::from([port, ("UNSET".to_owned(), None)]));
    link.report_load(6, 7, 1);
    link.describe("/main.cfg", true, "a notice");
    link.report_disputes([["shop/a", "origin", "passes", "fails"].map(String::from)]);
    let address = "192.0.2.1:80".parse().ok();
    link.announce("shop", [("a.test:80", address), ("b.test", None)]);
    link.report_probes(8, 9);
    link.test_connection("shop/a", 6);
    link.remember("agreed", " 1f ");
    link.poll(1);
    let records = "addresses\tshop\ta.test 192.0.2.1:80\tb.test \n\
                   connect\tshop/a\t6\n\
                   dispute\tshop/a\torigin\tpasses\tfails\n\
                   figures\tprobes\t8 9\n\
                   load\t/absent.sock\t6 7\n\
                   memory\tagreed\t 1f \n\
                   property\tfile\t/main.cfg\n\
                   property\tnotice\ta notice\n\
                   property\tstandby\ttrue\n\
                   variable\tPORT=4406aca6780a5ccc\ttrue\n\
                   variable\tUNSET=\ttrue\n\0";
    assert_eq!(read_message(&mut agent), records);

    assert!(!link.is_settled());
    send(
        &agent,
        &mut link,
        "connection\tshop/a\t6 true\napplied\t\t5 6\n",
    );
    assert_eq!(link.accepts_connection(b"shop/a", 6), Some(true));
    assert!(link.is_settled());
    // An empty value deletes a record.
    assert_eq!(read_message(&mut agent), "connect\tshop/a\t\n\0");
}

/// Replaces each hash in `message` with `#`, because the agent only compares them.
fn mask_hashes(message: &str) -> String {
    let parts = message.split_inclusive(|it: char| !it.is_ascii_hexdigit());
    let parts = parts.map(|part| match part.len() {
        ..10 => part.to_owned(),
        length => format!("#{}", &part[length - 1..]),
    });
    parts.collect()
}

#[test]
fn a_client_sends_and_reads_the_released_records_of_its_pools() {
    let (_folder, path) = temp_table();
    let _writer = open_fresh_writer(&path);
    let listener = UnixListener::bind(path.with_extension("link")).unwrap();
    let mut options = ClientOptions::default();
    (options.table, options.reports) = (path, None);
    let client = Client::with_options("edge", &options).unwrap();
    let long = "/".repeat(300);
    let mut options = PoolOptions::with_check([("fall", "2"), ("path", &long)]);
    options.apply("tenant=customer").unwrap();
    let server = SocketAddr::from(([192, 0, 2, 1], 80));
    let pool = client.pool_with_options("shop", [server], &options);
    client.tick();
    let (stream, _) = listener.accept().unwrap();
    stream.set_read_timeout(TIMEOUT).unwrap();
    let mut agent = BufReader::new(stream);
    assert_eq!(read_message(&mut agent), "hello\tpools\tedge\t\n\0");
    let message = read_message(&mut agent);
    let records = format!(
        "bucket\t{}\t# 2\ntext\t#\t{long}\n\
         pool\t#\tnshop\t#\ttcustomer\tkfall\tv2\tkpath\tr#\ts192.0.2.1:80\n\0",
        pools::bucket_of("shop")
    );
    assert_eq!(mask_hashes(&message), records);

    let hash = message.lines().nth(2).unwrap().split('\t').nth(1).unwrap();
    let reply = format!("rights\ttrue\ttrue\n\0refused\t{hash}\ta reason\n\0");
    agent.get_ref().write_all(reply.as_bytes()).unwrap();
    client.tick();
    assert!(pool.problem().unwrap().contains("a reason"));
}
