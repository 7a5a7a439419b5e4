//! Tests of the path, and their effect on Down verdicts.

use watchfire_wire::message::replica::FailureShare;

use super::*;
use crate::io::{BrakeReleaseReason, Event};
use crate::limits::{PATH_GAP, UNCONFIRMED_WAIT};

const SECOND: Duration = Duration::from_secs(1);
const IPV6: u64 = 1 << 63;
const SILENT: Respond = |_, _| Vote::Fail;

impl Bench {
    /// Returns node 1 of `nodes`, with one check in each of `networks`. Its own checks are Up. The
    /// network 1,000 has a reference address.
    fn with_networks(nodes: u64, networks: impl IntoIterator<Item = u64>) -> Self {
        let mut bench = Self::new(nodes, 0);
        let meta = |network| CheckMeta {
            network,
            reference: network == 1_000,
            ..META
        };
        let all: Vec<_> = (0..)
            .zip(networks)
            .map(|(n, network)| (check_id(n), meta(network)))
            .collect();
        bench.with_context(|ownership, ctx| ownership.update_checks(ctx, &all, &[]));
        let digest = bench.advertised_hash();
        (2..=nodes).for_each(|node| bench.set_view(healthy_member(node, digest)));
        bench.advance(SECOND / 4);
        for n in bench.probed_numbers(all.len() as u32) {
            bench.report_verdict(n, Verdict::Up);
        }
        bench
    }

    /// Lets check 0 time out while the other origins `respond`, and returns whether it is Down.
    fn fail_first_check(&mut self, respond: Respond) -> bool {
        self.respond = respond;
        self.report_verdict(0, Verdict::Down);
        self.is_down(0)
    }

    fn is_down(&self, n: u32) -> bool {
        self.own_slot(n) == Some((Verdict::Down, Hold::Live))
    }

    fn releases(&self) -> Vec<BrakeReleaseReason> {
        let reason = |output: &Output| match output {
            Output::Event(Event::Released(reason)) => Some(*reason),
            _ => None,
        };
        self.out.iter().filter_map(reason).collect()
    }
}

/// A test of the path starts with only four origins. Otherwise, each test costs 40 probes.
#[test]
fn a_working_path_costs_few_probes_and_a_response_costs_none() {
    for (reason, probes) in [
        (Reason::ConnectTimeout, 16),
        (Reason::ConnectRefused, 4),
        (Reason::FirstByteTimeout, 4),
        (Reason::BadStatus, 0),
    ] {
        let mut bench = Bench::with_networks(1, 0..500);
        bench.report_result(0, Verdict::Down, reason.cause(), 0);
        bench.advance(Duration::ZERO);
        assert!(bench.is_down(0));
        assert_eq!(bench.path_probes, probes, "{reason:?}");
    }
}

/// A dead path needs six silent origins in three networks. Otherwise, the failure of one provider
/// is held for an hour.
#[test]
fn silence_engages_the_brake_only_if_the_origins_are_diverse() {
    let ipv6 = |count: u64| (0..count).map(|network| IPV6 | network);
    let rows: [(Vec<u64>, Respond, bool); 7] = [
        (vec![0, 0, 1, 1, 2, 2], SILENT, true),
        (vec![0, 1, 2, 3, 4], SILENT, false),
        ([0, 1].repeat(10), SILENT, false),
        (ipv6(1).chain([0, 0, 0, 1, 1]).collect(), SILENT, true),
        (
            ipv6(7).chain(0..40).collect(),
            |network, _| {
                if network < IPV6 {
                    Vote::Pass
                } else {
                    Vote::Fail
                }
            },
            false,
        ),
        (
            ipv6(8).chain(0..40).collect(),
            |network, _| {
                if network < IPV6 {
                    Vote::Pass
                } else {
                    Vote::Fail
                }
            },
            true,
        ),
        (
            vec![0, 0, 1_000],
            |network, _| if network == 0 { Vote::Pass } else { Vote::Fail },
            true,
        ),
    ];
    for (networks, respond, is_held) in rows {
        let mut bench = Bench::with_networks(1, networks.clone());
        assert_eq!(bench.fail_first_check(respond), !is_held, "{networks:?}");
        assert_eq!(bench.counters.brakes, u64::from(is_held), "{networks:?}");
    }
}

/// Further tests of the path extend a sample of networks that is too small. Otherwise, a failure of
/// nine tenths of the origins is held.
#[test]
fn more_than_a_twentieth_of_the_networks_must_respond() {
    let four_percent = |network: u64, _| {
        if network % 25 == 1 {
            Vote::Pass
        } else {
            Vote::Fail
        }
    };
    let ten_percent = |network: u64, _| {
        if network % 10 == 1 {
            Vote::Pass
        } else {
            Vote::Fail
        }
    };
    for (respond, is_down) in [(four_percent as Respond, false), (ten_percent, true)] {
        let mut bench = Bench::with_networks(1, 0..200);
        bench.fail_first_check(respond);
        bench.advance(20 * SECOND);
        assert_eq!(bench.is_down(0), is_down);
    }
}

/// Reference addresses decide whether the path works. Otherwise, a failure of all origins is held.
#[test]
fn a_reference_address_that_responds_proves_the_path() {
    let mut bench = Bench::with_networks(1, (0..30).chain([1_000]));
    assert!(bench.fail_first_check(|network, _| if network == 1_000 {
        Vote::Pass
    } else {
        Vote::Fail
    }));
}

/// The recovery of the path discards the held failures. Otherwise, failures from an outage cause a
/// burst of votes.
#[test]
fn a_recovery_discards_the_held_failures_and_a_partial_one_confirms_them() {
    let partial = |network, _| if network > 6 { Vote::Pass } else { Vote::Fail };
    for (respond, reason, is_down) in [
        (
            (|_, _| Vote::Pass) as Respond,
            BrakeReleaseReason::Passing,
            false,
        ),
        (partial, BrakeReleaseReason::Split, true),
    ] {
        let mut bench = Bench::with_networks(1, 0..9);
        bench.fail_first_check(SILENT);
        bench.respond = respond;
        bench.advance(PATH_GAP + SECOND);
        assert_eq!(
            (bench.releases(), bench.is_down(0)),
            (vec![reason], is_down)
        );
    }
}

/// The brake's hold is limited. Otherwise, a real outage stays hidden.
#[test]
fn a_dead_path_holds_a_down_for_the_configured_time() {
    let mut bench = Bench::with_networks(1, 0..9);
    (bench.config.brake.hold, bench.config.brake.hold_dark) = (10 * SECOND, 60 * SECOND);
    bench.fail_first_check(SILENT);
    bench.advance(59 * SECOND);
    assert!(!bench.is_down(0) && !bench.ownership.checks()[0].is_current);
    assert!(bench.path_probes < 59 + 6 * 9, "{}", bench.path_probes);
    bench.advance(2 * SECOND);
    assert_eq!(
        (bench.releases(), bench.is_down(0)),
        (vec![BrakeReleaseReason::Bound], true)
    );
}

/// For each repeated probe that the path loses, a Down needs three more timeouts. Otherwise, packet
/// loss marks origins Down.
#[test]
fn each_lost_repeat_requires_three_more_timeouts() {
    let mut bench = Bench::with_networks(1, 0..500);
    // The fifth and the sixth probe are repeats.
    let respond = |_, probe| {
        if [4, 5].contains(&probe) {
            Vote::Fail
        } else {
            Vote::Pass
        }
    };
    let failures = (1..).find(|_| bench.fail_first_check(respond));
    assert_eq!(failures, Some(9));
    assert_eq!(bench.counters.brakes, 0);
}

/// The wait for a test of the path is limited. Otherwise, a concurrency limit keeps a failed origin
/// Up.
#[test]
fn a_test_that_cannot_probe_delays_a_down_by_a_limited_time() {
    let mut bench = Bench::with_networks(1, 0..9);
    bench.fail_first_check(|_, _| Vote::Abstain);
    bench.advance(UNCONFIRMED_WAIT - SECOND);
    assert!(!bench.is_down(0) && !bench.ownership.checks()[0].is_current);
    bench.advance(SECOND);
    assert!(bench.is_down(0));
}

/// A member is cut off only if an origin fails for it after passing for another member. Otherwise,
/// a recovery makes members blind.
#[test]
fn a_node_is_blind_only_if_an_origin_fails_here_after_it_has_passed_elsewhere() {
    for (after_vote, is_blind) in [(SILENT, true), (|_, _| Vote::Pass, false)] {
        // One IPv6 origin is too few for a test of its own.
        let mut bench = Bench::with_networks(3, (0..30).chain([IPV6]));
        let own = bench.probed_numbers(30)[0];
        bench.respond = SILENT;
        bench.report_verdict(own, Verdict::Down);
        bench.respond = after_vote;
        bench.with_context(|ownership, ctx| {
            for (peer, questions) in ownership.take_vote_requests() {
                for question in questions
                    .iter()
                    .filter(|question| question.check != check_id(own))
                {
                    let (request_id, check, answer) =
                        (question.request_id, question.check, Vote::Pass);
                    ownership.on_vote_received(
                        ctx,
                        peer,
                        Opinion {
                            request_id,
                            check,
                            answer,
                        },
                    );
                }
            }
        });
        bench.advance(SECOND / 10);
        assert_eq!(bench.ownership.is_blind(), is_blind);
        assert!(!bench.is_down(own));
    }
}

#[test]
fn the_counts_of_another_member_are_not_answered() {
    let mut bench = Bench::with_networks(3, 0..100);
    let counts = FailureShare {
        probed: 9_000,
        failed: 9_000,
        ..FailureShare::default()
    };
    bench.with_context(|ownership, ctx| {
        ownership.on_failure_counts(ctx, NodeId(2), [counts, FailureShare::default()])
    });
    bench.advance(SECOND / 10);
    assert_eq!(bench.ownership.take_failure_counts(), None);
}

/// The owner repeats the vote while a Down lasts. Otherwise, a blocked owner keeps a recovered
/// origin Down.
#[test]
fn a_pass_vote_on_a_lasting_down_moves_the_check() {
    let mut bench = Bench::with_networks(2, [0; 8]);
    let own = bench.probed_numbers(8)[0];
    let vote = |bench: &mut Bench, answer| {
        bench.with_context(|ownership, ctx| {
            let question = ownership.take_vote_requests()[&NodeId(2)][0];
            let (request_id, check) = (question.request_id, question.check);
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
    };
    bench.report_result(own, Verdict::Down, Reason::BadStatus.cause(), 0);
    vote(&mut bench, Vote::Fail);
    for answer in [Vote::Fail, Vote::Pass] {
        bench.advance(59 * SECOND);
        assert!(bench.is_down(own) && !bench.ownership.has_vote_messages());
        bench.advance(SECOND);
        vote(&mut bench, answer);
    }
    assert_eq!(bench.own_slot(own), Some((Verdict::Down, Hold::Declined)));
}

#[test]
fn a_new_kind_of_failed_connection_advances_one_review_of_a_down() {
    let mut bench = Bench::with_networks(2, [0; 8]);
    let own = bench.probed_numbers(8)[0];
    for (reason, needs_vote) in [
        (Reason::BadStatus, true),
        (Reason::FirstByteTimeout, false),
        (Reason::ConnectTimeout, true),
        (Reason::ConnectRefused, false),
    ] {
        bench.report_result(own, Verdict::Down, reason.cause(), 0);
        bench.with_context(|ownership, ctx| {
            let questions = ownership
                .take_vote_requests()
                .remove(&NodeId(2))
                .unwrap_or_default();
            assert_eq!(questions.len(), usize::from(needs_vote), "{reason:?}");
            for question in questions {
                let vote = Opinion {
                    request_id: question.request_id,
                    check: question.check,
                    answer: Vote::Fail,
                };
                ownership.on_vote_received(ctx, NodeId(2), vote);
            }
        });
        bench.advance(SECOND);
    }
}

/// Scheduled probes can replace the test of the path. Otherwise, each failure costs extra probes.
#[test]
fn scheduled_probes_prove_the_path_unless_many_are_missing() {
    for (responding, needs_test) in [(16, false), (9, true)] {
        let mut bench = Bench::with_networks(1, 0..17);
        bench.report_result(0, Verdict::Up, Reason::ConnectTimeout.cause(), 1);
        bench.advance(SECOND / 2);
        for n in (1..=responding).cycle().take(18) {
            bench.report_verdict(n, Verdict::Up);
        }
        assert!(bench.fail_first_check(|_, _| Vote::Pass));
        assert_eq!(bench.path_probes > 0, needs_test);
    }
}

#[test]
fn an_origin_that_hangs_again_needs_no_test() {
    let mut bench = Bench::with_networks(1, 0..500);
    for _ in 0..5 {
        bench.report_result(0, Verdict::Down, Reason::FirstByteTimeout.cause(), 0);
        bench.advance(PATH_GAP);
        assert!(bench.is_down(0));
        bench.report_verdict(0, Verdict::Up);
    }
    assert_eq!(bench.path_probes, 4);
}

/// Loss in one network is not loss on the path. Otherwise, one lossy network delays the Down of
/// other origins.
#[test]
fn loss_in_one_network_is_not_loss_on_the_path() {
    let mut bench = Bench::with_networks(1, 0..500);
    assert!(bench.fail_first_check(|_, probe| if probe == 5 { Vote::Fail } else { Vote::Pass }));
}

/// The test of the path skips origins that have never passed, unless none has. Otherwise, one
/// tenant's unreachable origins engage the brake.
#[test]
fn origins_that_have_never_passed_are_witnesses_only_in_a_cold_start() {
    for (passed, is_down) in [(40, true), (0, false)] {
        let mut bench = Bench::with_networks(1, vec![0; passed as usize]);
        let silent = Vec::from_iter((passed..500).map(|n| {
            (
                check_id(n),
                CheckMeta {
                    network: n.into(),
                    ..META
                },
            )
        }));
        bench.with_context(|ownership, ctx| ownership.update_checks(ctx, &silent, &[]));
        bench.advance(SECOND / 4);
        assert_eq!(bench.fail_first_check(SILENT), is_down);
        assert_eq!(bench.counters.brakes, u64::from(!is_down));
    }
}

#[test]
fn packet_loss_delays_a_local_down_by_a_limited_time() {
    let mut bench = Bench::with_networks(1, 0..500);
    bench.respond = |_, probe| {
        if [4, 5].contains(&probe) {
            Vote::Fail
        } else {
            Vote::Pass
        }
    };
    let due_at = bench.now;
    let failures = Failures::extend(None, due_at, Symptom::Silence);
    for (seconds, expected) in [
        (0, Clearance::Pending),
        (11, Clearance::Pending),
        (12, Clearance::Granted),
    ] {
        assert_eq!(
            bench.ownership.clear_local_down(
                due_at + seconds * SECOND,
                check_id(0),
                failures,
                due_at
            ),
            expected
        );
        bench.advance(SECOND / 10);
    }
}
