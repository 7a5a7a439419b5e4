//! What a farm is to be.

use std::io;
use std::net::Ipv4Addr;

use crate::limits::{LISTENERS_MAX, ORIGINS_MAX, THREADS_MAX};

/// What a farm is to be.
#[derive(Clone, Debug)]
pub struct FarmOptions {
    /// The first origin's address; the others follow it. All within 127.0.0.0/8.
    pub first: Ipv4Addr,
    /// How many origins, at most [`ORIGINS_MAX`](crate::limits::ORIGINS_MAX).
    pub count: u32,
    /// The port of all of them; 0 chooses a free one.
    pub port: u16,
    /// What they speak.
    pub kind: OriginKind,
    /// Threads that serve them.
    pub threads: usize,
    /// Keep a log of hits, for [`Farm::take_hits`](crate::Farm::take_hits).
    pub record: bool,
    /// How they listen.
    pub listen: Listen,
    /// Pin thread n to this core + n.
    pub first_core: Option<usize>,
}

/// What an origin speaks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OriginKind {
    /// HTTP/1.1 with persistent connections: `200 OK` to everything.
    #[default]
    Http,
    /// Accepts, never says a word, and closes when the client does.
    Tcp,
}

/// How a farm listens.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Listen {
    /// A socket per origin if there are at most
    /// [`LISTENERS_MAX`](crate::limits::LISTENERS_MAX), wildcards otherwise.
    #[default]
    Auto,
    /// A socket per origin: the only way to refuse.
    Each,
    /// One socket per thread for all origins, tied to the loopback device: the
    /// cheapest way.
    Wildcard,
}

impl Default for FarmOptions {
    /// One HTTP origin on 127.20.0.1, one thread, no log.
    fn default() -> Self {
        Self {
            first: Ipv4Addr::new(127, 20, 0, 1),
            count: 1,
            port: 0,
            kind: OriginKind::Http,
            threads: 1,
            record: false,
            listen: Listen::Auto,
            first_core: None,
        }
    }
}

impl FarmOptions {
    /// Whether the options make sense, and if so whether sockets are shared.
    pub(crate) fn check(&self) -> io::Result<bool> {
        let invalid = |text: String| Err(io::Error::new(io::ErrorKind::InvalidInput, text));
        if self.count == 0 || self.count > ORIGINS_MAX {
            return invalid(format!(
                "a farm has 1 to {ORIGINS_MAX} origins, not {}",
                self.count
            ));
        }
        if self.threads == 0 || self.threads > THREADS_MAX {
            return invalid(format!(
                "a farm has 1 to {THREADS_MAX} threads, not {}",
                self.threads
            ));
        }
        let last = self
            .first
            .to_bits()
            .checked_add(self.count - 1)
            .map(Ipv4Addr::from_bits);
        if !self.first.is_loopback() || !last.is_some_and(|last| last.is_loopback()) {
            return invalid(format!(
                "{} origins from {} on leave 127.0.0.0/8; a farm never listens beyond loopback",
                self.count, self.first
            ));
        }
        match self.listen {
            Listen::Wildcard => Ok(true),
            Listen::Auto => Ok(self.count > LISTENERS_MAX),
            Listen::Each if self.count > LISTENERS_MAX => invalid(format!(
                "at most {LISTENERS_MAX} origins can have a socket each"
            )),
            Listen::Each => Ok(false),
        }
    }
}
