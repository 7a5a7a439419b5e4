//! Handles the probes that this server cannot measure, above all because it has no route to their origin.

use watchfire_core::limits::REPORT_MEMORY;
use watchfire_core::ownership::PathState;
use watchfire_probe_core::Outcome;
use watchfire_probe_core::engine::{Report, ReportKind};
use watchfire_table::Storage;
use watchfire_wire::{CheckId, ProbePurpose, Time, Unmeasured};

use super::Host;
use crate::view::OwnedCheck;
use crate::view::local_check::unmeasured::is_missing_route;

impl<H: Storage> Host<H> {
    /// Returns the checks whose verdicts are not current on this server because their local probes are
    /// not measured, each with the cause.
    pub fn unmeasured_checks(&self) -> impl Iterator<Item = (CheckId, Unmeasured)> + '_ {
        let checks = self.publisher.view.list_findings();
        checks.filter_map(|(check, findings)| Some((check, findings.unmeasured?)))
    }

    /// Records whether the scheduled probe or the probe of the path in `report` was measured.
    pub(super) fn observe_measurement(&mut self, now: Time, report: &Report) {
        let check = report.check;
        match report.kind {
            // A local check would add to the load that causes these.
            ReportKind::Unmeasured {
                reason:
                    Unmeasured::Late
                    | Unmeasured::RingFull
                    | Unmeasured::InFlightFull
                    | Unmeasured::RateCapped,
                ..
            } => {}
            ReportKind::Unmeasured { .. } if self.node.is_probing(check) => {
                let owned = &mut self.publisher.view.owned;
                if let Some(OwnedCheck::Reported(at, finding)) =
                    owned.insert(check, OwnedCheck::Unmeasured)
                    && now.saturating_duration_since(at) < REPORT_MEMORY
                {
                    self.report_to_local_check(now, check, finding);
                }
            }
            ReportKind::Measured { .. } => {
                self.publisher.view.owned.remove(&check);
            }
            ReportKind::Opinion { tag, outcome, .. }
                if matches!(tag.purpose, ProbePurpose::PathTest { .. }) =>
            {
                let family = self.family_of(check);
                self.publisher.view.lacks_route[family] =
                    matches!(outcome, Outcome::NotMeasured(cause) if is_missing_route(cause));
            }
            _ => {}
        }
    }

    /// Returns whether this agent probes `check` on its schedule, and measures it.
    pub(super) fn is_measuring(&self, check: CheckId) -> bool {
        self.node.is_probing(check)
            && self.publisher.view.owned.get(&check) != Some(&OwnedCheck::Unmeasured)
    }

    /// Handles an extra probe of `check` that had no route.
    pub(super) fn observe_missing_route(&mut self, now: Time, check: CheckId) {
        self.node.explain_reports(now, check);
        // The agent may have no scheduled probe that reveals a lost uplink. One test is enough.
        let local = self.publisher.view.local_check(check);
        if local.is_none_or(|local| local.missing_route().is_none()) {
            self.node.clear_failure(check, now, false);
        }
    }

    /// Returns whether the path of the address family that `check` does not use has passed its last test.
    pub(super) fn reaches_other_family(&self, check: CheckId) -> bool {
        let state = self.node.path_states()[1 - self.family_of(check)];
        matches!(state, PathState::Working { .. })
    }

    /// Returns whether no local probe of `check` could decide, because its address family reaches no
    /// origin. The routes of a family are no such obstacle while the other family works.
    pub(super) fn is_behind_dead_path(&self, check: CheckId) -> bool {
        let family = self.family_of(check);
        self.unreachable_families()[family]
            && !(self.publisher.view.lacks_route[family] && self.reaches_other_family(check))
    }
}
