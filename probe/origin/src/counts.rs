//! The counters of a farm and of its worker threads.

use std::sync::atomic::{AtomicU64, Ordering};

/// The totals of a farm's counters since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct Counts {
    /// The number of connections accepted and served. Connections that ended before `accept` appear
    /// only in [`KernelCounts`](crate::KernelCounts).
    pub connections: u64,
    /// The number of complete HTTP requests received.
    pub requests: u64,
    /// The number of connections that were reset because of an injected fault.
    pub resets: u64,
    /// The number of connections closed immediately, because the connection limit was reached or no
    /// origin has the destination address.
    pub turned_away: u64,
    /// The number of `accept` calls that failed for lack of file descriptors or memory.
    pub accept_errors: u64,
    /// The number of access log entries dropped because the log was full.
    pub hits_dropped: u64,
}

/// The counters of one worker thread. The alignment prevents false sharing with the counters of
/// other threads.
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
    /// Adds this thread's counters to `sum`.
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
