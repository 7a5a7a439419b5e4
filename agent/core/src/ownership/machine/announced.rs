//! Tracks the checks of announced addresses and of declared pools.
//!
//! Proxies receive different DNS answers, which change all the time. These checks are therefore not
//! part of the advertised set, in which their templates represent them.

use std::collections::BTreeSet;

use watchfire_wire::timing::TokenBucket;
use watchfire_wire::{CheckId, Time};

use crate::limits::NEW_ADDRESSES_PER_S;
use crate::ownership::checks::Presence;

#[derive(Clone, Debug)]
pub(super) struct AnnouncedChecks {
    pub(super) ids: BTreeSet<CheckId>,
    urgent_starts: TokenBucket,
    /// The checks that have a separate allowance, so that a flood of other additions cannot delay them.
    pub(super) prioritized: BTreeSet<CheckId>,
    prioritized_starts: TokenBucket,
}

impl AnnouncedChecks {
    pub(super) const fn new() -> Self {
        Self {
            ids: BTreeSet::new(),
            urgent_starts: TokenBucket::new(NEW_ADDRESSES_PER_S, NEW_ADDRESSES_PER_S),
            prioritized: BTreeSet::new(),
            prioritized_starts: TokenBucket::new(NEW_ADDRESSES_PER_S, NEW_ADDRESSES_PER_S),
        }
    }

    /// Returns the presence of the new check `id`.
    pub(super) fn classify(&mut self, now: Time, id: CheckId) -> Presence {
        match self.ids.contains(&id) {
            false => Presence::Listed,
            true if self.prioritized.contains(&id) && self.prioritized_starts.try_acquire(now) => {
                Presence::Urgent
            }
            true if self.urgent_starts.try_acquire(now) => Presence::Urgent,
            true => Presence::Announced,
        }
    }
}
