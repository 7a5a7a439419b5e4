//! Tests that the survivors quickly detect a crash of most of the POP.

use std::time::Duration;

use watchfire_sim::pop::{Pop, check_ids};

const SECOND: Duration = Duration::from_secs(1);

/// No peer can confirm that the survivor's network works, but its successful probes do.
#[test]
fn sole_survivor_of_168_detects_the_crashes_within_five_seconds() {
    let all = check_ids(840);
    let mut pop = Pop::new_converged(168, 840, 1);
    // Forming the POP exhausts the send budget, so let it refill.
    pop.run_for(10 * SECOND);
    for host in 1..168 {
        pop.kill_host(host);
    }
    let took = pop.run_until(20 * SECOND, |pop| pop.node(0).live_member_count() == 1);
    println!("the last of 168: {took:?}");
    assert!(took.is_some_and(|took| took <= 5 * SECOND), "{took:?}");
    pop.run_for(3 * SECOND);
    let probed = pop.count_probes_for(2 * SECOND);
    assert_eq!(probed, 2 * all.len());
}

/// A node that has lost its own network reaches no origin either, so it waits longer before it
/// declares its peers dead.
#[test]
fn isolated_blind_node_delays_declaring_its_peers_dead() {
    let mut pop = Pop::new_converged(8, 80, 2);
    pop.partition(&[0], false);
    pop.set_blind(&[0]);
    pop.run_for(9 * SECOND);
    assert_eq!(pop.node(0).live_member_count(), 8);
    pop.heal_partition();
    pop.set_blind(&[]);
    pop.run_for(15 * SECOND);
    pop.assert_steady_state();
}
