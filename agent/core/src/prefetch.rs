//! Asking for memory before it is needed.
//!
//! To take in one slot reads a dozen places, each found by the one before, and in an agent
//! that has slept none of them is in a cache. A processor waits for many reads side by side
//! if they follow each other closely and do not depend on each other: so where a batch is to
//! be worked off, each step is first read for all of it. No result depends on this.

/// So many things at a time: what they touch stays in the nearest caches.
pub const BATCH: usize = 64;

/// Reads something of each, and forgets it.
#[inline]
pub fn prefetch<T, R>(all: impl IntoIterator<Item = T>, read: impl Fn(T) -> R) {
    for one in all {
        core::hint::black_box(read(one));
    }
}
