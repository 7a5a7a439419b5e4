//! A UDP socket's receive buffer, which is a FIFO queue with a size limit in bytes.

use std::collections::VecDeque;

/// The receive buffer of a socket. `P` identifies the sender of a datagram.
#[derive(Debug)]
pub(crate) struct Socket<P> {
    waiting: VecDeque<QueuedDatagram<P>>,
    bytes: usize,
    capacity_bytes: usize,
    overhead_bytes: usize,
    /// The number of datagrams that were dropped because the buffer was full.
    pub(crate) dropped: u64,
}

/// A datagram in the receive buffer.
#[derive(Debug)]
pub(crate) struct QueuedDatagram<P> {
    /// The kernel's receive timestamp, in microseconds.
    pub(crate) at_us: u64,
    /// The sender of the datagram.
    pub(crate) from: P,
    /// The complete datagram.
    pub(crate) bytes: Vec<u8>,
}

impl<P> Socket<P> {
    pub(crate) fn new(capacity_bytes: usize, overhead_bytes: usize) -> Self {
        Self {
            waiting: VecDeque::new(),
            bytes: 0,
            capacity_bytes,
            overhead_bytes,
            dropped: 0,
        }
    }

    /// Appends a datagram, or drops and counts it if the buffer is full.
    pub(crate) fn push(&mut self, at_us: u64, from: P, bytes: Vec<u8>) {
        let takes = bytes.len() + self.overhead_bytes;
        if self.bytes + takes > self.capacity_bytes {
            self.dropped += 1;
            return;
        }
        self.bytes += takes;
        self.waiting
            .push_back(QueuedDatagram { at_us, from, bytes });
    }

    /// Removes and returns the oldest datagram.
    pub(crate) fn pop(&mut self) -> Option<QueuedDatagram<P>> {
        let oldest = self.waiting.pop_front()?;
        self.bytes -= oldest.bytes.len() + self.overhead_bytes;
        Some(oldest)
    }

    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_buffer_drops_and_counts_datagrams() {
        let mut socket = Socket::new(250, 20);
        for at in 0..3 {
            socket.push(at, (), vec![0; 100]);
        }
        assert_eq!((socket.len(), socket.dropped), (2, 1));
        assert_eq!(socket.pop().map(|oldest| oldest.at_us), Some(0));
        socket.push(3, (), vec![0; 100]);
        assert_eq!((socket.len(), socket.dropped), (2, 1));
    }
}
