//! Disconnected TCP sockets that wait for their next probe.
//!
//! `connect(AF_UNSPEC)` sends the same reset as a close with a linger time of 0, but leaves the
//! socket with its options and its source address. Creating and destroying a socket is a third of
//! the cost of a half-open probe.

use core::ops::Bound;
use std::collections::BTreeMap;

use crate::limits::POOLED_SOCKETS_MAX;

/// Identifies interchangeable sockets by the ID of their `SocketPlan` and the index of their source
/// address.
pub(super) type SocketClass = (u64, usize);

/// The idle sockets of one probe thread.
pub(super) struct SocketPool<S> {
    idle: BTreeMap<SocketClass, Vec<S>>,
    len: usize,
    /// Maximum number of sockets, idle or in use.
    capacity: usize,
    /// The class of the most recently evicted socket. Evictions rotate through the socket classes.
    last_evicted: SocketClass,
}

impl<S> SocketPool<S> {
    /// Creates a pool for a thread that may have up to `slots` sockets open.
    pub(super) const fn new(slots: u32) -> Self {
        Self {
            idle: BTreeMap::new(),
            len: 0,
            capacity: slots as usize,
            last_evicted: (0, 0),
        }
    }

    pub(super) const fn has_room(&self) -> bool {
        self.len < POOLED_SOCKETS_MAX
    }

    /// Adds a disconnected socket to the pool. The caller must first check
    /// [`has_room`](Self::has_room).
    pub(super) fn insert(&mut self, class: SocketClass, socket: S) {
        if self.idle.len() > 2 * POOLED_SOCKETS_MAX {
            self.idle.retain(|_, sockets| !sockets.is_empty());
        }
        self.idle.entry(class).or_default().push(socket);
        self.len += 1;
    }

    /// Removes and returns the most recently used socket of `class`.
    pub(super) fn take(&mut self, class: SocketClass) -> Option<S> {
        let socket = self.idle.get_mut(&class)?.pop()?;
        self.len -= 1;
        Some(socket)
    }

    /// Removes and returns a socket that must be closed before a new one is created, if any.
    /// `slots_in_use` includes the slot of the new socket.
    pub(super) fn evict_if_full(&mut self, slots_in_use: usize) -> Option<S> {
        if self.has_room() && self.len + slots_in_use <= self.capacity || self.len == 0 {
            return None;
        }
        let later = (Bound::Excluded(self.last_evicted), Bound::Unbounded);
        let mut classes = self.idle.range(later).chain(&self.idle);
        self.last_evicted = *classes.find(|(_, sockets)| !sockets.is_empty())?.0;
        self.take(self.last_evicted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_sockets_make_room_for_sockets_in_use() {
        let mut pool = SocketPool::new(3);
        pool.insert((1, 0), 'a');
        pool.insert((2, 0), 'b');
        assert_eq!((pool.take((1, 1)), pool.evict_if_full(1)), (None, None));
        assert_eq!(
            (pool.evict_if_full(2), pool.evict_if_full(2)),
            (Some('a'), None)
        );
        assert_eq!(
            (pool.evict_if_full(3), pool.evict_if_full(3)),
            (Some('b'), None)
        );
    }

    #[test]
    fn an_unused_class_cannot_keep_the_pool_full() {
        let mut pool = SocketPool::new(u32::MAX);
        while pool.has_room() {
            pool.insert((1, 0), "unused");
        }
        assert_eq!(pool.evict_if_full(1), Some("unused"));
        assert!(pool.has_room());
    }
}
