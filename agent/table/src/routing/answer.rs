//! The result of a lookup, with the same layout as `watchfire_answer` in `include/watchfire.h`.

use crate::storage::entry::Entry;
use crate::storage::view::{Freshness, Lookup};

/// The verdict code for a name that is not in the table.
pub const NOT_IN_TABLE: u8 = 4;
/// The verdict code for a lookup that failed because of concurrent writes.
pub const BUSY: u8 = 5;

/// The table's entry for one origin, together with the table's freshness.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(C)]
pub struct Answer {
    /// The time at which the verdict began, in Unix milliseconds on the owner's clock.
    pub since_ms: u64,
    /// The id of the member that reported the verdict, or zero if it is unknown.
    pub owner: u64,
    /// The age of the writer's last heartbeat, in nanoseconds.
    pub age_ns: u64,
    /// The probe latency when the entry was last written, in microseconds.
    pub latency_us: u32,
    /// The verdict code: a [`TableVerdict`](crate::TableVerdict), [`NOT_IN_TABLE`] or [`BUSY`].
    pub verdict: u8,
    /// The bits of the entry's [`Flags`](crate::Flags).
    pub flags: u8,
    /// The numeric code of the reason for the verdict.
    pub reason: u8,
    /// 1 if the table is fresh, or 0 if it is stale.
    pub fresh: u8,
}

impl Answer {
    #[inline]
    fn from_entry(entry: &Entry, freshness: Freshness) -> Self {
        Self {
            since_ms: entry.since_ms,
            owner: entry.owner.map_or(0, |owner| owner.0),
            age_ns: freshness.age_ns,
            latency_us: entry.latency_us,
            verdict: entry.verdict as u8,
            flags: entry.flags.0,
            reason: entry.reason.code(),
            fresh: u8::from(freshness.fresh),
        }
    }

    #[inline]
    fn without_entry(verdict: u8, freshness: Freshness) -> Self {
        Self {
            age_ns: freshness.age_ns,
            verdict,
            fresh: u8::from(freshness.fresh),
            ..Self::default()
        }
    }
}

impl From<Lookup> for Answer {
    #[inline]
    fn from(lookup: Lookup) -> Self {
        match lookup {
            Lookup::Found { entry, freshness } => Self::from_entry(&entry, freshness),
            Lookup::NotInTable { freshness } => Self::without_entry(NOT_IN_TABLE, freshness),
            Lookup::Busy { freshness } => Self::without_entry(BUSY, freshness),
        }
    }
}
