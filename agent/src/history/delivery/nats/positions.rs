//! Remembers where in the stream this agent's last event of each origin is stored.
//!
//! JetStream acknowledges a duplicate with the sequence number of the stored copy. If that
//! copy precedes an event that this agent delivered earlier, dropping the duplicate would
//! leave the older event as the origin's last one.

use std::collections::HashMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use crate::limits::TRANSITIONS;

/// The file in the spool's folder that holds the highest sequence number over a restart.
const FILE: &str = "sequence";

/// Stream sequence numbers by origin.
pub(super) type Sequences = HashMap<String, u64>;

/// The positions of up to [`TRANSITIONS`] origins. At the limit, and after a restart, one
/// upper bound replaces them all. That can cost a duplicate, but never the order.
#[derive(Debug)]
pub(super) struct StreamPositions {
    by_origin: Sequences,
    /// The upper bound for origins that are not in `by_origin`.
    others: u64,
    highest: u64,
    file: PathBuf,
}

impl StreamPositions {
    /// Loads the bound that the previous process stored in `folder`, if any.
    pub(super) fn open(folder: &Path) -> Self {
        let file = folder.join(FILE);
        let text = fs::read_to_string(&file).unwrap_or_default();
        let highest = text.trim().parse().unwrap_or_default();
        Self {
            by_origin: Sequences::new(),
            others: highest,
            highest,
            file,
        }
    }

    /// Returns the sequence number that the next event of `origin` must not precede.
    pub(super) fn min_sequence_for(&self, origin: &str) -> u64 {
        self.by_origin.get(origin).copied().unwrap_or(self.others)
    }

    /// Notes that the stream stored a new message as `sequence`. If the numbers went
    /// backwards, the stream was recreated and all positions are void.
    pub(super) fn reset_if_stream_recreated(&mut self, sequence: u64) {
        if sequence <= self.highest {
            self.by_origin.clear();
            (self.others, self.highest) = (0, 0);
        }
    }

    /// Records the positions of a batch that was delivered completely. Those of a failed
    /// batch are not recorded, so that the stream still drops the duplicates of its retry.
    pub(super) fn commit_batch(&mut self, batch: Sequences) {
        if self.by_origin.len() + batch.len() > TRANSITIONS {
            self.by_origin.clear();
            self.others = self.highest;
        }
        self.highest = batch.values().copied().fold(self.highest, u64::max);
        self.by_origin.extend(batch);
        // The length is fixed, so that a full disk still allows overwriting. The spool
        // reports a folder that cannot be written.
        let text = format!("{:020}\n", self.highest);
        let mut options = File::options();
        let file = options.create(true).write(true).open(&self.file);
        let _ = file.and_then(|file| file.write_all_at(text.as_bytes(), 0));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_forgotten_position_is_never_underestimated() {
        let dir = tempfile::tempdir().unwrap();
        let mut positions = StreamPositions::open(dir.path());
        positions.commit_batch([("a".to_owned(), 5), ("b".to_owned(), 7)].into());
        assert_eq!(
            ["a", "b", "c"].map(|it| positions.min_sequence_for(it)),
            [5, 7, 0]
        );
        assert_eq!(StreamPositions::open(dir.path()).min_sequence_for("a"), 7);
        positions.commit_batch((0..TRANSITIONS).map(|n| (n.to_string(), 8)).collect());
        assert_eq!(positions.by_origin.len(), TRANSITIONS);
        assert_eq!(positions.min_sequence_for("a"), 7);
    }

    #[test]
    fn a_recreated_stream_voids_the_positions() {
        let dir = tempfile::tempdir().unwrap();
        let mut positions = StreamPositions::open(dir.path());
        positions.commit_batch([("a".to_owned(), 5)].into());
        positions.reset_if_stream_recreated(6);
        assert_eq!(positions.min_sequence_for("a"), 5);
        positions.reset_if_stream_recreated(1);
        assert_eq!(positions.min_sequence_for("a"), 0);
    }
}
