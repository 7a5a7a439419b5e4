//! The reports that an engine sends to the POP core.

use watchfire_wire::{CheckId, ProbeTag, Reason, Unmeasured, Verdict, Vote};

use super::timeliness::Signal;
use crate::outcome::{Outcome, Phases};

/// A result of the probes of one check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Report {
    /// The id of the check.
    pub check: CheckId,
    /// The generation that the check was started with, or 0 for a second opinion.
    pub generation: u32,
    /// The event that is reported.
    pub kind: ReportKind,
    /// Whether one of the last few passing probes matched a `degraded_*` condition.
    pub degraded: bool,
}

/// The event that a [`Report`] describes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReportKind {
    /// A probe passed or failed. The first such probe after a start, after
    /// [`Engine::report_next_outcome`](super::Engine::report_next_outcome) or after unmeasured
    /// probes is always reported.
    /// Others are reported if they change the verdict, start or end a run of contradicting
    /// outcomes, or change the degraded state. So is the first connect timeout or refusal of a
    /// check that was Down for another reason.
    Measured {
        /// The verdict after the health rule was applied.
        verdict: Verdict,
        /// The reason for the last outcome.
        reason: Reason,
        /// The number of consecutive outcomes that contradict the verdict.
        contrary: u8,
        /// The duration of the last probe, in microseconds.
        latency_us: u32,
    },
    /// One or more consecutive probes were not measured. The first few are reported, and then each
    /// doubling of their number.
    Unmeasured {
        /// The reason why the last probe was not measured.
        reason: Unmeasured,
        /// The number of consecutive probes that were not measured.
        in_a_row: u32,
    },
    /// A full TLS handshake presented a certificate with a new expiry time.
    Certificate {
        /// The certificate's expiry time, in seconds since the Unix epoch.
        not_after_s: u64,
    },
    /// A scheduled probe has deviated from its usual latency or has returned to it. Only a check with
    /// early avoidance reports this.
    Signal(Signal),
    /// A one-off probe has finished.
    Opinion {
        /// The tag that was passed to [`Engine::probe_once`](super::Engine::probe_once).
        tag: ProbeTag,
        /// The vote that follows from the outcome.
        answer: Vote,
        /// The outcome of the probe.
        outcome: Outcome,
        /// The timings of the probe.
        phases: Phases,
    },
}

impl Report {
    /// Creates the report of a one-off probe of `check`, whose vote follows from `outcome`.
    #[must_use]
    pub const fn second_opinion(
        check: CheckId,
        tag: ProbeTag,
        outcome: Outcome,
        phases: Phases,
    ) -> Self {
        let answer = match outcome {
            // A pass by silence must not outvote a member that saw the origin fail.
            Outcome::Pass if phases.silent => Vote::Abstain,
            Outcome::Pass => Vote::Pass,
            Outcome::Fail(_) => Vote::Fail,
            Outcome::NotMeasured(_) => Vote::Abstain,
        };
        Self {
            check,
            generation: 0,
            degraded: phases.degraded,
            kind: ReportKind::Opinion {
                tag,
                answer,
                outcome,
                phases,
            },
        }
    }
}
