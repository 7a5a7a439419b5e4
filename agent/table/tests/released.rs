//! Tests that this build's readers and writers accept a table that the last release wrote.
//!
//! `released.txt` holds the table's non-zero words with their offsets. To record a release, run
//! `WATCHFIRE_RECORD=1 cargo test -p watchfire-table --test released`.

mod common;

use std::fs;

use common::{numbered_entry, temp_table, writer_options};
use watchfire_table::{Entry, Reader, Writer};
use watchfire_wire::NodeId;

const RECORD: &str = include_str!("released.txt");

/// Returns the short and long names in the recorded table, with their entries.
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

/// Returns the bytes of the recorded table. The first line of the record is its length in words.
fn recorded_table_bytes() -> Vec<u8> {
    let mut lines = RECORD.lines();
    let words: usize = lines.next().and_then(|it| it.parse().ok()).expect("a size");
    let mut bytes = vec![0; words * 8];
    for line in lines {
        let (offset, word) = line.split_once(' ').expect("an offset and a word");
        let offset: usize = offset.parse().expect("an offset");
        let word = u64::from_str_radix(word, 16).expect("a word");
        bytes[offset * 8..][..8].copy_from_slice(&word.to_le_bytes());
    }
    bytes
}

fn record_table() {
    let (_folder, path) = temp_table();
    let mut writer = Writer::open(&path, &writer_options(16), 1).expect("the folder is writable");
    for (name, entry) in expected_entries() {
        writer.set(name.as_bytes(), &entry).expect("it fits");
    }
    drop(writer);
    let bytes = fs::read(path).expect("it was written");
    let words = bytes.chunks_exact(8);
    let mut text = format!("{}\n", words.len());
    for (offset, word) in words.enumerate() {
        let word = u64::from_le_bytes(word.try_into().expect("eight bytes"));
        if word != 0 {
            text.push_str(&format!("{offset} {word:x}\n"));
        }
    }
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released.txt");
    fs::write(file, text).expect("the repository is writable");
}

#[test]
fn a_table_of_the_last_release_is_read_and_adopted() {
    if std::env::var_os("WATCHFIRE_RECORD").is_some() {
        return record_table();
    }
    let (_folder, path) = temp_table();
    fs::write(&path, recorded_table_bytes()).expect("the folder is writable");
    fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(0o640))
        .expect("it is ours");
    let holds_all = |reader: &Reader| {
        let found = reader.entries();
        for (name, entry) in expected_entries() {
            let found = found.iter().find(|(it, _)| **it == *name.as_bytes());
            assert_eq!(found.map(|(_, it)| *it), Some(entry), "{name}");
        }
    };
    holds_all(&Reader::open(&path).expect("this build reads it"));
    let mut writer = Writer::open(&path, &writer_options(16), 1).expect("this build takes it over");
    holds_all(&Reader::open(&path).expect("it is a table still"));
    writer.set(b"new", &numbered_entry(1)).expect("it fits");
    let state = Reader::open(&path).expect("a table").verify_extension();
    assert_eq!(state, watchfire_table::ExtensionState::Valid);
}
