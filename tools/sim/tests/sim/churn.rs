//! Tests the cost and the delay of verdicts that change continuously, in a POP of 40 members.

use std::time::Duration;

use watchfire_sim::churn::Churn;
use watchfire_sim::pop::{Pop, check_id};

/// The datagrams per second that failure detection costs each member.
const PINGS_AND_ACKS: f64 = 10.0;

#[test]
fn a_change_costs_about_one_datagram_per_member() {
    for changes_per_s in [2, 10] {
        let result = Churn::new(40, changes_per_s).measure(1);
        let per_change =
            (result.datagrams_per_s - PINGS_AND_ACKS) * 30.0 / result.spread_ms.len() as f64;
        assert!((0.5..1.25).contains(&per_change), "{per_change}");
        assert!(result.spread_ms.max().unwrap() < 150.0, "{result:?}");
    }
}

#[test]
fn a_pop_without_loss_spends_few_bytes_on_repeated_heads() {
    // Repeating each head for a second would add almost 2 KB/s.
    let bytes_per_s = Churn::new(40, 30).measure(1).bytes_per_s;
    assert!(bytes_per_s < 9_500.0, "{bytes_per_s}");
}

#[test]
fn lost_batches_and_crashed_collectors_delay_a_verdict_by_less_than_a_second() {
    for (loss, crashes) in [(0.05, 0), (0.0, 10)] {
        let mut churn = Churn::new(40, 30);
        (churn.loss, churn.crashes) = (loss, crashes);
        let result = churn.measure(2);
        let p99_ms = result.spread_ms.percentile(0.99).unwrap();
        assert!((110.0..1_000.0).contains(&p99_ms), "{p99_ms}");
        assert_eq!(result.missed, 0);
    }
}

#[test]
fn only_the_first_probe_of_a_check_that_was_taken_over_counts_as_unscheduled() {
    let mut pop = Pop::new_converged(5, 100, 3);
    let count = |pop: &Pop| -> u64 {
        let counts = (1..5).flat_map(|host| pop.node(host).unscheduled_probe_counts());
        counts.sum()
    };
    let before = count(&pop);
    pop.run_for(Duration::from_secs(5));
    assert_eq!(count(&pop), before);
    let owned = (0..100)
        .filter(|&n| pop.node(0).is_probing(check_id(n)))
        .count() as u64;
    pop.feed_input(0, watchfire_core::io::Input::Drain(true));
    pop.run_for(Duration::from_secs(10));
    assert_eq!(count(&pop) - before, owned);
}
