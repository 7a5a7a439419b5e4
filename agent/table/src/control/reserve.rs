//! Returns the avoided servers of a pool while the others are strained, for a proxy that has its own checks.
//!
//! Such a proxy would remove a Down server by itself, so that one does not return. This module does no IO.

use crate::{Removals, TryState, Usage};

/// The state of a pool that would prefer not to use some servers, which are its *reserve*.
#[derive(Debug)]
pub struct Reserve {
    removals: Removals,
    size: usize,
    /// The indexes of the servers that the pool prefers.
    remaining: Vec<usize>,
    is_in_use: bool,
}

impl Reserve {
    /// Changes each [`Usage::TryLast`] in `usages` to [`Usage::Use`] if a server in use is strained. Returns
    /// `None` if the pool has no reserve. `previous` is the result of the pool's last call.
    pub fn apply(
        previous: Option<Self>,
        usages: &mut [Usage],
        try_state: impl Fn(usize) -> TryState,
        now_ns: u64,
    ) -> Option<Self> {
        let is_reserve = |usage: &Usage| *usage == Usage::TryLast;
        let size = usages.iter().filter(|usage| is_reserve(usage)).count();
        if size == 0 {
            return None;
        }
        let remaining = Vec::from_iter((0..usages.len()).filter(|&at| usages[at] == Usage::Use));
        let mut removals = previous.map_or_default(|previous| previous.removals);
        removals.update(usages.len() - remaining.len(), now_ns);
        let mut reserve = Self {
            removals,
            size,
            remaining,
            is_in_use: false,
        };
        reserve.is_in_use = reserve.is_needed(try_state, now_ns);
        if reserve.is_in_use {
            let returning = usages.iter_mut().filter(|usage| is_reserve(usage));
            returning.for_each(|usage| *usage = Usage::Use);
        }
        Some(reserve)
    }

    /// Returns whether a strain has begun or ended, so that the pool must be evaluated again.
    pub fn is_outdated(&self, try_state: impl Fn(usize) -> TryState, now_ns: u64) -> bool {
        self.is_needed(try_state, now_ns) != self.is_in_use
    }

    /// Returns the number of servers that have returned, or `None` if the reserve is not in use.
    #[must_use]
    pub fn returned(&self) -> Option<usize> {
        self.is_in_use.then_some(self.size)
    }

    fn is_needed(&self, try_state: impl Fn(usize) -> TryState, now_ns: u64) -> bool {
        let mut states = self.remaining.iter().map(|&at| try_state(at));
        states.any(|state| self.removals.is_strained(state, now_ns))
    }
}
