//! Tests of the rule with generated traffic.

use watchfire_testkit::SeededRng;

use super::*;

/// A server with a constant rate of tries, which its proxy records in batches.
struct Server {
    outcomes: Outcomes,
    rng: SeededRng,
    now_ns: u64,
    rate: u64,
    batch: u32,
}

impl Server {
    /// Plays `tries` of which `share` fail. Returns each finding, with the number of tries until then.
    fn play(&mut self, tries: u32, share: f64) -> Vec<(u32, Severity)> {
        let mut findings = Vec::new();
        for number in 1..=tries.div_ceil(self.batch) {
            let errors = (0..self.batch).filter(|_| self.rng.unit() < share).count() as u32;
            self.now_ns += u64::from(self.batch) * 1_000_000_000 / self.rate;
            let finding = self
                .outcomes
                .record(Tries::new(self.batch - errors, errors, 0), self.now_ns);
            findings.extend(finding.map(|finding| (number * self.batch, finding.severity)));
        }
        findings
    }

    fn count_tries_until_failing(&mut self, share: f64) -> u32 {
        let findings = self.play(5_000, share);
        findings
            .iter()
            .find(|finding| finding.1 >= Severity::Failing)
            .unwrap()
            .0
    }
}

/// Returns servers that have settled on a background, each with its share.
fn settled_servers() -> impl Iterator<Item = (Server, f64)> {
    let rates = [
        (1, 1),
        (10, 1),
        (10, 5),
        (100, 50),
        (1_000, 1),
        (1_000, 500),
    ];
    rates.into_iter().flat_map(|(rate, batch)| {
        [0.0, 0.001, 0.01, 0.05].map(|share| {
            let rng = SeededRng::new(rate + u64::from(batch));
            let mut server = Server {
                outcomes: Outcomes::default(),
                rng,
                now_ns: 0,
                rate,
                batch,
            };
            server.play(60_000, share);
            (server, share)
        })
    })
}

#[test]
fn an_independent_background_is_isolated() {
    let mut false_alarms = 0;
    // The 24 servers together play a day.
    for (mut server, share) in settled_servers() {
        let findings = server.play(3_600 * server.rate as u32, share);
        false_alarms += findings
            .iter()
            .filter(|finding| finding.1 > Severity::Isolated)
            .count();
        assert!(findings.len() <= 3_600 / 2, "{share} at {}", server.rate);
    }
    assert!(false_alarms <= 4, "{false_alarms}");
}

#[test]
fn a_short_run_reveals_an_outage() {
    for (mut server, share) in settled_servers() {
        let tries = server.count_tries_until_failing(1.0);
        assert!(
            (2..=7_u32.next_multiple_of(server.batch)).contains(&tries),
            "{tries} after {share}"
        );
    }
}

#[test]
fn a_share_reveals_a_partial_failure() {
    for (mut server, share) in settled_servers() {
        let tries = server.count_tries_until_failing(0.4);
        assert!(tries <= server.batch.max(100), "{tries} after {share}");
    }
}

#[test]
fn a_lasting_share_becomes_usual_and_hides_no_outage() {
    for (mut server, share) in settled_servers() {
        server.play(900 * server.rate as u32, 0.2);
        let findings = server.play(60 * server.rate as u32, 0.2);
        assert!(
            findings
                .iter()
                .all(|finding| finding.1 == Severity::Isolated),
            "{share}"
        );
        assert!(server.count_tries_until_failing(1.0) <= server.batch.max(15));
    }
}

#[test]
fn the_severity_grows_while_no_try_succeeds() {
    use Severity::{Failing, Isolated, Outage, Sustained};
    let (mut server, _) = settled_servers().nth(4).unwrap();
    assert_eq!(
        server.play(55, 1.0),
        [
            (1, Isolated),
            (2, Failing),
            (11, Sustained),
            (21, Sustained),
            (31, Sustained),
            (41, Outage),
            (51, Outage)
        ]
    );
    server.play(100, 0.0);
    assert_eq!(server.play(1, 1.0), [(1, Isolated)]);
}

#[test]
fn error_responses_do_not_hide_a_failed_connection() {
    for (server, _) in settled_servers() {
        let finding = server.outcomes.record(Tries::new(0, 0, 1), server.now_ns);
        assert_eq!(finding, Some(Finding::of_connections(Severity::Isolated)));
    }
}

#[test]
fn workers_that_share_a_server_report_its_failure_once() {
    let outcomes = Outcomes::default();
    let reports = AtomicU32::new(0);
    std::thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| {
                let findings =
                    (0..10_000).filter_map(|_| outcomes.record(Tries::new(0, 1, 0), 5_000_000));
                let failing = findings.filter(|finding| finding.severity == Severity::Failing);
                reports.fetch_add(failing.count() as u32, Relaxed);
            });
        }
    });
    assert_eq!(reports.into_inner(), 1);
}

#[test]
fn the_logarithm_is_precise_enough() {
    for step in -100..300 {
        let value = 1.1_f32.powi(step);
        assert!((log2(value) - value.log2()).abs() < 0.01, "{value}");
    }
}

/// Plays `seconds` of successful tries at `rate`, and returns the share after which the server was strained.
fn play_durations(
    outcomes: &Outcomes,
    now_ms: &mut u64,
    rate: u64,
    seconds: u64,
    mut duration_ms: impl FnMut() -> f64,
) -> f64 {
    let began_ms = *now_ms;
    let states = (1..=rate * seconds).map(|number| {
        *now_ms = began_ms + number * 1_000 / rate;
        let ended = TimedTry {
            duration_ms: duration_ms() as u32,
            timeout_ms: 0,
            has_failed: Some(false),
        };
        outcomes.record_duration(ended, *now_ms * 1_000_000)
    });
    states.filter(|state| *state == TryState::Strained).count() as f64 / (rate * seconds) as f64
}

#[test]
fn a_growing_queue_is_a_strain_but_a_usual_long_tail_is_not() {
    for (seed, rate) in [(1, 4), (2, 100), (3, 2_000)] {
        let (outcomes, mut rng) = (Outcomes::default(), SeededRng::new(seed));
        // The clock of the detector wraps during the play.
        let now_ms = &mut (u64::from(u32::MAX) - 100_000);
        let mut usual = || if rng.unit() < 0.05 { 3_000.0 } else { 50.0 };
        play_durations(&outcomes, now_ms, rate, 30, &mut usual);
        assert!(
            play_durations(&outcomes, now_ms, rate, 120, &mut usual) < 0.001,
            "{rate}"
        );
        assert!(
            play_durations(&outcomes, now_ms, rate, 5, || 1_000.0) > 0.5,
            "{rate}"
        );
        let state_after = |ms| outcomes.try_state((*now_ms + ms) * 1_000_000);
        assert_eq!(
            [1_999, 2_000].map(state_after),
            [TryState::Strained, TryState::Normal]
        );
        // A lasting change becomes the usual duration.
        play_durations(&outcomes, now_ms, rate, 900, || 1_000.0);
        assert!(
            play_durations(&outcomes, now_ms, rate, 10, || 1_000.0) < 0.001,
            "{rate}"
        );
    }
}

#[test]
fn only_a_try_that_began_after_the_last_failure_ends_the_failing_state() {
    let outcomes = Outcomes::default();
    let _ = outcomes.record(Tries::new(0, 0, 10), 1_000_000_000);
    let succeed = |duration_ms| {
        let ended = TimedTry {
            duration_ms,
            timeout_ms: 0,
            has_failed: Some(false),
        };
        outcomes.record_duration(ended, 1_100_000_000)
    };
    assert_eq!(
        [101, 100].map(succeed),
        [TryState::Failing, TryState::Normal]
    );
}

#[test]
fn sampled_successes_neither_turn_a_background_into_a_fault_nor_hide_one() {
    const TICK_NS: u64 = 4_000_000;
    for (tries_per_tick, share) in [
        (1, 0.001),
        (400, 0.0001),
        (400, 0.001),
        (400, 0.01),
        (400, 0.05),
    ] {
        let (outcomes, mut rng) = (Outcomes::default(), SeededRng::new(tries_per_tick));
        let (mut successes, mut sampled) = (0_u64, 0);
        let mut play = |number: u64, share: f64| {
            let now_ns = (1 + number / tries_per_tick) * TICK_NS;
            let has_failed = rng.unit() < share;
            let ended = TimedTry {
                duration_ms: 0,
                timeout_ms: 0,
                has_failed: Some(has_failed),
            };
            if has_failed {
                let finding = outcomes.record(Tries::new(0, 1, 0), now_ns);
                outcomes.record_duration(ended, now_ns);
                return finding.is_some_and(|it| it.severity >= Severity::Failing);
            }
            successes += 1;
            outcomes.record_timed_success(ended, now_ns, || {
                sampled += 1;
                (rng.unit() * 1e9) as u64
            });
            false
        };
        assert!(!(0..2_000_000).any(|number| play(number, share)), "{share}");
        assert!(
            (2_000_000..2_000_010).any(|number| play(number, 1.0)),
            "{share}"
        );
        let error = outcomes.successes.load(Relaxed).abs_diff(successes);
        assert!(error <= successes / 30, "{share}: {error}");
        assert!(tries_per_tick > 1 || sampled == 0);
        assert!(share > 0.0001 || sampled > successes / 2);
    }
}

#[test]
fn a_retest_counts_if_the_proxy_dates_its_start_before_the_pick() {
    let outcomes = Outcomes::default();
    let succeed = |duration_ms, now_ns| {
        let ended = TimedTry {
            duration_ms,
            timeout_ms: 0,
            has_failed: Some(false),
        };
        outcomes.record_timed_success(ended, now_ns, || 0)
    };
    let (failed_ns, retest_ns) = (10_000_000_000, 16_000_000_000);
    outcomes.record_successes(500);
    assert!(outcomes.record(Tries::new(0, 0, 10), failed_ns).is_some());
    assert_eq!(succeed(4, failed_ns), TryState::Failing);
    outcomes.begin_retest(retest_ns);
    // This try began before the failures.
    assert_eq!(succeed(7_000, retest_ns), TryState::Failing);
    assert_eq!(succeed(4, retest_ns), TryState::Normal);
}
