//! What a farm counts, and what its threads do.

use std::sync::atomic::{AtomicU64, Ordering};

/// What a farm counted since it was started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct Counts {
    /// Connections accepted and served. Those that the kernel ended before are
    /// in [`KernelCounts`](crate::KernelCounts) alone.
    pub connections: u64,
    /// Whole HTTP requests read.
    pub requests: u64,
    /// Connections reset on purpose.
    pub resets: u64,
    /// Connections closed at once for want of room, or because their address
    /// is none of an origin.
    pub turned_away: u64,
    /// Accepts that failed for want of descriptors or memory.
    pub accept_errors: u64,
    /// Hits that the log had no room for.
    pub hits_dropped: u64,
}

/// What one thread counts. Nobody else writes these, so they share no cache
/// line with another thread's.
#[derive(Debug, Default)]
#[repr(align(128))]
pub(crate) struct Counters {
    pub(crate) connections: FarmCounter,
    pub(crate) requests: FarmCounter,
    pub(crate) resets: FarmCounter,
    pub(crate) turned_away: FarmCounter,
    pub(crate) accept_errors: FarmCounter,
}

impl Counters {
    /// Adds what this thread counted.
    pub(crate) fn add_to(&self, sum: &mut Counts) {
        sum.connections += self.connections.get();
        sum.requests += self.requests.get();
        sum.resets += self.resets.get();
        sum.turned_away += self.turned_away.get();
        sum.accept_errors += self.accept_errors.get();
    }
}

#[derive(Debug, Default)]
pub(crate) struct FarmCounter(AtomicU64);

impl FarmCounter {
    pub(crate) fn add(&self, n: u64) {
        self.0.fetch_add(n, Ordering::Relaxed);
    }

    fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}
