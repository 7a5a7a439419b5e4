//! Queues the engine's output: check reports, second opinions and probe history records.

use std::collections::VecDeque;
use std::sync::Arc;

use watchfire_wire::Time;

use super::entry::{CheckFlags, RunningCheck};
use super::flight::Flight;
use super::report::Report;
use crate::health::Transition;
use crate::outcome::{Outcome, Phases};
use crate::tape::Recorder;
use crate::trace::{Deciding, EndedProbe, shown};

/// The output that the engine's caller has not collected yet.
#[derive(Debug, Default)]
pub(super) struct ReportQueue {
    /// The indexes of the checks that have a pending report.
    pub(super) listed: VecDeque<u32>,
    /// The results of second-opinion probes.
    pub(super) opinions: VecDeque<Report>,
    /// The history records of finished probes, or `None` if the history is disabled.
    pub(super) probed: Option<Vec<EndedProbe>>,
    /// The recorder for sent and received data, if a single probe is being displayed.
    pub(super) recorder: Option<Arc<Recorder>>,
}

impl ReportQueue {
    /// Adds the check at `index` to the checks with a pending report, unless it is already queued.
    pub(super) fn list(&mut self, index: u32, entry: &mut RunningCheck) {
        if !entry.flags.has(CheckFlags::LISTED) {
            entry.flags.set(CheckFlags::LISTED);
            self.listed.push_back(index);
        }
    }

    /// Adds a finished probe to the history, if that is enabled. Second-opinion probes are omitted.
    #[inline]
    pub(super) fn tell_of(
        &mut self,
        index: u32,
        entry: &RunningCheck,
        outcome: Outcome,
        phases: Phases,
        now: Time,
    ) {
        let Some(probed) = &mut self.probed else {
            return;
        };
        if !entry.flags.has(CheckFlags::ONCE) {
            probed.push(EndedProbe {
                place: index,
                check: entry.id,
                at: now,
                outcome,
                phases,
                turned: None,
            });
        }
    }

    /// Attaches `transition` and the response that caused it to the latest history record.
    pub(super) fn tell_of_turn(
        &mut self,
        flight: &Flight,
        entry: &RunningCheck,
        transition: Transition,
    ) {
        if !transition.is_news() {
            return;
        }
        let Some(probed) = self.probed.as_mut().and_then(|all| all.last_mut()) else {
            return;
        };
        let fails = matches!(probed.outcome, Outcome::Fail(_));
        let tls = flight.tls.as_ref().filter(|_| fails);
        probed.turned = Some(Box::new(Deciding {
            to: transition.to,
            answer: shown(&entry.spec.kind.legible(&flight.heard)),
            tls: tls.and_then(|session| session.complaint()),
        }));
    }
}
