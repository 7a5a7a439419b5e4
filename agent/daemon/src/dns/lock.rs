//! Locks state that stays usable after a panic in another thread.

use std::sync::{Mutex, MutexGuard, PoisonError};

pub(super) fn lock_ignoring_poison<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}
