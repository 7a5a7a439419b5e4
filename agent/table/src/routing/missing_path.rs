//! Decides whether to use a server that answers a guessed health path with a 4xx status.
//!
//! The server may simply lack the path, so it is tried last only if the others have more than half of
//! the weight. It may also reject everything after a bad release. If it has passed the path before, and
//! its last responses to clients were 4xx too, half of the weight is enough.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use crate::storage::layout::hash_name;
use crate::{Flags, Server, ServerMatch, TableVerdict, Usage};

#[cfg(test)]
mod tests;

/// The number of 4xx responses in a row from which a server rejects its clients.
const REJECTIONS: u64 = 5;

/// The bits of a slot that count those responses. The others identify the server.
const COUNT_MASK: u64 = 0xff;

/// The number of consecutive slots in which a server is searched.
const SEARCHED_SLOTS: usize = 16;

/// The result of a server's probes, as far as it concerns the path.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub enum PathResult {
    /// The probes say nothing about the path.
    #[default]
    Other,
    /// They pass.
    Passes,
    /// They get a 4xx status.
    Missing,
}

impl PathResult {
    /// Classifies the entry that a server has matched.
    #[must_use]
    pub fn of(found: Option<&ServerMatch>) -> Self {
        match found.map(|found| (found.lacks_health_path, found.lookup.entry())) {
            Some((true, _)) => Self::Missing,
            Some((_, Some(entry)))
                if entry.verdict == TableVerdict::Up
                    && !entry.flags.contains(Flags::DEGRADED)
                    && !entry.flags.contains(Flags::FORCED) =>
            {
                Self::Passes
            }
            _ => Self::Other,
        }
    }
}

/// A hash table of the servers that have passed their health path, with their last responses.
///
/// Processes can share the slots, which start as zeros. A race or a full table only makes it forget a server.
#[derive(Clone, Copy, Debug)]
pub struct PathMemory<'a>(pub &'a [AtomicU64]);

/// Identifies a server in a [`PathMemory`].
#[derive(Clone, Copy, Debug, Default)]
#[repr(transparent)]
pub struct PathKey(u64);

impl PathKey {
    /// Returns the key for the pool and the address of `server`.
    #[must_use]
    pub fn of(server: &Server<'_>) -> Self {
        Self::from_hash(hash_name(hash_name(0, server.pool), server.address))
    }

    pub(crate) fn from_hash(hash: u64) -> Self {
        Self((hash & !COUNT_MASK).max(COUNT_MASK + 1))
    }
}

impl<'a> PathMemory<'a> {
    fn search(self, key: u64) -> impl Iterator<Item = &'a AtomicU64> {
        let home = (key >> 32) as usize;
        (0..SEARCHED_SLOTS.min(self.0.len())).map(move |step| &self.0[(home + step) % self.0.len()])
    }

    fn find(self, key: u64) -> Option<&'a AtomicU64> {
        self.search(key)
            .find(|slot| slot.load(Relaxed) & !COUNT_MASK == key)
    }

    fn record_pass(self, PathKey(key): PathKey) {
        let slot = self
            .find(key)
            .or_else(|| self.search(key).find(|slot| slot.load(Relaxed) == 0))
            .or_else(|| self.search(key).next());
        if let Some(slot) = slot {
            slot.store(key, Relaxed);
        }
    }

    /// Returns whether a server rejects its clients, or `None` if it has never passed its path.
    fn rejects(self, PathKey(key): PathKey) -> Option<bool> {
        let slot = self.find(key)?;
        Some(slot.load(Relaxed) & COUNT_MASK >= REJECTIONS)
    }

    /// Records the `status` of a server's response. Returns `true` if its pool must be evaluated again.
    #[must_use]
    pub fn record_status(self, PathKey(key): PathKey, status: u16) -> bool {
        let Some(slot) = self.find(key) else {
            return false;
        };
        let before = slot.load(Relaxed) & COUNT_MASK;
        let after = match status {
            400..500 => (before + 1).min(REJECTIONS),
            _ => 0,
        };
        slot.store(key | after, Relaxed);
        (before == REJECTIONS) != (after == REJECTIONS)
    }

    /// Changes the `usages` of the servers without the path that the pool cannot spare. `describe` returns
    /// the key, the weight and the result for an index. `lost_weight` is that of further servers which
    /// the proxy has taken out.
    ///
    /// Returns `true` if the result depends on the pool's responses, which the caller must then
    /// [record](Self::record_status).
    pub fn apply(
        self,
        usages: &mut [Usage],
        lost_weight: u64,
        describe: impl Fn(usize) -> (PathKey, u32, PathResult),
    ) -> bool {
        let mut total = lost_weight;
        let mut used = 0;
        // The weight of the servers that lack the path, but are not known to reject their clients.
        let mut serving = 0;
        let mut needs_statuses = false;
        for (index, usage) in usages.iter().enumerate() {
            let (key, weight, result) = describe(index);
            total += u64::from(weight);
            match (usage, result) {
                (Usage::TryLast, PathResult::Missing) => {
                    let rejects = self.rejects(key);
                    needs_statuses |= rejects.is_some();
                    if rejects != Some(true) {
                        serving += u64::from(weight);
                    }
                }
                (Usage::Use, _) => used += u64::from(weight),
                _ => {}
            }
            if result == PathResult::Passes {
                self.record_pass(key);
            }
        }
        if 2 * used > total {
            return false;
        }
        let can_spare_rejecting = 2 * (used + serving) >= total;
        for (index, usage) in usages.iter_mut().enumerate() {
            if *usage == Usage::TryLast
                && let (key, _, PathResult::Missing) = describe(index)
                && !(can_spare_rejecting && self.rejects(key) == Some(true))
            {
                *usage = Usage::Use;
            }
        }
        needs_statuses
    }
}
