//! Orders events by virtual time. Events with equal times keep their insertion order, so a run
//! depends only on its seed.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// A queue of events, each due at a virtual time in microseconds.
#[derive(Debug)]
pub struct EventQueue<E> {
    /// The due time, insertion number and storage index of each event. The events are stored
    /// outside the heap, because they are expensive to move.
    heap: BinaryHeap<Reverse<(u64, u64, usize)>>,
    events: Vec<Option<E>>,
    free: Vec<usize>,
    pushed: u64,
}

impl<E> Default for EventQueue<E> {
    fn default() -> Self {
        Self {
            heap: BinaryHeap::new(),
            events: Vec::new(),
            free: Vec::new(),
            pushed: 0,
        }
    }
}

impl<E> EventQueue<E> {
    /// Adds an event due at `at_us`.
    pub fn push(&mut self, at_us: u64, event: E) {
        let place = self.free.pop().unwrap_or_else(|| {
            self.events.push(None);
            self.events.len() - 1
        });
        self.events[place] = Some(event);
        self.heap.push(Reverse((at_us, self.pushed, place)));
        self.pushed += 1;
    }

    /// Removes the earliest event, and returns it with its due time.
    pub fn pop(&mut self) -> Option<(u64, E)> {
        let Reverse((at_us, _, place)) = self.heap.pop()?;
        self.free.push(place);
        Some((at_us, self.events[place].take()?))
    }

    /// Removes and returns the earliest event if it is due at or before `end_us`.
    pub fn pop_due(&mut self, end_us: u64) -> Option<(u64, E)> {
        if self.next_us()? > end_us {
            return None;
        }
        self.pop()
    }

    /// Returns the due time of the earliest event, in microseconds.
    #[must_use]
    pub fn next_us(&self) -> Option<u64> {
        self.heap.peek().map(|&Reverse((at_us, ..))| at_us)
    }

    /// Returns the number of queued events.
    #[must_use]
    pub fn len(&self) -> usize {
        self.heap.len()
    }

    /// Returns whether the queue is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.heap.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn earlier_first_and_equals_in_order_of_arrival() {
        let mut queue = EventQueue::default();
        for (at, name) in [(5, 'c'), (1, 'a'), (5, 'd'), (1, 'b')] {
            queue.push(at, name);
        }
        let order: String = std::iter::from_fn(|| queue.pop().map(|(_, name)| name)).collect();
        assert_eq!(order, "abcd");
    }
}
