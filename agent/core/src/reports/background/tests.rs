//! Tests of the backgrounds of one check.

use Severity::{Failing, Isolated, Outage, Sustained, Uncounted};

use super::*;

const CHECK: CheckId = CheckId([7; 16]);

fn shows_fault(backgrounds: &mut Backgrounds, ms: u64, severity: Severity) -> bool {
    let now = Time::from_millis(ms);
    backgrounds.remove_expired(now);
    backgrounds
        .assess(
            now,
            CheckReport::new(CHECK, Finding::of_responses(severity)),
        )
        .shows_fault()
}

#[test]
fn a_steady_rate_is_no_evidence_on_any_number_of_servers() {
    for severity in [Uncounted, Isolated, Failing, Sustained] {
        for (servers, gap_ms) in [
            (1, 500),
            (1, 2_500),
            (1, 7_000),
            (1, 50_000),
            (28, 4_000),
            (168, 4_000),
        ] {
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
    let surge = [100_000, 100_100, 100_200].map(|ms| shows_fault(backgrounds, ms, Isolated));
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
