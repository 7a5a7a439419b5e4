//! Explains probes that time out although the origin accepted their connection.

use std::time::Duration;

use watchfire_api::{ProbeRecord, TimeoutAdvice};
use watchfire_probe_core::CheckSpec;
use watchfire_probe_core::limits::TIMEOUT_MAX;
use watchfire_wire::Reason;

/// The number of most recent probes that the advice is based on.
const RECENT_PROBES: usize = 8;

/// The delay that one lost SYN adds: the initial retransmission timeout of TCP (RFC 6298).
const LOST_SYN_MS: u64 = 1_000;

/// The granularity in milliseconds to which a suggested timeout is rounded up.
const STEP_MS: u64 = 500;

/// The reasons of probes that time out after they have connected.
const TIMEOUTS: [Reason; 3] = [
    Reason::TlsTimeout,
    Reason::FirstByteTimeout,
    Reason::ResponseTimeout,
];

/// Returns advice if one of the most recent `probes` (oldest first) connected and timed out.
pub(crate) fn build_timeout_advice(
    spec: &CheckSpec,
    probes: &[ProbeRecord],
) -> Option<TimeoutAdvice> {
    let recent = || probes.iter().rev().take(RECENT_PROBES);
    let timed_out = |probe: &&ProbeRecord| TIMEOUTS.iter().any(|it| it.key() == probe.reason);
    // A retransmitted SYN only ever lengthens a handshake, so the fastest is the round trip.
    let round_trip_us = recent().filter_map(|probe| probe.connect_us).min()?;
    recent().find(timed_out)?;
    let (round_trips, round_trips_max) = spec.round_trips().into_inner();
    let network_ms = u64::from(round_trip_us) * u64::from(round_trips_max) / 1_000;
    let passed = recent().filter(|probe| probe.outcome == "pass");
    let slowest_pass_ms = passed.map(|probe| u64::from(probe.total_us) / 1_000).max();
    let needed_ms = network_ms.max(slowest_pass_ms.unwrap_or(0));
    let timeout_ms = saturating_millis(spec.timeout);
    let fitting_ms = (needed_ms + needed_ms.max(LOST_SYN_MS) + 1).next_multiple_of(STEP_MS);
    let fitting_ms = fitting_ms.min(saturating_millis(TIMEOUT_MAX));
    let would_help = 2 * needed_ms >= timeout_ms && fitting_ms > timeout_ms;
    let round_trip_ms = f64::from(round_trip_us) / 1_000.0;
    let with_tls_12 = match round_trips_max > round_trips {
        true => format!(" ({round_trips_max} with TLS 1.2)"),
        false => String::new(),
    };
    let remedy: &str = if would_help {
        let fitting = Duration::from_millis(fitting_ms);
        &format!("Set timeout = \"{fitting:?}\" to allow enough time.")
    } else {
        "Network latency does not explain the timeouts, so the origin is slow or unresponsive."
    };
    let (timeout, kind) = (spec.timeout, spec.kind_key());
    Some(TimeoutAdvice {
        timeout_ms,
        round_trip_us,
        round_trips,
        round_trips_max,
        suggested_timeout_ms: would_help.then_some(fitting_ms),
        explanation: format!(
            "The origin accepts connections, but probes time out after {timeout:?}.\n\
             The round trip is {round_trip_ms:.1} ms, and this {kind} check needs {round_trips} round \
             trips{with_tls_12}.\n{remedy}"
        ),
    })
}

fn saturating_millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use watchfire_probe_core::CheckDraft;

    use super::*;

    fn probe_record(reason: Reason, connect_ms: Option<u32>, total_ms: u32) -> ProbeRecord {
        ProbeRecord {
            at_ms: 0,
            outcome: reason.cause().outcome_key().to_owned(),
            reason: reason.key().to_owned(),
            connect_us: connect_ms.map(|ms| ms * 1_000),
            tls_us: None,
            first_byte_us: None,
            total_us: total_ms * 1_000,
            status: None,
        }
    }

    fn advice_for_timeout(timeout_ms: u64, probes: &[ProbeRecord]) -> Option<TimeoutAdvice> {
        let mut check = CheckDraft::http(([192, 0, 2, 1], 80).into(), "/");
        check.timeout = Duration::from_millis(timeout_ms);
        build_timeout_advice(&check.build().unwrap(), probes)
    }

    #[test]
    fn a_lost_syn_does_not_count_as_the_round_trip() {
        let timeout = |connect_ms| probe_record(Reason::FirstByteTimeout, Some(connect_ms), 1_500);
        let advice = advice_for_timeout(1_500, &[timeout(800), timeout(1_400)]).unwrap();
        assert_eq!((advice.round_trip_us, advice.round_trips), (800_000, 2));
        assert_eq!(advice.suggested_timeout_ms, Some(3_500));
        assert!(
            advice
                .explanation
                .ends_with("Set timeout = \"3.5s\" to allow enough time.")
        );
    }

    #[test]
    fn a_nearby_origin_gets_a_suggestion_only_if_it_passes_slowly() {
        let timeout = probe_record(Reason::FirstByteTimeout, Some(1), 500);
        for (pass_ms, suggested) in [(3, None), (480, Some(1_500))] {
            let probes = [
                probe_record(Reason::Passed, Some(1), pass_ms),
                timeout.clone(),
            ];
            assert_eq!(
                advice_for_timeout(500, &probes)
                    .unwrap()
                    .suggested_timeout_ms,
                suggested
            );
        }
    }

    #[test]
    fn other_failures_and_old_timeouts_get_no_advice() {
        assert_eq!(
            advice_for_timeout(500, &[probe_record(Reason::ConnectTimeout, None, 500)]),
            None
        );
        assert_eq!(
            advice_for_timeout(500, &[probe_record(Reason::BadStatus, Some(220), 440)]),
            None
        );
        let mut probes = vec![probe_record(Reason::Passed, Some(220), 440); RECENT_PROBES + 1];
        probes[0] = probe_record(Reason::FirstByteTimeout, Some(220), 500);
        assert_eq!(advice_for_timeout(500, &probes), None);
    }
}
