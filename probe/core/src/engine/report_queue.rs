//! Queues the engine's output: check reports, second opinions and probe history records.

use core::time::Duration;
use std::collections::VecDeque;
use std::sync::Arc;

use watchfire_wire::{Time, Verdict};

use super::entry::{CheckFlags, RunningCheck};
use super::flight::Flight;
use super::report::{Report, ReportKind};
use super::timeliness::{Signal, Timeliness};
use crate::health::Transition;
use crate::limits::ASKS;
use crate::outcome::{Outcome, Phases};
use crate::tape::Recorder;
use crate::trace::{EndedProbe, TransitionDetails, redact_head};

/// The output that the engine's caller has not collected yet.
#[derive(Debug, Default)]
pub(super) struct ReportQueue {
    /// The indexes of the checks that have a pending report.
    pub(super) pending_checks: VecDeque<u32>,
    /// The results of second-opinion probes, and the signals.
    pub(super) opinions: VecDeque<Report>,
    /// The history records of finished probes, or `None` if the history is disabled.
    pub(super) history: Option<Vec<EndedProbe>>,
    /// The recorder for sent and received data, if a single probe is being displayed.
    pub(super) recorder: Option<Arc<Recorder>>,
}

impl ReportQueue {
    /// Adds the check at `index` to the checks with a pending report, unless it is already queued.
    pub(super) fn enqueue_check(&mut self, index: u32, entry: &mut RunningCheck) {
        if !entry.flags.contains(CheckFlags::QUEUED) {
            entry.flags.set(CheckFlags::QUEUED);
            self.pending_checks.push_back(index);
        }
    }

    /// Queues `signal` for the check `entry`. Bad probes matter only while the check is Up.
    pub(super) fn enqueue_signal(
        &mut self,
        entry: &mut RunningCheck,
        signal: Timeliness,
        outcome: Option<Outcome>,
    ) {
        let Some(watch) = &mut entry.latency else {
            return;
        };
        if self.opinions.len() >= ASKS {
            // The next timely probe repeats the signal that ends an avoidance.
            watch.is_settled = false;
        } else if signal == Timeliness::Timely || entry.health.verdict() == Verdict::Up {
            self.opinions.push_back(Report {
                check: entry.id,
                generation: entry.generation,
                degraded: false,
                kind: ReportKind::Signal(Signal {
                    timeliness: signal,
                    outcome,
                    limit: Duration::from_micros(watch.new_connection_limit_us().into()),
                }),
            });
        }
    }

    /// Adds a finished probe to the history, if that is enabled. Second-opinion probes are omitted.
    #[inline]
    pub(super) fn record_probe(
        &mut self,
        index: u32,
        entry: &RunningCheck,
        outcome: Outcome,
        phases: Phases,
        now: Time,
    ) {
        let Some(history) = &mut self.history else {
            return;
        };
        if !entry.flags.contains(CheckFlags::SECOND_OPINION) {
            history.push(EndedProbe {
                check_index: index,
                check: entry.id,
                at: now,
                outcome,
                phases,
                transition: None,
            });
        }
    }

    /// Attaches `transition` and the response that caused it to the latest history record.
    pub(super) fn record_transition(
        &mut self,
        flight: &Flight,
        entry: &RunningCheck,
        transition: Transition,
    ) {
        if !transition.is_notable() {
            return;
        }
        let Some(last) = self.history.as_mut().and_then(|all| all.last_mut()) else {
            return;
        };
        let fails = matches!(last.outcome, Outcome::Fail(_));
        let tls = flight.tls.as_ref().filter(|_| fails);
        last.transition = Some(Box::new(TransitionDetails {
            to: transition.to,
            answer: redact_head(&entry.spec.kind.to_readable(&flight.response_head)),
            tls: tls.and_then(|session| session.error_message()),
        }));
    }
}
