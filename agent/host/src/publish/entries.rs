//! Converts between the POP's verdicts and table entries.

use watchfire_core::io::Published;
use watchfire_table::{Entry, Flags, TableVerdict};
use watchfire_wire::{NodeId, Unmeasured, Verdict};

use crate::origins::check_record::CheckRecord;
use crate::view::entry::published_to_entry;

pub(super) const fn entry_to_published(entry: Entry, owner: NodeId) -> Published {
    Published {
        verdict: measured_verdict(entry.verdict),
        reason: entry.reason,
        since_ms: entry.since_ms,
        latency_us: entry.latency_us,
        owner,
        frozen: false,
    }
}

/// Converts a table verdict to a probe verdict. Draining, which only an override can set, becomes
/// Unknown.
pub(super) const fn measured_verdict(shown: TableVerdict) -> Verdict {
    match shown {
        TableVerdict::Up => Verdict::Up,
        TableVerdict::Down => Verdict::Down,
        TableVerdict::Unknown | TableVerdict::Draining => Verdict::Unknown,
    }
}

/// Builds the table entry for an origin whose only check is `record`. If the POP has no verdict,
/// the entry shows why this agent does not probe the check, or else the check's configured initial
/// verdict.
pub(super) fn entry_for_check(me: NodeId, record: &CheckRecord, wall_ms: u64) -> Entry {
    if let Some(published) = record.published.filter(|it| it.verdict == record.verdict()) {
        return published_to_entry(published, false);
    }
    let refused = record.refusal().map(|refusal| refusal.reason);
    Entry {
        verdict: record.verdict().into(),
        ..unknown_entry(me, refused.unwrap_or(Unmeasured::NotYet), wall_ms)
    }
}

pub(super) fn unknown_entry(me: NodeId, reason: Unmeasured, wall_ms: u64) -> Entry {
    Entry {
        verdict: TableVerdict::Unknown,
        flags: Flags::NONE,
        reason: reason.cause(),
        since_ms: wall_ms,
        latency_us: 0,
        owner: Some(me),
    }
}
