//! Most of a POP dies at once, and whoever is left knows it soon.

mod pop;

use std::time::Duration;

use pop::{Pop, checks};

const SECOND: Duration = Duration::from_secs(1);

/// Nobody tells the last one that it hears. Its origins do.
#[test]
fn the_last_of_168_knows_it_within_five_seconds_and_probes_everything() {
    let all = checks(840);
    let mut pop = Pop::settled(168, 840, 1);
    // To come into being takes all that may be sent.
    pop.run(10 * SECOND);
    for host in 1..168 {
        pop.kill(host);
    }
    let took = pop.run_until(20 * SECOND, |pop| pop.node(0).living() == 1);
    println!("the last of 168: {took:?}");
    assert!(took.is_some_and(|took| took <= 5 * SECOND), "{took:?}");
    pop.run(5 * SECOND);
    let probed = pop.probes_between(pop.now - 2 * SECOND, pop.now);
    assert_eq!(probed, 2 * all.len());
}

/// One whose own network is gone sees no origin either: it waits for longer.
#[test]
fn who_reaches_neither_members_nor_origins_buries_nobody_for_ten_seconds() {
    let mut pop = Pop::settled(8, 80, 2);
    pop.links.partition(&[0], &[1, 2, 3, 4, 5, 6, 7]);
    pop.blind.insert(0);
    pop.run(9 * SECOND);
    assert_eq!(pop.node(0).living(), 8);
    pop.links.heal();
    pop.blind.clear();
    pop.run(15 * SECOND);
    pop.assert_settled();
}
