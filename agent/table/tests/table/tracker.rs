//! Tests that a tracker reports every pool whose lookups have changed, and no other pool.

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt as _;

use crate::common::{numbered_entry, open_fresh_writer, tmpfs_dir};
use watchfire_table::{Changes, ProbedAddress, Reader, Server, Tracker, monotonic_ns};
use watchfire_testkit::SeededRng;

const EXTENSION_OFFSET: u64 = 96;

const SERVERS: [Server<'_>; 4] = [
    Server::new(b"p", b"s", b"192.0.2.1:80"),
    Server::new(b"q", b"s", b"192.0.2.1:80"),
    Server::new(b"", b"t", b"192.0.2.2:80"),
    Server::new(b"r", b"u", b"192.0.2.3:80").with_origin(b"shop"),
];

const NAMES: [&str; 11] = [
    "p/s",
    "p/s/192.0.2.1:80",
    "p/s/192.0.2.1:81",
    "p/192.0.2.1:80",
    "q/s",
    "192.0.2.1:80",
    "t",
    "t/192.0.2.2:81",
    "shop",
    "shop/192.0.2.3:80",
    "other",
];

/// Returns a tracker that watches each of `SERVERS` as a pool, and has polled `reader` once.
fn track(reader: &Reader, now_ns: u64) -> Tracker {
    let mut tracker = Tracker::default();
    for (pool, server) in SERVERS.into_iter().enumerate() {
        tracker.watch(pool, [server]);
    }
    assert_eq!(poll(&mut tracker, reader, now_ns), (Changes::All, vec![]));
    tracker
}

fn poll(tracker: &mut Tracker, reader: &Reader, now_ns: u64) -> (Changes, Vec<usize>) {
    let mut pools = Vec::new();
    (tracker.poll(reader, now_ns, |it| pools.push(it)), pools)
}

#[test]
fn only_the_pools_of_a_written_name_are_reported() {
    let (folder, now) = (tmpfs_dir(), monotonic_ns());
    let path = folder.path().join("table");
    let mut writer = open_fresh_writer(&path);
    let reader = Reader::open(&path).unwrap();
    let mut tracker = track(&reader, now);
    let mut write = |tracker: &mut Tracker, names: &[&str], number| {
        for name in names {
            writer
                .set(name.as_bytes(), &numbered_entry(number))
                .unwrap();
        }
        poll(tracker, &reader, now)
    };
    let listed = |pools: &[usize]| (Changes::Listed, pools.to_vec());
    assert_eq!(write(&mut tracker, &["other", "p/x"], 1).0, Changes::None);
    assert_eq!(write(&mut tracker, &["p/s", "t"], 1), listed(&[0, 2]));
    assert_eq!(write(&mut tracker, &["p/s"], 1).0, Changes::None);
    let shared = ["192.0.2.1:80", "q/s"];
    assert_eq!(write(&mut tracker, &shared, 1), listed(&[0, 1]));
    tracker.watch(0, [SERVERS[2]]);
    tracker.watch(1, []);
    assert_eq!(write(&mut tracker, &shared, 2).0, Changes::None);
    assert_eq!(write(&mut tracker, &["t"], 2), listed(&[0, 2]));
}

#[test]
fn cached_matches_stay_current_through_random_writes() {
    let (folder, now) = (tmpfs_dir(), monotonic_ns());
    let path = folder.path().join("table");
    let mut writer = open_fresh_writer(&path);
    let reader = Reader::open(&path).unwrap();
    let (mut tracker, mut rng) = (track(&reader, now), SeededRng::new(54));
    let evaluate = || SERVERS.map(|it| reader.match_server(&it, now));
    let (mut cached, mut listed) = (evaluate(), 0);
    let addresses = [
        ProbedAddress::Unknown,
        ProbedAddress::PerAddress { port: Some(81) },
        ProbedAddress::Fixed {
            ip: [192, 0, 2, 1].into(),
            port: None,
        },
    ];
    for step in 0..5_000 {
        let name = NAMES[rng.index(NAMES.len())].as_bytes();
        match rng.below(40) {
            0 => writer.set_unreachable_families([step % 2 == 0, false]),
            1..10 => _ = writer.remove(name),
            10..20 => _ = writer.set_address(name, addresses[step % 3]),
            number => writer.set(name, &numbered_entry(number as _)).unwrap(),
        }
        if rng.below(3) == 0 {
            let current = evaluate();
            match tracker.poll(&reader, now, |pool| cached[pool] = current[pool]) {
                Changes::All => cached = current,
                changes => listed += usize::from(changes == Changes::Listed),
            }
            assert_eq!(cached, current, "step {step}");
        }
    }
    assert!(listed > 1_000, "{listed}");
}

#[test]
fn every_pool_is_affected_if_the_log_cannot_explain_a_change() {
    let (folder, now) = (tmpfs_dir(), monotonic_ns());
    let path = folder.path().join("table");
    let mut writer = open_fresh_writer(&path);
    let reader = Reader::open(&path).unwrap();
    let mut tracker = track(&reader, now);
    let names: Vec<_> = (0..5_000).map(|it| format!("name-{it}")).collect();
    tracker.watch(
        9,
        names.iter().map(|it| Server::new(b"", it.as_bytes(), b"")),
    );
    let mut expect_all = |cause: &str, now_ns| {
        assert_eq!(
            poll(&mut tracker, &reader, now_ns).0,
            Changes::All,
            "{cause}"
        );
        assert_eq!(
            poll(&mut tracker, &reader, now_ns).0,
            Changes::None,
            "{cause}"
        );
    };
    for number in 0..5_000 {
        writer.set(b"other", &numbered_entry(number)).unwrap();
    }
    expect_all("the log has wrapped", now);
    expect_all("the table is stale", now + 600_000_000_000);
    expect_all("the table is fresh", now);
    drop(writer);
    writer = open_fresh_writer(&path);
    expect_all("the agent has restarted", now);
    for name in &names {
        writer.set(name.as_bytes(), &numbered_entry(1)).unwrap();
    }
    expect_all("the table has moved", now);
    let file = OpenOptions::new().write(true).open(&path).unwrap();
    file.write_all_at(&[0; 8], EXTENSION_OFFSET).unwrap();
    writer.set(b"other", &numbered_entry(1)).unwrap();
    expect_all("the table has no extension", now);
}
