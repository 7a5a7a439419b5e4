//! Tests the table's guarantees with both heap and file storage.

use std::collections::HashMap;

use crate::common::{numbered_entry, tmpfs_dir, writer_options};
use proptest::prelude::*;
use watchfire_table::limits::{NAME_BYTES, OWNERS};
use watchfire_table::{
    Entry, HeapReader, HeapStorage, Lookup, Reader, Stat, Storage, Verification, Writer,
};
use watchfire_wire::NodeId;

/// A function that looks up a name at a given time in nanoseconds.
type LookupFn = Box<dyn FnMut(&[u8], u64) -> Lookup>;

/// A storage backend on which a test can open writers and readers.
trait Backend {
    type Storage: Storage;
    fn open_writer(&self, capacity: usize, now_ns: u64) -> Writer<Self::Storage>;
    /// Opens a reader on the current table.
    fn open_reader(&self) -> LookupFn;
}

struct Heap(HeapStorage);

impl Backend for Heap {
    type Storage = HeapStorage;
    fn open_writer(&self, capacity: usize, now_ns: u64) -> Writer<HeapStorage> {
        Writer::open_in(self.0.clone(), &writer_options(capacity), now_ns)
            .expect("the heap has room")
    }
    fn open_reader(&self) -> LookupFn {
        let mut reader = HeapReader::open(&self.0).expect("a table is there");
        Box::new(move |name, now_ns| reader.get(name, now_ns))
    }
}

struct Files(tempfile::TempDir);

impl Backend for Files {
    type Storage = watchfire_table::FileStorage;
    fn open_writer(&self, capacity: usize, now_ns: u64) -> Writer {
        Writer::open(
            &self.0.path().join("table"),
            &writer_options(capacity),
            now_ns,
        )
        .expect("the folder is writable")
    }
    fn open_reader(&self) -> LookupFn {
        let reader = Reader::open(&self.0.path().join("table")).expect("a table is there");
        Box::new(move |name, now_ns| reader.get(name, now_ns))
    }
}

/// Runs each named test with both heap and file storage.
macro_rules! test_both_storages {
    ($($name:ident)*) => {
        mod heap {
            $(#[test] fn $name() { super::$name(&super::Heap(Default::default())); })*
        }
        mod files {
            $(#[test] fn $name() { super::$name(&super::Files(super::tmpfs_dir())); })*
        }
    };
}

test_both_storages! {
    names_of_any_bytes_are_distinguished
    removed_names_are_gone_and_come_back
    entries_stay_readable_during_growth
    churn_keeps_the_file_size_bounded
    an_adopted_table_keeps_its_verdicts
    more_owners_than_fit_are_compacted
    freshness_is_the_heartbeats_age
    refused_names_change_nothing
}

fn names_of_any_bytes_are_distinguished(storage: &impl Backend) {
    let mut writer = storage.open_writer(4_096, 1);
    let mut names: Vec<Vec<u8>> = Vec::new();
    for length in [1, 2, 7, 8, 9, 15, 16, 71, 72, 73, 80, 254, NAME_BYTES] {
        names.push(vec![0; length]);
        names.push(vec![0xff; length]);
        let mut last = vec![b'a'; length];
        names.push(last.clone());
        *last.last_mut().expect("not empty") = b'b';
        names.push(last);
    }
    for (n, name) in names.iter().enumerate() {
        writer
            .set(name, &numbered_entry(n as u64))
            .expect("it fits");
    }
    let mut get = storage.open_reader();
    for (n, name) in names.iter().enumerate() {
        assert_eq!(
            get(name, 1).entry(),
            Some(numbered_entry(n as u64)),
            "{name:?}"
        );
    }
    for absent in [&b""[..], b"aab", &[b'a'; 70], &[0; 300]] {
        std::assert_matches!(get(absent, 1), Lookup::NotInTable { .. });
    }
    assert_eq!(writer.len(), names.len());
    assert_eq!(
        Verification::verify(&writer.view()).problems,
        Vec::<String>::new()
    );
}

fn removed_names_are_gone_and_come_back(storage: &impl Backend) {
    let mut writer = storage.open_writer(64, 1);
    let mut get = storage.open_reader();
    writer.set(b"a", &numbered_entry(1)).expect("it fits");
    writer.set(b"b", &numbered_entry(2)).expect("it fits");
    assert!(writer.remove(b"a"));
    assert!(!writer.remove(b"a"));
    assert!(!writer.remove(b"never"));
    assert_eq!(
        (get(b"a", 1).entry(), get(b"b", 1).entry()),
        (None, Some(numbered_entry(2)))
    );
    assert_eq!(writer.names(), [b"b"]);
    writer.set(b"a", &numbered_entry(3)).expect("it fits");
    assert_eq!(get(b"a", 1).entry(), Some(numbered_entry(3)));
    assert_eq!(writer.len(), 2);
}

fn entries_stay_readable_during_growth(storage: &impl Backend) {
    let mut writer = storage.open_writer(64, 1);
    let mut get = storage.open_reader();
    let name = |n: u64| match n % 3 {
        0 => format!("origin-{n}-{}", "x".repeat(100)),
        _ => format!("origin-{n}"),
    };
    for n in 0..3_000 {
        writer
            .set(name(n).as_bytes(), &numbered_entry(n))
            .expect("it grows");
        // At every step, check the newest name, the oldest name and one in between.
        for old in [n, 0, n / 2] {
            let found = get(name(old).as_bytes(), 1);
            assert_eq!(found.entry(), Some(numbered_entry(old)), "{old} of {n}");
        }
    }
    assert!(writer.view().generation() > 5);
    assert_eq!(
        Verification::verify(&writer.view()).problems,
        Vec::<String>::new()
    );
    let stat = Stat::compute(&writer.view(), 1);
    assert!(
        stat.load_factor <= 0.5 && stat.probe_length_mean < 2.0,
        "{stat:?}"
    );
    assert_eq!((stat.live, stat.used), (3_000, 3_000));
}

fn churn_keeps_the_file_size_bounded(storage: &impl Backend) {
    let mut writer = storage.open_writer(256, 1);
    let file_bytes = |writer: &Writer<_>| Stat::compute(&writer.view(), 0).file_bytes;
    let before = file_bytes(&writer);
    for n in 0..20_000_u64 {
        let name = |n: u64| format!("{n}-{}", "y".repeat((n % 90) as usize));
        writer
            .set(name(n).as_bytes(), &numbered_entry(n))
            .expect("there is room");
        if n >= 40 {
            assert!(writer.remove(name(n - 40).as_bytes()));
        }
    }
    assert_eq!(writer.len(), 40);
    assert!(file_bytes(&writer) <= before * 2);
    assert!(writer.view().generation() > 50);
}

fn an_adopted_table_keeps_its_verdicts(storage: &impl Backend) {
    let mut writer = storage.open_writer(64, 1);
    for n in 0..50_u64 {
        writer
            .set(&n.to_le_bytes(), &numbered_entry(n))
            .expect("it fits");
    }
    writer.remove(&3_u64.to_le_bytes());
    let mut get = storage.open_reader();
    drop(writer);
    let mut writer = storage.open_writer(64, 5_000);
    assert_eq!(writer.len(), 49);
    assert_eq!(writer.get(&4_u64.to_le_bytes()), Some(numbered_entry(4)));
    writer
        .set(&4_u64.to_le_bytes(), &numbered_entry(400))
        .expect("it fits");
    // A reader that stayed open throughout sees the new writer's updates.
    assert_eq!(
        get(&4_u64.to_le_bytes(), 5_000).entry(),
        Some(numbered_entry(400))
    );
    drop(writer);
    // A writer that requests a larger capacity grows the table when it adopts it.
    let writer = storage.open_writer(5_000, 6_000);
    assert_eq!(Stat::compute(&writer.view(), 0).capacity, 5_000);
    assert_eq!(
        get(&5_u64.to_le_bytes(), 6_000).entry(),
        Some(numbered_entry(5))
    );
    assert_eq!(writer.len(), 49);
}

fn more_owners_than_fit_are_compacted(storage: &impl Backend) {
    let mut writer = storage.open_writer(64, 1);
    let mut get = storage.open_reader();
    for n in 1..=3 * OWNERS as u64 {
        let owner = NodeId(n);
        writer
            .set_node_name(owner, &format!("node-{n}"))
            .expect("it moves");
        let written = Entry {
            owner: Some(owner),
            ..numbered_entry(n)
        };
        writer.set(b"origin", &written).expect("it fits");
        assert_eq!(get(b"origin", 1).entry(), Some(written));
    }
    let mut name = [0; 64];
    let view = writer.view();
    let last = NodeId(3 * OWNERS as u64);
    let length = view.owner_name(last, &mut name).expect("it was named");
    assert_eq!(&name[..length], format!("node-{}", last.0).as_bytes());
    let length = view.owner_name(NodeId::from_name("n1"), &mut name);
    assert_eq!(length.map(|length| &name[..length]), Some(&b"n1"[..]));
    assert_eq!(view.owner_name(NodeId(1), &mut name), None);
}

fn freshness_is_the_heartbeats_age(storage: &impl Backend) {
    const S: u64 = 1_000_000_000;
    let mut writer = storage.open_writer(64, 100 * S);
    let mut get = storage.open_reader();
    let mut fresh = |now_ns| {
        let found = get(b"absent", now_ns).freshness();
        (found.fresh, found.age_ns)
    };
    assert_eq!(fresh(100 * S), (true, 0));
    assert_eq!(fresh(103 * S), (true, 3 * S));
    assert_eq!(fresh(103 * S + 1), (false, 3 * S + 1));
    writer.heartbeat(104 * S);
    assert_eq!(fresh(105 * S), (true, S));
    // The reader's clock was read a moment before the heartbeat.
    assert_eq!(fresh(104 * S - 5), (true, 0));
    // A heartbeat that is far in the future dates from an earlier boot.
    assert_eq!(fresh(7 * S), (false, u64::MAX));
}

fn refused_names_change_nothing(storage: &impl Backend) {
    let mut writer = storage.open_writer(64, 1);
    assert!(writer.set(b"", &numbered_entry(1)).is_err());
    assert!(
        writer
            .set(&[1; NAME_BYTES + 1], &numbered_entry(1))
            .is_err()
    );
    assert!(writer.is_empty());
    assert!(writer.set(&[1; NAME_BYTES], &numbered_entry(1)).is_ok());
}

#[derive(Clone, Debug)]
enum Step {
    Set(u8, u64),
    Remove(u8),
    Reopen,
}

fn step_strategy() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => (any::<u8>(), any::<u64>()).prop_map(|(name, n)| Step::Set(name, n)),
        4 => any::<u8>().prop_map(Step::Remove),
        1 => Just(Step::Reopen),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// After any sequence of operations, a table has the same contents as a `HashMap`.
    #[test]
    fn a_table_is_a_map(steps in prop::collection::vec(step_strategy(), 1..400)) {
        let storage = Heap(HeapStorage::new());
        let mut writer = storage.open_writer(64, 1);
        let mut get = storage.open_reader();
        let mut model: HashMap<Vec<u8>, Entry> = HashMap::new();
        let name = |n: u8| vec![n; 1 + usize::from(n % 100)];
        for step in steps {
            match step {
                Step::Set(n, value) => {
                    writer.set(&name(n), &numbered_entry(value)).expect("it fits");
                    model.insert(name(n), numbered_entry(value));
                }
                Step::Remove(n) => {
                    let was_there = writer.remove(&name(n));
                    prop_assert_eq!(was_there, model.remove(&name(n)).is_some());
                }
                Step::Reopen => {
                    drop(writer);
                    writer = storage.open_writer(64, 1);
                }
            }
            prop_assert_eq!(writer.len(), model.len());
        }
        for n in 0..=u8::MAX {
            prop_assert_eq!(get(&name(n), 1).entry(), model.get(&name(n)).copied());
        }
        let mut listed = writer.entries();
        listed.sort_by(|a, b| a.0.cmp(&b.0));
        let mut expected: Vec<_> = model.into_iter().collect();
        expected.sort_by(|a, b| a.0.cmp(&b.0));
        prop_assert_eq!(listed, expected);
        prop_assert!(Verification::verify(&writer.view()).problems.is_empty());
    }
}
