//! Queues the entries that could not be written to the table, and retries them until the table has
//! room.

use std::collections::BTreeMap;
use std::sync::Arc;

use watchfire_table::Entry;

/// The interval between retries of failed table writes, in nanoseconds. A retry is expensive,
/// because it may allocate memory for a whole table.
const RETRY_NS: u64 = 1_000_000_000;

/// The latest entry of each origin whose table write failed. The size is bounded by the number of
/// origins.
#[derive(Debug, Default)]
pub(crate) struct WriteRetryQueue {
    entries: BTreeMap<Arc<str>, Entry>,
    next_ns: u64,
}

impl WriteRetryQueue {
    /// Queues `entry` for the origin `name`. Returns `true` if the queue was empty, so that the
    /// caller reports the problem only once.
    pub(crate) fn insert(&mut self, name: Arc<str>, entry: Entry) -> bool {
        let is_first = self.entries.is_empty();
        self.entries.insert(name, entry);
        is_first
    }

    /// Drops the queued entry for `name`, because the origin has been written or removed.
    pub(crate) fn remove(&mut self, name: &str) {
        if !self.entries.is_empty() {
            self.entries.remove(name);
        }
    }

    /// Passes the queued entries to `write` if a retry is due. `write` returns whether it
    /// succeeded. Stops at the first failure, because the remaining writes would fail too.
    pub(crate) fn retry_writes(
        &mut self,
        now_ns: u64,
        mut write: impl FnMut(&[u8], &Entry) -> bool,
    ) {
        if self.entries.is_empty() || now_ns < self.next_ns {
            return;
        }
        self.next_ns = now_ns.saturating_add(RETRY_NS);
        while let Some((name, entry)) = self.entries.first_key_value() {
            if !write(name.as_bytes(), entry) {
                return;
            }
            self.entries.pop_first();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejected_entries_are_written_once_the_table_has_room() {
        let mut retry_queue = WriteRetryQueue::default();
        let entry_since = |since_ms| Entry {
            since_ms,
            ..Entry::default()
        };
        assert!(retry_queue.insert("a".into(), entry_since(1)));
        assert!(
            !retry_queue.insert("a".into(), entry_since(2)),
            "reported only once"
        );
        assert!(
            !retry_queue.insert("b".into(), entry_since(3)),
            "not reported per origin"
        );
        retry_queue.insert("c".into(), entry_since(4));
        retry_queue.remove("c");
        let mut attempts = 0;
        for now_ns in [0, 1, RETRY_NS - 1, RETRY_NS] {
            retry_queue.retry_writes(now_ns, |_, _| {
                attempts += 1;
                false
            });
        }
        assert_eq!(attempts, 2, "one at a time, once a second");
        let mut written = Vec::new();
        retry_queue.retry_writes(2 * RETRY_NS, |name, entry| {
            written.push((name.to_vec(), entry.since_ms));
            true
        });
        assert_eq!(written, [(b"a".to_vec(), 2), (b"b".to_vec(), 3)]);
        retry_queue.retry_writes(9 * RETRY_NS, |_, _| panic!("nothing is left"));
    }
}
