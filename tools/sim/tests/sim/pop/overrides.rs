//! Tests overrides in a whole POP: they reach all members, survive restarts and partitions, and
//! expire everywhere at the same time.

use std::time::Duration;

use watchfire_core::overrides::Op;
use watchfire_sim::pop::{Pop, check_ids};

const SECOND: Duration = Duration::from_secs(1);
const HOUR_MS: i64 = 3_600_000;

/// Returns the operation of each running host's active override for `name`.
fn active_override_per_host(pop: &Pop, name: &str) -> Vec<Option<Op>> {
    let of = |host: usize| pop.agent(host).active_override(name).map(|it| it.op);
    pop.running_hosts().into_iter().map(of).collect()
}

fn all_hosts_have_override(pop: &Pop, name: &str, op: Option<Op>) -> bool {
    active_override_per_host(pop, name)
        .iter()
        .all(|shown| *shown == op)
}

#[test]
fn override_reaches_all_hosts_within_20_ms() {
    let mut pop = Pop::new_converged(24, 10, 1);
    pop.apply_override(3, Op::Drain, &["shop"], None);
    let most = Duration::from_millis(20);
    let took = pop.run_until(most, |pop| {
        all_hosts_have_override(pop, "shop", Some(Op::Drain))
    });
    assert!(
        took.is_some(),
        "{:?}",
        active_override_per_host(&pop, "shop")
    );
    assert!(pop.run_until(5 * SECOND, Pop::has_converged).is_some());
    let event = |host| format!("{:?}", pop.events().rfind(|it| it.0 == host));
    assert!(event(9).contains("someone@3"), "{}", event(9));
}

/// Of 100 seeds, 86 took less than a second and the slowest took 4.2 s. A member that misses all
/// pushes detects the override through the digests on pings.
#[test]
fn override_usually_spreads_within_a_second_at_20_percent_loss() {
    let mut in_a_second = 0;
    for seed in 1..=30 {
        let mut pop = Pop::new_converged(24, 10, seed);
        pop.set_loss_percent(20);
        pop.apply_override(3, Op::Drain, &["shop"], None);
        let took = pop.run_until(6 * SECOND, |pop| {
            all_hosts_have_override(pop, "shop", Some(Op::Drain))
        });
        let took = took
            .unwrap_or_else(|| panic!("seed {seed}: {:?}", active_override_per_host(&pop, "shop")));
        in_a_second += u32::from(took <= SECOND);
    }
    assert!(in_a_second >= 22, "{in_a_second} of 30");
}

#[test]
fn override_of_a_thousand_origins_reaches_all_hosts() {
    let mut pop = Pop::new_converged(16, 10, 2);
    let names: Vec<String> = (0..1_000).map(|n| format!("origin-{n}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    pop.apply_override(0, Op::Down, &names, None);
    let is_active = |pop: &Pop, name| all_hosts_have_override(pop, name, Some(Op::Down));
    let took = pop.run_until(5 * SECOND, |pop| names.iter().all(|it| is_active(pop, it)));
    assert!(took.is_some_and(|took| took < 2 * SECOND), "{took:?}");
}

#[test]
fn override_survives_a_pop_restart_and_reaches_an_offline_host() {
    let mut pop = Pop::new_converged(5, 10, 3);
    pop.kill_host(4);
    pop.apply_override(2, Op::Down, &["shop", "not-configured-anywhere"], None);
    pop.run_for(2 * SECOND);
    pop.kill_host(2);
    // Run until the author has been declared dead and its log has been deleted.
    pop.run_for(Duration::from_secs(700));
    assert!(all_hosts_have_override(&pop, "shop", Some(Op::Down)));
    for host in pop.running_hosts() {
        pop.kill_host(host);
    }
    pop.run_for(10 * SECOND);
    for host in [0, 1, 3, 4] {
        pop.start_host(host, &check_ids(10));
    }
    let took = pop.run_until(5 * SECOND, |pop| {
        all_hosts_have_override(pop, "shop", Some(Op::Down))
            && all_hosts_have_override(pop, "not-configured-anywhere", Some(Op::Down))
    });
    assert!(
        took.is_some(),
        "{:?}",
        active_override_per_host(&pop, "shop")
    );
}

#[test]
fn override_expires_everywhere_at_once_despite_a_wrong_clock() {
    for (giver, off) in [(1, HOUR_MS), (0, HOUR_MS), (0, -HOUR_MS)] {
        let mut pop = Pop::new(7, 4);
        pop.set_wall_offset_ms(0, off);
        pop.start_all_hosts(&check_ids(10));
        pop.run_for(8 * SECOND);
        let decided = pop.apply_override(giver, Op::Down, &["shop"], Some(20_000));
        assert_eq!(decided.clocks, 7);
        let given = pop.now();
        pop.run_for(SECOND);
        // Hosts that restart during the override must expire it at the same time.
        for host in [0, 5] {
            pop.start_host(host, &check_ids(10));
        }
        pop.run_for(5 * SECOND);
        assert!(
            all_hosts_have_override(&pop, "shop", Some(Op::Down)),
            "{off}"
        );
        let first = pop.run_until(30 * SECOND, |pop| {
            !all_hosts_have_override(pop, "shop", Some(Op::Down))
        });
        assert!(first.is_some());
        let lasted = pop.now().saturating_duration_since(given);
        assert!(lasted.abs_diff(20 * SECOND) < SECOND, "{lasted:?} {off}");
        let rest = pop.run_until(SECOND, |pop| all_hosts_have_override(pop, "shop", None));
        assert!(
            rest.is_some(),
            "{:?}",
            active_override_per_host(&pop, "shop")
        );
        assert!(pop.has_converged());
    }
}

#[test]
fn concurrent_overrides_converge_and_the_later_one_wins() {
    let mut pop = Pop::new_converged(8, 10, 5);
    pop.apply_override(0, Op::Down, &["shop"], None);
    pop.apply_override(1, Op::Up, &["shop"], None);
    pop.run_for(SECOND);
    let first = active_override_per_host(&pop, "shop")[0];
    assert!(first.is_some() && all_hosts_have_override(&pop, "shop", first));
    pop.partition(&[0, 2, 4, 6], false);
    pop.run_for(10 * SECOND);
    pop.apply_override(0, Op::Drain, &["shop"], None);
    pop.apply_override(1, Op::Down, &["shop"], None);
    // This side's second override has a higher counter than the other side's only one.
    pop.apply_override(1, Op::Auto, &["shop"], None);
    pop.run_for(5 * SECOND);
    pop.heal_partition();
    let healed = pop.run_until(30 * SECOND, |pop| {
        pop.has_converged() && all_hosts_have_override(pop, "shop", None)
    });
    assert!(
        healed.is_some(),
        "{:?}",
        active_override_per_host(&pop, "shop")
    );
}

/// All hosts crash before they persist each other's latest overrides. Those overrides arrive after
/// the restart, and must not supersede a newer one.
#[test]
fn older_override_does_not_return_after_all_hosts_crash() {
    for synchronised in [true, false] {
        let mut pop = Pop::with_config(8, 9, move |config| config.wall_synchronised = synchronised);
        pop.start_all_hosts(&check_ids(10));
        pop.run_for(8 * SECOND);
        for giver in 0..8 {
            pop.apply_override(giver, Op::Drain, &["shop"], None);
            pop.run_for(Duration::from_millis(60));
        }
        for host in 0..8 {
            pop.kill_host(host);
        }
        for host in 0..8 {
            pop.start_host(host, &check_ids(10));
        }
        pop.run_for(Duration::from_millis(30));
        pop.apply_override(0, Op::Up, &["shop"], Some(60_000));
        pop.apply_override(0, Op::Auto, &["shop"], None);
        pop.run_for(10 * SECOND);
        assert!(
            all_hosts_have_override(&pop, "shop", None),
            "{:?}",
            active_override_per_host(&pop, "shop")
        );
        assert!(pop.has_converged());
    }
}

#[test]
fn offline_host_does_not_resurrect_a_cancelled_override() {
    let mut pop = Pop::new_converged(5, 10, 6);
    pop.apply_override(0, Op::Down, &["shop"], None);
    pop.run_for(3 * SECOND);
    pop.kill_host(4);
    pop.apply_override(0, Op::Auto, &["shop"], None);
    pop.run_for(Duration::from_secs(3_600));
    pop.start_host(4, &check_ids(10));
    assert!(
        pop.agent(4).active_override("shop").is_some(),
        "restored from disk"
    );
    let took = pop.run_until(5 * SECOND, |pop| all_hosts_have_override(pop, "shop", None));
    assert!(
        took.is_some(),
        "{:?}",
        active_override_per_host(&pop, "shop")
    );
    pop.run_for(10 * SECOND);
    assert!(all_hosts_have_override(&pop, "shop", None) && pop.has_converged());
}

#[test]
fn overrides_cause_no_traffic_in_steady_state() {
    let bytes = |decided: bool| {
        let mut pop = Pop::new_converged(8, 10, 7);
        if decided {
            pop.apply_override(0, Op::Down, &["shop"], Some(86_400_000));
        }
        pop.run_for(5 * SECOND);
        let before = pop.sent_bytes();
        pop.run_for(60 * SECOND);
        pop.sent_bytes() - before
    };
    let (without, with) = (bytes(false), bytes(true));
    assert!(
        with.abs_diff(without) * 100 < without,
        "{with} and {without}"
    );
}

#[test]
fn freeze_reaches_a_host_that_joins_later() {
    let mut pop = Pop::new_converged(4, 10, 8);
    pop.kill_host(3);
    pop.erase_overrides(3);
    pop.apply_override(1, Op::Freeze, &[""], None);
    pop.run_for(SECOND);
    pop.start_host(3, &check_ids(10));
    let took = pop.run_until(5 * SECOND, |pop| {
        all_hosts_have_override(pop, "", Some(Op::Freeze))
    });
    assert!(took.is_some());
    pop.apply_override(3, Op::Auto, &[""], None);
    let took = pop.run_until(SECOND, |pop| all_hosts_have_override(pop, "", None));
    assert!(took.is_some());
}
