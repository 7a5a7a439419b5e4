//! Keeps recent transitions in memory: up to [`TRANSITIONS_PER_ORIGIN`] per origin and
//! [`TRANSITIONS`] in total. At either limit, the oldest transition within that limit is dropped.
//! While first verdicts fill more than half of the journal, the oldest of those is dropped instead.

use std::hash::{BuildHasher, RandomState};
use std::ops::RangeInclusive;

use glob::Pattern;
use hashbrown::HashTable;
use watchfire_api::{FlappingOrigin, Record};
use watchfire_config::pattern::matches_name;
use watchfire_core::compact;
use watchfire_wire::Verdict;

use super::packed::PackedRecord;
use crate::limits::{TRANSITIONS, TRANSITIONS_PER_ORIGIN};

/// The number of journal entries, including those marked as dropped, at which the journal is
/// compacted.
const REBUILD_AT: usize = TRANSITIONS + TRANSITIONS / 8;
const _: () = assert!(REBUILD_AT <= u16::MAX as usize);

/// The in-memory history of recent transitions, indexed by origin.
#[derive(Debug, Default)]
pub(crate) struct Journal {
    /// The entries in order of their sequence numbers. A dropped entry stays in place until the
    /// next rebuild.
    entries: Vec<Entry>,
    /// The origin names of all entries, concatenated.
    names: String,
    /// The index of each origin's latest entry, by the origin's name.
    latest: HashTable<u16>,
    hasher: RandomState,
    /// The index in `entries` before which every entry is marked as dropped.
    oldest: usize,
    live_entries: usize,
    /// The number of live first verdicts, and the index before which all of them are dropped.
    first_verdicts: usize,
    oldest_first_verdict: usize,
    /// The sequence number of the newest record.
    last: u64,
}

#[derive(Debug)]
struct Entry {
    number: u64,
    record: PackedRecord,
    /// The offset in `Journal::names` at which this entry's origin name ends. The name starts at
    /// the preceding entry's `name_end`.
    name_end: u32,
    /// The index of the origin's previous entry, or of this entry if there is none.
    previous: u16,
    is_dropped: bool,
}

fn origin_name_at<'a>(entries: &[Entry], names: &'a str, index: usize) -> &'a str {
    let start = index.checked_sub(1).map_or(0, |at| entries[at].name_end);
    &names[start as usize..entries[index].name_end as usize]
}

/// A filter for the records of the journal.
#[derive(Debug, Default)]
pub(crate) struct Query {
    /// Only records with a greater sequence number match.
    pub(crate) after: u64,
    /// Only records that this agent received at or after this time match, in Unix milliseconds.
    pub(crate) since_ms: u64,
    /// If set, only records that this agent received at or before this time match.
    pub(crate) until_ms: Option<u64>,
    /// If set, only origins whose name matches this pattern match.
    pub(crate) name: Option<Pattern>,
    /// The maximum number of records to return. The newest ones are preferred.
    pub(crate) limit: usize,
}

impl Journal {
    /// Appends `record`, unless this version does not support its format. `sent` specifies whether
    /// this agent has sent the record to the event destinations.
    pub(crate) fn push(&mut self, record: &Record, sent: bool) {
        let Some(mut packed) = PackedRecord::from_record(record) else {
            return;
        };
        packed.sent = sent;
        self.last += 1;
        self.append_entry(self.last, &record.origin, packed);
        let excess = self
            .entry_indices_for(&record.origin)
            .nth(TRANSITIONS_PER_ORIGIN);
        if let Some(excess) = excess {
            self.drop_entry(excess);
        }
        while self.live_entries > TRANSITIONS && self.first_verdicts > TRANSITIONS / 2 {
            let candidate = &self.entries[self.oldest_first_verdict];
            if candidate.record.is_first_verdict() {
                self.drop_entry(self.oldest_first_verdict);
            }
            self.oldest_first_verdict += 1;
        }
        while self.live_entries > TRANSITIONS {
            self.drop_entry(self.oldest);
            self.oldest += 1;
        }
        if self.entries.len() >= REBUILD_AT {
            self.rebuild();
        }
    }

    fn append_entry(&mut self, number: u64, origin: &str, record: PackedRecord) {
        let index = u16::try_from(self.entries.len()).expect("the length is below REBUILD_AT");
        let origin_of = |&at: &u16| origin_name_at(&self.entries, &self.names, at.into());
        let latest = self.latest.entry(
            self.hasher.hash_one(origin),
            |at| origin_of(at) == origin,
            |at| self.hasher.hash_one(origin_of(at)),
        );
        let previous = std::mem::replace(latest.or_insert(index).get_mut(), index);
        self.names.push_str(origin);
        self.first_verdicts += usize::from(record.is_first_verdict());
        let entry = Entry {
            number,
            record,
            name_end: u32::try_from(self.names.len()).expect("the names are smaller than 4 GiB"),
            previous,
            is_dropped: false,
        };
        compact::push_with_small_growth(&mut self.entries, entry);
        self.live_entries += 1;
    }

    fn drop_entry(&mut self, index: usize) {
        let was_dropped = std::mem::replace(&mut self.entries[index].is_dropped, true);
        self.live_entries -= usize::from(!was_dropped);
        self.first_verdicts -=
            usize::from(!was_dropped && self.entries[index].record.is_first_verdict());
    }

    /// Compacts the journal by removing the entries that are marked as dropped.
    fn rebuild(&mut self) {
        let entries = std::mem::take(&mut self.entries);
        let names = std::mem::take(&mut self.names);
        self.latest.clear();
        (self.oldest, self.live_entries) = (0, 0);
        (self.oldest_first_verdict, self.first_verdicts) = (0, 0);
        let mut start = 0;
        for entry in entries {
            let end = entry.name_end as usize;
            if !entry.is_dropped {
                self.append_entry(entry.number, &names[start..end], entry.record);
            }
            start = end;
        }
    }

    /// Returns the indices of the entries of `origin`, the latest first.
    fn entry_indices_for(&self, origin: &str) -> impl Iterator<Item = usize> {
        let is_match = |&at: &u16| origin_name_at(&self.entries, &self.names, at.into()) == origin;
        let latest = self.latest.find(self.hasher.hash_one(origin), is_match);
        let previous = |&at: &u16| Some(self.entries[at as usize].previous).filter(|&it| it != at);
        std::iter::successors(latest.copied(), previous)
            .map(|at| at as usize)
            .take_while(|&at| !self.entries[at].is_dropped)
    }

    fn unpack_entry(&self, index: usize) -> Record {
        let origin = origin_name_at(&self.entries, &self.names, index);
        self.entries[index].record.unpack(origin)
    }

    /// Returns the stored transitions of `origin`, oldest first.
    pub(crate) fn records_for_origin(
        &self,
        origin: &str,
    ) -> impl DoubleEndedIterator<Item = Record> {
        let indices: Vec<_> = self.entry_indices_for(origin).collect();
        indices.into_iter().rev().map(|at| self.unpack_entry(at))
    }

    /// Returns the verdict of the latest transition of `origin`.
    pub(super) fn last_verdict(&self, origin: &str) -> Option<Verdict> {
        let latest = self.entry_indices_for(origin).next()?;
        Some(self.entries[latest].record.to)
    }

    /// Returns the transitions of `origin` that follow the last one this agent sent and are not
    /// older than `since_ms`, oldest first. Marks them as sent.
    pub(crate) fn take_unsent(&mut self, origin: &str, since_ms: u64) -> Vec<Record> {
        let is_unsent = |&at: &usize| {
            let record = &self.entries[at].record;
            !record.sent && record.at_ms >= since_ms
        };
        let unsent = Vec::from_iter(self.entry_indices_for(origin).take_while(is_unsent));
        let take = |at: usize| {
            self.entries[at].record.sent = true;
            self.unpack_entry(at)
        };
        unsent.into_iter().rev().map(take).collect()
    }

    /// Returns the records that match `query`, oldest first, and the sequence number to pass as
    /// `after` in the next query.
    pub(crate) fn find_records(&self, query: &Query) -> (Vec<Record>, u64) {
        let from = self.entries.partition_point(|it| it.number <= query.after);
        let is_match = |&at: &usize| {
            let (entry, name) = (&self.entries[at], query.name.as_ref());
            !entry.is_dropped
                && (query.since_ms..=query.until_ms.unwrap_or(u64::MAX))
                    .contains(&entry.record.at_ms)
                && name.is_none_or(|name| {
                    matches_name(name, origin_name_at(&self.entries, &self.names, at))
                })
        };
        let latest = (from..self.entries.len()).rev().filter(is_match);
        let mut found = Vec::from_iter(latest.take(query.limit).map(|at| self.unpack_entry(at)));
        found.reverse();
        (found, self.last)
    }

    /// Returns the sequence number of the newest record.
    pub(crate) const fn last_sequence_number(&self) -> u64 {
        self.last
    }

    /// Returns up to `limit` origins that had several transitions in `period_ms`, with the most
    /// transitions first.
    pub(crate) fn flapping_origins(
        &self,
        period_ms: &RangeInclusive<u64>,
        limit: usize,
    ) -> Vec<FlappingOrigin> {
        let flapper = |&latest: &u16| {
            let origin = origin_name_at(&self.entries, &self.names, latest.into());
            let is_recent = |&at: &usize| period_ms.contains(&self.entries[at].record.at_ms);
            let transitions = self.entry_indices_for(origin).filter(is_recent).count();
            (transitions > 1).then(|| FlappingOrigin {
                origin: origin.to_owned(),
                transitions,
            })
        };
        let mut counts: Vec<_> = self.latest.iter().filter_map(flapper).collect();
        counts.sort_unstable_by(|a, b| {
            let by_count = b.transitions.cmp(&a.transitions);
            by_count.then_with(|| a.origin.cmp(&b.origin))
        });
        counts.truncate(limit);
        counts
    }

    /// Returns the allocated memory in bytes, excluding second opinions.
    pub(crate) fn allocated_bytes(&self) -> usize {
        self.entries.capacity() * size_of::<Entry>()
            + self.names.capacity()
            + self.latest.allocation_size()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_record(origin: &str, at_ms: u64) -> Record {
        Record {
            id: format!("{}-{at_ms}-{origin}", "07".repeat(16)),
            at_ms,
            since_ms: at_ms,
            origin: origin.into(),
            from: "up".into(),
            to: "down".into(),
            reason: "bad_status".into(),
            owner: "edge-1".into(),
            latency_us: 10,
            opinions: Vec::new(),
            reported_by: None,
            detail: None,
        }
    }

    #[test]
    fn the_oldest_record_is_dropped_per_origin_and_in_total() {
        let mut journal = Journal::default();
        journal.push(&sample_record("quiet", 0), false);
        for at in 0..TRANSITIONS as u64 {
            journal.push(&sample_record("flaps", at), false);
        }
        // A flapping origin evicts only its own records.
        assert_eq!(journal.records_for_origin("quiet").count(), 1);
        assert_eq!(
            journal.records_for_origin("flaps").count(),
            TRANSITIONS_PER_ORIGIN
        );
        for at in 0..TRANSITIONS as u64 {
            journal.push(&sample_record(&format!("o{at}"), at), false);
            assert!(journal.live_entries <= TRANSITIONS && journal.entries.len() < REBUILD_AT);
        }
        assert_eq!(journal.records_for_origin("quiet").count(), 0);
        assert_eq!(journal.live_entries, TRANSITIONS);
    }

    #[test]
    fn a_flood_of_new_origins_evicts_no_outage() {
        let mut journal = Journal::default();
        journal.push(&sample_record("failed", 0), false);
        for at in 1..2 * TRANSITIONS as u64 {
            let mut first = sample_record(&format!("o{at}"), at);
            first.from = "unknown".into();
            journal.push(&first, false);
        }
        assert_eq!(journal.records_for_origin("failed").count(), 1);
        assert_eq!(journal.live_entries, TRANSITIONS);
    }

    #[test]
    fn a_query_returns_matching_records_in_order_and_can_be_resumed() {
        let mut journal = Journal::default();
        for at in 0..10 {
            journal.push(
                &sample_record(if at % 2 == 0 { "a" } else { "b" }, at),
                at == 4,
            );
        }
        let mut query = Query {
            since_ms: 3,
            name: Some(Pattern::new("a*").unwrap()),
            limit: 2,
            ..Query::default()
        };
        let (found, last) = journal.find_records(&query);
        let at: Vec<_> = found.iter().map(|record| record.at_ms).collect();
        assert_eq!(at, [6, 8]);
        query.after = last;
        assert!(journal.find_records(&query).0.is_empty());
        journal.push(&sample_record("a", 11), false);
        assert_eq!(journal.find_records(&query).0.len(), 1);
        let flapper = FlappingOrigin {
            origin: "a".to_owned(),
            transitions: 4,
        };
        assert_eq!(journal.flapping_origins(&(4..=11), 1), [flapper]);
        assert_eq!(journal.live_entries, 11);
        // Only the records after the last sent one are returned, and each only once.
        let mut unsent = |name, since_ms| -> Vec<u64> {
            let taken = journal.take_unsent(name, since_ms);
            taken.iter().map(|record| record.at_ms).collect()
        };
        assert_eq!(unsent("a", 0), [6, 8, 11]);
        assert_eq!(unsent("b", 7), [7, 9]);
        assert!(unsent("a", 0).is_empty());
    }

    #[test]
    fn twenty_thousand_origins_fit_beside_their_probes() {
        let mut journal = Journal::default();
        for at in 0..2 * TRANSITIONS as u64 {
            journal.push(
                &sample_record(&format!("origin-{}", at % 20_000), at),
                false,
            );
        }
        assert_eq!(journal.live_entries, TRANSITIONS);
        assert!(
            journal.allocated_bytes() < 4_500_000,
            "{} bytes",
            journal.allocated_bytes()
        );
        // A record is unchanged by packing and unpacking.
        let kept: Vec<Record> = journal.records_for_origin("origin-7").collect();
        assert_eq!(kept[0], sample_record("origin-7", kept[0].at_ms));
    }
}
