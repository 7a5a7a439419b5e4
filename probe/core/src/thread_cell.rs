//! A `Sync` cell for values that are modified through a shared reference: a check's TLS session,
//! which both TLS libraries store from a callback, and the recording of a probe.

#![expect(
    clippy::disallowed_types,
    reason = "the mutex is never contended, because only one thread uses the value at a time, \
              but the TLS libraries require `Sync`"
)]

use core::fmt;
use std::sync::{Mutex, PoisonError};

/// A mutex-based cell that is only ever used by one thread at a time.
#[derive(Default)]
pub struct ThreadCell<T>(Mutex<T>);

impl<T> ThreadCell<T> {
    /// Calls `access` with exclusive access to the value, and returns its result.
    pub fn with<R>(&self, access: impl FnOnce(&mut T) -> R) -> R {
        // Ignore poisoning, because the value is consistent between calls.
        access(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl<T> fmt::Debug for ThreadCell<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ThreadCell").finish_non_exhaustive()
    }
}
