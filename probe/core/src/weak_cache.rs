//! A map of shared values that does not keep them alive.

use core::borrow::Borrow;
use core::hash::Hash;
use std::collections::HashMap;
use std::hash::RandomState;
use std::sync::{Arc, Weak};

/// A map of weak references, which lets callers share values that are still in use elsewhere.
#[derive(Debug)]
pub(crate) struct WeakCache<K, V> {
    entries: HashMap<K, Weak<V>>,
    /// The map size at which the entries of dropped values are next removed.
    sweep_at: usize,
}

impl<K, V> Default for WeakCache<K, V> {
    fn default() -> Self {
        Self {
            entries: HashMap::new(),
            sweep_at: 0,
        }
    }
}

impl<K: Hash + Eq, V> WeakCache<K, V> {
    pub(crate) fn hasher(&self) -> &RandomState {
        self.entries.hasher()
    }

    pub(crate) fn get<Q: Hash + Eq + ?Sized>(&self, key: &Q) -> Option<Arc<V>>
    where
        K: Borrow<Q>,
    {
        self.entries.get(key)?.upgrade()
    }

    pub(crate) fn insert(&mut self, key: K, value: &Arc<V>) {
        if self.entries.len() >= self.sweep_at {
            self.entries.retain(|_, value| value.strong_count() > 0);
            self.sweep_at = 2 * self.entries.len() + 1;
        }
        self.entries.insert(key, Arc::downgrade(value));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_of_dropped_values_do_not_accumulate() {
        let mut cache = WeakCache::default();
        let held = Arc::new(0);
        cache.insert(0, &held);
        for key in 1..1_000 {
            cache.insert(key, &Arc::new(key));
        }
        assert!(cache.entries.len() <= 3);
        assert_eq!((cache.get(&0), cache.get(&999)), (Some(held), None));
    }
}
