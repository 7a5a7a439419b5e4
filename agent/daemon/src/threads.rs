//! Waits for threads that a hung disk can block.

use std::thread::JoinHandle;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(2);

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
