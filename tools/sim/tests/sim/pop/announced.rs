//! Ownership of the checks that only some members have.

use std::time::Duration;

use watchfire_sim::names::{NamedPop, measure};
use watchfire_wire::Verdict;

const SECOND: Duration = Duration::from_secs(1);
const NODES: usize = 12;
const NAMES: usize = 24;

/// Starts a POP in which the first `older` members list their checks.
fn start(older: usize) -> NamedPop {
    let mut site = NamedPop::new(NODES, NAMES, NAMES * NODES, SECOND, 1);
    (0..NODES).for_each(|host| site.start_host(host, host >= older));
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

#[test]
fn each_address_has_one_prober_whichever_members_have_it() {
    for older in [0, 1, 6] {
        let mut site = start(older);
        announce_all(&mut site);
        site.pop.run_for(25 * SECOND);
        assert_eq!(
            site.pop.node(NODES - 1).all_members_have_same_checks(),
            older == 0
        );
        for victim in [0, 7, 3] {
            assert_one_prober_each(&site);
            let starts = site.pop.sum_counter("probing_started");
            site.pop.run_for(5 * SECOND);
            assert_eq!(site.pop.sum_counter("probing_started"), starts, "{older}");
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
