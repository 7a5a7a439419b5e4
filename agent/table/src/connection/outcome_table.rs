//! Stores the [`Outcomes`] of many servers in a hash table that threads and processes can share.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use crate::{Outcomes, monotonic_ns};

/// The number of consecutive slots in which a key is searched.
const SEARCHED_SLOTS: usize = 16;

/// The outcomes of one server. It has the layout of `watchfire_outcomes`, and zeros are an unused slot.
#[derive(Debug, Default)]
#[repr(C)]
pub struct OutcomeSlot {
    key: AtomicU64,
    outcomes: Outcomes,
}

const _: () = assert!(size_of::<OutcomeSlot>() == 128);

impl std::ops::Deref for OutcomeSlot {
    type Target = Outcomes;

    fn deref(&self) -> &Outcomes {
        &self.outcomes
    }
}

/// A hash table of at least one slot. If it is too full, it forgets a server.
#[derive(Clone, Copy, Debug)]
pub struct OutcomeTable<'a>(pub &'a [OutcomeSlot]);

impl<'a> OutcomeTable<'a> {
    /// Returns the slot of the server that the nonzero `key` identifies.
    #[inline]
    #[must_use]
    pub fn find(self, key: u64) -> &'a OutcomeSlot {
        let hash = u128::from(key.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let home = ((hash * self.0.len() as u128) >> 64) as usize;
        match &self.0[home] {
            slot if slot.key.load(Relaxed) == key => slot,
            _ => self.find_or_claim(home, key),
        }
    }

    #[inline(never)]
    fn find_or_claim(self, home: usize, key: u64) -> &'a OutcomeSlot {
        let slot_at = |offset: usize| &self.0[(home + offset) % self.0.len()];
        for slot in (0..SEARCHED_SLOTS).map(slot_at) {
            let found = match slot.key.load(Relaxed) {
                0 => slot
                    .key
                    .compare_exchange(0, key, Relaxed, Relaxed)
                    .err()
                    .unwrap_or(key),
                found => found,
            };
            if found == key {
                return slot;
            }
        }
        // An evicted server that is still in use evicts another, until that is one that has been removed.
        let victim = slot_at((monotonic_ns() / 1_000) as usize % SEARCHED_SLOTS);
        victim.key.store(key, Relaxed);
        victim.outcomes.clear();
        victim
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Tries;

    #[test]
    fn servers_that_collide_keep_their_own_outcomes_until_the_table_is_full() {
        let slots: [OutcomeSlot; 4] = Default::default();
        let is_reported = |key| {
            let slot = OutcomeTable(&slots).find_or_claim(3, key);
            slot.record(Tries::new(0, 1, 0), 1).is_some()
        };
        assert_eq!([1, 2, 3, 4].map(is_reported), [true; 4]);
        assert_eq!([1, 2, 3, 4].map(is_reported), [false; 4]);
        assert_eq!([5, 5].map(is_reported), [true, false]);
    }
}
