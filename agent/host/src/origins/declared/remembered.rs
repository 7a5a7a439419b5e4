//! The entries that stay in the table for a while after their declarations have ended.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use watchfire_wire::Time;

use crate::limits::{DECLARED_VERDICT_MEMORY, REMEMBERED_VERDICTS};

#[derive(Debug, Default)]
pub(crate) struct Remembered {
    expiries: HashMap<Arc<str>, Time>,
    /// The names in the order of their expiry. An item is obsolete if `expiries` has another time.
    queue: VecDeque<(Time, Arc<str>)>,
}

impl Remembered {
    pub(crate) fn is_empty(&self) -> bool {
        self.expiries.is_empty()
    }

    pub(crate) fn contains(&self, name: &str) -> bool {
        self.expiries.contains_key(name)
    }

    pub(crate) fn insert(&mut self, now: Time, name: Arc<str>) {
        let expiry = now + DECLARED_VERDICT_MEMORY;
        self.expiries.insert(Arc::clone(&name), expiry);
        self.queue.push_back((expiry, name));
    }

    pub(crate) fn remove(&mut self, name: &str) {
        if self.expiries.remove(name).is_some() && self.expiries.is_empty() {
            *self = Self::default();
        }
    }

    pub(crate) fn next_expiry(&self) -> Time {
        match self.queue.front() {
            Some(_) if self.queue.len() > REMEMBERED_VERDICTS => Time::ZERO,
            Some((expiry, _)) => *expiry,
            None => Time::NEVER,
        }
    }

    /// Removes and returns up to `limit` names that have expired.
    pub(crate) fn take_expired(&mut self, now: Time, limit: usize) -> Vec<Arc<str>> {
        let mut expired = Vec::new();
        while expired.len() < limit
            && self.next_expiry() <= now
            && let Some((expiry, name)) = self.queue.pop_front()
        {
            if self.expiries.get(&name) == Some(&expiry) {
                self.remove(&name);
                expired.push(name);
            }
        }
        expired
    }
}
