//! The atomic types that the table uses: those of `core`, or those of the loom model checker.
//!
//! With `--cfg loom`, the seqlock runs on loom's atomics, which explore every interleaving and
//! every value that the memory model allows.

#[cfg(not(loom))]
pub use core::sync::atomic::{AtomicU64, Ordering, fence};
#[cfg(loom)]
pub use loom::sync::atomic::{AtomicU64, Ordering, fence};
