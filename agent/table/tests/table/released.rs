//! Tests that this build's readers and writers accept the tables that the last release wrote.
//!
//! Each record holds a table's non-zero words with their offsets. `released_health_path.txt` has layout 2
//! with the extension and both marks. `released_written.txt` is that table after release 0.7.0 has
//! adopted it and has made every kind of write, which this build must repeat byte for byte.
//!
//! To record a new format, run `WATCHFIRE_RECORD=FILE cargo test -p watchfire-table --test table TEST`
//! in the release, with one of these tests.

use std::fs;
use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use crate::common::{numbered_entry, temp_table, writer_options};
use watchfire_table::{
    AddressMatch, Condition, Entry, ExtensionState, Flags, PopState, ProbedAddress, Reader, Server,
    ServerMatch, TableVerdict, Writer, monotonic_ns,
};
use watchfire_wire::NodeId;

const PROBED: ProbedAddress = ProbedAddress::Fixed {
    ip: std::net::IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)),
    port: Some(80),
};

/// Returns the short and long names in the recorded tables, with their entries.
fn expected_entries() -> impl Iterator<Item = (String, Entry)> {
    (1..8).map(|n| {
        let name = format!("origin-{n}{}", "-long".repeat((n % 3 * 9) as usize));
        let owner = Some(NodeId(n % 3 + 1));
        (
            name,
            Entry {
                owner,
                ..numbered_entry(n)
            },
        )
    })
}

/// Writes the table of `record` to `path`. The first line of a record is the length in words.
fn restore_table(record: &str, path: &Path) {
    let mut lines = record.lines();
    let words: usize = lines.next().and_then(|it| it.parse().ok()).expect("a size");
    let mut bytes = vec![0; words * 8];
    for line in lines {
        let (offset, word) = line.split_once(' ').expect("an offset and a word");
        let offset: usize = offset.parse().expect("an offset");
        let word = u64::from_str_radix(word, 16).expect("a word");
        bytes[offset * 8..][..8].copy_from_slice(&word.to_le_bytes());
    }
    fs::write(path, bytes).expect("the folder is writable");
    fs::set_permissions(path, fs::Permissions::from_mode(0o640)).expect("it is ours");
}

fn record_table(file: &Path) {
    let (_folder, path) = temp_table();
    let mut writer = Writer::open(&path, &writer_options(16), 1).expect("the folder is writable");
    for (name, entry) in expected_entries() {
        let written = writer.set_with_address(name.as_bytes(), &entry, PROBED);
        written.expect("it fits");
    }
    writer.set_current(b"origin-6", false);
    let up = Entry {
        flags: Flags::NONE,
        ..numbered_entry(1)
    };
    for (name, is_avoided) in [("avoided", true), ("used", false)] {
        writer.set(name.as_bytes(), &up).expect("it fits");
        writer.set_avoided(name.as_bytes(), is_avoided);
    }
    let degraded = Entry {
        flags: Flags::DEGRADED,
        ..up
    };
    for (name, lacks_path) in [("pathless", true), ("slow", false)] {
        writer.set(name.as_bytes(), &degraded).expect("it fits");
        writer.set_guessed_check(name.as_bytes(), lacks_path);
    }
    drop(writer);
    fs::write(file, format_table(&path)).expect("the record is writable");
}

/// Returns the record of the table at `path`, without the writer's process ID.
fn format_table(path: &Path) -> String {
    const PID_WORD: usize = 19;
    let bytes = fs::read(path).expect("it was written");
    let (words, _) = bytes.as_chunks();
    let mut text = format!("{}\n", words.len());
    for (offset, word) in words.iter().enumerate() {
        let word = u64::from_le_bytes(*word);
        if word != 0 && offset != PID_WORD {
            text.push_str(&format!("{offset} {word:x}\n"));
        }
    }
    text
}

#[test]
fn a_table_of_the_last_release_is_read_and_adopted() {
    if let Some(file) = std::env::var_os("WATCHFIRE_RECORD") {
        return record_table(Path::new(&file));
    }
    let (_folder, path) = temp_table();
    restore_table(include_str!("../released_health_path.txt"), &path);
    let holds_all = |reader: &Reader| {
        let found = reader.entries();
        for (name, entry) in expected_entries() {
            let found = found.iter().find(|(it, _)| **it == *name.as_bytes());
            assert_eq!(found.map(|(_, it)| *it), Some(entry), "{name}");
        }
    };
    let reader = Reader::open(&path).expect("this build reads it");
    holds_all(&reader);
    let server = Server::new(b"", b"origin-6", b"192.0.2.2:80");
    let matched = reader.match_server(&server, monotonic_ns());
    assert_eq!(matched.map(|it| it.address), Some(AddressMatch::Other));
    assert_marked(&reader, ["origin-6", "origin-3"], |found| {
        found.is_unverified
    });
    assert_marked(&reader, ["avoided", "used"], |found| found.is_avoided);
    assert_marked(&reader, ["pathless", "slow"], |found| {
        found.lacks_health_path
    });
    let mut writer = Writer::open(&path, &writer_options(16), 1).expect("this build takes it over");
    holds_all(&Reader::open(&path).expect("it is a table still"));
    writer.set(b"new", &numbered_entry(1)).expect("it fits");
    let state = Reader::open(&path).expect("a table").verify_extension();
    assert_eq!(state, ExtensionState::Valid);
}

/// Asserts that only the first of `names` has the mark.
fn assert_marked(reader: &Reader, names: [&str; 2], has_mark: fn(ServerMatch) -> bool) {
    let marks = names.map(|name| {
        let matched = reader.match_server(&Server::new(b"", name.as_bytes(), b""), 1);
        matched.map(has_mark)
    });
    assert_eq!(marks, [Some(true), Some(false)]);
}

/// Adopts the table at `path`, and writes each kind of entry, address, mark and header word.
fn write_everything(path: &Path) {
    let mut options = writer_options(16);
    (options.actor.epoch, options.actor.boot) = (3, 4);
    let mut writer = Writer::open(path, &options, 5).expect("this build adopts it");
    writer.set_node_name(NodeId(9), "edge-9").expect("it fits");
    let ip = "2001:db8::1".parse().expect("an address");
    let long_name = "long-".repeat(20);
    let writes = [
        (
            "origin-3",
            TableVerdict::Unknown,
            Flags::CARRIED,
            ProbedAddress::Unknown,
        ),
        (
            "origin-6",
            TableVerdict::Up,
            Flags::DEGRADED,
            ProbedAddress::Fixed { ip, port: None },
        ),
        (
            "short",
            TableVerdict::Down,
            Flags::FROZEN,
            ProbedAddress::PerAddress { port: Some(81) },
        ),
        (&long_name, TableVerdict::Draining, Flags::FORCED, PROBED),
    ];
    for (name, verdict, flags, address) in writes {
        let entry = Entry {
            verdict,
            flags,
            owner: Some(NodeId(9)),
            ..numbered_entry(77)
        };
        let written = writer.set_with_address(name.as_bytes(), &entry, address);
        written.expect("it fits");
    }
    writer.set_current(b"origin-6", true);
    writer.set_current(b"short", false);
    writer.set_avoided(b"used", true);
    writer.set_guessed_check(b"slow", true);
    assert!(writer.remove(b"avoided"));
    writer.set_unreachable_families([false, true]);
    writer.set_pop_state(PopState {
        condition: Condition::Frozen,
        since_ms: 6,
    });
    // After this gap, the writer is catching up.
    writer.heartbeat(10_000_000_000);
}

#[test]
fn this_build_writes_a_table_like_the_last_release() {
    let (_folder, path) = temp_table();
    restore_table(include_str!("../released_health_path.txt"), &path);
    write_everything(&path);
    let written = format_table(&path);
    if let Some(file) = std::env::var_os("WATCHFIRE_RECORD") {
        return fs::write(file, written).expect("the record is writable");
    }
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released_written.txt");
    let recorded = fs::read_to_string(file).expect("the record exists");
    // The last release neither writes nor reads the extension's word for the declared checks.
    let (before, after) = written.split_once("13684 ff2f222800000000\n").unwrap();
    let written = [before, after].concat();
    for (written, recorded) in written.lines().zip(recorded.lines()) {
        assert_eq!(written, recorded, "the offset in words, and the word");
    }
    assert_eq!(written.len(), recorded.len());
}
