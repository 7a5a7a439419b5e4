//! A double-buffered seqlock: a sequence counter followed by two copies of a value of `N` words.
//!
//! The lowest bit of the counter selects the current copy. The single writer fills the other copy
//! and then increments the counter with one release store. If the writer is killed between any two
//! instructions, it therefore leaves either the old value or the new one. Readers never write. All
//! words are atomic, so there is no data race and no lock that a dead writer could hold.

use crate::sync::{AtomicU64, Ordering, fence};

/// Returns the number of words that a seqlock needs for a value of `n` words: the counter and both
/// copies.
pub const fn words_needed(n: usize) -> usize {
    1 + 2 * n
}

/// Publishes `value` in `seqlock`. Across all processes, only one thread may write at a time.
#[inline(always)]
pub fn write<const N: usize>(seqlock: &[AtomicU64], value: &[u64; N]) {
    let counter = seqlock[0].load(Ordering::Relaxed);
    let next = counter.wrapping_add(1);
    // The fence orders the previous increment, which made this copy inactive, before the stores
    // below. A reader that sees any of these stores therefore also sees that the counter has
    // changed.
    fence(Ordering::Release);
    let copy = &seqlock[1 + (next & 1) as usize * N..][..N];
    for (word, &new) in copy.iter().zip(value) {
        word.store(new, Ordering::Relaxed);
    }
    seqlock[0].store(next, Ordering::Release);
}

/// Makes one attempt to read `seqlock`, and returns its counter and value. Returns `None` if the
/// writer changed the counter during the read.
#[inline(always)]
pub fn try_read<const N: usize>(seqlock: &[AtomicU64]) -> Option<(u64, [u64; N])> {
    let counter = seqlock[0].load(Ordering::Acquire);
    let copy = &seqlock[1 + (counter & 1) as usize * N..][..N];
    let mut value = [0; N];
    for (to, word) in value.iter_mut().zip(copy) {
        *to = word.load(Ordering::Relaxed);
    }
    is_unchanged(seqlock, counter).then_some((counter, value))
}

/// Returns whether `seqlock` still has the `counter` that an earlier read returned. If it does,
/// every load between that read and this call observed the state that belongs to `counter`.
#[inline(always)]
pub fn is_unchanged(seqlock: &[AtomicU64], counter: u64) -> bool {
    // This fence pairs with the release fence in `write`.
    fence(Ordering::Acquire);
    seqlock[0].load(Ordering::Relaxed) == counter
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    #[test]
    fn the_latest_write_is_read_from_either_copy() {
        let seqlock: Vec<AtomicU64> = (0..words_needed(3)).map(|_| AtomicU64::new(0)).collect();
        for i in 1..5 {
            write(&seqlock, &[i, i * 2, i * 3]);
            assert_eq!(try_read(&seqlock), Some((i, [i, i * 2, i * 3])));
            assert!(is_unchanged(&seqlock, i) && !is_unchanged(&seqlock, i - 1));
        }
    }

    #[test]
    fn an_interrupted_write_leaves_the_old_value() {
        let seqlock: Vec<AtomicU64> = (0..words_needed(2)).map(|_| AtomicU64::new(0)).collect();
        write(&seqlock, &[1, 1]);
        // The inactive copy is half written, and the counter was not incremented.
        seqlock[1].store(9, Ordering::Relaxed);
        assert_eq!(try_read::<2>(&seqlock), Some((1, [1, 1])));
    }
}
