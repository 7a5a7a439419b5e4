//! Software prefetching, which loads memory into the CPU cache before it is needed.
//!
//! Applying one replicated slot takes about a dozen dependent memory reads, and all of them miss
//! the cache after the agent has been idle. A CPU overlaps cache misses only if the reads are close
//! together and independent. Batch operations therefore first perform each read step for the whole
//! batch. Prefetching never affects results.

/// The number of items to prefetch at a time. A batch of this size fits in the innermost caches.
pub const BATCH: usize = 64;

/// Calls `read` on each of `items` and discards the results, in order to warm the CPU cache.
#[inline]
pub fn prefetch<T, R>(items: impl IntoIterator<Item = T>, read: impl Fn(T) -> R) {
    for item in items {
        core::hint::black_box(read(item));
    }
}
