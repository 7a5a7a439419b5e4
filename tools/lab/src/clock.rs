//! The common clock of all measurements. It counts microseconds since the Unix epoch, because the
//! origins' access log and the agents' logs contain wall-clock times.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// A duration in microseconds, or a point in time in microseconds since the Unix epoch.
pub(crate) type Micros = u64;

/// One second, in microseconds.
pub(crate) const SECOND: Micros = 1_000_000;

/// Returns the current wall-clock time.
pub(crate) fn now() -> Micros {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |since| since.as_micros() as Micros)
}

/// Converts `length` to microseconds.
pub(crate) const fn to_micros(length: Duration) -> Micros {
    length.as_micros() as Micros
}

/// Converts `length` from microseconds to seconds.
pub(crate) fn seconds(length: Micros) -> f64 {
    length as f64 / SECOND as f64
}
