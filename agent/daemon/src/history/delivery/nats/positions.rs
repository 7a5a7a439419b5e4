//! Remembers where in the stream this agent's last event of each origin is stored.
//!
//! JetStream acknowledges a duplicate with the sequence number of the stored copy. If that
//! copy precedes an event that this agent delivered earlier, dropping the duplicate would
//! leave the older event as the origin's last one.

use std::collections::HashMap;
use std::fs;
use std::path::{Path, PathBuf};

use crate::history::delivery::spool::overwrite_in_place;
use crate::limits::TRANSITIONS;

/// The name of the file that persists the highest stream sequence number across restarts.
const FILE: &str = "sequence";

/// The stream sequence number of each origin's last published event, keyed by origin name.
pub(super) type Sequences = HashMap<String, u64>;

/// The stream sequence number of the last delivered event of each origin, for up to [`TRANSITIONS`]
/// origins.
///
/// At that limit, and after a restart, the highest sequence number replaces all entries. This
/// overestimate can cause a duplicate event, but never reorders events.
#[derive(Debug)]
pub(super) struct StreamPositions {
    by_origin: Sequences,
    /// An upper bound on the last sequence number of every origin that is not in `by_origin`.
    others: u64,
    highest: u64,
    file: PathBuf,
}

impl StreamPositions {
    /// Loads the highest sequence number that the previous process stored in `folder`, if any.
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

    /// Returns the lowest stream sequence number at which the next event of `origin` is still in
    /// order.
    pub(super) fn min_sequence_for(&self, origin: &str) -> u64 {
        self.by_origin.get(origin).copied().unwrap_or(self.others)
    }

    /// Forgets all recorded sequence numbers if `sequence`, that of a newly stored message, does
    /// not exceed the highest one so far. The stream has then been recreated.
    pub(super) fn reset_if_stream_recreated(&mut self, sequence: u64) {
        if sequence <= self.highest {
            self.by_origin.clear();
            (self.others, self.highest) = (0, 0);
        }
    }

    /// Records the sequence numbers of a completely delivered `batch`. A failed batch must not be
    /// recorded, so that the stream still de-duplicates its events when they are retried.
    pub(super) fn commit_batch(&mut self, batch: Sequences) {
        if self.by_origin.len() + batch.len() > TRANSITIONS {
            self.by_origin.clear();
            self.others = self.highest;
        }
        self.highest = batch.values().copied().fold(self.highest, u64::max);
        self.by_origin.extend(batch);
        // The length is fixed, so that a full disk still allows overwriting. The spool
        // reports a folder that cannot be written.
        let _ = overwrite_in_place(&self.file, &format!("{:020}\n", self.highest));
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
