//! Orders the pools that wait for their validation, so that frequent changes delay only each other.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Instant;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::limits::{CHANGE_WINDOW, PROMPT_POOL_CHANGES, PROMPT_TENANT_CHANGES};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Lane {
    Prompt,
    Bulk,
    /// The pool has not changed, but its result may have.
    Review,
}

#[derive(Default)]
pub(super) struct Queue {
    lanes: [VecDeque<Arc<str>>; 3],
    /// The lane of each waiting pool. An item in another lane is obsolete.
    waiting: HashMap<Arc<str>, Lane>,
    /// The number of changes by the hash of the pool or the tenant, in this window and in the previous one.
    counts: [HashMap<u64, u32>; 2],
    window_start: Option<Instant>,
}

impl Queue {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Queues `pool` of `tenant` because it has a new version.
    pub(super) fn push_change(&mut self, pool: &Arc<str>, tenant: &str) {
        let mut count = |name: &str, seed| {
            let key = xxh3_64_with_seed(name.as_bytes(), seed);
            let count = self.counts[0].entry(key).or_default();
            *count = count.saturating_add(1);
            count.saturating_add(self.counts[1].get(&key).copied().unwrap_or(0))
        };
        // A pool that changes all the time does not use up the allowance of its tenant's other pools.
        let is_prompt =
            count(pool, 0) <= PROMPT_POOL_CHANGES && count(tenant, 1) <= PROMPT_TENANT_CHANGES;
        self.push(pool, if is_prompt { Lane::Prompt } else { Lane::Bulk });
    }

    pub(super) fn push(&mut self, pool: &Arc<str>, lane: Lane) {
        if self.waiting.get(pool).is_none_or(|known| lane < *known) {
            self.waiting.insert(Arc::clone(pool), lane);
            self.lanes[lane as usize].push_back(Arc::clone(pool));
        }
    }

    pub(super) fn pop(&mut self) -> Option<(Arc<str>, Lane)> {
        for lane in [Lane::Prompt, Lane::Bulk, Lane::Review] {
            while let Some(pool) = self.lanes[lane as usize].pop_front() {
                if self.waiting.get(&pool) == Some(&lane) {
                    self.waiting.remove(&pool);
                    return Some((pool, lane));
                }
            }
        }
        (self.lanes, self.waiting) = Default::default();
        None
    }

    /// Starts a new window if that is due.
    pub(super) fn advance(&mut self, now: Instant) {
        if self
            .window_start
            .is_none_or(|start| now >= start + CHANGE_WINDOW)
        {
            self.counts[1] = std::mem::take(&mut self.counts[0]);
            self.window_start = Some(now);
        }
    }
}
