//! Adapts a [`Notification`] to the released [`Report`], which cannot grow. A report carries a
//! [`Signal`] as an opinion under one of the four highest request IDs.

use core::time::Duration;

use watchfire_wire::Unmeasured;

use super::Engine;
use super::report::{Notification, Report, ReportKind};
use super::timeliness::{Signal, Timeliness};
use crate::outcome::{Outcome, Phases};

const SIGNALS: [Timeliness; 4] = [
    Timeliness::Timely,
    Timeliness::Overdue,
    Timeliness::Late,
    Timeliness::Failed,
];

const fn request_id(timeliness: Timeliness) -> u64 {
    u64::MAX - timeliness as u64
}

impl Engine {
    /// Removes and returns the next [notification](Self::poll_notification), as a report.
    pub fn poll_report(&mut self) -> Option<Report> {
        self.poll_notification().map(Report::from)
    }
}

impl Report {
    /// Returns the signal that this report carries in place of an opinion, if any, and the time after
    /// which a probe on a new connection is overdue. Only checks with early avoidance have such reports.
    #[must_use]
    pub fn timeliness(&self) -> Option<(Timeliness, Duration)> {
        let ReportKind::Opinion { ask, phases, .. } = self.kind else {
            return None;
        };
        let timeliness = SIGNALS
            .into_iter()
            .find(|&signal| request_id(signal) == ask)?;
        Some((timeliness, Duration::from_micros(phases.total_us.into())))
    }
}

impl From<Notification> for Report {
    fn from(notification: Notification) -> Self {
        let signal = match notification {
            Notification::Report(report) => return report,
            Notification::Signal(signal) => signal,
        };
        let outcome = match (signal.timeliness, signal.outcome) {
            (Timeliness::Failed, Some(outcome)) => outcome,
            _ => Outcome::NotMeasured(Unmeasured::NotYet),
        };
        let phases = Phases {
            total_us: signal.limit.as_micros() as u32,
            ..Phases::default()
        };
        Self::second_opinion(signal.check, request_id(signal.timeliness), outcome, phases)
    }
}

impl From<Report> for Notification {
    fn from(report: Report) -> Self {
        let (Some((timeliness, limit)), ReportKind::Opinion { outcome, .. }) =
            (report.timeliness(), report.kind)
        else {
            return Self::Report(report);
        };
        Self::Signal(Signal {
            check: report.check,
            timeliness,
            outcome: match timeliness {
                Timeliness::Overdue => None,
                Timeliness::Timely | Timeliness::Late => Some(Outcome::Pass),
                Timeliness::Failed => Some(outcome),
            },
            limit,
        })
    }
}

#[cfg(test)]
mod tests {
    use watchfire_wire::{CheckId, Reason};

    use super::*;

    #[test]
    fn a_signal_survives_a_report_and_is_distinct_from_an_opinion() {
        let check = CheckId([1; 16]);
        let limit = Duration::from_millis(300);
        let pass = Some(Outcome::Pass);
        let outcomes = [
            pass,
            None,
            pass,
            Some(Outcome::Fail(Reason::ConnectRefused)),
        ];
        for (timeliness, outcome) in SIGNALS.into_iter().zip(outcomes) {
            let signal = Notification::Signal(Signal {
                check,
                timeliness,
                outcome,
                limit,
            });
            let report = Report::from(signal);
            assert_eq!(report.timeliness(), Some((timeliness, limit)));
            assert_eq!(Notification::from(report), signal);
        }
        let opinion = Report::second_opinion(check, 1, Outcome::Pass, Phases::default());
        assert_eq!(opinion.timeliness(), None);
        assert_eq!(Notification::from(opinion), Notification::Report(opinion));
    }
}
