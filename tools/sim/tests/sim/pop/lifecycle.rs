//! Tests the lifecycle of a POP: startup, crashes, joins, configuration changes and partitions.

use std::time::Duration;

use watchfire_core::io::Input;
use watchfire_sim::pop::{Pop, check_id, check_ids};
use watchfire_wire::{CheckId, Verdict};

const INTERVAL: Duration = Duration::from_secs(1);

#[test]
fn each_check_is_probed_by_one_host_once_per_interval() {
    let mut pop = Pop::new_converged(5, 200, 1);
    pop.assert_steady_state();
    assert_eq!(pop.count_probes_for(Duration::from_secs(10)), 2_000);
    pop.assert_steady_state();
    for host in 0..5 {
        let share = pop.node(host).probed_check_count();
        assert!((15..=70).contains(&share), "host {host} owns {share}");
    }
}

/// A shadow probes for a suspect owner. Otherwise, a crash leaves a gap until the owner is declared
/// dead.
#[test]
fn a_killed_members_checks_are_taken_over_within_a_second_beyond_the_interval() {
    let mut gaps = Vec::new();
    for seed in 0..8 {
        let mut pop = Pop::new_converged(7, 140, seed);
        let owned: Vec<CheckId> = pop.node(3).probed_checks().collect();
        assert!(!owned.is_empty());
        let killed = pop.now();
        pop.kill_host(3);
        pop.run_for(Duration::from_secs(12));
        pop.assert_steady_state();
        for check in owned {
            let before = pop.probes().filter(|&(at, it)| it == check && at <= killed);
            let (last, _) = before.last().expect("the check was probed");
            gaps.push(pop.longest_probe_gap(check, last));
        }
    }
    gaps.sort_unstable();
    // The seven members ping in random order, so occasionally no member pings the killed one for a
    // second.
    let most = gaps[gaps.len() * 9 / 10];
    assert!(most < INTERVAL + Duration::from_secs(1), "{most:?}");
    let worst = gaps[gaps.len() - 1];
    assert!(worst < INTERVAL + Duration::from_millis(1_500), "{worst:?}");
}

/// Changes the origins of `turning` to the state `to`. Returns each check's delay between the first
/// and the last table update, in ascending order.
fn measure_propagation_delays(pop: &mut Pop, turning: &[CheckId], to: Verdict) -> Vec<Duration> {
    pop.set_down(if to == Verdict::Down { turning } else { &[] });
    pop.run_for(Duration::from_secs(8));
    let spread = |&id| {
        let seen = pop.running_hosts().into_iter().map(|host| {
            assert!(pop.shows(host, &[id], to));
            pop.published_at(host, id)
        });
        seen.clone()
            .max()
            .unwrap()
            .saturating_duration_since(seen.min().unwrap())
    };
    let mut all: Vec<_> = turning.iter().map(spread).collect();
    all.sort_unstable();
    all
}

#[test]
fn a_transition_reaches_every_table_within_50_ms() {
    let mut pop = Pop::new_converged(24, 48, 3);
    for to in [Verdict::Down, Verdict::Up] {
        let spread = measure_propagation_delays(&mut pop, &[check_id(7)], to)[0];
        assert!(spread < Duration::from_millis(50), "{spread:?}");
        pop.assert_steady_state();
    }
}

#[test]
fn twenty_transitions_each_reach_a_small_pop_within_50_ms() {
    for seed in 0..4 {
        let mut pop = Pop::new_converged(3, 60, seed);
        let all = measure_propagation_delays(&mut pop, &check_ids(20), Verdict::Down);
        assert!(all[19] < Duration::from_millis(50), "{all:?}");
    }
}

#[test]
fn median_propagation_is_under_250_ms_at_20_percent_loss() {
    let mut pop = Pop::new_converged(24, 48, 3);
    pop.set_loss_percent(20);
    let turns = [Verdict::Down, Verdict::Up].repeat(10).into_iter();
    let mut all: Vec<_> = turns
        .flat_map(|to| measure_propagation_delays(&mut pop, &[check_id(7)], to))
        .collect();
    all.sort_unstable();
    assert!(all[10] < Duration::from_millis(250), "{all:?}");
}

#[test]
fn configuration_that_arrives_late_leaves_nothing_unprobed_and_nothing_doubled() {
    let mut pop = Pop::new(5, 4);
    let all = check_ids(100);
    pop.start_host(0, &all[..50]);
    pop.start_host(1, &all[50..]);
    for host in 2..5 {
        pop.start_host(host, &[]);
    }
    pop.run_for(Duration::from_secs(8));
    pop.assert_steady_state();
    let from = pop.now();
    for host in 0..5 {
        pop.add_checks(host, &all);
        pop.run_for(Duration::from_millis(700));
    }
    // A host takes over a new check only after it has ranked first for some time.
    pop.run_for(Duration::from_secs(14));
    pop.assert_steady_state();
    pop.assert_probe_gaps_within(&all, from, Duration::from_millis(2_000));
    assert_eq!(pop.count_probes_for(Duration::from_secs(5)), 500);
}

#[test]
fn check_removed_from_its_owner_moves_to_another_host() {
    // None of the owner's checks is due shortly after this removal.
    remove_checks_from_their_owner(700, INTERVAL + Duration::from_millis(10));
    // Here the engine skips regular probes that are due within 1/8 interval of a catch-up probe.
    remove_checks_from_their_owner(0, INTERVAL + INTERVAL / 8);
}

fn remove_checks_from_their_owner(after_ms: u64, longest_gap: Duration) {
    let mut pop = Pop::new_converged(5, 60, 5);
    pop.run_for(Duration::from_millis(after_ms));
    let owned: Vec<CheckId> = pop.node(2).probed_checks().collect();
    let from = pop.now();
    pop.remove_checks(2, &owned);
    pop.run_for(Duration::from_secs(5));
    pop.assert_steady_state();
    pop.assert_probe_gaps_within(&owned, from, longest_gap);
    // No host probes a check that has been removed everywhere.
    for host in 0..5 {
        pop.remove_checks(host, &owned);
    }
    let from = pop.now();
    pop.run_for(Duration::from_secs(3));
    assert!(
        !pop.probes()
            .any(|(at, it)| at > from && owned.contains(&it))
    );
}

#[test]
fn a_restart_without_some_checks_leaves_none_unprobed() {
    let mut pop = Pop::new_converged(5, 80, 6);
    let all = check_ids(80);
    let from = pop.now();
    pop.kill_host(1);
    pop.run_for(Duration::from_millis(300));
    pop.start_host(1, &all[..40]);
    pop.run_for(Duration::from_secs(8));
    pop.assert_steady_state();
    pop.assert_probe_gaps_within(&all, from, INTERVAL + Duration::from_secs(1));
}

/// An overload extends the time for which all members are assumed to have a new check.
#[test]
fn a_restart_without_new_checks_leaves_none_unprobed_in_an_overloaded_pop() {
    for downtime_ms in [300, 1_000, 1_500] {
        let mut pop = Pop::new(3, 6);
        let all = check_ids(300);
        pop.start_all_hosts(&all);
        for _ in 0..6 {
            pop.run_for(Duration::from_secs(1));
            (0..3).for_each(|host| pop.feed_input(host, Input::Late(Duration::from_millis(80))));
        }
        pop.run_for(Duration::from_secs(2));
        let from = pop.now();
        pop.kill_host(1);
        pop.run_for(Duration::from_millis(downtime_ms));
        pop.start_host(1, &all[..150]);
        pop.run_for(Duration::from_secs(12));
        pop.assert_probe_gaps_within(&all, from, INTERVAL + Duration::from_secs(2));
    }
}

#[test]
fn a_drained_member_hands_over_before_it_stops() {
    let mut pop = Pop::new_converged(4, 80, 7);
    let all = check_ids(80);
    let from = pop.now();
    pop.feed_input(0, Input::Drain(true));
    pop.run_for(Duration::from_secs(4));
    assert_eq!(pop.node(0).probed_check_count(), 0);
    pop.assert_steady_state();
    pop.feed_input(0, Input::Drain(false));
    pop.run_for(Duration::from_secs(14));
    assert!(pop.node(0).probed_check_count() > 0);
    pop.assert_steady_state();
    pop.assert_probe_gaps_within(&all, from, INTERVAL + Duration::from_millis(150));
}

#[test]
fn a_leaving_member_hands_over_its_checks_and_exits() {
    let mut pop = Pop::new_converged(4, 80, 8);
    let all = check_ids(80);
    let from = pop.now();
    pop.feed_input(3, Input::Leave);
    pop.run_for(Duration::from_secs(6));
    assert!(pop.leave_count() == 1 && pop.running_hosts() == [0, 1, 2]);
    pop.assert_steady_state();
    pop.assert_probe_gaps_within(&all, from, INTERVAL + Duration::from_millis(150));
}

#[test]
fn both_sides_of_a_partition_probe_everything_and_agree_after_it() {
    let mut pop = Pop::new_converged(6, 60, 9);
    let all = check_ids(60);
    pop.partition(&[0, 1], false);
    pop.run_for(Duration::from_secs(15));
    pop.set_down(&all[..10]);
    pop.run_for(Duration::from_secs(10));
    for &check in &all {
        let probers = pop.probing_hosts(check);
        assert_eq!(probers.iter().filter(|&&host| host < 2).count(), 1);
        assert_eq!(probers.iter().filter(|&&host| host >= 2).count(), 1);
    }
    pop.heal_partition();
    pop.run_for(Duration::from_secs(20));
    pop.assert_steady_state();
}

#[test]
fn mass_transition_reaches_every_table_within_eight_seconds() {
    let mut pop = Pop::new_converged(12, 2_400, 10);
    let all = check_ids(2_400);
    pop.set_down(&all);
    let took = pop
        .run_until(Duration::from_secs(10), |pop| {
            (0..12).all(|host| pop.shows(host, &all, Verdict::Down))
        })
        .expect("all tables turn Down");
    // Three failed probes take up to three intervals. The rest is the rate limit on second
    // opinions, because each node has about 200 Down verdicts to confirm.
    assert!(took < Duration::from_secs(3 + 5), "{took:?}");
    pop.run_for(Duration::from_secs(1));
    pop.assert_steady_state();
}

#[test]
fn joining_node_fetches_a_large_store_over_tcp() {
    let mut pop = Pop::new_converged(3, 3_000, 11);
    pop.kill_host(2);
    pop.run_for(Duration::from_secs(8));
    let before = pop.bulk_bytes();
    pop.start_host(2, &check_ids(3_000));
    pop.run_for(Duration::from_secs(8));
    assert!(pop.bulk_bytes() - before > 3_000 * 80);
    pop.assert_steady_state();
}

/// Each rank waits one step longer than the rank above it. Otherwise, the ranks start and write
/// their slots together.
#[test]
fn repeated_restarts_do_not_grow_the_store() {
    let mut pop = Pop::with_config(3, 12, |config| {
        config.retention.quiet = Duration::from_secs(40);
    });
    pop.start_all_hosts(&check_ids(30));
    pop.run_for(Duration::from_secs(8));
    for _ in 0..20 {
        pop.kill_host(1);
        pop.run_for(Duration::from_millis(800));
        pop.start_host(1, &check_ids(30));
        pop.run_for(Duration::from_secs(6));
    }
    pop.run_for(Duration::from_secs(90));
    pop.assert_steady_state();
    let instances = pop.node(0).log_claims().count();
    assert!(instances <= 5, "{instances} logs are still stored");
    assert!(pop.node(0).store().len() <= 45);
}

#[test]
fn slots_of_a_removed_check_are_deleted_once_no_member_has_the_check() {
    let mut pop = Pop::with_config(3, 12, |config| {
        config.retention.quiet = config.retention.between;
    });
    let checks = check_ids(30);
    pop.start_all_hosts(&checks);
    pop.run_for(Duration::from_secs(8));
    pop.remove_checks(0, &checks[10..]);
    pop.remove_checks(1, &checks[10..]);
    pop.run_for(Duration::from_secs(130));
    let store = pop.node(0).store();
    assert!(checks.iter().all(|&it| store.winning_slot(it).is_some()));

    // Host 2 restarts, which leaves the winning slots of the removed checks in its previous log.
    pop.remove_checks(2, &checks[10..]);
    pop.run_for(Duration::from_secs(2));
    pop.start_host(2, &checks[..10]);
    pop.run_for(Duration::from_secs(200));
    assert_eq!(pop.node(0).store().len(), 10);
}

#[test]
fn pop_converges_after_packet_loss() {
    let mut pop = Pop::new(8, 13);
    pop.set_loss_percent(20);
    pop.start_all_hosts(&check_ids(80));
    pop.run_for(Duration::from_secs(20));
    pop.set_down(&[check_id(3)]);
    pop.run_for(Duration::from_secs(20));
    pop.set_loss_percent(0);
    pop.run_for(Duration::from_secs(20));
    pop.assert_steady_state();
}
