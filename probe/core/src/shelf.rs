//! A `Sync` cell for values that are modified through a shared reference: a check's TLS session,
//! which both TLS libraries store from a callback, and the recording of a probe.

#![expect(
    clippy::disallowed_types,
    reason = "no lock is waited for: what lies here is one thread's at a time, and the \
              interfaces cannot say so"
)]

use core::fmt;
use std::sync::{Mutex, PoisonError};

/// A mutex-based cell that is only ever used by one thread at a time.
#[derive(Default)]
pub struct Shelf<T>(Mutex<T>);

impl<T> Shelf<T> {
    /// Calls `f` with exclusive access to the value, and returns its result.
    pub fn with<R>(&self, look: impl FnOnce(&mut T) -> R) -> R {
        // Ignore poisoning, because the value is consistent between calls.
        look(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl<T> fmt::Debug for Shelf<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shelf").finish_non_exhaustive()
    }
}
