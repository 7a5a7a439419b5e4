//! Runs a single probe for command-line use.

use core::time::Duration;
use std::sync::Arc;

use crossbeam::sync::Parker;
use watchfire_probe_core::engine::{Pacing, ReportKind};
use watchfire_probe_core::tape::{Recorder, Transcript};
use watchfire_probe_core::{CheckSpec, Outcome, Phases, Tenant};
use watchfire_wire::{ProbePurpose, Unmeasured};

use crate::clock;
use crate::error::StartError;
use crate::options::{Backend, Options};
use crate::prober::Prober;
use crate::tls_roots::TrustedRoots;

/// The result of a single probe that [`probe_once`] ran.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OnceReport {
    /// The outcome of the probe (passed, failed or not measured), with its reason.
    pub outcome: Outcome,
    /// The duration of each phase of the probe.
    pub phases: Phases,
    /// The I/O driver that ran the probe.
    pub backend: Backend,
    /// The reason why io_uring was not used, if the options allowed it and it was unavailable.
    pub fallback: Option<String>,
    /// The transcript of the data that the probe sent and received.
    pub transcript: Transcript,
}

/// The extra time to wait for the probe's report, in addition to twice its timeout.
const REPORT_GRACE_PERIOD: Duration = Duration::from_secs(5);

/// Probes `spec` once on a dedicated thread, and blocks until the probe has finished.
///
/// # Errors
///
/// Fails if the probe thread cannot be started.
pub fn probe_once(spec: CheckSpec, options: &Options) -> Result<OnceReport, StartError> {
    let parker = Parker::new();
    let unparker = parker.unparker().clone();
    let options = Options {
        threads: 1,
        in_flight_max: 4,
        ..options.clone()
    };
    let roots = TrustedRoots::read(&options)?;
    if let Some(tls) = &spec.tls {
        // Parsing a system's CA bundle takes longer than most probes. Inside the probe, it would
        // distort the phases, and could turn a failure into "not measured".
        roots.context.prepare(tls);
    }
    let waker = Arc::new(move || unparker.unpark());
    let mut prober = Prober::start_with_roots(options, waker, Pacing::Scheduled, &roots)?;
    let until = clock::now() + spec.timeout * 2 + REPORT_GRACE_PERIOD;
    let recorder = Arc::<Recorder>::default();
    prober.start_recording(&recorder);
    prober.probe_once(Tenant::NOBODY, Arc::new(spec), ProbePurpose::Query.tag(0));
    prober.flush();
    let mut outcome = Outcome::NotMeasured(Unmeasured::Internal);
    let mut phases = Phases::default();
    while clock::now() < until {
        if let Some(report) = prober.poll_report() {
            if let ReportKind::Opinion {
                outcome: found,
                phases: took,
                ..
            } = report.kind
            {
                (outcome, phases) = (found, took);
                break;
            }
        } else {
            parker.park_timeout(Duration::from_millis(100));
        }
    }
    Ok(OnceReport {
        outcome,
        phases,
        backend: prober.backend(),
        fallback: prober.fallback().map(str::to_owned),
        transcript: recorder.with(core::mem::take),
    })
}
