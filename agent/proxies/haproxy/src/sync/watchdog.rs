//! Reports progress to the service manager's watchdog.

use std::cell::Cell;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use super::limits::HEARTBEAT_INTERVAL;

/// Returns a function that calls `feed_watchdog` at most once per [`HEARTBEAT_INTERVAL`].
pub(super) fn throttle(feed_watchdog: &dyn Fn()) -> impl Fn() {
    let last = Cell::new(None::<Instant>);
    move || {
        if last
            .get()
            .is_none_or(|it| it.elapsed() >= HEARTBEAT_INTERVAL)
        {
            last.set(Some(Instant::now()));
            feed_watchdog();
        }
    }
}

/// Waits for `duration`, and calls `feed_watchdog` meanwhile. Returns `false` as soon as `stop`
/// receives a message or is disconnected.
pub(super) fn pause(duration: Duration, stop: &Receiver<()>, feed_watchdog: &dyn Fn()) -> bool {
    let start = Instant::now();
    loop {
        feed_watchdog();
        let left = duration.saturating_sub(start.elapsed());
        match stop.recv_timeout(left.min(HEARTBEAT_INTERVAL)) {
            Err(RecvTimeoutError::Timeout) if left > HEARTBEAT_INTERVAL => {}
            result => return result == Err(RecvTimeoutError::Timeout),
        }
    }
}
