//! De-duplicates reported names and groups them into batches. This module does no IO.

use std::collections::HashSet;
use std::time::Instant;

use watchfire_table::Finding;

use super::counters::Count;
use crate::limits::{REPORT_BATCH_INTERVAL, REPORT_BATCH_NAMES, REPORT_DUPLICATE_WINDOW};

/// Collects and de-duplicates reported origin names until they are sent to the gossip thread.
pub(super) struct Batcher {
    names: Vec<(Box<str>, Finding)>,
    /// The earliest time at which the next batch may be sent to the gossip thread.
    next_at: Instant,
    /// The hashes of the origin names that were accepted in the current de-duplication window. The
    /// socket's read rate limit bounds the size of this set.
    seen: HashSet<(u64, Finding)>,
    window_end: Instant,
}

impl Batcher {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            names: Vec::new(),
            next_at: now,
            seen: HashSet::new(),
            window_end: now,
        }
    }

    /// Adds the origin `name` to the next batch. If the name is a duplicate or the batch is full,
    /// drops the name and returns the counter to increment.
    pub(super) fn push(
        &mut self,
        now: Instant,
        name: &[u8],
        finding: Finding,
    ) -> Result<(), Count> {
        if now >= self.window_end {
            self.seen.clear();
            self.window_end = now + REPORT_DUPLICATE_WINDOW;
        }
        let key = (xxhash_rust::xxh3::xxh3_64(name), finding);
        if self.seen.contains(&key) {
            return Err(Count::Duplicate);
        }
        if self.names.len() == REPORT_BATCH_NAMES {
            return Err(Count::Limit);
        }
        self.seen.insert(key);
        self.names
            .push((String::from_utf8_lossy(name).into(), finding));
        Ok(())
    }

    /// Returns the time at which the next batch is due, if any name is waiting.
    pub(super) fn due_at(&self) -> Option<Instant> {
        (!self.names.is_empty()).then_some(self.next_at)
    }

    /// Removes and returns the collected origin names if it is time to send them.
    pub(super) fn take_due(&mut self, now: Instant) -> Option<Vec<(Box<str>, Finding)>> {
        self.due_at().filter(|due_at| *due_at <= now)?;
        self.next_at = now + REPORT_BATCH_INTERVAL;
        Some(std::mem::take(&mut self.names))
    }
}

#[cfg(test)]
mod tests {
    use watchfire_table::Severity;

    use super::*;

    const RESPONSE: Finding = Finding::of_responses(Severity::Isolated);
    const CONNECTION: Finding = Finding::of_connections(Severity::Isolated);

    #[test]
    fn the_first_report_is_due_at_once_and_later_reports_are_coalesced() {
        let start = Instant::now();
        let mut batcher = Batcher::new(start);
        batcher.push(start, b"a", RESPONSE).unwrap();
        assert_eq!(batcher.take_due(start).unwrap(), [("a".into(), RESPONSE)]);
        assert_eq!(batcher.due_at(), None);

        assert_eq!(batcher.push(start, b"a", RESPONSE), Err(Count::Duplicate));
        batcher.push(start, b"b", RESPONSE).unwrap();
        batcher.push(start, b"c", RESPONSE).unwrap();
        assert_eq!(batcher.take_due(start), None);
        let batch = batcher.take_due(start + REPORT_BATCH_INTERVAL);
        assert_eq!(
            batch.unwrap(),
            [("b".into(), RESPONSE), ("c".into(), RESPONSE)]
        );
        batcher
            .push(start + REPORT_DUPLICATE_WINDOW, b"a", RESPONSE)
            .unwrap();
        batcher
            .push(start + REPORT_DUPLICATE_WINDOW, b"a", CONNECTION)
            .unwrap();
    }

    #[test]
    fn a_name_that_a_full_batch_drops_can_be_reported_again() {
        let now = Instant::now();
        let mut batcher = Batcher::new(now);
        for number in 0..REPORT_BATCH_NAMES {
            batcher
                .push(now, number.to_string().as_bytes(), RESPONSE)
                .unwrap();
        }
        assert_eq!(batcher.push(now, b"late", RESPONSE), Err(Count::Limit));
        assert_eq!(batcher.take_due(now).unwrap().len(), REPORT_BATCH_NAMES);
        batcher.push(now, b"late", RESPONSE).unwrap();
    }
}
