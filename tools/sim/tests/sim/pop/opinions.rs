//! Tests how the POP distinguishes an origin's failure from a local one: second opinions, blind
//! agents and checks that cannot be measured.

use std::time::Duration;

use watchfire_core::io::Event;
use watchfire_sim::pop::{Pop, check_id, check_ids};
use watchfire_wire::{CheckId, Verdict};

fn count_down_transitions(pop: &Pop) -> usize {
    pop.events()
        .filter(|(_, event)| matches!(event, Event::Transition(_, _, Verdict::Down)))
        .count()
}

/// A blind member hands over all its checks. Otherwise, it keeps checks that others could probe.
#[test]
fn blind_node_marks_nothing_down_and_hands_over_its_checks() {
    for loss in [0, 5] {
        let mut pop = Pop::new_converged(6, 120, 20);
        pop.set_loss_percent(loss);
        pop.set_blind(&[2]);
        pop.run_for(Duration::from_secs(20));
        assert_eq!(count_down_transitions(&pop), 0);
        assert!(pop.node(2).is_blind());
        assert_eq!(pop.node(2).probed_check_count(), 0);
        pop.set_blind(&[]);
        pop.set_loss_percent(0);
        pop.run_for(Duration::from_secs(60));
        assert!(!pop.node(2).is_blind());
        assert!(pop.node(2).probed_check_count() > 0);
        assert_eq!(count_down_transitions(&pop), 0);
        pop.assert_steady_state();
    }
}

#[test]
fn a_real_failure_is_confirmed_in_time() {
    let mut pop = Pop::new_converged(6, 30, 21);
    pop.set_down(&[check_id(5)]);
    let took = pop
        .run_until(Duration::from_secs(6), |pop| {
            (0..6).all(|host| pop.shows(host, &[check_id(5)], Verdict::Down))
        })
        .expect("the check becomes Down");
    assert!(took < Duration::from_millis(3_200), "{took:?}");
    let winner = pop.node(0).store().winning_slot(check_id(5)).unwrap();
    assert_eq!(
        (winner.slot.value.agreed, winner.slot.value.dissented),
        (2, 0)
    );
    pop.run_for(Duration::from_secs(1));
    pop.assert_steady_state();
}

#[test]
fn single_node_marks_an_origin_down_without_a_second_opinion() {
    let mut pop = Pop::new_converged(1, 10, 22);
    pop.set_down(&[check_id(1)]);
    pop.run_for(Duration::from_secs(5));
    pop.assert_steady_state();
}

/// Returns the hosts in order of their rank for `check`.
fn hosts_by_rank(pop: &Pop, check: CheckId) -> Vec<usize> {
    let host = |id| (0..6).find(|&host| pop.node_id(host) == id);
    let ranks = pop.node(0).ranked_members(check);
    ranks.into_iter().filter_map(host).collect()
}

#[test]
fn second_opinion_skips_peers_that_lack_the_check() {
    let mut pop = Pop::new_converged(6, 1, 26);
    let ranks = hosts_by_rank(&pop, check_id(0));
    assert_eq!(pop.probing_hosts(check_id(0)), ranks[..1]);
    for &host in &ranks[1..3] {
        pop.remove_checks(host, &[check_id(0)]);
    }
    pop.run_for(Duration::from_secs(1));
    pop.set_blind(&[ranks[0]]);
    pop.run_for(Duration::from_secs(6));
    assert_eq!(count_down_transitions(&pop), 0);
    assert_eq!(pop.probing_hosts(check_id(0)), ranks[3..4]);
}

#[test]
fn conflicting_votes_add_another_voter() {
    let mut pop = Pop::new_converged(6, 1, 27);
    let ranks = hosts_by_rank(&pop, check_id(0));
    pop.set_blind(&ranks[..2]);
    pop.run_for(Duration::from_secs(12));
    assert_eq!(count_down_transitions(&pop), 0);
    assert_eq!(pop.probing_hosts(check_id(0)), ranks[2..3]);
}

/// The minority side of a partition ignores the budgets and its suspects' ranks. Otherwise, it
/// leaves checks unprobed.
#[test]
fn isolated_blind_node_marks_nothing_down() {
    let mut pop = Pop::new_converged(6, 60, 28);
    pop.set_blind(&[2]);
    pop.partition(&[2], false);
    pop.run_for(Duration::from_secs(6));
    assert_eq!(count_down_transitions(&pop), 0);
    pop.heal_partition();
    pop.run_for(Duration::from_secs(6));
    assert_eq!(count_down_transitions(&pop), 0);
}

#[test]
fn node_that_cannot_send_eventually_marks_a_failed_origin_down() {
    let mut pop = Pop::new_converged(6, 60, 30);
    pop.partition(&[2], true);
    pop.run_for(Duration::from_secs(15));
    assert_eq!(count_down_transitions(&pop), 0);
    let owned: Vec<CheckId> = pop.node(2).probed_checks().take(3).collect();
    pop.set_down(&owned);
    let all_down = |pop: &Pop| pop.shows(2, &owned, Verdict::Down);
    let took = pop.run_until(Duration::from_secs(40), all_down);
    assert!(took.is_some(), "the failed origins are still Up");
}

#[test]
fn passing_probe_does_not_republish_an_expired_down_verdict() {
    let mut pop = Pop::new_converged(1, 1, 29);
    pop.set_down(&[check_id(0)]);
    pop.run_for(Duration::from_secs(5));
    assert_eq!(count_down_transitions(&pop), 1);
    pop.set_unmeasurable(0..1, &[check_id(0)]);
    pop.run_for(Duration::from_secs(5));
    let published = |pop: &Pop| pop.published(0, check_id(0)).unwrap().verdict;
    assert_eq!(
        published(&pop),
        Verdict::Down,
        "the verdict is kept at first"
    );
    pop.run_for(Duration::from_secs(10));
    assert_eq!(published(&pop), Verdict::Unknown);
    pop.set_down(&[]);
    pop.set_unmeasurable(0..0, &[]);
    pop.run_for(Duration::from_secs(10));
    assert_eq!(
        (count_down_transitions(&pop), published(&pop)),
        (1, Verdict::Up)
    );
}

/// A member declines a check that it cannot measure. Otherwise, a local fault leaves the check
/// unmeasured.
#[test]
fn checks_that_one_node_cannot_measure_move_to_another() {
    let mut pop = Pop::new_converged(5, 50, 23);
    let owned: Vec<CheckId> = pop.node(1).probed_checks().collect();
    pop.set_unmeasurable(1..2, &owned);
    pop.run_for(Duration::from_secs(8));
    assert_eq!(pop.node(1).probed_check_count(), 0);
    assert_eq!(count_down_transitions(&pop), 0);
    pop.assert_steady_state();
    pop.set_unmeasurable(0..0, &[]);
    pop.run_for(Duration::from_secs(45));
    assert_eq!(pop.node(1).probed_check_count(), owned.len());
    pop.assert_steady_state();
}

#[test]
fn unmeasurable_check_becomes_unknown_with_a_reason() {
    let mut pop = Pop::new_converged(4, 20, 24);
    pop.set_unmeasurable(0..4, &[check_id(9)]);
    pop.run_for(Duration::from_secs(40));
    for host in 0..4 {
        let published = pop.published(host, check_id(9)).unwrap();
        assert_eq!(published.verdict, Verdict::Unknown, "host {host}");
        assert!(published.reason.unmeasured().is_some());
    }
    assert_eq!(pop.probing_hosts(check_id(9)).len(), 1);
    pop.set_unmeasurable(0..0, &[]);
    pop.run_for(Duration::from_secs(60));
    pop.assert_steady_state();
}

#[test]
fn checks_are_given_back_when_the_probers_recover() {
    let mut pop = Pop::new_converged(4, 40, 25);
    let mine = pop.node(0).probed_check_count();
    pop.feed_input(0, watchfire_core::io::Input::ProberHealthy(false));
    pop.run_for(Duration::from_secs(4));
    assert_eq!(pop.node(0).probed_check_count(), 0);
    for n in check_ids(40) {
        assert_eq!(pop.probing_hosts(n).len(), 1);
    }
    pop.feed_input(0, watchfire_core::io::Input::ProberHealthy(true));
    pop.run_for(Duration::from_secs(14));
    assert_eq!(pop.node(0).probed_check_count(), mine);
    pop.assert_steady_state();
}
