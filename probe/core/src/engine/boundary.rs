//! The types that an engine exchanges with its I/O driver, and the engine's configuration.

use core::net::SocketAddr;
use std::sync::Arc;

use watchfire_wire::{FirstProbe, Verdict};

use crate::limits::CHECKS;
use crate::schedule::Schedule;
use crate::socket_mode::SocketMode;
use crate::stream::tls::TlsContext;

/// The index of a concurrency slot, which holds one connection.
pub type Slot = u32;

/// The sentinel for an absent index or timing.
pub(super) const NONE: u32 = u32::MAX;

/// A socket operation that the driver must perform.
///
/// A slot has at most one operation in progress; an `Exchange` takes over a pending `Watch`. Each
/// operation ends in exactly one [`Completion`], except that a half-open probe also reports its
/// implicit close (see [`SocketMode::HalfOpen`]).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SocketAction {
    /// Create a socket and connect it to [`Engine::target`](super::Engine::target). Ends in
    /// [`Completion::Connected`] or [`Completion::Failed`]. For a half-open probe,
    /// [`Completion::Closed`] follows without a further action.
    Open(Slot),
    /// Send all of [`Engine::outgoing`](super::Engine::outgoing), then receive once. Ends in
    /// [`Completion::Received`], [`Completion::Eof`] or [`Completion::Failed`]. A datagram probe
    /// may repeat this action to retransmit, in which case the pending receive continues.
    Exchange(Slot),
    /// Receive once more. Ends in the same completions as `Exchange`.
    Receive(Slot),
    /// Receive on an idle keep-alive connection. Ends in the same completions as `Receive`. A later
    /// [`SocketAction::Exchange`] on the slot uses this pending receive for its response.
    Watch(Slot),
    /// Cancel the operation in progress. That operation must still report its completion.
    Cancel(Slot),
    /// Close the connection, if there is one. Ends in [`Completion::Closed`].
    Close {
        /// The slot whose connection is closed.
        slot: Slot,
        /// Whether to close with a TCP reset, which avoids `TIME_WAIT`.
        reset: bool,
    },
}

/// The result of a socket operation, as the driver reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Completion<'a> {
    /// The connection is established.
    Connected,
    /// Data was received. The slice is empty only for an empty datagram, or for a datagram from an
    /// address other than the origin's.
    Received(&'a [u8]),
    /// The origin closed its side of a stream.
    Eof,
    /// The operation failed with a positive error number.
    Failed {
        /// The part of the operation that failed.
        during: During,
        /// The error number.
        errno: i32,
    },
    /// The slot's connection is closed, and the slot can be reused.
    Closed,
}

/// The part of a socket operation that failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum During {
    /// Creating or configuring the socket.
    Open,
    /// Looking up the route. Local routing rejected the destination, so no packet has left this
    /// host.
    Route,
    /// Establishing the connection.
    Connect,
    /// Sending data.
    Send,
    /// Receiving data.
    Receive,
}

/// The destination and socket mode of a connection that the driver must open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// The address to connect to.
    pub addr: SocketAddr,
    /// The socket type and connection behaviour.
    pub socket_mode: SocketMode,
}

/// The parameters with which an engine starts probing a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Start {
    /// A number that every report of the check includes, so that the caller can discard reports
    /// from an earlier start.
    pub generation: u32,
    /// The state that the previous owner left, if any.
    pub inherited: Option<Inherited>,
    /// The time of the first probe.
    pub first: FirstProbe,
}

impl Default for Start {
    /// Returns parameters without inherited state. The first probe waits for the check's phase,
    /// which is its fixed offset within the interval.
    fn default() -> Self {
        Self {
            generation: 0,
            inherited: None,
            first: FirstProbe::PHASE,
        }
    }
}

/// The health state that a new owner inherits from the previous owner of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Inherited {
    /// The POP's current verdict.
    pub verdict: Verdict,
    /// The number of consecutive probe outcomes that contradict `verdict`. It is known only if the
    /// previous owner handed the check over gracefully. If `verdict` is Unknown, this is the number
    /// of consecutive equal outcomes instead.
    pub contrary: u8,
    /// Whether the outcomes that `contrary` counts were passes. Used only if `verdict` is Unknown.
    pub passing: bool,
}

impl Inherited {
    /// The state of an address that a proxy already uses. One passed probe makes it Up. If that probe
    /// has a [fixed time](watchfire_wire::FirstProbe::At), the schedule continues from it, and not at the
    /// check's phase.
    pub const NEW_ADDRESS: Self = Self {
        verdict: Verdict::Unknown,
        contrary: u8::MAX,
        passing: true,
    };
}

/// Selects when an engine starts probes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pacing {
    /// Probes start at each check's due times. Production and fixed-rate benchmarks use this mode.
    Scheduled,
    /// Checks are probed round-robin whenever a slot is free. Throughput benchmarks use this
    /// closed-loop mode.
    Closed,
}

/// The settings of an [`Engine`](super::Engine).
#[derive(Clone, Debug)]
pub struct EngineConfig {
    /// The maximum number of concurrent connections, up to [`SLOTS`](crate::limits::SLOTS).
    pub slots: u32,
    /// The mode that determines when probes start.
    pub pacing: Pacing,
    /// The `User-Agent` header of HTTP checks.
    pub user_agent: String,
    /// The schedule that assigns each check a fixed offset (phase) within its interval.
    pub schedule: Schedule,
    /// The TLS context. If it is `None`, the probes of TLS checks are not measured.
    pub tls: Option<Arc<TlsContext>>,
    /// The secret from which the nonces of datagram probes are derived. It must be random and
    /// unique to this engine.
    pub seed: [u8; 32],
}

/// The error for a check that cannot start because the engine is at its limit of checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this probe thread has reached its limit of {CHECKS} checks; increase probe.threads")]
pub struct TooManyChecks;
