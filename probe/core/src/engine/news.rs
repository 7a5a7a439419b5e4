//! What is told of checks and their probes, and to whom.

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

/// What waits to be told.
#[derive(Debug, Default)]
pub(super) struct ReportQueue {
    /// Checks with something to report.
    pub(super) listed: VecDeque<u32>,
    /// Answers to questions.
    pub(super) opinions: VecDeque<Report>,
    /// Probes that have ended, for whoever remembers them; nothing unless
    /// somebody does.
    pub(super) probed: Option<Vec<EndedProbe>>,
    /// For people who look at one probe.
    pub(super) recorder: Option<Arc<Recorder>>,
}

impl ReportQueue {
    /// A check has something to report.
    pub(super) fn list(&mut self, index: u32, entry: &mut RunningCheck) {
        if !entry.flags.has(CheckFlags::LISTED) {
            entry.flags.set(CheckFlags::LISTED);
            self.listed.push_back(index);
        }
    }

    /// Tells that a check's probe has come to this. Questions are nobody's history.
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

    /// Tells that the probe that was told of last, this one, turned the verdict.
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
