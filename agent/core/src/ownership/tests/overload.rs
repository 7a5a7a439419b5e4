//! Ownership while the probe threads are over capacity and stretch their intervals.

use super::*;

const SECOND: Duration = Duration::from_secs(1);

impl Bench {
    /// Advances the clock by `seconds`, with all intervals stretched fourfold.
    fn advance_stretched(&mut self, seconds: u32) {
        let stretch = Stretch::from_delay(3 * SECOND, 4 * SECOND);
        for _ in 0..seconds {
            self.ownership.set_probe_load(stretch, Some(self.now));
            self.advance(SECOND);
        }
    }
}

#[test]
fn a_result_is_overdue_only_after_a_whole_period_on_schedule() {
    let mut bench = Bench::new(3, 40);
    bench.advance_stretched(60);
    assert_eq!(bench.counters.outcomes_overdue, 0);
    assert_eq!(bench.counters.unmeasurable, 0);
    bench.advance(2 * SECOND);
    assert!(bench.counters.outcomes_overdue > 0);
}

#[test]
fn one_probe_without_a_slot_does_not_move_a_new_check() {
    let mut bench = Bench::new(3, 40);
    let n = bench.probed_numbers(40)[0];
    let reason = Unmeasured::InFlightFull.cause();
    for (in_a_row, stays) in [(1, true), (2, true), (3, false)] {
        bench.send_report(n, ReportKind::Unmeasured { reason, in_a_row });
        assert_eq!(bench.is_probing(n), stays, "{in_a_row}");
    }
}

/// A quarter of the checks fail within one configured interval. On schedule, that is a quarter of
/// all probes. With fourfold intervals, it is every probe.
#[test]
fn the_brake_compares_failures_with_the_real_probe_rate() {
    for (is_stretched, brakes) in [(false, 0), (true, 1)] {
        let mut bench = Bench::new(1, 400);
        let in_own_network = |n: u32| {
            let meta = bench.ownership.checks().meta(check_id(n)).unwrap();
            let network = n.into();
            (check_id(n), CheckMeta { network, ..meta })
        };
        let checks: Vec<_> = (0..400).map(in_own_network).collect();
        bench.with_context(|ownership, ctx| ownership.update_checks(ctx, &checks, &[]));
        for n in 0..400 {
            bench.report_verdict(n, Verdict::Up);
        }
        bench.advance_stretched(u32::from(is_stretched));
        for n in 0..100 {
            bench.report_one_failure(n);
            bench.advance(SECOND / 100);
        }
        bench.report_verdict(0, Verdict::Down);
        assert_eq!(bench.counters.brakes, brakes, "{is_stretched}");
    }
}
