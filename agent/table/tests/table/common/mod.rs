//! Helpers that the table's tests share.
#![allow(dead_code)] // Each test file uses only some of the helpers.

use tempfile::TempDir;
use watchfire_table::{Entry, Flags, TableVerdict, Writer, WriterOptions, monotonic_ns};
use watchfire_testkit::SeededRng;
use watchfire_wire::{Actor, Cause, NodeId};

/// Creates a temporary directory on a tmpfs, which is removed on drop.
pub(crate) fn tmpfs_dir() -> TempDir {
    tempfile::Builder::new()
        .prefix("watchfire-table-")
        .tempdir_in("/dev/shm")
        .expect("/dev/shm is a writable tmpfs")
}

/// Returns a temporary directory on a tmpfs, and the path for a table in it.
pub(crate) fn temp_table() -> (TempDir, std::path::PathBuf) {
    let folder = tmpfs_dir();
    let path = folder.path().join("table");
    (folder, path)
}

/// Returns writer options for a table of `capacity` names.
pub(crate) fn writer_options(capacity: usize) -> WriterOptions {
    let actor = Actor {
        node: NodeId::from_name("n1"),
        epoch: 1,
        boot: 2,
    };
    WriterOptions {
        capacity,
        ..WriterOptions::new(actor, "n1")
    }
}

/// Opens the writer of a small table that stays fresh for a whole test without a heartbeat.
pub(crate) fn open_fresh_writer(path: &std::path::Path) -> Writer {
    let options = WriterOptions {
        stale_after_ms: 60_000,
        ..writer_options(64)
    };
    Writer::open(path, &options, monotonic_ns()).expect("the folder is writable")
}

/// Returns an entry whose fields are all derived from `n`.
pub(crate) fn numbered_entry(n: u64) -> Entry {
    let verdicts = [
        TableVerdict::Unknown,
        TableVerdict::Up,
        TableVerdict::Down,
        TableVerdict::Draining,
    ];
    Entry {
        verdict: verdicts[(n % 4) as usize],
        flags: Flags((n % 16) as u8),
        reason: Cause::from_code((n % 251) as u8),
        since_ms: n & ((1 << 48) - 1),
        latency_us: (n as u32).wrapping_mul(2_654_435_761),
        owner: None,
    }
}

/// Returns whether `found` is an entry that [`numbered_entry`] can produce. A torn entry fails this
/// test.
pub(crate) fn is_untorn(found: &Entry) -> bool {
    let expected = numbered_entry(found.since_ms);
    Entry {
        owner: None,
        ..*found
    } == expected
}

/// Reads a number from the environment `variable`, for longer manual runs. Returns `otherwise` if
/// the variable is not set.
pub(crate) fn env_count(variable: &str, otherwise: u64) -> u64 {
    match std::env::var(variable) {
        Ok(text) => text.parse().expect("a count is a whole number"),
        Err(_) => otherwise,
    }
}

/// Writes a small table with short names, long names, removed names and owners, and returns its
/// bytes.
pub(crate) fn small_table_bytes(folder: &std::path::Path) -> Vec<u8> {
    let path = folder.join("table");
    let mut writer = Writer::open(&path, &writer_options(64), 1).expect("the folder is writable");
    for n in 0..60_u64 {
        let name = format!("origin-{n}{}", "-long".repeat((n % 5 * 9) as usize));
        let written = Entry {
            owner: Some(NodeId(n % 3 + 1)),
            ..numbered_entry(n)
        };
        writer.set(name.as_bytes(), &written).expect("it fits");
        if n.is_multiple_of(7) {
            writer.remove(name.as_bytes());
        }
    }
    drop(writer);
    std::fs::read(path).expect("it was written")
}

/// Returns a randomly damaged copy of the table `good`. Usually, some words in the slots and the
/// arena are overwritten with extreme values. Sometimes a whole region is overwritten, the file is
/// truncated, a header field is changed and the checksum recomputed, or all bytes are random.
pub(crate) fn corrupt_randomly(good: &[u8], random: &mut SeededRng) -> Vec<u8> {
    use watchfire_table::layout;
    const SLOTS: u64 = 86_016;
    let mut bytes = good.to_vec();
    let words = (bytes.len() / 8) as u64;
    let extreme_value = |random: &mut SeededRng| match random.below(6) {
        0 => 0,
        1 => u64::MAX,
        2 => random.below(1 << 17),
        3 => random.below(1 << 20) << 32 | random.below(300),
        4 => 1 << random.below(64),
        _ => random.bits(),
    };
    match random.below(20) {
        0 => bytes
            .iter_mut()
            .for_each(|byte| *byte = random.bits() as u8),
        1 => bytes.truncate(random.below(good.len() as u64) as usize),
        2 => {
            let from = random.below(words) as usize * 8;
            let to = (from + random.below(8_192) as usize).min(bytes.len());
            let fill = random.bits() as u8;
            bytes[from..to].fill(fill);
        }
        _ => {
            for _ in 0..=random.below(40) {
                let first = if random.below(4) == 0 { 64 } else { SLOTS / 8 };
                let at = (first + random.below(words - first)) as usize * 8;
                bytes[at..at + 8].copy_from_slice(&extreme_value(random).to_le_bytes());
            }
        }
    }
    if random.below(8) == 0 && bytes.len() >= 64 {
        let at = random.below(7) as usize * 8;
        bytes[at..at + 8].copy_from_slice(&extreme_value(random).to_le_bytes());
        let checksum = layout::hash_name(0, &bytes[..56]);
        bytes[56..64].copy_from_slice(&checksum.to_le_bytes());
    }
    bytes
}

/// A time at which the table from [`write_rule_table`] is fresh.
pub(crate) const RULE_FRESH_NS: u64 = 2_000;
/// A time at which the table from [`write_rule_table`] is stale.
pub(crate) const RULE_STALE_NS: u64 = 1 << 60;

/// Writes the table that the test cases in `rule.txt` refer to.
pub(crate) fn write_rule_table(path: &std::path::Path) -> Writer {
    use watchfire_table::TableVerdict::{Down, Draining, Unknown, Up};
    let mut writer =
        Writer::open(path, &writer_options(64), 1_000).expect("the folder is writable");
    for (name, verdict, flags) in [
        ("up", Up, Flags::NONE),
        ("down", Down, Flags::NONE),
        ("draining", Draining, Flags::NONE),
        ("unknown", Unknown, Flags::NONE),
        ("degraded", Up, Flags::DEGRADED),
        ("forced-up", Up, Flags::FORCED | Flags::DEGRADED),
        ("forced-down", Down, Flags::FORCED),
        ("frozen-down", Down, Flags::FROZEN),
        ("carried-down", Down, Flags::CARRIED),
        ("frozen-degraded", Up, Flags::FROZEN | Flags::DEGRADED),
    ] {
        let entry = Entry {
            verdict,
            flags,
            ..Entry::default()
        };
        writer.set(name.as_bytes(), &entry).expect("it fits");
    }
    writer
}

/// Returns the test cases in `rule.txt`, one per line.
pub(crate) fn rule_cases() -> impl Iterator<Item = &'static str> {
    include_str!("../../rule.txt")
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
}
