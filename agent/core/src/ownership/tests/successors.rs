//! Tests what a member inherits, keeps and counts when a check changes its prober.

use super::*;
use crate::fixtures::up_slot;

const SECOND: Duration = Duration::from_secs(1);

impl Bench {
    /// Applies a winning slot of member 2 for check `n`. `term` must grow with each call.
    fn apply_winning_slot(&mut self, n: u32, term: u64, hold: Hold, contrary: u8) {
        let mut slot = up_slot(check_id(n), term, NodeId(2));
        (slot.term, slot.hold, slot.value.contrary) = (term, hold, contrary);
        let _ = self.store.apply_delta(&Delta {
            actor: actor(2),
            lo: 0,
            hi: term,
            trim: 0,
            snapshot: true,
            slots: vec![slot],
        });
        self.with_context(|ownership, ctx| ownership.on_slots_changed(ctx, &[check_id(n)]));
    }

    fn set_peer_suspect(&mut self, suspect: bool) {
        let view = healthy_member(2, self.advertised_hash());
        self.set_view(Candidacy { suspect, ..view });
        self.advance(SECOND / 4);
    }

    /// Returns node 1 of 2 as the shadow of a check whose owner is suspect, and that check.
    fn with_shadow() -> (Self, u32) {
        let mut bench = Self::new(2, 8);
        let other = (0..8).find(|&n| !bench.is_probing(n)).unwrap();
        bench.apply_winning_slot(other, 1, Hold::Live, 0);
        for own in bench.probed_numbers(8) {
            bench.report_verdict(own, Verdict::Up);
        }
        // The shadow budget needs time to fill.
        bench.advance(10 * SECOND);
        bench.set_peer_suspect(true);
        assert!(bench.is_probing(other));
        (bench, other)
    }

    fn shadow_probes(&self) -> u64 {
        self.ownership.unscheduled_probe_counts()[3]
    }
}

/// An overruled member takes its check back only after a passed probe. Otherwise, a blocked member
/// takes it back, and completes a Down early.
#[test]
fn an_overruled_member_takes_its_check_back_only_with_a_passed_probe() {
    let failure = Reason::BadStatus.cause();
    let endings = [
        (Verdict::Down, failure, Hold::Declined),
        (Verdict::Up, Cause::PASSED, Hold::Live),
    ];
    for (verdict, reason, hold) in endings {
        let mut bench = Bench::new(2, 8);
        let own = bench.probed_numbers(8)[0];
        bench.report_verdict(own, Verdict::Up);
        bench.report_result(own, Verdict::Down, failure, 0);
        bench.with_context(|ownership, ctx| {
            let question = ownership.take_vote_requests()[&NodeId(2)][0];
            let (request_id, check, answer) = (question.request_id, question.check, Vote::Pass);
            ownership.on_vote_received(
                ctx,
                NodeId(2),
                Opinion {
                    request_id,
                    check,
                    answer,
                },
            );
        });
        bench.apply_winning_slot(own, 9, Hold::Live, 0);
        assert!(!bench.is_probing(own));
        bench.advance(31 * SECOND);
        assert!(bench.is_probing(own));
        // One lost probe neither takes the check back nor extends the decline.
        bench.report_result(own, Verdict::Up, failure, 1);
        assert_eq!(bench.own_slot(own), Some((Verdict::Up, Hold::Declined)));
        assert!(bench.is_probing(own));
        bench.report_result(own, verdict, reason, 0);
        // A failure for all members would become the owner's Down in this time.
        assert!(bench.is_probing(own));
        bench.advance(3 * SECOND + SECOND / 4);
        assert_eq!(bench.own_slot(own), Some((Verdict::Up, hold)));
        assert_eq!(bench.is_probing(own), hold == Hold::Live);
    }
}

/// The first probe of a takeover replaces the last inherited result. Otherwise, two failures from
/// one interval cause an early Down.
#[test]
fn a_catch_up_probe_replaces_the_last_inherited_failure() {
    let mut bench = Bench::new_joining(2, 8);
    let own = Bench::new(2, 8).probed_numbers(8)[0];
    bench.apply_winning_slot(own, 1, Hold::Released, 2);
    bench.with_context(Ownership::set_ready);
    let inherited = bench.out.iter().find_map(|output| match output {
        Output::Start { check, inherit, .. } if *check == check_id(own) => *inherit,
        _ => None,
    });
    assert_eq!(inherited.map(|state| state.contrary), Some(1));
}

#[test]
fn a_shadows_probes_are_counted_until_the_owner_has_taken_the_check_back() {
    let (mut bench, other) = Bench::with_shadow();
    bench.report_verdict(other, Verdict::Up);
    bench.store.record_own_seq_sent(u64::MAX);
    bench.set_peer_suspect(false);
    bench.report_verdict(other, Verdict::Up);
    bench.report_verdict(other, Verdict::Up);
    assert_eq!(bench.shadow_probes(), 3);
}

#[test]
fn a_result_that_arrives_after_the_stop_is_counted_as_a_handover() {
    let (mut bench, other) = Bench::with_shadow();
    bench.set_peer_suspect(false);
    assert!(!bench.is_probing(other));
    let handovers = bench.ownership.unscheduled_probe_counts()[1];
    bench.report_verdict(other, Verdict::Up);
    assert_eq!(bench.ownership.unscheduled_probe_counts()[1], handovers + 1);
    assert_eq!(bench.shadow_probes(), 0);
}

#[test]
fn a_result_that_arrives_after_the_removal_of_its_check_is_counted_as_a_handover() {
    let mut bench = Bench::new(1, 1);
    let report = Report {
        check: check_id(0),
        generation: 1,
        kind: ReportKind::Measured {
            verdict: Verdict::Up,
            reason: Cause::PASSED,
            contrary: 0,
            latency_us: 100,
        },
    };
    bench.with_context(|ownership, ctx| {
        ownership.update_checks(ctx, &[], &[report.check]);
        ownership.on_probe_report(ctx, &report);
    });
    assert_eq!(bench.ownership.unscheduled_probe_counts(), [0, 1, 0, 0, 0]);
}

/// A lower rank shadows a suspect owner if the ranks between lack the check. Otherwise, differing
/// configurations leave a gap until the owner is declared dead.
#[test]
fn a_low_rank_shadows_a_suspect_owner_only_if_the_ranks_between_lack_the_check() {
    for others_have_checks in [true, false] {
        let mut bench = Bench::new(8, 64);
        let is_low = |&n: &u32| {
            let ix = bench.ownership.checks().index_of(check_id(n)).unwrap();
            let ranks = bench.ownership.ranks();
            ranks.ranked_nodes(ix)[0] == NodeId(2) && !ranks.is_in_top_ranks(ix, NodeId(1))
        };
        let check = (0..64).find(is_low).unwrap();
        bench.apply_winning_slot(check, 1, Hold::Live, 0);
        for node in (3..=8).filter(|_| !others_have_checks) {
            bench.set_view(healthy_member(node, 0));
        }
        bench.advance(10 * SECOND);
        assert!(!bench.is_probing(check));
        bench.set_peer_suspect(true);
        assert_eq!(bench.is_probing(check), !others_have_checks);
    }
}

/// A member on the minority side of a partition also shadows its earlier suspects. Otherwise, their
/// checks wait until they are declared dead.
#[test]
fn a_member_that_suspects_most_peers_also_shadows_its_first_suspect() {
    let mut bench = Bench::new(4, 64);
    let order = [2, 3, 4, 1].map(NodeId);
    let is_last = |&n: &u32| {
        let ix = bench.ownership.checks().index_of(check_id(n)).unwrap();
        bench.ownership.ranks().ranked_nodes(ix) == order
    };
    let check = (0..64).find(is_last).unwrap();
    bench.apply_winning_slot(check, 1, Hold::Live, 0);
    bench.set_peer_suspect(true);
    assert!(!bench.is_probing(check));
    for node in [3, 4] {
        let view = healthy_member(node, bench.advertised_hash());
        bench.set_view(Candidacy {
            suspect: true,
            ..view
        });
    }
    bench.advance(SECOND / 4);
    assert!(bench.is_probing(check));
}
