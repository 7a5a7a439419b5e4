//! Tests of the backgrounds of one check.

use Severity::{Failing, Isolated, Outage, Sustained, Uncounted};

use super::*;

const CHECK: CheckId = CheckId([7; 16]);

fn assess(backgrounds: &mut Backgrounds, ms: u64, severity: Severity) -> Assessment {
    let now = Time::from_millis(ms);
    backgrounds.remove_expired(now);
    backgrounds.assess(
        now,
        CheckReport::new(CHECK, Finding::of_responses(severity)),
    )
}

fn shows_fault(backgrounds: &mut Backgrounds, ms: u64, severity: Severity) -> bool {
    assess(backgrounds, ms, severity).shows_fault()
}

#[test]
fn a_steady_rate_is_no_evidence_on_any_number_of_servers() {
    for severity in [Uncounted, Isolated, Failing, Sustained] {
        for (servers, gap_ms) in [(1, 500), (1, 2_500), (1, 7_000), (28, 4_000), (168, 4_000)] {
            let backgrounds = &mut Backgrounds::default();
            assert!(shows_fault(backgrounds, 0, severity));
            for ms in (gap_ms..600_000).step_by(gap_ms as usize) {
                for _ in 0..servers {
                    // An incident ends with the first report after its 3 s.
                    let is_settled = ms > 5 * 3_000_u64.next_multiple_of(gap_ms);
                    assert!(
                        !(shows_fault(backgrounds, ms, severity) && is_settled),
                        "{severity:?} at {ms}"
                    );
                }
            }
            assert!(shows_fault(
                backgrounds,
                600_000,
                Severity::ALL[severity as usize + 1]
            ));
        }
    }
}

#[test]
fn rare_reports_are_a_background_that_ends_a_pause() {
    let expected = Assessment::Background {
        is_rising: true,
        ends_pause: true,
    };
    for severity in [Uncounted, Isolated, Failing, Sustained] {
        let backgrounds = &mut Backgrounds::default();
        for ms in (0..600_000).step_by(50_000) {
            let assessment = assess(backgrounds, ms, severity);
            assert!(
                assessment == expected || ms <= 250_000,
                "{severity:?} at {ms}"
            );
        }
    }
}

#[test]
fn reports_after_an_earlier_episode_are_evidence_until_they_are_steady() {
    for severity in [Uncounted, Failing] {
        let backgrounds = &mut Backgrounds::default();
        for second in 0..21 {
            assess(backgrounds, second * 1_000, severity);
        }
        let evidence = [55, 56, 57, 58, 59, 60, 61]
            .map(|second| shows_fault(backgrounds, second * 1_000, severity));
        assert_eq!(evidence, [true, true, true, true, true, false, false]);
    }
}

#[test]
fn the_reports_of_an_avoided_fault_stay_evidence() {
    let backgrounds = &mut Backgrounds::default();
    for second in 0..21 {
        assess(backgrounds, second * 1_000, Failing);
    }
    // Each avoidance ends after 2 s, and the origin's next requests fail again.
    for ms in (55_000..120_000).step_by(3_000) {
        assert!(shows_fault(backgrounds, ms, Failing), "{ms}");
        backgrounds.confirm(Time::from_millis(ms + 100), CHECK);
    }
}

#[test]
fn a_late_avoidance_confirms_the_reports_since_a_pause_but_not_steady_ones() {
    for (first_s, is_evidence) in [(55, true), (21, false)] {
        let backgrounds = &mut Backgrounds::default();
        for second in (0..21).chain(first_s..60) {
            assess(backgrounds, second * 1_000, Failing);
        }
        backgrounds.confirm(Time::from_millis(59_500), CHECK);
        assert_eq!(shows_fault(backgrounds, 62_000, Failing), is_evidence);
    }
}

#[test]
fn pauses_cause_at_most_one_probe_per_interval_and_per_pause() {
    for (interval_s, probes) in [(2, 25), (30, 9)] {
        let backgrounds = &mut Backgrounds::default();
        let mut count = 0;
        for second in (0..600).step_by(6) {
            // The two series have their own pauses.
            let severity = if second % 12 == 0 { Isolated } else { Failing };
            let now = Time::from_millis(second * 1_000);
            let is_probed = assess(backgrounds, second * 1_000, severity).ends_pause()
                && second >= 300
                && backgrounds.try_end_pause(now, CHECK, Duration::from_secs(interval_s));
            count += usize::from(is_probed);
        }
        assert!((probes..=probes + 1).contains(&count), "{count}");
    }
}

#[test]
fn an_outage_never_becomes_a_background() {
    let backgrounds = &mut Backgrounds::default();
    assert!((0..600).all(|second| shows_fault(backgrounds, second * 1_000, Outage)));
}

#[test]
fn faults_that_probes_confirm_leave_no_background() {
    let backgrounds = &mut Backgrounds::default();
    for ms in (0..600_000).step_by(20_000) {
        assert!(
            shows_fault(backgrounds, ms, Isolated) && shows_fault(backgrounds, ms + 100, Failing)
        );
        backgrounds.explain(Time::from_millis(ms + 200), CHECK);
    }
}

#[test]
fn the_first_errors_of_many_servers_are_a_surge() {
    let backgrounds = &mut Backgrounds::default();
    for ms in (0..100_000).step_by(10_000) {
        shows_fault(backgrounds, ms, Isolated);
    }
    let surge = [100_000, 100_100, 100_200]
        .map(|ms| assess(backgrounds, ms, Isolated) == Assessment::Surge);
    assert_eq!(surge, [false, false, true]);
}

#[test]
fn a_member_relies_on_the_prober_for_one_kind_and_for_a_limited_time() {
    let [prober, member] = &mut [Backgrounds::default(), Backgrounds::default()];
    for ms in (0..=100_000).step_by(10_000) {
        shows_fault(prober, ms, Isolated);
    }
    let now = Time::from_millis(100_000);
    prober
        .list_established(now, CHECK, |_| true)
        .for_each(|known| member.receive(now, known));
    assert!(member.is_known(now + 19 * MINUTE, CHECK, Finding::of_responses(Isolated)));
    assert!(!member.is_known(now, CHECK, Finding::of_responses(Failing)));
    assert!(!member.is_known(now, CHECK, Finding::of_connections(Isolated)));
    member.remove_expired(now + 20 * MINUTE);
    prober.remove_expired(now + BACKGROUND_MEMORY);
    assert!(member.is_empty() && prober.is_empty());
}
