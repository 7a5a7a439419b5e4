//! Ownership of the checks that only some members have.

use std::time::Duration;

use watchfire_core::io::Input;
use watchfire_sim::names::{NamedPop, measure};
use watchfire_wire::{CheckId, Verdict};

const SECOND: Duration = Duration::from_secs(1);
const NODES: usize = 12;
const NAMES: usize = 24;

/// Starts a POP in which the first `resolving` members list their checks.
fn start(resolving: usize) -> NamedPop {
    let mut site = NamedPop::new(NODES, NAMES, NAMES * NODES, SECOND, 1);
    (0..NODES).for_each(|host| site.start_host(host, host >= resolving));
    site.pop.run_for(8 * SECOND);
    site
}

/// Returns the address of `name` on `host`. Between one member and all of them share it.
fn address_of(name: usize, host: usize) -> usize {
    name * NODES + host % (name % NODES + 1)
}

fn announce_all(site: &mut NamedPop) {
    for host in 0..NODES {
        site.announce(host, (0..NAMES).map(|name| (name, address_of(name, host))));
    }
}

#[track_caller]
fn assert_one_prober_each(site: &NamedPop) {
    for host in site.pop.running_hosts() {
        for check in (0..NAMES).map(|name| site.check(address_of(name, host))) {
            assert_eq!(site.pop.probing_hosts(check).len(), 1, "{check}");
            assert!(site.pop.shows(host, &[check], Verdict::Up), "{check}");
        }
    }
}

/// Any rank can start an announced check, after a wait that grows with its logarithm. Otherwise, an
/// address that few members have stays unprobed, or all of them probe it.
#[test]
fn each_address_has_one_prober_whichever_members_have_it() {
    for resolving in [0, 1, 6] {
        let mut site = start(resolving);
        announce_all(&mut site);
        site.pop.run_for(25 * SECOND);
        assert_eq!(
            site.pop.node(NODES - 1).all_members_have_same_checks(),
            resolving == 0
        );
        for victim in [0, 7, 3] {
            assert_one_prober_each(&site);
            let starts = site.pop.sum_counter("probing_started");
            site.pop.run_for(5 * SECOND);
            assert_eq!(
                site.pop.sum_counter("probing_started"),
                starts,
                "{resolving}"
            );
            site.pop.kill_host(victim);
            site.pop.run_for(15 * SECOND);
        }
        assert_one_prober_each(&site);
    }
}

#[test]
fn the_first_probe_of_an_address_decides_and_starts_its_schedule() {
    let mut site = start(0);
    site.announce(5, (0..NAMES).map(|name| (name, name)));
    let checks = Vec::from_iter((0..NAMES).map(|name| site.check(name)));
    site.pop.run_for(SECOND / 2);
    assert!(site.pop.shows(5, &checks, Verdict::Up));
    assert_eq!(site.pop.count_probes_for(SECOND * 2 / 5), 0);
    assert_eq!(site.pop.count_probes_for(5 * SECOND), 5 * NAMES);

    // No other member can vote.
    site.pop.set_down(&checks[..1]);
    site.pop.run_for(4 * SECOND);
    assert!(site.pop.shows(5, &checks[..1], Verdict::Down));
}

#[test]
fn moving_names_do_not_disturb_the_fixed_ones() {
    let figures = measure(16, 400, 60, 1, |_, _| {});
    let figure = |name: &str| figures[name].as_f64().unwrap();
    assert!(
        figure("verdicts") > 30.0 && figure("p99_ms") < 1_000.0,
        "{figures}"
    );
    for name in ["fixed_probes_per_interval", "differing_probes_per_interval"] {
        assert!((0.99..1.05).contains(&figure(name)), "{figures}");
    }
}

/// Starts a POP in which only the hosts 0 and 1 have the addresses, and returns their checks.
fn start_with_two_holders() -> (NamedPop, Vec<CheckId>) {
    let mut site = NamedPop::new(2 * NODES, NAMES, NAMES, SECOND, 1);
    (0..2 * NODES).for_each(|host| site.start_host(host, true));
    site.pop.run_for(8 * SECOND);
    for host in [0, 1] {
        site.announce(host, (0..NAMES).map(|name| (name, name)));
    }
    site.pop.run_for(15 * SECOND);
    let checks = Vec::from_iter((0..NAMES).map(|name| site.check(name)));
    (site, checks)
}

#[test]
fn a_dead_address_is_down_on_both_of_its_holders() {
    let (mut site, checks) = start_with_two_holders();
    for check in checks.chunks(1).take(8) {
        site.pop.set_down(check);
        // These are `fall` intervals, and one more for the second holder.
        site.pop.run_for(4 * SECOND + SECOND / 2);
        assert!(site.pop.shows(0, check, Verdict::Down) && site.pop.shows(1, check, Verdict::Down));
    }
    site.pop.run_for(5 * SECOND);
    assert!(
        checks
            .iter()
            .all(|&check| site.pop.probing_hosts(check).len() == 1)
    );
}

#[test]
fn the_estimated_probe_rate_includes_the_addresses_of_other_members() {
    let mut site = start(0);
    announce_all(&mut site);
    site.pop.run_for(25 * SECOND);
    let real = site.pop.count_probes_for(10 * SECOND) as f64 / 10.0;
    for host in 0..NODES {
        let ratio = site.estimate_probes_per_hour(host) as f64 / 3_600.0 / real;
        assert!((0.98..1.02).contains(&ratio), "{ratio}");
    }
}

#[test]
fn a_drain_waits_only_for_the_addresses_that_another_member_has() {
    let mut site = start(0);
    announce_all(&mut site);
    site.pop.run_for(25 * SECOND);
    let host = NODES - 1;
    site.pop.feed_input(host, Input::Drain(true));
    site.pop.run_for(4 * SECOND);
    assert_eq!(site.count_checks_to_hand_over(host), Some(0));
    for name in 0..NAMES {
        let address = address_of(name, host);
        let is_shared = (0..host).any(|other| address_of(name, other) == address);
        let probers = site.pop.probing_hosts(site.check(address));
        assert_eq!((probers.len(), probers.contains(&host)), (1, !is_shared));
    }
}

#[test]
fn a_drain_ends_soon_at_any_interval() {
    for interval_s in [10, 60, 600] {
        for is_announced in [true, false] {
            let mut site = NamedPop::new(3, NAMES, NAMES * NODES, interval_s * SECOND, 1);
            (0..3).for_each(|host| site.start_host(host, is_announced));
            site.pop.run_for(8 * SECOND);
            for host in 0..3 {
                site.announce(host, (0..NAMES).map(|name| (name, address_of(name, host))));
            }
            site.pop.run_for((2 * interval_s + 70) * SECOND);
            site.pop.feed_input(2, Input::Drain(true));
            assert_ne!(site.count_checks_to_hand_over(2), Some(0));
            site.pop.run_for(10 * SECOND);
            assert_eq!(
                site.count_checks_to_hand_over(2),
                Some(0),
                "{interval_s} s, {is_announced}"
            );
        }
    }
}

/// A lone Down waits for silent voters, which may have the address. Otherwise, a network stall
/// marks announced addresses Down.
#[test]
fn a_lone_down_waits_for_missing_votes() {
    let mut site = NamedPop::new(3, 2, 2, SECOND, 1);
    (0..3).for_each(|host| site.start_host(host, true));
    site.pop.run_for(8 * SECOND);
    (0..3).for_each(|host| site.announce(host, (0..2).map(|name| (name, name))));
    site.pop.run_for(15 * SECOND);
    let checks = [site.check(0), site.check(1)];
    site.pop.set_loss_percent(100);
    site.pop.set_down(&checks);
    site.pop.run_for(9 * SECOND);
    assert!((0..3).all(|host| site.pop.shows(host, &checks, Verdict::Up)));
    site.pop.run_for(30 * SECOND);
    assert!((0..3).all(|host| site.pop.shows(host, &checks, Verdict::Down)));
}

#[test]
fn declared_pools_stay_probed_once_while_they_change() {
    let workload = watchfire_sim::pools::Workload {
        nodes: 12,
        pools: 200,
        changes_per_s: 1,
        seconds: 60,
        seed: 0,
    };
    let figures = watchfire_sim::pools::measure(workload, |_, _| {});
    // The bound of Coverage is the interval plus 4 s.
    assert!(
        figures["longest_gap_ms"].as_u64() <= Some(9_000),
        "{figures}"
    );
    assert!(
        figures["longest_wait_for_first_probe_ms"].as_u64() <= Some(2_000),
        "{figures}"
    );
    assert!(
        figures["probes_per_interval"].as_f64() <= Some(1.1),
        "{figures}"
    );
    assert_eq!(figures["faults"], 0);
}
