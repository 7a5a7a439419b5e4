//! FIFO queues of small indexes with constant-time removal from any position.
//!
//! The links of all queues of one kind share one array, so an empty queue takes eight bytes and
//! an index can be in at most one of them.

use super::boundary::NONE;

/// The head and tail of a doubly linked FIFO queue of indexes, whose links are stored in `Links`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Queue {
    head: u32,
    tail: u32,
}

impl Queue {
    pub(super) const EMPTY: Self = Self {
        head: NONE,
        tail: NONE,
    };

    pub(super) const fn is_empty(self) -> bool {
        self.head == NONE
    }
}

impl Default for Queue {
    fn default() -> Self {
        Self::EMPTY
    }
}

/// The links of a set of doubly linked queues: the previous and next element of every queued index.
#[derive(Debug, Default)]
pub(super) struct Links(Vec<Link>);

#[derive(Clone, Copy, Debug, Default)]
struct Link {
    prev: u32,
    next: u32,
}

impl Links {
    /// Appends `index`, which must not be queued, to `queue`.
    pub(super) fn push(&mut self, queue: &mut Queue, index: u32) {
        if self.0.len() <= index as usize {
            self.0.resize(index as usize + 1, Link::default());
        }
        let prev = core::mem::replace(&mut queue.tail, index);
        self.0[index as usize] = Link { prev, next: NONE };
        match prev {
            NONE => queue.head = index,
            prev => self.0[prev as usize].next = index,
        }
    }

    /// Removes `index` from `queue`, which must contain it.
    pub(super) fn remove(&mut self, queue: &mut Queue, index: u32) {
        let Link { prev, next } = self.0[index as usize];
        match prev {
            NONE => queue.head = next,
            prev => self.0[prev as usize].next = next,
        }
        match next {
            NONE => queue.tail = prev,
            next => self.0[next as usize].prev = prev,
        }
    }

    /// Moves the first index of `queue` to its end, and returns that index.
    pub(super) fn rotate(&mut self, queue: &mut Queue) -> Option<u32> {
        let first = self.pop(queue)?;
        self.push(queue, first);
        Some(first)
    }

    /// Removes and returns the first index of `queue`.
    pub(super) fn pop(&mut self, queue: &mut Queue) -> Option<u32> {
        let first = Some(queue.head).filter(|&head| head != NONE)?;
        self.remove(queue, first);
        Some(first)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_queue_agrees_with_a_deque(
            steps in proptest::collection::vec((0_u32..12, any::<bool>()), 0..200),
        ) {
            let (mut links, mut queue) = (Links::default(), Queue::EMPTY);
            let mut model = VecDeque::new();
            for (index, pops) in steps {
                if pops {
                    prop_assert_eq!(links.pop(&mut queue), model.pop_front());
                } else if model.contains(&index) {
                    model.retain(|&other| other != index);
                    links.remove(&mut queue, index);
                } else {
                    model.push_back(index);
                    links.push(&mut queue, index);
                }
                prop_assert_eq!(queue.is_empty(), model.is_empty());
            }
        }
    }
}
