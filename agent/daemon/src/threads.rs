//! Locks the state that threads share, and waits for threads that a hung disk can block.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Locks `mutex`, even if a thread has panicked while holding it.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Waits up to `timeout` for `thread` to exit, and otherwise leaves it to the end of the process.
pub(crate) fn join_within(thread: JoinHandle<()>, timeout: Duration) {
    let began = Instant::now();
    while !thread.is_finished() {
        if began.elapsed() >= timeout {
            tracing::warn!(
                thread = thread.thread().name(),
                "stopping without waiting for a blocked thread; check the disks that hold \
                 node.state_dir and events.file"
            );
            return;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    // If the thread panicked, the panic hook has already reported it.
    let _ = thread.join();
}
