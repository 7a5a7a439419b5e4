//! The tries of one request.

use std::net::SocketAddr;

use arrayvec::ArrayString;

use super::PoolServer;
use crate::limits::TRIES_PER_REQUEST;

/// The outcome of one try.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Try {
    /// The server has sent an HTTP response header with this status. An interim response, such as 103, does not
    /// end the try.
    Status(u16),
    /// The server has responded in another protocol.
    Succeeded,
    /// The connection or the TLS handshake has failed or timed out.
    ConnectFailed,
    /// The server has closed or reset a new connection without a response.
    Closed,
    /// The response has timed out, or is invalid.
    NoResponse,
    /// The try says nothing about the server, for example because the client has aborted the request.
    Cancelled,
    /// A kept-alive connection has ended without a response. The try does not count, so the request can
    /// pick the same server again.
    StaleConnection,
}

/// The server of a try. It stays valid if the pool's servers are replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Picked {
    /// The address to connect to.
    pub address: SocketAddr,
    /// The server's position in the list that the pool had at the time of the pick.
    pub index: usize,
    /// Its [`tag`](PoolServer::tag).
    pub tag: u64,
    /// A shared string would make the threads of a pool contend for its reference count.
    host: ArrayString<254>,
}

impl Picked {
    #[inline]
    pub(super) fn new(server: &PoolServer, index: usize) -> Self {
        let mut picked = Self {
            address: server.address,
            index,
            tag: server.tag,
            host: ArrayString::new(),
        };
        if let Some(host) = server.announced_host() {
            // A longer text is no host name.
            let _ = picked.host.try_push_str(host);
        }
        picked
    }

    /// Returns the server's [`host`](PoolServer::host), for TLS and for the `Host` header.
    #[must_use]
    pub fn host(&self) -> Option<&str> {
        Some(self.host.as_str()).filter(|host| !host.is_empty())
    }
}

/// The servers that one request has tried. Start each request with the default value.
///
/// The value refers to no pool, so a request can keep it across an `await`. To run two tries at once, copy
/// it after the first pick, and record that try with the copy.
#[derive(Clone, Copy, Debug, Default)]
#[repr(C)]
pub struct Tried {
    keys: [u64; TRIES_PER_REQUEST],
    /// The start of the last try, on a clock that wraps.
    began_ms: u32,
    /// The lowest bits of its server's index, which usually save a search.
    index: u16,
    count: u8,
    /// Its state. It is an integer because C supplies the memory.
    state: u8,
}

const RUNNING: u8 = 1;
const UNANSWERED: u8 = 2;
const TIMED_OUT: u8 = 3;
const ENDED: u8 = 4;

impl Tried {
    /// Returns the number of tries that the request has started.
    #[must_use]
    pub const fn count(&self) -> usize {
        self.count as usize
    }

    /// Returns whether the last try has no recorded outcome yet.
    #[must_use]
    pub const fn is_running(&self) -> bool {
        self.state == RUNNING
    }

    /// Returns the tries as they would be if the running one ended with `outcome`.
    pub(super) fn after(mut self, outcome: Try) -> Self {
        self.finish(outcome);
        self
    }

    pub(super) fn contains(&self, key: u64) -> bool {
        self.keys
            .iter()
            .take(self.count())
            .any(|tried| *tried == key)
    }

    /// Returns whether the last connection has failed, or was closed without a response.
    pub(super) const fn is_unanswered(&self) -> bool {
        self.state == UNANSWERED
    }

    /// Returns whether the last response has timed out.
    pub(super) const fn has_timed_out(&self) -> bool {
        self.state == TIMED_OUT
    }

    /// Returns the index at which the server of the last try probably is.
    pub(super) const fn last_index(&self) -> usize {
        self.index as usize
    }

    /// Returns the time since the last try began.
    #[inline]
    pub(super) const fn duration_ms(&self, now_ns: u64) -> u32 {
        ((now_ns / 1_000_000) as u32).wrapping_sub(self.began_ms)
    }

    #[inline]
    pub(super) const fn start(&mut self, key: u64, index: usize, now_ns: u64) {
        self.keys[self.count()] = key;
        self.began_ms = (now_ns / 1_000_000) as u32;
        self.index = index as u16;
        self.count += 1;
        self.state = RUNNING;
    }

    /// Ends the running try, if there is one and `outcome` is final, and returns the key of its server.
    #[inline]
    pub(super) fn finish(&mut self, outcome: Try) -> Option<u64> {
        if !self.is_running() || matches!(outcome, Try::Status(100 | 102..200)) {
            return None;
        }
        let key = *self.keys.get(self.count().checked_sub(1)?)?;
        self.count -= u8::from(outcome == Try::StaleConnection);
        self.state = match outcome {
            Try::ConnectFailed | Try::Closed => UNANSWERED,
            Try::NoResponse => TIMED_OUT,
            _ => ENDED,
        };
        Some(key)
    }
}
