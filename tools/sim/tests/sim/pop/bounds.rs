//! Tests the bounds on probe traffic. At most three members probe a check that has no known prober,
//! the total probe rate stays close to the configured rate, and every check that can be probed is
//! probed.

use std::time::Duration;

use watchfire_core::io::Input;
use watchfire_core::mutations::Mutations;
use watchfire_sim::pop::{Pop, check_id, check_ids};
use watchfire_wire::{CheckId, Time, Verdict};

const HOSTS: usize = 12;

const fn secs(n: u64) -> Duration {
    Duration::from_secs(n)
}

/// Counts the probes started between `from` and `to`, including those that measured nothing.
fn count_attempts(pop: &Pop, from: Time, to: Time) -> usize {
    pop.attempt_times()
        .filter(|at| (from..to).contains(at))
        .count()
}

/// Runs the POP for `time`, and returns the peak number of concurrent probers of any of `checks`.
fn measure_peak_probers(pop: &mut Pop, time: Duration, checks: &[CheckId]) -> usize {
    let (end, mut most) = (pop.now() + time, 0);
    while pop.now() < end {
        pop.run_for(Duration::from_millis(20));
        let probers = checks.iter().map(|&check| pop.probing_hosts(check).len());
        most = probers.fold(most, usize::max);
    }
    most
}

fn pop_with_mutations(seed: u8, bug: Mutations) -> Pop {
    Pop::with_config(HOSTS, seed, move |config| config.mutations = bug)
}

/// Runs a POP that loses all replication traffic. Returns the peak number of concurrent probers of
/// one check, and the ratio of the steady-state probe rate to the configured rate.
fn measure_probing_without_replication(bug: Mutations) -> (usize, f64) {
    let mut pop = pop_with_mutations(40, bug);
    let all = check_ids(48);
    pop.drop_replication();
    pop.start_all_hosts(&all);
    // A node that cannot synchronize its store begins to probe after 15 s.
    pop.run_for(secs(15));
    let most = measure_peak_probers(&mut pop, secs(20), &all);
    let from = pop.now();
    pop.run_for(secs(20));
    let wanted = (all.len() * 20) as f64;
    (most, count_attempts(&pop, from, pop.now()) as f64 / wanted)
}

/// Unanswered pulls cause private probes only if the other members agree with each other.
/// Otherwise, a POP that loses all pulls probes every check from every server.
#[test]
fn lost_replication_causes_at_most_three_rate_limited_probers() {
    let (most, ratio) = measure_probing_without_replication(Mutations::NONE);
    assert!(most <= 3, "{most} hosts probe one check");
    assert!(
        (1.0..1.5).contains(&ratio),
        "{ratio} times the configured rate"
    );
}

/// Runs a POP in which every host has one extra check and all requests for check sets are lost.
/// Returns the peak number of concurrent probers of a shared check.
fn peak_probers_with_unresolved_sets(bug: Mutations) -> usize {
    let mut pop = pop_with_mutations(41, bug);
    let all = check_ids(24);
    pop.drop_replication();
    for host in 0..HOSTS {
        let mut own = all.clone();
        own.push(check_id(1_000 + host as u32));
        pop.start_host(host, &own);
    }
    pop.run_for(secs(15));
    measure_peak_probers(&mut pop, secs(20), &all)
}

#[test]
fn unresolved_check_sets_cause_at_most_three_probers() {
    let most = peak_probers_with_unresolved_sets(Mutations::NONE);
    assert!(most <= 3, "{most} hosts probe one check");
}

/// Runs a POP in which no host can measure one check, and returns the peak number of concurrent
/// probers of that check. If `all_measured_before`, each host first probes all checks alone. Such a
/// host writes a weak slot before it declines the check.
fn peak_probers_of_unmeasurable_check(bug: Mutations, all_measured_before: bool) -> usize {
    let mut pop = pop_with_mutations(42, bug);
    pop.start_all_hosts(&check_ids(24));
    if all_measured_before {
        pop.set_loss_percent(100);
        pop.run_for(secs(8));
        pop.set_loss_percent(0);
        pop.run_for(secs(30));
    }
    pop.run_for(secs(8));
    pop.set_unmeasurable(0..HOSTS, &[check_id(9)]);
    measure_peak_probers(&mut pop, secs(60), &[check_id(9)])
}

/// Members retry a declined check in rank order. Otherwise, they all probe it at once.
#[test]
fn unmeasurable_check_has_at_most_three_probers() {
    for all_measured_before in [false, true] {
        let most = peak_probers_of_unmeasurable_check(Mutations::NONE, all_measured_before);
        assert!((1..=3).contains(&most), "{most} hosts probe one check");
    }
}

#[test]
fn check_configured_on_one_host_is_probed_within_five_seconds() {
    let mut pop = Pop::new_converged(HOSTS, 24, 43);
    let new: Vec<_> = (100..140).map(check_id).collect();
    let from = pop.now();
    pop.add_checks(5, &new);
    pop.run_for(secs(6));
    for &check in &new {
        assert_eq!(pop.probing_hosts(check), [5]);
        let first = pop.probes().find(|probe| probe.1 == check);
        let waited = first
            .expect("the check was probed")
            .0
            .saturating_duration_since(from);
        assert!(waited < secs(5), "{check} after {waited:?}");
    }
    // The other hosts have resolved this host's set of checks by querying it.
    assert!(pop.sum_counter("sets_resolved") > 0);
    pop.run_for(secs(12));
    pop.assert_steady_state();
}

/// Adds the same new checks to every host in turn, with the delay `apart` between hosts. Returns
/// the new checks.
fn roll_out_new_checks(pop: &mut Pop, apart: Duration) -> Vec<CheckId> {
    let new: Vec<_> = (100..148).map(check_id).collect();
    for host in 0..HOSTS {
        pop.add_checks(host, &new);
        pop.run_for(apart);
    }
    new
}

/// In an overloaded POP, all members are assumed to have a new check for 30 s. Otherwise, late
/// digests make each member probe the check.
#[test]
fn stall_after_a_reload_causes_at_most_three_probers() {
    let mut pop = Pop::new_converged(HOSTS, 24, 45);
    let new = roll_out_new_checks(&mut pop, Duration::ZERO);
    pop.pause_all_hosts(secs(8));
    let most = measure_peak_probers(&mut pop, secs(20), &new);
    assert!((1..=3).contains(&most), "{most} hosts probe one check");
    pop.run_for(secs(20));
    pop.assert_steady_state();
}

/// A stall of the gossip thread extends the deadline of a result. Otherwise, unread results count
/// as missing.
#[test]
fn outcomes_delayed_by_a_stall_are_not_overdue() {
    let mut pop = Pop::new_converged(HOSTS, 0, 48);
    let new = roll_out_new_checks(&mut pop, Duration::ZERO);
    pop.run_for(Duration::from_millis(100));
    let probers = |pop: &Pop| -> Vec<_> { new.iter().map(|&it| pop.probing_hosts(it)).collect() };
    let before = probers(&pop);
    pop.pause_all_hosts(secs(8));
    pop.run_for(secs(10));
    assert_eq!(pop.sum_counter("outcomes_overdue"), 0);
    assert_eq!(probers(&pop), before);
}

/// Each host applies a large change in batches. The intermediate sets must be neither advertised
/// nor queried.
#[test]
fn batched_config_change_causes_no_set_queries() {
    let mut pop = Pop::new_converged(HOSTS, 60, 47);
    let (old, new) = (check_ids(60), (100..160).map(check_id).collect::<Vec<_>>());
    for step in 0..20 + HOSTS {
        for host in 0..HOSTS {
            // Each host starts one step later than the previous host.
            if let Some(step) = step.checked_sub(host).filter(|&step| step < 20) {
                let of = |all: &[CheckId]| all[3 * step..][..3].to_vec();
                pop.change_checks(host, &of(&new), &of(&old), step < 19);
            }
        }
        pop.run_for(Duration::from_millis(400));
    }
    pop.run_for(secs(15));
    let probers: usize = new
        .iter()
        .map(|&check| pop.probing_hosts(check).len())
        .sum();
    assert_eq!((probers, pop.sum_counter("set_questions")), (new.len(), 0));
}

/// The agents start without checks, and then all receive their first checks at nearly the same
/// time.
#[test]
fn first_checks_of_a_pop_have_at_most_three_probers() {
    let mut pop = Pop::new_converged(HOSTS, 0, 46);
    let new = roll_out_new_checks(&mut pop, Duration::from_millis(30));
    let most = measure_peak_probers(&mut pop, secs(20), &new);
    assert!((1..=3).contains(&most), "{most} hosts probe one check");
    pop.run_for(secs(20));
    pop.assert_steady_state();
}

#[test]
fn each_check_has_one_prober_when_all_check_sets_differ() {
    let mut pop = Pop::new(6, 44);
    let all = check_ids(30);
    for host in 0..6 {
        pop.start_host(host, &all[5 * host..]);
    }
    pop.run_for(secs(30));
    pop.assert_steady_state();
    for (n, &check) in all.iter().enumerate() {
        let ranks = pop.node(0).ranked_members(all[0]);
        assert_eq!(ranks.len(), 6);
        let probers = pop.probing_hosts(check);
        assert!(5 * probers[0] <= n, "{check} is configured at {probers:?}");
    }
    let from = pop.now();
    pop.run_for(secs(10));
    assert_eq!(count_attempts(&pop, from, pop.now()), 300);
}

#[test]
fn simultaneous_reload_causes_no_thundering_herd() {
    let mut pop = Pop::new_converged(HOSTS, 60, 45);
    let new: Vec<_> = (100..220).map(check_id).collect();
    let from = pop.now();
    for host in 0..HOSTS {
        pop.add_checks(host, &new);
    }
    let most = measure_peak_probers(&mut pop, secs(10), &new);
    assert!(most <= 3, "{most} hosts probe one check");
    let tries = count_attempts(&pop, from, pop.now());
    assert!(tries < 1_800 * 3 / 2, "{tries} for 1800");
    pop.run_for(secs(10));
    pop.assert_steady_state();
    let from = pop.now();
    pop.run_for(secs(10));
    assert_eq!(count_attempts(&pop, from, pop.now()), 1_800);
}

#[test]
fn a_rollout_moves_each_check_once() {
    let mut pop = Pop::new_converged(HOSTS, 24, 46);
    let new: Vec<_> = (100..200).map(check_id).collect();
    let before = pop.sum_counter("probing_started");
    for host in 0..HOSTS {
        pop.add_checks(host, &new);
        pop.run_for(Duration::from_millis(700));
    }
    pop.run_for(secs(20));
    pop.assert_steady_state();
    let starts = pop.sum_counter("probing_started") - before;
    assert!(starts <= 210, "{starts} starts for 100 checks");
}

/// Once all hosts have the same checks, ownership stops waiting for further rollout steps.
#[test]
fn ownership_is_stable_soon_after_the_last_reload() {
    let mut pop = Pop::new_converged(HOSTS, 24, 46);
    let new: Vec<_> = (100..200).map(check_id).collect();
    for host in (0..HOSTS).rev() {
        pop.add_checks(host, &new);
        pop.run_for(Duration::from_millis(300));
    }
    pop.run_for(secs(6));
    pop.assert_steady_state();
    let before = pop.sum_counter("probing_started");
    pop.run_for(secs(20));
    let starts = pop.sum_counter("probing_started") - before;
    assert_eq!(starts, 0, "checks move long after the last reload");
}

#[test]
fn a_member_that_joins_moves_its_checks_once() {
    let mut pop = Pop::new_converged(HOSTS, 240, 47);
    pop.kill_host(3);
    pop.run_for(secs(8));
    let before = pop.sum_counter("probing_started");
    pop.start_host(3, &check_ids(240));
    pop.run_for(secs(20));
    pop.assert_steady_state();
    let starts = pop.sum_counter("probing_started") - before;
    let owned = pop.node(3).probed_check_count() as u64;
    assert!(owned > 0);
    assert!(starts <= owned + 1, "{starts} starts for {owned} checks");
}

#[test]
fn unmeasurable_check_keeps_its_verdict_and_later_becomes_unknown() {
    let mut pop = Pop::new_converged(4, 20, 48);
    pop.set_unmeasurable(0..4, &[check_id(9)]);
    pop.run_for(secs(8));
    for host in 0..4 {
        let published = pop.published(host, check_id(9)).unwrap();
        assert_eq!(published.verdict, Verdict::Up, "host {host}");
    }
    pop.run_for(secs(20));
    for host in 0..4 {
        let published = pop.published(host, check_id(9)).unwrap();
        assert_eq!(published.verdict, Verdict::Unknown, "host {host}");
        assert!(published.reason.unmeasured().is_some());
    }
}

#[test]
fn hosts_that_cannot_measure_hand_over_their_checks() {
    let mut pop = Pop::new(HOSTS, 49);
    let all = check_ids(60);
    pop.set_unmeasurable(0..7, &all);
    pop.start_all_hosts(&all);
    let measured = |pop: &Pop| pop.shows(11, &all, Verdict::Up);
    let took = pop.run_until(secs(20), measured).expect("all are measured");
    assert!(took < secs(12), "{took:?}");
}

/// Each further decline of a check lasts twice as long. Otherwise, a broken member keeps taking its
/// checks back.
#[test]
fn host_with_stuck_probe_threads_loses_its_checks() {
    let mut pop = Pop::new(6, 50);
    pop.start_all_hosts(&check_ids(60));
    pop.stop_probe_thread(2);
    pop.run_for(secs(14));
    assert_eq!(pop.node(2).probed_check_count(), 0);
    assert!(pop.sum_counter("outcomes_overdue") > 0);
    pop.assert_steady_state();
}

#[test]
fn many_suspicions_start_few_shadows() {
    let mut pop = Pop::new_converged(HOSTS, 240, 51);
    let from = pop.now();
    // A third of the hosts crash at once. Until they are declared dead, the others shadow their
    // checks within the shadow budget.
    for host in 0..4 {
        pop.kill_host(host);
    }
    let limit = |seconds: usize| 240 * seconds * 3 / 2;
    pop.run_for(secs(10));
    let tries = count_attempts(&pop, from, pop.now());
    assert!(tries < limit(10), "{tries} in ten seconds");
    pop.run_for(secs(5));
    pop.assert_steady_state();
}

#[test]
fn first_probes_of_a_pop_are_spread() {
    let mut pop = Pop::new(HOSTS, 52);
    pop.start_all_hosts(&check_ids(480));
    pop.run_for(secs(8));
    let begin = pop.attempt_times().next().unwrap();
    let most_in = |ms: u64| {
        let window = Duration::from_millis(ms);
        let counts = (0..60_u32).map(|n| {
            let from = begin + Duration::from_millis(100) * n;
            count_attempts(&pop, from, from + window)
        });
        counts.max().unwrap_or(0)
    };
    // Nodes that do not know all members yet also start checks that they will not own.
    assert!(most_in(1_000) < 480 * 2, "{}", most_in(1_000));
    assert!(count_attempts(&pop, begin, begin + Duration::from_millis(100)) < 100);
    assert!(pop.now() > Time::ZERO);
}

#[cfg(feature = "mutations")]
mod seeded_bugs {
    use watchfire_core::mutations::Mutation;

    use super::*;

    /// Only three ranks start to probe without evidence of an owner. Otherwise, failed replication
    /// makes the whole POP probe.
    #[test]
    fn letting_every_rank_probe_exceeds_three_probers() {
        let bug = Mutations::only(Mutation::EveryRankProbesWithoutEvidence);
        let (most, ratio) = measure_probing_without_replication(bug);
        assert!(most > 3 && ratio > 1.0, "{most}, {ratio}");
    }

    /// Backups and shadows have budgets. Otherwise, they multiply the probe rate.
    #[test]
    fn unlimited_backup_probes_exceed_the_probe_rate_bound() {
        let (most, ratio) =
            measure_probing_without_replication(Mutations::only(Mutation::BackupWithoutBudget));
        assert!(most <= 3 && ratio > 1.5, "{most}, {ratio}");
    }

    #[test]
    fn treating_unresolved_sets_as_empty_exceeds_three_probers() {
        let most = peak_probers_with_unresolved_sets(Mutations::only(Mutation::SilenceIsANo));
        assert!(most > 3, "{most}");
    }

    #[test]
    fn ignoring_weak_evidence_exceeds_three_probers() {
        let most = peak_probers_of_unmeasurable_check(
            Mutations::only(Mutation::WeakSlotOpensTheDoor),
            true,
        );
        assert!(most > 3, "{most}");
    }
}

/// Half of the hosts lack these checks, and all but one of the other hosts crash. The survivor must
/// take the checks over, regardless of the order in which it detects the crashes.
#[test]
fn last_host_with_a_check_probes_it_regardless_of_rank() {
    let mut pop = pop_with_mutations(43, Mutations::NONE);
    let (of_all, of_few) = (check_ids(12), (100..140).map(check_id).collect::<Vec<_>>());
    for host in 0..HOSTS {
        let mut own = of_all.clone();
        if host >= HOSTS / 2 {
            own.extend(&of_few);
        }
        pop.start_host(host, &own);
    }
    pop.run_for(secs(15));
    for &check in &of_few {
        assert_eq!(pop.probing_hosts(check).len(), 1);
    }
    for host in HOSTS / 2 + 1..HOSTS {
        pop.kill_host(host);
        pop.run_for(Duration::from_millis(300));
    }
    pop.run_for(secs(8));
    for &check in &of_few {
        assert_eq!(pop.probing_hosts(check), [HOSTS / 2], "{check:?}");
    }
}

#[test]
fn node_that_stalls_at_startup_does_not_probe_alone() {
    // The stalls exceed the join timeout and five times the join timeout, respectively.
    for took in [secs(4), secs(30)] {
        let (mut pop, all) = (Pop::new_converged(HOSTS, 120, 46), check_ids(120));
        pop.kill_host(5);
        pop.run_for(secs(10));
        // Drop the first join requests, because a stalled node cannot send them.
        pop.set_loss_percent(100);
        pop.start_host(5, &all);
        pop.set_loss_percent(0);
        pop.pause_all_hosts(took);
        pop.run_for(secs(30));
        let started = pop.counter(5, "probing_started");
        assert!((1..40).contains(&started), "{took:?}: {started} of 120");
        pop.assert_steady_state();
    }
}

#[test]
fn node_with_a_seed_reply_waits_longer_before_probing_alone() {
    let (mut pop, all) = (Pop::new_converged(HOSTS, 24, 49), check_ids(24));
    pop.kill_host(5);
    pop.run_for(secs(10));
    pop.drop_replication();
    pop.start_host(5, &all);
    pop.run_for(Duration::from_millis(100));
    pop.set_loss_percent(100);
    let waited = pop.run_until(secs(20), |pop| pop.node(5).is_ready());
    // The node waits until it declares all peers dead, well beyond the 3 s join timeout.
    assert!(waited.is_some_and(|it| it > secs(9)), "{waited:?}");
}

/// If most probers are unhealthy, they resume after a delay. Otherwise, they all start every check.
#[test]
fn checks_are_still_probed_when_all_probers_are_unhealthy() {
    let (mut pop, all) = (Pop::new_converged(HOSTS, 48, 47), check_ids(48));
    let from = pop.now();
    for host in 0..HOSTS {
        pop.feed_input(host, Input::ProberHealthy(false));
    }
    // Run for longer than the POP remembers that the members became unhealthy.
    let most = measure_peak_probers(&mut pop, secs(70), &all);
    assert!(most <= 3, "{most} hosts probe one check");
    pop.assert_probe_gaps_within(&all, from, secs(4));
}

#[test]
fn pull_rounds_stop_after_a_mass_event() {
    let mut pop = Pop::new_converged(40, 1_200, 48);
    let down = check_ids(600);
    pop.set_down(&down);
    let before = pop.bulk_bytes();
    let has_all = |pop: &Pop| (0..40).all(|host| pop.shows(host, &down, Verdict::Down));
    let took = pop.run_until(secs(6), has_all);
    assert!(took.is_some() && pop.bulk_bytes() > before);
    assert!((0..40).all(|host| pop.shows(host, &check_ids(1_200)[600..], Verdict::Up)));
    pop.run_for(secs(5));
    let after = pop.bulk_bytes();
    pop.run_for(secs(5));
    assert_eq!(pop.bulk_bytes(), after);
}
