//! Counts this agent's probes by their cause.

use watchfire_probe_core::Outcome;
use watchfire_probe_core::engine::{Report, ReportKind};
use watchfire_wire::ProbePurpose;

/// The counts from `vote` to `schedule` in [`NAMES`]. The core and the probe threads count the others.
#[derive(Debug, Default)]
pub(super) struct CauseCounts {
    pub(super) one_off: [u64; 5],
    pub(super) scheduled: u64,
}

impl CauseCounts {
    /// Counts `report` if it is the result of a one-off probe that reached its origin.
    pub(super) fn record_report(&mut self, report: &Report) {
        if let ReportKind::Opinion { tag, outcome, .. } = report.kind
            && !matches!(outcome, Outcome::NotMeasured(_))
        {
            let index = match tag.purpose {
                ProbePurpose::Vote => 0,
                ProbePurpose::PathTest { .. } => 1,
                ProbePurpose::Local { .. } => 2,
                ProbePurpose::Failover => 3,
                ProbePurpose::Query => 4,
            };
            self.one_off[index] += 1;
        }
    }
}
