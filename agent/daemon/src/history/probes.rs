//! Converts the probe threads' traces of recent probes to API records with wall-clock times.

use watchfire_api::{AnswerRecord, ProbeRecord};
use watchfire_probe::CheckHistory;
use watchfire_wire::Time;

/// Converts `traced` to API records of a check's recent probes, oldest first, and of the responses
/// that changed its verdict. `zero_ms` is the Unix time in milliseconds at monotonic time zero.
pub(crate) fn trace_to_api_records(
    traced: CheckHistory,
    zero_ms: u64,
) -> (Vec<ProbeRecord>, Vec<AnswerRecord>) {
    let wall_ms = |at: Time| zero_ms + at.as_millis();
    let probes = traced.probes.into_iter().map(|probe| ProbeRecord {
        at_ms: wall_ms(probe.at),
        outcome: probe.cause.outcome_key().to_owned(),
        reason: probe.cause.key().to_owned(),
        connect_us: probe.phases.connect_us,
        tls_us: probe.phases.tls_us,
        first_byte_us: probe.phases.first_byte_us,
        total_us: probe.phases.total_us,
        status: probe.phases.status,
    });
    let answers = traced.answers.into_iter().map(|it| AnswerRecord {
        at_ms: wall_ms(it.at),
        to: it.to.as_str().to_owned(),
        reason: it.cause.key().to_owned(),
        explanation: it.cause.words().to_owned(),
        tls: it.tls.map(Into::into),
        head: it.answer.into(),
    });
    (probes.collect(), answers.collect())
}
