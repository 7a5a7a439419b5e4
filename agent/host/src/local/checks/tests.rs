//! Tests of the local checks and their timers.

use super::*;

const ID: CheckId = CheckId([1; 16]);
const PACE: ProbeSettings = ProbeSettings {
    fall: 3,
    rise: 2,
    fast: Duration::from_secs(1),
    down: Duration::from_secs(5),
    refusal_delay: Duration::ZERO,
};
const RESPONSE: Finding = Finding::of_responses(Severity::Uncounted);
const CONNECTION: Finding = Finding::of_connections(Severity::Uncounted);
const REFUSED: Outcome = Outcome::Fail(Reason::ConnectRefused);

const NONE_AVOIDED: &BTreeSet<CheckId> = &BTreeSet::new();

/// Reports `kinds` ten times a second, and returns the seconds of the probes and the changes.
fn run(
    checks: &mut LocalChecks,
    seconds: std::ops::Range<u64>,
    kinds: &[Finding],
    outcome: Outcome,
) -> (Vec<u64>, Vec<Option<Reason>>) {
    run_avoided(checks, NONE_AVOIDED, seconds, kinds, outcome)
}

fn run_avoided(
    checks: &mut LocalChecks,
    avoided: &BTreeSet<CheckId>,
    seconds: std::ops::Range<u64>,
    kinds: &[Finding],
    outcome: Outcome,
) -> (Vec<u64>, Vec<Option<Reason>>) {
    let (mut probes, mut changes) = (Vec::new(), Vec::new());
    for tenth in seconds.start * 10..seconds.end * 10 {
        let now = Time::from_millis(tenth * 100);
        for kind in kinds {
            checks.on_report(now, ID, *kind, || Some(PACE));
        }
        while checks.poll_due(now, avoided).is_some() {
            assert!(checks.try_start_probe(now, ID, || true));
            probes.push(tenth / 10);
            changes.extend(checks.on_result(now, ID, outcome, |_| Clearance::Granted));
        }
    }
    (probes, changes)
}

#[test]
fn fall_failures_make_a_local_down_and_rise_passes_end_it() {
    let checks = &mut LocalChecks::default();
    let down = run(checks, 0..10, &[CONNECTION], REFUSED);
    assert_eq!(down, (vec![0, 1, 2, 7], vec![Some(Reason::ConnectRefused)]));
    assert_eq!(
        run(checks, 10..60, &[], Outcome::Pass),
        (vec![12, 13], vec![None])
    );
    assert_eq!((checks.next_timeout(), checks.failing), (Time::NEVER, 0));
}

#[test]
fn passing_probes_back_off_to_one_a_minute_for_any_mix_of_reports() {
    for kinds in [&[RESPONSE][..], &[CONNECTION], &[RESPONSE, CONNECTION]] {
        let (probes, changes) = run(&mut LocalChecks::default(), 0..660, kinds, Outcome::Pass);
        assert_eq!(
            probes.iter().filter(|it| **it >= 60).count(),
            10,
            "{probes:?}"
        );
        assert!(changes.is_empty());
    }
}

#[test]
fn error_responses_do_not_delay_the_reaction_to_a_failed_connection() {
    let checks = &mut LocalChecks::default();
    run(checks, 0..130, &[RESPONSE], Outcome::Pass);
    assert_eq!(
        run(checks, 130..134, &[CONNECTION], REFUSED).0,
        [130, 131, 132]
    );
}

#[test]
fn a_local_down_ends_if_a_quota_prevents_its_probes() {
    let checks = &mut LocalChecks::default();
    run(checks, 0..4, &[CONNECTION], REFUSED);
    let cancelled_s = (8..600).find(|second| {
        let now = Time::from_millis(second * 1_000);
        checks.poll_due(now, NONE_AVOIDED) == Some((ID, Step::Cancel))
            || checks.try_start_probe(now, ID, || false)
    });
    assert_eq!(cancelled_s, Some(8 + LOCAL_UNMEASURED_MAX.as_secs()));
    assert!(checks.cancel(ID));
}

#[test]
fn a_local_down_returns_after_a_shared_down_until_one_probe_passes() {
    let (down, at) = (Some(Reason::ConnectRefused), Time::from_millis);
    for (outcome, probes, changes) in [
        (REFUSED, vec![30, 35], vec![]),
        (Outcome::Pass, vec![30], vec![None]),
    ] {
        let checks = &mut LocalChecks::default();
        run(checks, 0..4, &[CONNECTION], REFUSED);
        assert_eq!(checks.on_shared_verdict(at(4_000), ID, true), None);
        assert_eq!(checks.on_shared_verdict(at(4_000), ID, false), Some(None));
        assert_eq!(run(checks, 4..30, &[], REFUSED), (vec![], vec![]));
        assert_eq!(checks.on_shared_verdict(at(30_000), ID, true), Some(down));
        assert_eq!(run(checks, 30..40, &[], outcome), (probes, changes));
    }
}

#[test]
fn the_test_of_the_path_overlaps_the_last_of_fall_timeouts() {
    let mut checks = LocalChecks::default();
    let at = Time::from_millis;
    checks.on_report(at(0), ID, CONNECTION, || Some(PACE));
    for start_ms in [0, 3_000, 6_500] {
        assert_eq!(checks.next_timeout(), at(start_ms));
        assert!(matches!(
            checks.poll_due(at(start_ms), NONE_AVOIDED),
            Some((_, Step::First(_) | Step::Probe))
        ));
        assert!(checks.try_start_probe(at(start_ms), ID, || true));
        let tests = matches!(
            checks.poll_due(at(start_ms + 1_750), NONE_AVOIDED),
            Some((_, Step::TestPath(_)))
        );
        let timeout = Outcome::Fail(Reason::ConnectTimeout);
        let change = checks.on_result(at(start_ms + 2_000), ID, timeout, |_| Clearance::Granted);
        assert_eq!([tests, change.is_some()], [start_ms == 6_500; 2]);
    }
}

#[test]
fn an_idle_check_is_forgotten() {
    let checks = &mut LocalChecks::default();
    run(checks, 0..1, &[RESPONSE], Outcome::Pass);
    run(checks, 1..62, &[], Outcome::Pass);
    assert!(checks.ids().is_empty());
}

#[test]
fn provoked_reports_leave_room_for_failed_connections() {
    let mut checks = LocalChecks::default();
    let id = |n: usize| CheckId((n as u128).to_le_bytes());
    for kind in [RESPONSE, CONNECTION] {
        for n in 0..2 * LOCAL_CHECKS {
            checks.on_report(Time::ZERO, id(n), kind, || Some(PACE));
        }
        assert_eq!(
            checks.ids().len(),
            LOCAL_CHECKS / (2 - usize::from(kind.is_connect_failure))
        );
    }
}

#[test]
fn milder_findings_do_not_delay_the_reaction_to_a_more_severe_one() {
    for pair in Severity::ALL[1..].windows(2) {
        for milder in [
            Finding::of_responses(pair[0]),
            Finding::of_connections(pair[0]),
        ] {
            let checks = &mut LocalChecks::default();
            run(checks, 0..130, &[milder], Outcome::Pass);
            let (probes, _) = run(checks, 130..134, &[Finding::of_responses(pair[1])], REFUSED);
            assert_eq!(probes, [130, 131, 132], "{milder:?}");
        }
    }
}

#[test]
fn a_local_down_waits_for_an_owner_that_counts_refusals_on_schedule() {
    let pace = ProbeSettings {
        refusal_delay: PACE.fast,
        ..PACE
    };
    for (reason, last_s) in [(Reason::ConnectRefused, 3), (Reason::ConnectTimeout, 2)] {
        let checks = &mut LocalChecks::default();
        checks.on_report(Time::ZERO, ID, CONNECTION, || Some(pace));
        let down = run_avoided(checks, &[ID].into(), 0..5, &[], Outcome::Fail(reason));
        assert_eq!(down, (vec![0, 1, last_s], vec![Some(reason)]));
    }
}

#[test]
fn a_local_down_waits_only_while_the_pop_avoids_the_origin() {
    let pace = ProbeSettings {
        refusal_delay: 5 * PACE.fast,
        ..PACE
    };
    for (avoided_s, last_s) in [(0, 2), (4, 4)] {
        let checks = &mut LocalChecks::default();
        checks.on_report(Time::ZERO, ID, CONNECTION, || Some(pace));
        let (mut probes, _) = run_avoided(checks, &[ID].into(), 0..avoided_s, &[], REFUSED);
        probes.extend(run(checks, avoided_s..6, &[], REFUSED).0);
        assert_eq!(probes, [0, 1, last_s]);
        assert!(checks.is_down(ID));
    }
}
