//! Seeds that arrive or change while the nodes run.

use std::time::Duration;

use watchfire_core::io::Input;
use watchfire_sim::pop::{Pop, check_ids};

/// Starts `hosts` nodes that wait for their first seeds, and runs them for two seconds.
fn pop_awaiting_seeds(hosts: usize) -> Pop {
    let mut pop = Pop::with_config(hosts, 60, |config| {
        config.seeds.clear();
        config.awaits_seeds = true;
    });
    pop.start_all_hosts(&check_ids(30));
    pop.run_for(Duration::from_secs(2));
    pop
}

#[test]
fn a_node_waits_for_its_first_seeds_until_its_join_timeout() {
    let mut pop = pop_awaiting_seeds(2);
    assert!(!pop.node(0).is_ready() && !pop.node(1).is_ready());
    pop.feed_input(0, Input::Seeds(vec![pop.host_addr(0)]));
    pop.run_for(Duration::from_millis(500));
    assert!(pop.node(0).is_ready() && !pop.node(1).is_ready());
    pop.run_for(Duration::from_secs(1));
    assert!(pop.node(1).is_ready());
}

#[test]
fn separately_formed_halves_merge_through_one_new_seed() {
    let mut pop = pop_awaiting_seeds(9);
    for host in 6..9 {
        pop.kill_host(host);
    }
    for host in 0..6 {
        pop.feed_input(host, Input::Seeds(vec![pop.host_addr(host / 3 * 3)]));
    }
    pop.run_for(Duration::from_secs(5));
    let peers = |pop: &Pop, host| pop.node(host).membership().living_count();
    assert!((0..6).all(|host| peers(&pop, host) == 2));

    // Unreachable seeds must not delay the reachable one by a retry interval each.
    let seeds = [0, 6, 7, 8, 4].map(|host| pop.host_addr(host));
    pop.feed_input(1, Input::Seeds(seeds.into()));
    let is_merged = |pop: &Pop| (0..6).all(|host| peers(pop, host) == 5);
    assert!(pop.run_until(Duration::from_secs(8), is_merged).is_some());
    pop.run_for(Duration::from_secs(10));
    pop.assert_steady_state();
}
