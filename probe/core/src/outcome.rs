//! The result and the timings of one probe.

use watchfire_wire::{Cause, Reason, Unmeasured};

/// The outcome of one probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The origin answered as expected.
    Pass,
    /// The probe failed because of the origin or the network path to it.
    Fail(Reason),
    /// A local problem prevented the probe from testing the origin.
    NotMeasured(Unmeasured),
}

impl Outcome {
    /// Returns the reason in the compact form that reports and replicated records use.
    #[must_use]
    pub const fn cause(self) -> Cause {
        match self {
            Self::Pass => Reason::Passed.cause(),
            Self::Fail(reason) => reason.cause(),
            Self::NotMeasured(unmeasured) => unmeasured.cause(),
        }
    }

    /// Converts a timeout into "not measured" if a full conntrack table on this host could have
    /// caused it. A timeout after the response has begun remains a failure, because the kernel
    /// never evicts the entry of such a connection.
    pub(crate) const fn excuse_local_loss(self) -> Self {
        match self {
            Self::Fail(
                Reason::ConnectTimeout
                | Reason::TlsTimeout
                | Reason::FirstByteTimeout
                | Reason::NoAnswer,
            ) => Self::NotMeasured(Unmeasured::OutOfBuffers),
            other => other,
        }
    }

    /// Returns the stable name of the reason, for metrics and JSON.
    #[must_use]
    pub const fn key(self) -> &'static str {
        match self {
            Self::Pass => Reason::Passed.key(),
            Self::Fail(reason) => reason.key(),
            Self::NotMeasured(unmeasured) => unmeasured.key(),
        }
    }

    /// Returns a human-readable description of the reason, phrased to follow "because".
    #[must_use]
    pub const fn description(self) -> &'static str {
        match self {
            Self::Pass => Reason::Passed.words(),
            Self::Fail(reason) => reason.words(),
            Self::NotMeasured(unmeasured) => unmeasured.words(),
        }
    }
}

/// The timings and response details of one probe. Times are microseconds since the probe started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Phases {
    /// The time until the connection was established, or `None` if the probe established none.
    pub connect_us: Option<u32>,
    /// The time until the TLS handshake completed, or `None` if the probe completed none.
    pub tls_us: Option<u32>,
    /// The time until the first byte of the response, or `None` if no response arrived.
    pub first_byte_us: Option<u32>,
    /// The time until the outcome was known.
    pub total_us: u32,
    /// The final HTTP status code, if one was received.
    pub status: Option<u16>,
    /// Whether the probe passed but matched one of the check's `degraded_*` conditions.
    pub degraded: bool,
    /// Whether the probe passed without a response, because the check accepts silence.
    pub silent: bool,
}

/// The next action or the final result of an exchange.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// The exchange needs more input.
    More,
    /// The exchange has bytes to send.
    Send,
    /// The probe passed.
    Pass {
        /// Whether the connection can be reused for another probe.
        keep: bool,
    },
    /// The response indicates that the origin was closing an idle connection, or that the state of
    /// the connection is invalid. On a reused connection, the probe restarts on a new one.
    /// Otherwise, it fails with this reason.
    Stale(Reason),
    /// The probe failed.
    Fail(Reason),
    /// The probe could not determine the origin's health.
    Unmeasured(Unmeasured),
}

impl Next {
    /// Returns the outcome of the probe, or `None` if the exchange continues.
    pub(crate) const fn outcome(self) -> Option<Outcome> {
        match self {
            Self::More | Self::Send => None,
            Self::Pass { .. } => Some(Outcome::Pass),
            Self::Stale(reason) | Self::Fail(reason) => Some(Outcome::Fail(reason)),
            Self::Unmeasured(unmeasured) => Some(Outcome::NotMeasured(unmeasured)),
        }
    }
}
