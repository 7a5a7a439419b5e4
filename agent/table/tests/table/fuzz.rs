//! Tests that a table of arbitrary bytes causes no panic, hang or out-of-bounds read. The table is
//! on the heap and only safe code reads it, so an out-of-bounds read would panic.

use std::time::{Duration, Instant};

use crate::common::{corrupt_randomly, env_count, small_table_bytes, tmpfs_dir};
use watchfire_table::layout::LayoutError;
use watchfire_table::limits::{NAME_BYTES, PROBLEMS};
use watchfire_table::sync::AtomicU64;
use watchfire_table::{Stat, Verification, View};
use watchfire_testkit::SeededRng;

/// Runs every read operation on the table in `bytes`. Fails if its header is rejected.
fn run_all_read_operations(bytes: &[u8]) -> Result<(), LayoutError> {
    let words: Vec<AtomicU64> = bytes
        .as_chunks()
        .0
        .iter()
        .map(|&word| AtomicU64::new(u64::from_le_bytes(word)))
        .collect();
    let view = View::new(&words)?;
    let mut name = [0; NAME_BYTES];
    for slot in 0..=view.slot_count() {
        if let Some((length, entry)) = view.entry_at(slot, &mut name) {
            let _ = view.get(&name[..length], 1);
            let mut owner_name = [0; 64];
            if let Some(owner) = entry.owner {
                let _ = view.owner_name(owner, &mut owner_name);
            }
        }
    }
    for n in 0..60 {
        let name = format!("origin-{n}{}", "-long".repeat(n % 5 * 9));
        let _ = view.get(name.as_bytes(), 1);
        let _ = view.get_hashed(n as u64, name.as_bytes(), u64::MAX);
    }
    assert!(view.entries().len() <= view.slot_count());
    assert!(Verification::verify(&view).problems.len() <= PROBLEMS);
    let _ = (Stat::compute(&view, 1), view.freshness(0), view.has_moved());
    Ok(())
}

#[test]
fn a_reader_survives_any_bytes() {
    let files = env_count("WATCHFIRE_FUZZ_FILES", 3_000);
    let folder = tmpfs_dir();
    let good = small_table_bytes(folder.path());
    assert_eq!(run_all_read_operations(&good), Ok(()));
    let mut random = SeededRng::new(0xfeed_f00d);
    let mut opened = 0;
    let mut longest = Duration::ZERO;
    for _ in 0..files {
        let bytes = corrupt_randomly(&good, &mut random);
        let start = Instant::now();
        opened += u64::from(run_all_read_operations(&bytes).is_ok());
        longest = longest.max(start.elapsed());
    }
    println!("{opened} of {files} opened; the longest took {longest:?}");
    assert!(
        opened * 2 > files,
        "most of the damage must get past the header"
    );
    assert!(longest < Duration::from_secs(5), "{longest:?}");
}

#[test]
fn inconsistent_sizes_are_rejected_despite_a_valid_checksum() {
    let folder = tmpfs_dir();
    let good = small_table_bytes(folder.path());
    let mut random = SeededRng::new(99);
    // Test the file size, arena size and capacity. The seed is skipped, because any value is valid.
    for field in [2, 4, 5] {
        for _ in 0..500 {
            let mut bytes = good.clone();
            let at = field * 8;
            let wild = match random.below(3) {
                0 => random.bits(),
                1 => random.below(1 << 20),
                _ => u64::MAX - random.below(4_096),
            };
            if bytes[at..at + 8] == wild.to_le_bytes() {
                continue;
            }
            bytes[at..at + 8].copy_from_slice(&wild.to_le_bytes());
            let checksum = watchfire_table::layout::hash_name(0, &bytes[..56]);
            bytes[56..64].copy_from_slice(&checksum.to_le_bytes());
            std::assert_matches!(
                run_all_read_operations(&bytes),
                Err(LayoutError::Corrupt(_))
            );
        }
    }
}
