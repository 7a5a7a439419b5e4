//! Tests the state machine of a local check.

use super::*;

const PACE: ProbeSettings = ProbeSettings {
    fall: 3,
    rise: 2,
    interval: Duration::from_secs(2),
    fast: Duration::from_secs(1),
    down: Duration::from_secs(5),
    refusal_delay: Duration::ZERO,
};
const RESPONSE: Finding = Finding::of_responses(Severity::Uncounted);
const CONNECTION: Finding = Finding::of_connections(Severity::Uncounted);
const REFUSED: Outcome = Outcome::Fail(Reason::ConnectRefused);

/// A local check, which a report creates and which can end.
#[derive(Default)]
struct Subject {
    check: Option<LocalCheck>,
    refusal_delay: Duration,
    connect_timeout: Duration,
    is_avoided: bool,
}

impl Subject {
    fn report(&mut self, now: Time, finding: Finding) {
        let pace = ProbeSettings {
            refusal_delay: self.refusal_delay,
            ..PACE
        };
        let new = LocalCheck::new(now, pace, Mutations::NONE);
        self.check
            .get_or_insert(new)
            .on_report(now, finding, self.connect_timeout, || true);
    }

    fn poll(&mut self, now: Time) -> Option<Step> {
        let check = self
            .check
            .as_mut()
            .filter(|check| check.wakes_at() <= now)?;
        Some(check.on_timer(now, self.is_avoided))
    }

    fn check(&mut self) -> &mut LocalCheck {
        self.check.as_mut().unwrap()
    }

    /// Applies `change`, and returns the new local verdict if it differs.
    fn apply(
        &mut self,
        change: impl FnOnce(LocalCheck) -> Option<LocalCheck>,
    ) -> Option<Option<Reason>> {
        let before = self.check().down_reason();
        self.check = self.check.and_then(change);
        let after = self.check.and_then(|check| check.down_reason());
        (after != before).then_some(after)
    }

    fn finish_probe(&mut self, now: Time, outcome: Outcome) -> Option<Option<Reason>> {
        self.apply(|check| check.on_result(now, outcome, || true, |_| Clearance::Granted))
    }
}

/// Reports `kinds` ten times a second, and returns the seconds of the probes and the changes.
fn run(
    subject: &mut Subject,
    seconds: std::ops::Range<u64>,
    kinds: &[Finding],
    outcome: Outcome,
) -> (Vec<u64>, Vec<Option<Reason>>) {
    let (mut probes, mut changes) = (Vec::new(), Vec::new());
    for tenth in seconds.start * 10..seconds.end * 10 {
        let now = Time::from_millis(tenth * 100);
        for kind in kinds {
            subject.report(now, *kind);
        }
        while let Some(step) = subject.poll(now) {
            match step {
                Step::End => subject.check = None,
                Step::Wait => {}
                _ => {
                    subject.check().start_probe(now);
                    probes.push(tenth / 10);
                    changes.extend(subject.finish_probe(now, outcome));
                }
            }
        }
    }
    (probes, changes)
}

#[test]
fn fall_failures_make_a_local_down_and_rise_passes_end_it() {
    let subject = &mut Subject::default();
    let down = run(subject, 0..10, &[CONNECTION], REFUSED);
    assert_eq!(down, (vec![0, 1, 2, 7], vec![Some(Reason::ConnectRefused)]));
    assert_eq!(
        run(subject, 10..60, &[], Outcome::Pass),
        (vec![12, 13], vec![None])
    );
    assert!(subject.check.is_none());
}

#[test]
fn passing_probes_back_off_to_one_a_minute_for_any_mix_of_reports() {
    for kinds in [&[RESPONSE][..], &[CONNECTION], &[RESPONSE, CONNECTION]] {
        let (probes, changes) = run(&mut Subject::default(), 0..660, kinds, Outcome::Pass);
        assert_eq!(
            probes.iter().filter(|it| **it >= 60).count(),
            10,
            "{probes:?}"
        );
        assert!(changes.is_empty());
    }
}

/// Reports of failed connections have their own backoff and limits. Otherwise, errors that clients
/// provoke delay a local Down.
#[test]
fn error_responses_do_not_delay_the_reaction_to_a_failed_connection() {
    let subject = &mut Subject::default();
    run(subject, 0..130, &[RESPONSE], Outcome::Pass);
    assert_eq!(
        run(subject, 130..134, &[CONNECTION], REFUSED).0,
        [130, 131, 132]
    );
}

#[test]
fn a_local_down_ends_if_a_quota_prevents_its_probes() {
    let subject = &mut Subject::default();
    run(subject, 0..4, &[CONNECTION], REFUSED);
    let cancelled_s = (8..600).find(|second| {
        let now = Time::from_millis(second * 1_000);
        let step = subject.poll(now);
        subject.check().deny_probe(now);
        step == Some(Step::End)
    });
    assert_eq!(cancelled_s, Some(8 + LOCAL_UNMEASURED_MAX.as_secs()));
    assert!(subject.check().down_reason().is_some() && subject.check().is_throttled);
}

/// A local Down returns after a shared recovery, until one local probe passes. Otherwise, a blocked
/// server sends requests to the origin again.
#[test]
fn a_local_down_returns_after_a_shared_down_until_one_probe_passes() {
    let (down, at) = (Some(Reason::ConnectRefused), Time::from_millis);
    for (outcome, probes, changes) in [
        (REFUSED, vec![30, 35], vec![]),
        (Outcome::Pass, vec![30], vec![None]),
    ] {
        let subject = &mut Subject::default();
        run(subject, 0..4, &[CONNECTION], REFUSED);
        assert_eq!(
            subject.apply(|check| check.on_shared_verdict(at(4_000), true)),
            None
        );
        assert_eq!(
            subject.apply(|check| check.on_shared_verdict(at(4_000), false)),
            Some(None)
        );
        assert_eq!(run(subject, 4..30, &[], REFUSED), (vec![], vec![]));
        assert_eq!(
            subject.apply(|check| check.on_shared_verdict(at(30_000), true)),
            Some(down)
        );
        assert_eq!(run(subject, 30..40, &[], outcome), (probes, changes));
    }
}

#[test]
fn the_test_of_the_path_overlaps_the_last_of_fall_timeouts() {
    let mut subject = Subject::default();
    let at = Time::from_millis;
    subject.report(at(0), CONNECTION);
    for start_ms in [0, 3_000, 6_500] {
        assert_eq!(subject.check().wakes_at(), at(start_ms));
        std::assert_matches!(
            subject.poll(at(start_ms)),
            Some(Step::First(_) | Step::Probe)
        );
        subject.check().start_probe(at(start_ms));
        let tests = matches!(subject.poll(at(start_ms + 1_750)), Some(Step::TestPath(_)));
        let timeout = Outcome::Fail(Reason::ConnectTimeout);
        let change = subject.finish_probe(at(start_ms + 2_000), timeout);
        assert_eq!([tests, change.is_some()], [start_ms == 6_500; 2]);
    }
}

/// Only a known connect timeout shortens the gaps of a local check. Otherwise, a blocked server
/// reacts late, or does not tolerate a brief loss of packets.
#[test]
fn only_a_request_that_has_waited_for_its_connection_shortens_the_gaps() {
    let timeout = Outcome::Fail(Reason::ConnectTimeout);
    for (finding, connect_timeout_ms, outcome, starts_ms) in [
        (CONNECTION, 5_000, timeout, [0, 2_000, 4_500]),
        (CONNECTION, 2_500, timeout, [0, 2_000, 5_250]),
        (CONNECTION, 500, timeout, [0, 3_000, 6_500]),
        (CONNECTION, 5_000, REFUSED, [0, 3_000, 6_500]),
        (RESPONSE, 5_000, timeout, [0, 3_000, 6_500]),
    ] {
        let mut subject = Subject {
            connect_timeout: Duration::from_millis(connect_timeout_ms),
            ..Subject::default()
        };
        subject.report(Time::ZERO, finding);
        let starts = [(); 3].map(|()| {
            let start = subject.check().wakes_at();
            subject.check().start_probe(start);
            subject.finish_probe(start + Duration::from_secs(2), outcome);
            start
        });
        assert_eq!(
            starts,
            starts_ms.map(Time::from_millis),
            "{connect_timeout_ms}"
        );
        assert!(subject.check().down_reason().is_some());
    }
}

#[test]
fn an_idle_check_is_forgotten() {
    let subject = &mut Subject::default();
    run(subject, 0..1, &[RESPONSE], Outcome::Pass);
    run(subject, 1..62, &[], Outcome::Pass);
    assert!(subject.check.is_none());
}

#[test]
fn milder_findings_do_not_delay_the_reaction_to_a_more_severe_one() {
    for pair in Severity::ALL[1..].windows(2) {
        for milder in [
            Finding::of_responses(pair[0]),
            Finding::of_connections(pair[0]),
        ] {
            let subject = &mut Subject::default();
            run(subject, 0..130, &[milder], Outcome::Pass);
            let (probes, _) = run(
                subject,
                130..134,
                &[Finding::of_responses(pair[1])],
                REFUSED,
            );
            assert_eq!(probes, [130, 131, 132], "{milder:?}");
        }
    }
}

#[test]
fn a_local_down_waits_for_an_owner_that_counts_refusals_on_schedule() {
    for (reason, last_s) in [(Reason::ConnectRefused, 3), (Reason::ConnectTimeout, 2)] {
        let subject = &mut Subject {
            refusal_delay: PACE.fast,
            is_avoided: true,
            ..Subject::default()
        };
        subject.report(Time::ZERO, CONNECTION);
        let down = run(subject, 0..5, &[], Outcome::Fail(reason));
        assert_eq!(down, (vec![0, 1, last_s], vec![Some(reason)]));
    }
}

#[test]
fn a_local_down_waits_only_while_the_pop_avoids_the_origin() {
    for (avoided_s, last_s) in [(0, 2), (4, 4)] {
        let subject = &mut Subject {
            refusal_delay: 5 * PACE.fast,
            is_avoided: true,
            ..Subject::default()
        };
        subject.report(Time::ZERO, CONNECTION);
        let (mut probes, _) = run(subject, 0..avoided_s, &[], REFUSED);
        subject.is_avoided = false;
        probes.extend(run(subject, avoided_s..6, &[], REFUSED).0);
        assert_eq!(probes, [0, 1, last_s]);
        assert!(subject.check().down_reason().is_some());
    }
}

const NO_ROUTE: Outcome = Outcome::NotMeasured(Unmeasured::NetUnreachable);
const NOT_PERMITTED: Outcome = Outcome::NotMeasured(Unmeasured::NotPermitted);

#[test]
fn a_missing_route_ends_the_currency_and_counts_towards_fall() {
    let subject = &mut Subject::default();
    assert_eq!(
        run(subject, 0..1, &[CONNECTION], NO_ROUTE),
        (vec![0], vec![])
    );
    assert_eq!(
        subject.check().unmeasured_cause(),
        Some(Unmeasured::NetUnreachable)
    );
    let down = vec![Some(Reason::HostUnreachable)];
    assert_eq!(run(subject, 1..4, &[], NO_ROUTE), (vec![1, 2], down));
    assert_eq!(subject.check().unmeasured_cause(), None);
    // The Down outlasts `LOCAL_UNMEASURED_MAX`, and ends with the return of the route.
    assert_eq!(run(subject, 4..600, &[], NO_ROUTE).1, []);
    assert_eq!(
        subject.check().route_of_down(),
        Some(Unmeasured::NetUnreachable)
    );
    assert_eq!(
        run(subject, 600..610, &[], Outcome::Pass),
        (vec![602, 603], vec![None])
    );
}

/// A missing route causes no Down before `fall` probes have failed. Otherwise, a brief loss of the
/// route empties the pool.
#[test]
fn a_route_that_returns_within_fall_causes_no_down() {
    let subject = &mut Subject::default();
    assert_eq!(
        run(subject, 0..2, &[CONNECTION], NO_ROUTE),
        (vec![0, 1], vec![])
    );
    assert_eq!(run(subject, 2..10, &[], Outcome::Pass), (vec![2], vec![]));
    assert!(subject.check().is_idle() && subject.check().unmeasured_cause().is_none());
}

#[test]
fn a_missing_route_that_may_not_become_a_down_is_probed_until_it_returns() {
    for has_room in [false, true] {
        let subject = &mut Subject::default();
        subject.report(Time::ZERO, CONNECTION);
        for _ in 0..100 {
            let now = subject.check().wakes_at();
            assert_ne!(subject.poll(now), Some(Step::End));
            subject.check().start_probe(now);
            let deny = |check: LocalCheck| {
                check.on_result(now, NO_ROUTE, || has_room, |_| Clearance::Denied)
            };
            assert_eq!(subject.apply(deny), None);
            assert!(subject.check().unmeasured_cause().is_some());
        }
        let now = subject.check().wakes_at();
        subject.check().start_probe(now);
        subject.finish_probe(now, Outcome::Pass);
        assert!(subject.check().is_idle() && subject.check().unmeasured_cause().is_none());
    }
}

#[test]
fn another_cause_ends_the_currency_only_if_it_repeats_and_never_makes_a_down() {
    let subject = &mut Subject::default();
    assert_eq!(run(subject, 0..1, &[CONNECTION], NOT_PERMITTED).0, [0]);
    assert!(subject.check().is_idle() && subject.check().unmeasured_cause().is_none());
    assert_eq!(run(subject, 1..2, &[CONNECTION], NOT_PERMITTED).0, [1]);
    assert_eq!(run(subject, 2..600, &[], NOT_PERMITTED).1, []);
    let (probes, changes) = run(subject, 600..1_200, &[], NOT_PERMITTED);
    assert_eq!((probes.len(), changes), (10, vec![]));
    assert_eq!(
        subject.check().unmeasured_cause(),
        Some(Unmeasured::NotPermitted)
    );
    assert_eq!(run(subject, 1_200..1_400, &[], Outcome::Pass).0.len(), 1);
    assert!(subject.check.is_none());
}

#[test]
fn only_a_missing_route_just_after_the_shared_recovery_omits_fall() {
    for (outcome, up_for_s, probes) in [
        (NO_ROUTE, 5, vec![0]),
        (NO_ROUTE, 6, vec![1, 2]),
        (REFUSED, 0, vec![1, 2]),
    ] {
        let subject = &mut Subject::default();
        run(subject, 0..1, &[CONNECTION], outcome);
        subject
            .check()
            .decide_after_recovery(Time::ZERO, Duration::from_secs(up_for_s));
        assert_eq!(run(subject, 0..4, &[], outcome).0, probes);
        assert!(subject.check().down_reason().is_some());
    }
}

/// Returns a check whose first probe, for `finding`, was degraded.
fn probe_degraded_origin(finding: Finding) -> Subject {
    let mut subject = Subject::default();
    subject.report(Time::ZERO, finding);
    subject.check().start_probe(Time::ZERO);
    if !subject.check().degrade(Time::ZERO, || true) {
        subject.finish_probe(Time::ZERO, Outcome::Pass);
    }
    subject
}

#[test]
fn a_degraded_probe_counts_only_after_sustained_error_responses() {
    for &severity in Severity::ALL {
        let reasons = [RESPONSE, CONNECTION].map(|kind| {
            probe_degraded_origin(kind.with_severity(severity))
                .check()
                .verdict_reason()
        });
        let expected = (severity >= Severity::Sustained).then_some(Reason::Degraded);
        assert_eq!(reasons, [expected, None], "{severity:?}");
    }
}

#[test]
fn a_local_degradation_ends_with_rise_plain_passes_or_becomes_a_down() {
    let subject = &mut probe_degraded_origin(RESPONSE.with_severity(Severity::Outage));
    assert_eq!(run(subject, 0..60, &[], Outcome::Pass).0, [5, 6]);
    assert!(subject.check.is_none());

    let subject = &mut probe_degraded_origin(RESPONSE.with_severity(Severity::Outage));
    let down = vec![Some(Reason::ConnectRefused)];
    assert_eq!(run(subject, 0..10, &[], REFUSED), (vec![5, 6, 7], down));
}

#[test]
fn a_local_degradation_outlasts_a_minute_only_if_requests_fail_again() {
    let outage = RESPONSE.with_severity(Severity::Outage);
    let subject = &mut probe_degraded_origin(outage);
    // Returns the time at which degraded probes cease to keep the origin degraded.
    let find_end = |check: &mut LocalCheck| {
        (0..1_000).find_map(|_| {
            let now = check.wakes_at();
            check.start_probe(now);
            assert!(check.degrade(now, || true));
            check.verdict_reason().is_none().then_some(now)
        })
    };
    assert_eq!(find_end(subject.check()), Some(Time::ZERO + DEGRADED_HOLD));
    subject.report(Time::from_millis(61_000), outage);
    assert_eq!(find_end(subject.check()), None);
}

#[test]
fn an_adopted_down_is_probed_with_the_shared_up_and_ends_with_one_pass() {
    let reason = Reason::ConnectRefused;
    for (outcome, passes) in [(NOT_PERMITTED, vec![6]), (REFUSED, vec![6, 7])] {
        let subject = &mut Subject {
            check: Some(LocalCheck::new(Time::ZERO, PACE, Mutations::NONE)),
            ..Subject::default()
        };
        subject.check().adopt(reason);
        assert_eq!(run(subject, 0..1, &[], outcome), (vec![], vec![]));
        let resume = |check: LocalCheck| check.on_shared_verdict(Time::from_millis(1_000), true);
        assert_eq!(subject.apply(resume), Some(Some(reason)));
        assert_eq!(run(subject, 1..2, &[], outcome), (vec![1], vec![]));
        // Only a measured failure confirms the Down, which then needs `rise` passes.
        assert_eq!(
            run(subject, 2..20, &[], Outcome::Pass),
            (passes, vec![None])
        );
    }
}
