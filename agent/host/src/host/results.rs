//! Routes the reports of the probe threads to the POP core, the local checks and early avoidance.

use std::time::Duration;

use watchfire_core::io::Input;
use watchfire_core::ownership::timeout_period;
use watchfire_probe_core::check::HealthRule;
use watchfire_probe_core::engine;
use watchfire_table::Storage;
use watchfire_wire::{ProbePurpose, Time, Verdict};

use super::Host;
use super::convert::to_core_report;
use crate::output::ProbeCommand;
use crate::view::local_check::ProbeSettings;

/// The time by which an early vote follows the start of the deciding probe, so that a prompt pass
/// saves the vote.
const EARLY_VOTE_DELAY: Duration = Duration::from_millis(50);

impl<H: Storage> Host<H> {
    /// Handles a report from a probe thread, and queues the resulting outputs.
    pub fn handle_probe_report(&mut self, now: Time, report: engine::Report) {
        if let engine::ReportKind::Signal(signal) = report.kind {
            return self.observe_signal(now, report.check, signal);
        }
        self.causes.record_report(&report);
        let combined = self.probes.handle_report(now, report, &mut self.out);
        self.finish_probe(now, combined);
    }

    /// Routes `report`, if there is one, and runs the timers if the POP core has received it.
    pub(super) fn finish_probe(&mut self, now: Time, report: Option<engine::Report>) {
        if let Some(report) = report
            && self.route_report(now, report)
        {
            self.run_timers(now);
            self.prepare_early_vote(now, &report);
        }
    }

    /// Passes a probe report to its recipient, after per-address results have been combined. Returns
    /// whether that is the POP core.
    pub(super) fn route_report(&mut self, now: Time, report: engine::Report) -> bool {
        self.observe_measurement(now, &report);
        match report.kind {
            engine::ReportKind::Opinion { tag, outcome, .. }
                if matches!(tag.purpose, ProbePurpose::Local { .. }) =>
            {
                if self.finish_extra_probe(now, tag.id, outcome) {
                    self.run_local_checks(now);
                }
                return false;
            }
            engine::ReportKind::Certificate { not_after_s }
                if self.node.is_probing(report.check) =>
            {
                self.probes.certificates.insert(report.check, not_after_s);
            }
            _ => {}
        }
        let Some(input) = to_core_report(report) else {
            return false;
        };
        self.feed_core(now, Input::Report(input));
        true
    }

    /// Schedules the vote beside the next probe, if `report` is a slow failure and one more completes
    /// `fall`.
    pub(super) fn prepare_early_vote(&mut self, now: Time, report: &engine::Report) {
        let engine::ReportKind::Measured {
            verdict: Verdict::Up,
            contrary: failures @ 1..,
            latency_us,
            ..
        } = report.kind
        else {
            return;
        };
        let took = Duration::from_micros(latency_us.into());
        // After a quick failure, an early vote would save no time.
        if took <= 2 * EARLY_VOTE_DELAY {
            return;
        }
        let Some(spec) = self.catalogue().unpack_spec(report.check) else {
            return;
        };
        let pace = ProbeSettings::of(&spec);
        if failures < pace.fall - 1 {
            self.probes.handle_command(
                now,
                ProbeCommand::ReportNextOutcome(report.check),
                &mut self.out,
            );
            return;
        }
        // A destination's rate limit lengthens the fast interval too.
        let limited =
            Some(self.probe_interval(report.check, &spec)).filter(|gap| *gap > spec.interval);
        let gap = limited.unwrap_or(pace.fast);
        let gap = match spec.rule {
            HealthRule::RiseFall { .. } => gap,
            HealthRule::Window { .. } => timeout_period(gap, took).saturating_sub(took),
        };
        self.node
            .schedule_early_vote(now, report.check, now + gap + EARLY_VOTE_DELAY);
    }
}
