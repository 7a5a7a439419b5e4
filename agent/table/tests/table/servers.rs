//! Tests the matching of a proxy's servers to origins, and the detection of changes to the table.

use std::collections::HashSet;

use crate::common::{numbered_entry, open_fresh_writer, temp_table, writer_options};
use watchfire_table::{PoolRule, Reader, Server, Usage, Writer, monotonic_ns};

const UP: u64 = 1;
const DOWN: u64 = 2;

fn candidate_names([pool, name, address, origin]: [&str; 4]) -> String {
    let server = Server::new(pool.as_bytes(), name.as_bytes(), address.as_bytes());
    let server = server.with_origin(origin.as_bytes());
    let names = server.candidate_names();
    let names = names.map(|name| String::from_utf8(name.as_bytes().to_vec()).unwrap());
    names.collect::<Vec<_>>().join(" ")
}

#[test]
fn candidates_run_from_the_most_specific_name_to_the_address() {
    let long = "p".repeat(254);
    for (server, expected) in [
        (["p", "s", "a:1", ""], "p/s/a:1 p/s p/a:1 a:1"),
        (["p", "a:1", "a:1", ""], "p/a:1 a:1"),
        (["p", "", "a:1", ""], "p/a:1 a:1"),
        (["p", "s", "", ""], "p/s"),
        (["", "s", "a:1", ""], "s/a:1 s a:1"),
        (["p", "s", "a:1", "o"], "o/a:1 o"),
        (["p", "", "", ""], ""),
        ([&long, "s", "a:1", ""], "a:1"),
    ] {
        assert_eq!(candidate_names(server), expected, "{server:?}");
    }
}

#[test]
fn a_pool_uses_unmatched_servers_and_prefers_the_verdict_of_an_address() {
    let (_folder, path) = temp_table();
    let mut writer = open_fresh_writer(&path);
    for (name, verdict) in [("p/s", UP), ("p/s/a:1", DOWN), ("c:1", DOWN)] {
        writer
            .set(name.as_bytes(), &numbered_entry(verdict))
            .unwrap();
    }
    let reader = Reader::open(&path).unwrap();
    let servers = [
        Server::new(b"p", b"s", b"a:1"),
        Server::new(b"p", b"s", b"b:1"),
        Server::new(b"p", b"t", b"c:1"),
        Server::new(b"p", b"typo", b"d:1"),
    ];
    let now = monotonic_ns();
    assert_eq!(
        reader
            .find_server_origin(&servers[1], now)
            .unwrap()
            .0
            .as_bytes(),
        b"p/s"
    );
    assert!(reader.find_server_origin(&servers[3], now).is_none());
    let mut usages = [Usage::TryLast; 4];
    let mut rule = PoolRule::default();
    assert!(!reader.route_servers(&servers, now, &rule, &mut usages));
    assert_eq!(
        usages,
        [Usage::DoNotUse, Usage::Use, Usage::DoNotUse, Usage::Use]
    );
    rule.at_least = 3;
    assert!(reader.route_servers(&servers, now, &rule, &mut usages));
    assert_eq!(usages, [Usage::Use; 4]);
}

#[test]
fn the_version_changes_exactly_when_a_lookup_may() {
    const SECOND: u64 = 1_000_000_000;
    let (_folder, path) = temp_table();
    let mut writer = Writer::open(&path, &writer_options(64), SECOND).unwrap();
    let reader = Reader::open(&path).unwrap();
    let mut seen = HashSet::from([0]);
    let mut is_new = |now| seen.insert(reader.version(now));
    assert!(is_new(SECOND));
    writer.set(b"a", &numbered_entry(UP)).unwrap();
    assert!(is_new(SECOND), "an insertion");
    writer.set(b"a", &numbered_entry(UP)).unwrap();
    writer.heartbeat(SECOND + 1);
    assert!(!is_new(SECOND + 1), "a heartbeat and an unchanged entry");
    writer.set(b"a", &numbered_entry(DOWN)).unwrap();
    assert!(is_new(SECOND + 1), "an update");
    writer.remove(b"a");
    assert!(is_new(SECOND + 1), "a removal");
    assert!(is_new(100 * SECOND), "staleness");
    drop(writer);
    let mut writer = Writer::open(&path, &writer_options(64), 101 * SECOND).unwrap();
    assert!(is_new(101 * SECOND), "a new writer");
    for number in 0..200 {
        writer
            .set(number.to_string().as_bytes(), &numbered_entry(UP))
            .unwrap();
    }
    assert!(is_new(101 * SECOND), "a larger file");
    writer.set(b"0", &numbered_entry(DOWN)).unwrap();
    assert!(is_new(101 * SECOND), "a write to that file");
}
