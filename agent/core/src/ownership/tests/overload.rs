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

/// A delayed schedule extends the deadline of a result. Otherwise, an agent over capacity loses its
/// checks.
#[test]
fn a_result_is_overdue_only_after_a_whole_period_on_schedule() {
    let mut bench = Bench::new(3, 40);
    bench.advance_stretched(60);
    assert_eq!(bench.counters.outcomes_overdue, 0);
    assert_eq!(bench.counters.unmeasurable, 0);
    bench.advance(2 * SECOND);
    assert!(bench.counters.outcomes_overdue > 0);
}

/// A skipped probe does not make a member decline a new check. Otherwise, a busy moment moves new
/// checks.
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

/// An overload delays a Down from timeouts by 1 s. Otherwise, a shortage of CPU time looks like a
/// timeout.
#[test]
fn a_late_node_holds_a_down_for_a_limited_time() {
    let mut bench = Bench::new(1, 1);
    bench.report_verdict(0, Verdict::Up);
    assert_eq!(bench.own_slot(0), Some((Verdict::Up, Hold::Live)));
    bench.late_since = Some(bench.now);
    bench.report_verdict(0, Verdict::Down);
    bench.advance(Duration::from_millis(900));
    assert_eq!(bench.own_slot(0), Some((Verdict::Up, Hold::Live)));
    assert_eq!(bench.counters.downs_held, 1);
    bench.advance(Duration::from_millis(200));
    assert_eq!(bench.own_slot(0), Some((Verdict::Down, Hold::Live)));
}

impl Bench {
    /// Returns a POP in which this node is late, and a check that it does not probe.
    fn late_with_foreign_check() -> (Self, u32) {
        let mut bench = Self::new(3, 40);
        bench.late_since = Some(bench.now);
        let foreign = (0..40).find(|&n| !bench.is_probing(n)).unwrap();
        (bench, foreign)
    }

    /// Receives the next slot of the second member, about the check `n`.
    fn receive_slot(&mut self, n: u32, verdict: Verdict, reason: Cause) {
        let seq = self.store.claim_for_actor(actor(2)).seq + 1;
        let mut slot = crate::fixtures::up_slot(check_id(n), seq, actor(2).node);
        slot.value = Value {
            verdict,
            reason,
            agreed: 1,
            ..slot.value
        };
        self.store.apply_delta(&Delta {
            actor: actor(2),
            lo: 0,
            hi: seq,
            trim: 0,
            snapshot: true,
            slots: vec![slot],
        });
        self.with_context(|ownership, ctx| ownership.on_slots_changed(ctx, &[slot.check]));
    }

    fn is_current_after(&mut self, seconds: u32, n: u32) -> bool {
        for _ in 0..seconds {
            self.advance(SECOND);
            self.with_context(Ownership::process_backlog);
        }
        let checks = self.ownership.checks();
        checks[checks.index_of(check_id(n)).unwrap()].is_current
    }
}

#[test]
fn a_prober_without_a_result_does_not_replace_a_verdict_before_it_expires() {
    for reason in [Cause::PASSED, Unmeasured::InFlightFull.cause()] {
        for is_late in [true, false] {
            let (mut bench, foreign) = Bench::late_with_foreign_check();
            bench.late_since = bench.late_since.filter(|_| is_late);
            bench.receive_slot(foreign, Verdict::Up, Cause::PASSED);
            bench.receive_slot(foreign, Verdict::Unknown, reason);
            assert!(bench.is_current_after(2, foreign));
            assert!(!bench.is_current_after(if is_late { 60 } else { 5 }, foreign));
            assert_eq!(bench.table_verdict(foreign), Some(Verdict::Up));
            bench.late_since = None;
            bench.advance(30 * SECOND);
            assert_eq!(bench.table_verdict(foreign), Some(Verdict::Unknown));
        }
    }
}

#[test]
fn only_an_up_verdict_stops_being_current_while_its_owner_is_silent() {
    for (verdict, reason) in [
        (Verdict::Up, Cause::PASSED),
        (Verdict::Down, Reason::BadStatus.cause()),
    ] {
        let (mut bench, foreign) = Bench::late_with_foreign_check();
        bench.receive_slot(foreign, verdict, reason);
        assert!(
            bench.is_current_after(30, foreign),
            "a slow POP keeps its verdicts"
        );
        let owner = healthy_member(2, bench.advertised_hash());
        bench.set_view(Candidacy {
            suspect: true,
            ..owner
        });
        assert!(bench.is_current_after(5, foreign));
        assert_eq!(bench.is_current_after(2, foreign), verdict == Verdict::Down);
        bench.set_view(owner);
        assert!(bench.is_current_after(2, foreign));
    }
}

#[test]
fn lasting_overload_does_not_hold_a_down() {
    let mut bench = Bench::new(1, 1);
    bench.report_verdict(0, Verdict::Up);
    bench.late_since = Some(bench.now);
    bench.advance(Duration::from_secs(1));
    bench.report_verdict(0, Verdict::Down);
    assert_eq!(bench.own_slot(0), Some((Verdict::Down, Hold::Live)));
}

#[test]
fn overload_does_not_hold_the_down_of_an_origin_that_responded_or_refused() {
    for reason in [Reason::BadStatus, Reason::ConnectRefused] {
        let mut bench = Bench::new(1, 1);
        bench.report_verdict(0, Verdict::Up);
        bench.late_since = Some(bench.now);
        bench.report_result(0, Verdict::Down, reason.cause(), 0);
        bench.advance(Duration::ZERO);
        assert_eq!(bench.own_slot(0), Some((Verdict::Down, Hold::Live)));
    }
}

#[test]
fn shedding_stops_while_most_members_are_overloaded() {
    let mut bench = Bench::new(4, 400);
    for n in bench.probed_numbers(400) {
        bench.report_verdict(n, Verdict::Up);
    }
    let mine = check_id(bench.probed_numbers(400)[0]);
    let template = bench.store.find_slot(actor(1), mine).expect("a slot");
    let foreign: Vec<u32> = (0..400).filter(|&n| !bench.is_probing(n)).collect();
    let decline = |bench: &mut Bench, node: u64| {
        let check = check_id(foreign[usize::try_from(node).unwrap()]);
        bench.store.apply_delta(&Delta {
            actor: actor(node),
            lo: 0,
            hi: 1,
            trim: 0,
            snapshot: true,
            slots: vec![Slot {
                check,
                seq: 1,
                hold: Hold::Declined,
                ..template
            }],
        });
        bench.with_context(|ownership, ctx| ownership.on_slots_changed(ctx, &[check]));
    };
    let sheds_within = |bench: &mut Bench, seconds: u32| {
        let before = bench.counters.handed_over;
        bench.with_context(Ownership::tick);
        bench.advance_with_takeovers(seconds, 400);
        bench.counters.handed_over > before
    };
    bench.late_since = Some(bench.now);
    decline(&mut bench, 2);
    assert!(sheds_within(&mut bench, 35), "one of three peers");
    decline(&mut bench, 3);
    assert!(!sheds_within(&mut bench, 10), "two of three peers");
    bench.late_since = Some(bench.now);
    assert!(sheds_within(&mut bench, 35), "a new overload");
}

impl Bench {
    /// Advances by `seconds`, while the last member takes over each of the first `checks` that this node declines.
    pub(super) fn advance_with_takeovers(&mut self, seconds: u32, checks: u32) {
        let peer = actor(self.ownership.member_ids().count() as u64);
        for _ in 0..seconds {
            for check in (0..checks).map(check_id) {
                let winner = self.store.winning_slot(check);
                let Some(own) = winner.filter(|winner| {
                    winner.actor == actor(1) && winner.slot.hold == Hold::Declined
                }) else {
                    continue;
                };
                let lo = self.store.claim_for_actor(peer).seq;
                let slot = Slot {
                    seq: lo + 1,
                    term: own.slot.term + 1,
                    hold: Hold::Live,
                    ..own.slot
                };
                self.store.apply_delta(&Delta {
                    actor: peer,
                    lo,
                    hi: lo + 1,
                    trim: 0,
                    snapshot: lo == 0,
                    slots: vec![slot],
                });
                self.with_context(|ownership, ctx| ownership.on_slots_changed(ctx, &[check]));
            }
            self.advance(SECOND);
        }
    }
}
