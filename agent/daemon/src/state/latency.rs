//! Detects a slow or hung state directory from the duration of each write.
//!
//! An idle agent rarely writes. The directory therefore counts as slow from the first slow write
//! until a test write is fast.

use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use watchfire_api::SlowWrite;

use super::{background, write_atomically};
use crate::limits::{STATE_WRITE_SLOW, STATE_WRITE_TEST_DELAY};

static WRITES: Mutex<Writes> = Mutex::new(Writes {
    running: Vec::new(),
    last_slow: None,
});

struct Writes {
    /// The file and the start of each unfinished write, oldest first. A thread has at most one.
    running: Vec<(PathBuf, Instant)>,
    /// The file, the duration and the end of the last slow write, unless a later test was fast.
    last_slow: Option<(PathBuf, Duration, Instant)>,
}

fn lock() -> MutexGuard<'static, Writes> {
    WRITES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Calls `write`, which writes `file` in the state directory, and records its duration.
pub(crate) fn measure<T>(file: &Path, write: impl FnOnce() -> T) -> T {
    let entry = (file.to_owned(), Instant::now());
    lock().running.push(entry.clone());
    let result = write();
    let mut writes = lock();
    writes.running.retain(|other| *other != entry);
    let (file, duration) = (entry.0, entry.1.elapsed());
    if duration >= STATE_WRITE_SLOW {
        writes.last_slow = Some((file, duration, Instant::now()));
    }
    result
}

/// Returns the write that shows the state directory to be slow, or `None` if it is not.
pub(crate) fn find_slow_write() -> Option<SlowWrite> {
    let writes = lock();
    let oldest = writes.running.first();
    let overdue = oldest
        .map(|(file, began)| (file, began.elapsed(), false))
        .filter(|(_, duration, _)| *duration >= STATE_WRITE_SLOW);
    let finished = (writes.last_slow.as_ref()).map(|(file, duration, _)| (file, *duration, true));
    let (file, duration, is_finished) = overdue.or(finished)?;
    Some(SlowWrite {
        file: file.display().to_string(),
        duration_ms: u64::try_from(duration.as_millis()).unwrap_or(u64::MAX),
        is_finished,
    })
}

/// Queues a test that writes and deletes `file`, if the last slow write is long enough ago.
pub(crate) fn queue_test_if_due(file: &Path) {
    let ended = lock().last_slow.as_ref().map(|(.., ended)| *ended);
    if ended.is_some_and(|ended| ended.elapsed() >= STATE_WRITE_TEST_DELAY) {
        let path = file.to_owned();
        background::update(file, move || test_write(&path));
    }
}

fn test_write(file: &Path) {
    let began = Instant::now();
    // Only the duration matters. The owner of each real file reports its errors.
    let _ = write_atomically(file, "\n").and_then(|()| std::fs::remove_file(file));
    if began.elapsed() < STATE_WRITE_SLOW {
        lock().last_slow.take_if(|(.., ended)| *ended <= began);
    }
}
