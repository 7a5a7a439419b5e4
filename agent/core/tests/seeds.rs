//! Seeds that arrive or change while the nodes run.

mod pop;

use std::time::Duration;

use pop::{Pop, addr, checks};
use watchfire_core::io::Input;

/// Starts `hosts` nodes that wait for their first seeds, and runs them for two seconds.
fn waiting(hosts: usize) -> Pop {
    let mut pop = Pop::with(hosts, 60, |config| {
        config.seeds.clear();
        config.awaits_seeds = true;
    });
    pop.start_all(&checks(30));
    pop.run(Duration::from_secs(2));
    pop
}

#[test]
fn a_node_waits_for_its_first_seeds_until_its_join_timeout() {
    let mut pop = waiting(2);
    assert!(!pop.node(0).is_ready() && !pop.node(1).is_ready());
    pop.feed(0, Input::Seeds(vec![addr(0)]));
    pop.run(Duration::from_millis(500));
    assert!(pop.node(0).is_ready() && !pop.node(1).is_ready());
    pop.run(Duration::from_secs(1));
    assert!(pop.node(1).is_ready());
}

#[test]
fn separately_formed_halves_merge_through_one_new_seed() {
    let mut pop = waiting(9);
    for host in 6..9 {
        pop.kill(host);
    }
    for host in 0..6 {
        pop.feed(host, Input::Seeds(vec![addr(host / 3 * 3)]));
    }
    pop.run(Duration::from_secs(5));
    let peers = |pop: &Pop, host| pop.node(host).swim().living();
    assert!((0..6).all(|host| peers(&pop, host) == 2));

    // Unreachable seeds must not delay the reachable one by a retry interval each.
    pop.feed(1, Input::Seeds([0, 6, 7, 8, 4].map(addr).into()));
    let is_merged = |pop: &Pop| (0..6).all(|host| peers(pop, host) == 5);
    assert!(pop.run_until(Duration::from_secs(8), is_merged).is_some());
    pop.run(Duration::from_secs(10));
    pop.assert_settled();
}
