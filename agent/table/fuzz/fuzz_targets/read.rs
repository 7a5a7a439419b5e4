//! Runs every read operation on a table that consists of arbitrary bytes. The target writes a valid
//! header, because almost no input would pass validation otherwise.
//!
//! Run `cargo +nightly fuzz run read` in this crate's parent directory.

#![no_main]

use std::sync::atomic::AtomicU64;

use libfuzzer_sys::fuzz_target;
use watchfire_table::layout::{Geometry, MAGIC, VERSION, WORD, hash_name};
use watchfire_table::limits::{CAPACITY_MIN, NAME_BYTES};
use watchfire_table::{Stat, Verification, View};

/// The size of the smallest table's slots, in words. Each name has two slots of 16 words.
const SLOT_WORDS: usize = CAPACITY_MIN * 2 * 16;

fuzz_target!(|input: &[u8]| {
    let geometry = Geometry::for_names(CAPACITY_MIN, 0).expect("the smallest table");
    let mut bytes = vec![0; geometry.words() * WORD];
    // The arena extends to the end of the last page, so it is the largest that gives this geometry.
    let arena = (0..)
        .take_while(|&words| Geometry::for_names(CAPACITY_MIN, words) == Some(geometry))
        .last()
        .expect("the default arena");
    let first = geometry.words() - arena - SLOT_WORDS;
    // Fill the slots and the arena first, because they contain the offsets and lengths.
    let (directory, content) = bytes.split_at_mut(first * WORD);
    let cut = input.len().min(content.len());
    content[..cut].copy_from_slice(&input[..cut]);
    let rest = &input[cut..];
    let cut = rest.len().min(directory.len());
    directory[..cut].copy_from_slice(&rest[..cut]);

    let header = [
        u64::from_le_bytes(MAGIC),
        VERSION,
        (geometry.words() * WORD) as u64,
        // The hash seed is arbitrary.
        7,
        (arena * WORD) as u64,
        CAPACITY_MIN as u64,
        1,
    ];
    for (to, word) in bytes.chunks_mut(WORD).zip(header) {
        to.copy_from_slice(&word.to_le_bytes());
    }
    let checksum = hash_name(0, &bytes[..7 * WORD]);
    bytes[7 * WORD..8 * WORD].copy_from_slice(&checksum.to_le_bytes());

    let words: Vec<AtomicU64> = bytes
        .as_chunks()
        .0
        .iter()
        .map(|&word| AtomicU64::new(u64::from_le_bytes(word)))
        .collect();
    let view = View::new(&words).expect("the header is valid");
    let mut name = [0; NAME_BYTES];
    for slot in 0..=view.slot_count() {
        if let Some((length, entry)) = view.entry_at(slot, &mut name) {
            let _ = view.get(&name[..length], 1);
            if let Some(owner) = entry.owner {
                let _ = view.owner_name(owner, &mut [0; 64]);
            }
        }
    }
    let cut = input.len().min(NAME_BYTES);
    let _ = view.get(&input[..cut], 1);
    let _ = (Verification::verify(&view), Stat::compute(&view, 1), view.freshness(0));
});
