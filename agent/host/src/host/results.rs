//! Routes the reports of the probe threads to the POP core, the local checks and early avoidance.

use std::time::Duration;

use watchfire_core::io::Input;
use watchfire_core::ownership::timeout_period;
use watchfire_probe_core::check::HealthRule;
use watchfire_probe_core::engine;
use watchfire_table::Storage;
use watchfire_wire::{Time, Verdict};

use super::Host;
use super::convert::to_core_report;
use crate::effect::ProbeEffect;
use crate::local::checks::ProbeSettings;

/// The time by which an early vote follows the start of the deciding probe, so that a prompt pass
/// saves the vote.
const EARLY_VOTE_DELAY: Duration = Duration::from_millis(50);

impl<H: Storage> Host<H> {
    /// Handles a report from a probe thread, and queues the resulting effects.
    pub fn handle_probe_report(&mut self, now: Time, report: engine::Report) {
        if let Some(signal) = report.timeliness()
            && let engine::ReportKind::Opinion { outcome, .. } = report.kind
        {
            return self.observe_timeliness(now, report.check, signal, outcome);
        }
        self.causes.record_report(&report);
        if let Some(report) = self.probes.handle_report(now, report, &mut self.out) {
            self.forward_report_to_core(now, report);
        }
    }

    /// Passes a probe report to the POP core, after per-address results have been combined. A
    /// certificate expiry report is recorded locally instead.
    pub(super) fn forward_report_to_core(&mut self, now: Time, report: engine::Report) {
        if self.observe_probe_locally(now, &report) {
            return;
        }
        if let engine::ReportKind::Certificate { not_after_s } = report.kind
            && self.node.is_probing(report.check)
        {
            self.probes
                .record_certificate_expiry(report.check, not_after_s);
        }
        if let Some(report) = to_core_report(report) {
            self.handle(now, Input::Report(report));
        }
        self.prepare_early_vote(now, &report);
    }

    /// Schedules the vote beside the next probe, if `report` is a slow failure and one more completes
    /// `fall`.
    fn prepare_early_vote(&mut self, now: Time, report: &engine::Report) {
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
            self.probes
                .handle_command(now, ProbeEffect::Attend(report.check), &mut self.out);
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
