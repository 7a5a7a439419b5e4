//! Counts this agent's probes by their cause.

use watchfire_core::counters::{Counter, MetricFamily};
use watchfire_probe_core::Outcome;
use watchfire_probe_core::engine::{Report, ReportKind};
use watchfire_wire::ProbePurpose;

const HELP: &str = "Probes that passed, failed or were cancelled, by their `cause`: `schedule` (the owner's regular \
    probes), `first` (the first probe of a check without a verdict), `handover` (the first probe after \
    taking a check over, or one that ended after giving it up), `backup` (the owner sent no verdict in time), `shadow` (the owner is \
    suspect, or has not taken the check back yet), `report` (a failure report brought the probe forward), `vote`, `path_sample`, `local` \
    (a proxy on this server reported a failure), `failover` (another address of a host name), \
    `query` (an operator's request) or `cancelled` (in flight when this agent stopped probing the check).";

/// The counters' names. The part after `probes_for_` is the value of the label.
const NAMES: [&str; 12] = [
    "probes_for_first",
    "probes_for_handover",
    "probes_for_backup",
    "probes_for_shadow",
    "probes_for_report",
    "probes_for_vote",
    "probes_for_path_sample",
    "probes_for_local",
    "probes_for_failover",
    "probes_for_query",
    "probes_for_schedule",
    "probes_for_cancelled",
];

/// The counts from `vote` to `schedule` in [`NAMES`]. The core and the probe threads count the others.
#[derive(Debug, Default)]
pub(super) struct CauseCounts {
    one_off: [u64; 5],
    scheduled: u64,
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

    /// Returns one counter for each cause, given the core's counts of its `unscheduled` probes.
    pub(super) fn list_counters(
        &mut self,
        unscheduled: [u64; 5],
        measured: u64,
        cancelled: u64,
    ) -> Vec<Counter> {
        let mut counts = [unscheduled, self.one_off].concat();
        let scheduled = measured.saturating_sub(counts.iter().sum());
        self.scheduled = self.scheduled.max(scheduled);
        counts.extend([self.scheduled, cancelled]);
        let counter = |(name, count): (&'static str, u64)| Counter {
            family: Some(MetricFamily {
                name: "probes_by_cause",
                label: "cause",
                value: name.trim_start_matches("probes_for_"),
            }),
            ..Counter::new(name, HELP, count)
        };
        NAMES.into_iter().zip(counts).map(counter).collect()
    }
}
