//! Classifies failed probes by the evidence about the path that their Down verdict needs.

use watchfire_wire::{Reason, Time};

/// The way in which a probe got no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Symptom {
    /// The origin accepted the connection, so packets travel in both directions. A congested path,
    /// or one that drops large packets, can still be the cause.
    Hang,
    /// The connection was refused, which a router can do too.
    Refusal,
    /// Nothing came back, which packet loss can also explain.
    Silence,
}

impl Symptom {
    /// Returns the symptom of a probe that ended with `reason`, or `None` if it lacked no response.
    #[must_use]
    pub const fn of(reason: Reason) -> Option<Self> {
        match reason {
            _ if reason.proves_reachability() => None,
            Reason::Silent => None,
            Reason::ConnectRefused => Some(Self::Refusal),
            Reason::FirstByteTimeout
            | Reason::ResponseTimeout
            | Reason::TlsTimeout
            | Reason::TlsHandshake
            | Reason::SendReset
            | Reason::ReceiveReset
            | Reason::ClosedEarly => Some(Self::Hang),
            _ => Some(Self::Silence),
        }
    }
}

/// Consecutive probes of one check that got no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Failures {
    /// The end of the first probe. Evidence about the path must be no older.
    pub(crate) since: Time,
    /// The number of known failures. The probe threads do not report all.
    pub(crate) count: u8,
    /// The symptom of the last probe, unless that is a hang and an earlier one was not.
    pub(crate) symptom: Symptom,
}

impl Failures {
    /// Returns the `earlier` failures, if any, with one more that has ended at `now`.
    #[must_use]
    pub fn extend(earlier: Option<Self>, now: Time, symptom: Symptom) -> Self {
        let earlier = earlier.unwrap_or(Self {
            since: now,
            count: 0,
            symptom,
        });
        Self {
            since: earlier.since,
            count: earlier.count.saturating_add(1),
            symptom: if symptom == Symptom::Hang {
                earlier.symptom
            } else {
                symptom
            },
        }
    }

    /// Returns whether a delay or a loss of packets can have caused the failures.
    #[must_use]
    pub const fn is_timeout(self) -> bool {
        !matches!(self.symptom, Symptom::Refusal)
    }

    /// Returns whether the evidence must also rule out packet loss.
    pub(crate) const fn needs_repeats(self) -> bool {
        matches!(self.symptom, Symptom::Silence)
    }
}
