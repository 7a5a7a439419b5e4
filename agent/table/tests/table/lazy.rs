//! A reader that opens its table late, and what a program that only reads has to build.

use std::process::Command;
use std::sync::mpsc;

use watchfire_table::limits::OPEN_RETRY_NS;
use watchfire_table::{Entry, LazyReader, TableError, TableVerdict, Usage, Writer, WriterOptions};
use watchfire_wire::{Actor, NodeId};

#[test]
fn every_origin_is_used_until_a_retry_opens_the_table() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("table");
    let (sender, observed) = mpsc::channel();
    let observe = move |error: Option<&TableError>| sender.send(error.cloned()).unwrap();
    let table = LazyReader::new(&path).with_observer(observe);
    for now_ns in [0, OPEN_RETRY_NS] {
        assert_eq!(table.usage(b"shop", now_ns), Usage::Use);
    }
    let missing = Some(TableError::Missing { path: path.clone() });
    assert_eq!(table.error(), missing);

    let agent = Actor {
        node: NodeId::from_name("a"),
        epoch: 1,
        boot: 1,
    };
    let options = WriterOptions {
        any_filesystem: true,
        ..WriterOptions::new(agent, "a")
    };
    let mut writer = Writer::open(&path, &options, OPEN_RETRY_NS).unwrap();
    let down = Entry {
        verdict: TableVerdict::Down,
        ..Entry::default()
    };
    writer.set(b"shop", &down).unwrap();
    assert_eq!(table.usage(b"shop", 2 * OPEN_RETRY_NS - 1), Usage::Use);
    assert_eq!(table.usage(b"shop", 2 * OPEN_RETRY_NS), Usage::DoNotUse);
    assert_eq!(table.usage(b"shop", 100 * OPEN_RETRY_NS), Usage::TryLast);
    assert_eq!(table.error(), None);
    assert_eq!(Vec::from_iter(observed.try_iter()), [missing, None]);
}

#[test]
fn a_reader_builds_at_most_twenty_packages() {
    let tree =
        "tree --offline -p watchfire-table --no-default-features -e normal,build --prefix none";
    let output = Command::new(env!("CARGO")).args(tree.split(' ')).output();
    let text = String::from_utf8(output.unwrap().stdout).unwrap();
    let mut packages = Vec::from_iter(text.lines().map(|it| it.trim_end_matches(" (*)")));
    packages.sort_unstable();
    packages.dedup();
    assert!((2..=20).contains(&packages.len()), "{packages:?}");
}
