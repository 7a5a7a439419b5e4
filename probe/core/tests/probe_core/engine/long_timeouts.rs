//! Checks whose timeout exceeds their intervals.

use std::time::Duration;

use watchfire_probe_core::CheckDraft;
use watchfire_wire::Verdict;

use crate::world::{Net, SECOND, World, http_check};

/// Runs an HTTP check with an interval of 1 s and a timeout of 3.2 s for 30 s. Returns the world
/// and the gaps between the starts of its probes, in milliseconds, rounded to 10.
fn run_long_timeout_check(
    net: Net,
    delay: Duration,
    fast_interval: Option<Duration>,
) -> (World, Vec<u64>) {
    let mut world = World::new(16);
    (world.net, world.delay) = (net, delay);
    let check = CheckDraft {
        timeout: Duration::from_millis(3_200),
        fast_interval,
        ..http_check(1)
    };
    world.start_check(&check, None);
    world.run_for(SECOND * 30);
    let gaps = world.starts.windows(2);
    let gaps = gaps
        .map(|pair| (pair[1].0 - pair[0].0 + 5_000) / 10_000 * 10)
        .collect();
    (world, gaps)
}

#[test]
fn a_slow_origin_passes_with_one_probe_in_flight() {
    let (mut world, gaps) =
        run_long_timeout_check(Net::Answers, Duration::from_millis(1_200), None);
    assert_eq!(gaps[..8], [3_000; 8]);
    assert_eq!(world.reported_verdicts().last(), Some(&Verdict::Up));
    let stats = world.engine.stats();
    assert_eq!((stats.failed(), stats.not_measured()), (0, 0));
    assert_eq!(stats.skipped, 2 * stats.passed());
}

#[test]
fn ticks_inside_a_probe_that_hangs_are_skipped() {
    let (world, gaps) =
        run_long_timeout_check(Net::Hangs, Duration::from_micros(300), Some(SECOND / 2));
    assert_eq!(
        gaps[..2],
        [3_700; 2],
        "the fast interval follows each failure until it is Down"
    );
    assert_eq!(gaps[3..6], [4_000; 3]);
    assert_eq!(world.peak, 1);
    assert_eq!(world.reported_verdicts().last(), Some(&Verdict::Down));
}

#[test]
fn a_refused_connection_is_retried_at_the_interval() {
    let (world, gaps) = run_long_timeout_check(Net::Refuses, Duration::from_micros(300), None);
    assert_eq!(gaps[..28], [1_000; 28]);
    assert_eq!(world.reported_verdicts().last(), Some(&Verdict::Down));
}
