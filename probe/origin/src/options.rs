//! The configuration of a farm.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use crate::limits::{LISTENERS_MAX, ORIGINS_MAX, THREADS_MAX};
use crate::tls::FarmTls;

/// The configuration of an origin farm.
#[derive(Clone, Debug)]
pub struct FarmOptions {
    /// The address of the first origin. The other origins use consecutive addresses, which must all
    /// be in 127.0.0.0/8.
    pub first: Ipv4Addr,
    /// The number of origins, at most [`ORIGINS_MAX`](crate::limits::ORIGINS_MAX).
    pub count: u32,
    /// The port on which all origins listen. Zero selects a free port.
    pub port: u16,
    /// The protocol of the origins.
    pub kind: OriginKind,
    /// The number of worker threads.
    pub threads: usize,
    /// Whether to keep an access log for [`Farm::take_hits`](crate::Farm::take_hits).
    pub record: bool,
    /// The choice between one listening socket per origin and shared wildcard sockets.
    pub listen: Listen,
    /// If set, worker thread `n` is pinned to core `first_core + n`.
    pub first_core: Option<usize>,
}

/// The address and the encryption of a farm that differs from plaintext on loopback.
#[derive(Clone, Debug, Default)]
pub struct FarmEndpoint {
    /// If set, the farm has a single origin at this address, which all threads serve. It replaces
    /// [`FarmOptions::first`], [`FarmOptions::port`] and [`FarmOptions::listen`].
    pub address: Option<SocketAddr>,
    /// If set, the origins serve their protocol inside TLS.
    pub tls: Option<FarmTls>,
}

/// The protocol that a test origin serves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OriginKind {
    /// HTTP/1.1 with persistent connections. A healthy origin answers every request with `200 OK`.
    #[default]
    Http,
    /// Plain TCP. The origin accepts a connection, sends nothing, and closes it when the client
    /// does.
    Tcp,
}

/// The way in which a farm assigns listening sockets to its origins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Listen {
    /// Selects `Each` for up to [`LISTENERS_MAX`](crate::limits::LISTENERS_MAX) origins, and
    /// `Wildcard` for more.
    #[default]
    Auto,
    /// Each origin has its own listening socket. The `refuse` fault requires this mode.
    Each,
    /// Each thread has one listening socket for all origins, bound to the loopback device. This
    /// mode is the cheapest.
    Wildcard,
}

impl Default for FarmOptions {
    /// Returns the options for one HTTP origin on 127.20.0.1, with one thread and no access log.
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
    /// Validates the options. Returns `true` if the farm must use shared wildcard sockets.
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
