//! Persists the epoch, so that it increases across restarts even if the wall clock goes backwards.

use std::fs;
use std::path::{Path, PathBuf};

use super::background;

/// Returns the persisted epoch of `node`, or 0 if the file is missing or invalid.
pub(crate) fn load(dir: &Path, node: &str) -> u64 {
    fs::read_to_string(epoch_path(dir, node))
        .ok()
        .and_then(|text| text.trim().parse().ok())
        .unwrap_or(0)
}

/// Logs an error if the epoch `last` is at least a day ahead of `wall_ms`. An epoch is a start
/// time, so the clock is either wrong now or was wrong at the previous start.
pub(crate) fn log_if_clock_is_behind(last: u64, wall_ms: u64) {
    const DAY_MS: u64 = 86_400_000;
    let days = last.saturating_sub(wall_ms) / DAY_MS;
    if days > 0 {
        tracing::error!(
            days,
            "the system clock is at least a day earlier than this agent's previous start; correct \
             the clock, or probes may reject certificates as not yet valid and other members may \
             refuse this agent"
        );
    }
}

/// Queues a write of `epoch`. A failure is only logged, because the wall clock and the other
/// members still ensure that the next epoch is higher.
pub(crate) fn store(dir: &Path, node: &str, epoch: u64) {
    let (file, shown) = (epoch_path(dir, node), dir.display().to_string());
    background::write(&file, format!("{epoch}\n"), move |result| {
        if let Err(error) = result {
            tracing::warn!(
                dir = %shown, %error,
                "failed to persist the epoch; check that node.state_dir is writable and has free \
                 space"
            );
        }
    });
}

fn epoch_path(dir: &Path, node: &str) -> PathBuf {
    dir.join(format!("{node}.epoch"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_epoch_is_loaded_and_a_missing_or_invalid_one_is_zero() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(load(dir.path(), "a"), 0);
        store(dir.path(), "a", 42);
        store(dir.path(), "a", 43);
        assert_eq!(load(dir.path(), "a"), 43);
        fs::write(epoch_path(dir.path(), "a"), "4x").unwrap();
        assert_eq!(load(dir.path(), "a"), 0);
    }
}
