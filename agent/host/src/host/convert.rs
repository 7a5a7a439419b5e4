//! Converts between the types of the POP core and those of the probe engine.

use watchfire_core::io::{Carried, Report, ReportKind};
use watchfire_core::ownership::Symptom;
use watchfire_probe_core::Outcome;
use watchfire_probe_core::engine::{self, Inherited};
use watchfire_wire::message::replica::ProbeSummary;
use watchfire_wire::{ProbePurpose, Reason, Unmeasured, Verdict, Vote};

/// The time after which Linux first repeats a SYN.
const SYN_RETRANSMISSION_US: u32 = 1_000_000;

/// Returns the initial health state of a check whose origin still shows `carried`, a verdict from
/// before a reload or restart.
///
/// The check starts as Unknown. If the carried verdict is Up, a single pass confirms it, because
/// the origin never failed. Requiring more passes would double the probes and the gossip that a
/// reload or a restart causes.
pub(super) fn inherited_from_carried(carried: Carried) -> Inherited {
    let passing = carried.verdict == Verdict::Up;
    Inherited {
        verdict: Verdict::Unknown,
        contrary: if passing { u8::MAX } else { 0 },
        passing,
    }
}

/// Converts a probe thread's report into the core's report type. Returns `None` for a report that
/// the core does not need.
pub(super) fn to_core_report(report: engine::Report) -> Option<Report> {
    let kind = match report.kind {
        engine::ReportKind::Measured {
            verdict,
            reason,
            contrary,
            latency_us,
        } => ReportKind::Measured {
            verdict,
            reason: match reason {
                Reason::Passed if report.degraded => Reason::Degraded.cause(),
                reason => reason.cause(),
            },
            contrary,
            latency_us,
        },
        engine::ReportKind::Unmeasured { reason, in_a_row } => ReportKind::Unmeasured {
            reason: reason.cause(),
            in_a_row,
        },
        engine::ReportKind::Opinion {
            tag,
            outcome,
            phases,
            ..
        } if tag.purpose == ProbePurpose::Query => ReportKind::Summary {
            tag,
            summary: ProbeSummary {
                cause: outcome.cause(),
                degraded: phases.degraded,
                status: phases.status.unwrap_or(0),
                connect_us: phases.connect_us,
                tls_us: phases.tls_us,
                first_byte_us: phases.first_byte_us,
                total_us: phases.total_us,
            },
        },
        engine::ReportKind::Opinion {
            tag,
            answer,
            outcome,
            phases,
        } if let ProbePurpose::PathTest { is_repeat } = tag.purpose => {
            let has_lost_nothing = |reason| {
                Symptom::of(reason) != Some(Symptom::Silence)
                    && phases.connect_us < Some(SYN_RETRANSMISSION_US)
            };
            let answer = match outcome {
                Outcome::Fail(reason) if reason.proves_reachability() => Vote::Pass,
                Outcome::Fail(reason) if is_repeat && has_lost_nothing(reason) => Vote::Pass,
                Outcome::NotMeasured(Unmeasured::NetUnreachable | Unmeasured::NetDown) => {
                    Vote::Fail
                }
                _ => answer,
            };
            ReportKind::Opinion { tag, answer }
        }
        engine::ReportKind::Opinion { tag, answer, .. } => ReportKind::Opinion { tag, answer },
        // Certificate expiry times and signals do not affect verdicts.
        engine::ReportKind::Certificate { .. } | engine::ReportKind::Signal(_) => return None,
    };
    Some(Report {
        check: report.check,
        generation: report.generation,
        kind,
    })
}
