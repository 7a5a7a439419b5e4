//! Records when an event of each origin was last delivered.
//!
//! Gossip can bring another member's newer verdict after this agent has delivered an older event
//! late. The newer event must then be sent again, so that it is the last one at the destination.

use std::collections::HashMap;

use crate::limits::TRANSITIONS;

/// The time of the last event delivery for up to [`TRANSITIONS`] origins. At the limit, the older
/// half is evicted.
#[derive(Debug, Default)]
pub(super) struct Deliveries {
    /// The time of the last delivery in Unix milliseconds, by origin name.
    last_ms: HashMap<String, u64>,
}

impl Deliveries {
    pub(super) fn record_delivery(&mut self, origin: String, at_ms: u64) {
        if self.last_ms.len() >= TRANSITIONS {
            let mut all: Vec<_> = self.last_ms.drain().collect();
            all.sort_unstable_by_key(|&(_, at_ms)| at_ms);
            self.last_ms.extend(all.split_off(TRANSITIONS / 2));
        }
        self.last_ms.insert(origin, at_ms);
    }

    /// Returns whether an event of `origin` was delivered at or after `since_ms`.
    pub(super) fn has_delivery_since(&self, origin: &str, since_ms: u64) -> bool {
        self.last_ms.get(origin).is_some_and(|&ms| ms >= since_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_deliveries_are_evicted_at_the_limit() {
        let mut deliveries = Deliveries::default();
        let last = TRANSITIONS as u64;
        for at_ms in 0..=last {
            deliveries.record_delivery(at_ms.to_string(), at_ms);
        }
        assert!(!deliveries.has_delivery_since("0", 0));
        let recent = (last - 1).to_string();
        assert!(deliveries.has_delivery_since(&recent, last - 1));
        assert!(!deliveries.has_delivery_since(&recent, last));
    }
}
