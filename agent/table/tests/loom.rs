//! Checks the seqlock with the loom model checker, which explores every interleaving and every
//! value that the memory model allows a load to return.
//!
//! `RUSTFLAGS="--cfg loom" cargo test -p watchfire-table --test loom`
#![cfg(loom)]

use loom::sync::Arc;
use loom::thread;
use watchfire_table::seqlock;
use watchfire_table::sync::{AtomicU64, Ordering};

/// The size in words of a seqlock that holds a two-word value, as every table entry does.
const WORDS: usize = seqlock::words_needed(2);

fn new_seqlock(value: [u64; 2]) -> [AtomicU64; WORDS] {
    let words = std::array::from_fn(|_| AtomicU64::new(0));
    seqlock::write(&words, &value);
    words
}

/// Returns `[n, n * 10]`, a value in which a torn read is detectable.
fn value_with_checksum(n: u64) -> [u64; 2] {
    [n, n * 10]
}

#[test]
fn a_reader_sees_one_whole_value() {
    loom::model(|| {
        let words = Arc::new(new_seqlock(value_with_checksum(1)));
        let writer = thread::spawn({
            let words = Arc::clone(&words);
            move || {
                seqlock::write(&*words, &value_with_checksum(2));
                seqlock::write(&*words, &value_with_checksum(3));
                seqlock::write(&*words, &value_with_checksum(4));
            }
        });
        if let Some((_, value)) = seqlock::try_read::<2>(&*words) {
            assert_eq!(value[1], value[0] * 10);
        }
        writer.join().expect("it wrote");
        assert_eq!(
            seqlock::try_read::<2>(&*words),
            Some((4, value_with_checksum(4)))
        );
    });
}

#[test]
fn a_second_read_is_never_older_than_the_first() {
    loom::model(|| {
        let words = Arc::new(new_seqlock(value_with_checksum(1)));
        let writer = thread::spawn({
            let words = Arc::clone(&words);
            move || {
                seqlock::write(&*words, &value_with_checksum(2));
                seqlock::write(&*words, &value_with_checksum(3));
            }
        });
        let first = seqlock::try_read::<2>(&*words);
        let second = seqlock::try_read::<2>(&*words);
        if let (Some((_, first)), Some((_, second))) = (first, second) {
            assert!(second[0] >= first[0]);
        }
        writer.join().expect("it wrote");
    });
}

#[test]
fn two_readers_never_disturb_each_other() {
    loom::model(|| {
        let words = Arc::new(new_seqlock(value_with_checksum(1)));
        let readers = [(); 2].map(|()| {
            let words = Arc::clone(&words);
            thread::spawn(move || {
                if let Some((_, value)) = seqlock::try_read::<2>(&*words) {
                    assert_eq!(value[1], value[0] * 10);
                }
            })
        });
        seqlock::write(&*words, &value_with_checksum(2));
        for reader in readers {
            reader.join().expect("it read");
        }
    });
}

/// Models the insertion of a name, which stores the key, name and value first and the hash last.
#[test]
fn a_published_slot_is_whole() {
    loom::model(|| {
        let hash = Arc::new(AtomicU64::new(0));
        let name = Arc::new(AtomicU64::new(0));
        let words: Arc<[AtomicU64; WORDS]> = Arc::new(std::array::from_fn(|_| AtomicU64::new(0)));
        let writer = thread::spawn({
            let (hash, name, words) = (Arc::clone(&hash), Arc::clone(&name), Arc::clone(&words));
            move || {
                name.store(7, Ordering::Relaxed);
                seqlock::write(&*words, &value_with_checksum(1));
                hash.store(99, Ordering::Release);
                seqlock::write(&*words, &value_with_checksum(2));
            }
        });
        if hash.load(Ordering::Acquire) != 0 {
            assert_eq!(name.load(Ordering::Relaxed), 7);
            if let Some((_, value)) = seqlock::try_read::<2>(&*words) {
                assert!(value == value_with_checksum(1) || value == value_with_checksum(2));
            }
        }
        writer.join().expect("it wrote");
    });
}

/// Models a reader's switch to a new file, which publishes the new mapping and then zeroes the old
/// range. A lookup that read zeros must see that the mapping has changed.
#[test]
fn a_read_of_a_zeroed_range_restarts() {
    loom::model(|| {
        let handle: Arc<[AtomicU64; seqlock::words_needed(1)]> =
            Arc::new(std::array::from_fn(|_| AtomicU64::new(0)));
        seqlock::write(&*handle, &[0]);
        let files = Arc::new([AtomicU64::new(5), AtomicU64::new(5)]);
        let follower = thread::spawn({
            let (handle, files) = (Arc::clone(&handle), Arc::clone(&files));
            move || {
                seqlock::write(&*handle, &[1]);
                // This fence models the `mmap` call, which orders the two steps for all threads.
                loom::sync::atomic::fence(Ordering::Release);
                files[0].store(0, Ordering::Relaxed);
            }
        });
        if let Some((seen, [file])) = seqlock::try_read::<1>(&*handle) {
            let found = files[file as usize].load(Ordering::Relaxed);
            if seqlock::is_unchanged(&*handle, seen) {
                assert_eq!(found, 5);
            }
        }
        follower.join().expect("it followed");
    });
}

/// Shows that the model detects errors: without the writer's fence, a read can be torn.
#[test]
#[should_panic(expected = "torn")]
fn without_the_fence_it_is_torn() {
    fn write_unfenced(seqlock: &[AtomicU64], value: [u64; 2]) {
        let next = seqlock[0].load(Ordering::Relaxed) + 1;
        let copy = &seqlock[1 + (next & 1) as usize * 2..][..2];
        copy[0].store(value[0], Ordering::Relaxed);
        copy[1].store(value[1], Ordering::Relaxed);
        seqlock[0].store(next, Ordering::Release);
    }
    loom::model(|| {
        let words = Arc::new(new_seqlock(value_with_checksum(1)));
        let writer = thread::spawn({
            let words = Arc::clone(&words);
            move || {
                write_unfenced(&*words, value_with_checksum(2));
                write_unfenced(&*words, value_with_checksum(3));
            }
        });
        if let Some((_, value)) = seqlock::try_read::<2>(&*words) {
            assert!(value[1] == value[0] * 10, "torn: {value:?}");
        }
        writer.join().expect("it wrote");
    });
}
