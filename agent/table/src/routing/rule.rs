//! The routing rule, which decides from the table whether a proxy should use an origin.
//!
//! The C library calls this code, and `tests/rule.txt` holds the test cases for
//! all three. Every proxy that uses the rule therefore behaves in the same way:
//!
//! | state | result |
//! | --- | --- |
//! | Up | use |
//! | Up and degraded | try last |
//! | Down | do not use |
//! | Draining, or Down by an override | do not use, even in panic mode or if the table is stale |
//! | Unknown, or not in the table | use |
//! | the entry is unreadable because of concurrent writes | try last |
//! | the table is stale | the [`StalePolicy`] decides; by default, Down becomes try last |
//! | the table is missing, invalid or has an untrusted owner | use |
//! | the table moved to a new file | the old file applies until the reader switches, within a millisecond |

use crate::storage::entry::{Entry, Flags, TableVerdict};
use crate::storage::view::{Freshness, Lookup};

/// Whether a proxy should send requests to an origin.
///
/// The numeric values are part of the C API.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Usage {
    /// Send no requests to the origin.
    #[default]
    DoNotUse = 0,
    /// Send a request to the origin only if no origin marked [`Usage::Use`] can serve it.
    TryLast = 1,
    /// Send requests to the origin.
    Use = 2,
}

impl Usage {
    /// Returns a short description for display.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::DoNotUse => "do not use",
            Self::TryLast => "try last",
            Self::Use => "use",
        }
    }
}

/// How to treat a stale table, whose agent has crashed or stopped.
///
/// The numeric values are part of the C API.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
#[repr(u8)]
pub enum StalePolicy {
    /// Try the origins that were Down last, because they may have recovered. A [`Pool`](crate::Pool) also
    /// changes to [`Open`](Self::Open) when a try fails, because the other verdicts may be outdated too.
    #[default]
    LastResort = 2,
    /// Keep using the last verdicts (fail static).
    Static = 0,
    /// Use every origin, except those that an override marks Down or draining (fail open).
    Open = 1,
}

impl StalePolicy {
    /// Returns whether a pool with this policy must watch its tries, because a failure is the only evidence
    /// against the verdicts of a stale table. `freshness` is `None` without a table.
    #[doc(hidden)]
    #[must_use]
    pub fn awaits_failure(self, freshness: Option<Freshness>) -> bool {
        self == Self::LastResort && freshness.is_some_and(|freshness| !freshness.fresh)
    }

    /// Returns whether a try is such evidence. `status` is 0 unless it has received an HTTP response.
    #[doc(hidden)]
    #[must_use]
    pub const fn ends_verdicts(has_failed: bool, status: u16) -> bool {
        has_failed || status >= 500
    }
}

/// The thresholds for a pool's panic mode.
///
/// If too few origins are usable, the origins marked [`Usage::TryLast`] are used too. If that is
/// still not enough, the pool enters panic mode and uses every origin that no override excludes. A
/// failure of most origins rarely lies with the origins, and the remaining ones could not carry the
/// load.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PoolRule {
    /// The minimum number of usable origins, below which the pool enters panic mode. If both this
    /// field and `share_percent` are zero, panic mode is disabled.
    pub at_least: u32,
    /// The minimum percentage of usable origins, below which the pool enters panic mode. Origins
    /// that an override excludes do not count toward the size of the pool.
    pub share_percent: u8,
    /// How to treat a stale table.
    pub when_stale: StalePolicy,
}

impl PoolRule {
    /// Returns whether the pool can enter panic mode.
    #[must_use]
    pub const fn has_panic_mode(&self) -> bool {
        self.at_least > 0 || self.share_percent > 0
    }
}

/// The classification of an origin for routing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum OriginClass {
    #[default]
    Good,
    /// The origin is used only if too few good origins are available.
    Doubtful,
    Bad,
    /// An operator's override excludes the origin, even in panic mode.
    Excluded,
}

impl OriginClass {
    pub(super) const fn usage(self) -> Usage {
        match self {
            Self::Good => Usage::Use,
            Self::Doubtful => Usage::TryLast,
            Self::Bad | Self::Excluded => Usage::DoNotUse,
        }
    }

    pub(super) fn from_lookup(found: Option<&Lookup>, when_stale: StalePolicy) -> Self {
        match found {
            None | Some(Lookup::NotInTable { .. }) => Self::Good,
            Some(Lookup::Busy { .. }) => Self::Doubtful,
            Some(Lookup::Found { entry, freshness }) if freshness.fresh => {
                Self::from_entry(entry, StalePolicy::Static)
            }
            Some(Lookup::Found { entry, .. }) => Self::from_entry(entry, when_stale),
        }
    }

    fn from_entry(entry: &Entry, policy: StalePolicy) -> Self {
        let forced = entry.flags.contains(Flags::FORCED);
        match entry.verdict {
            TableVerdict::Draining => Self::Excluded,
            TableVerdict::Down if forced => Self::Excluded,
            _ if policy == StalePolicy::Open => Self::Good,
            TableVerdict::Down if policy == StalePolicy::LastResort => Self::Doubtful,
            TableVerdict::Down => Self::Bad,
            TableVerdict::Up if !forced && entry.flags.contains(Flags::DEGRADED) => Self::Doubtful,
            TableVerdict::Up | TableVerdict::Unknown => Self::Good,
        }
    }
}

/// Returns whether to use an origin, given its lookup result. Pass `None` if there is no table.
#[must_use]
pub fn usage(found: Option<&Lookup>, when_stale: StalePolicy) -> Usage {
    OriginClass::from_lookup(found, when_stale).usage()
}

/// Decides whether to use each origin of a pool, and writes the results to `usages`. Returns `true`
/// if the pool is in panic mode.
///
/// `lookup` returns the lookup result for the origin at an index. It may be called twice for the
/// same index.
pub fn pool(
    rule: &PoolRule,
    mut lookup: impl FnMut(usize) -> Option<Lookup>,
    usages: &mut [Usage],
) -> bool {
    let classify = |at| OriginClass::from_lookup(lookup(at).as_ref(), rule.when_stale);
    apply_thresholds(rule, classify, usages)
}

/// Decides like [`pool`], from the class that `classify` returns for an index.
pub(super) fn apply_thresholds(
    rule: &PoolRule,
    mut classify: impl FnMut(usize) -> OriginClass,
    usages: &mut [Usage],
) -> bool {
    let (mut good, mut doubtful, mut size) = (0, 0, 0);
    for (at, usage) in usages.iter_mut().enumerate() {
        let class = classify(at);
        *usage = class.usage();
        size += usize::from(class != OriginClass::Excluded);
        good += usize::from(class == OriginClass::Good);
        doubtful += usize::from(class == OriginClass::Doubtful);
    }
    let share = (size * usize::from(rule.share_percent.min(100))).div_ceil(100);
    let needed = share.max(rule.at_least as usize).min(size);
    if good >= needed {
        return false;
    }
    let panic = good + doubtful < needed;
    for (at, usage) in usages.iter_mut().enumerate() {
        if *usage != Usage::DoNotUse || panic && classify(at) != OriginClass::Excluded {
            *usage = Usage::Use;
        }
    }
    panic
}
