//! Progress messages. They go to standard error, so they do not mix with the results.

use std::fmt;
use std::sync::LazyLock;
use std::time::Instant;

static FIRST_MESSAGE: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Prints `message` with the minutes and seconds since the first message.
pub(crate) fn log(message: impl fmt::Display) {
    let seconds = FIRST_MESSAGE.elapsed().as_secs();
    eprintln!("[{:2}:{:02}] {message}", seconds / 60, seconds % 60);
}
