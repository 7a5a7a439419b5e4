//! Tests in which most members of a POP crash at the same time.

use core::time::Duration;

use super::world::World;

/// Crashes all but `survivors` of `n` nodes, and returns the time until every survivor has declared
/// the crashed nodes dead.
fn mass_failure_detection_time(n: usize, survivors: usize, seed: u8) -> Duration {
    let mut world = World::new_converged(n, seed);
    // Let the send budgets refill completely.
    world.run_for(Duration::from_secs(15));
    for index in survivors..n {
        world.crash_node(index);
    }
    let began = world.now;
    let all = |world: &World| {
        (0..survivors).all(|index| world.membership(index).living_count() == survivors - 1)
    };
    while !all(&world) && world.now.saturating_duration_since(began) < Duration::from_secs(60) {
        world.run_for(Duration::from_millis(50));
    }
    world.now.saturating_duration_since(began)
}

#[test]
fn survivors_detect_a_mass_failure_within_five_seconds() {
    for seed in 1..=5 {
        let took = mass_failure_detection_time(40, 3, seed);
        println!("3 of 40 left, seed {seed}: {took:?}");
        assert!(took <= Duration::from_secs(5), "{took:?}");
    }
}

/// The send budget limits each node's pings, so a larger failure takes longer to detect.
#[test]
fn mass_failures_of_any_size_are_detected() {
    for (n, survivors) in [(40, 2), (64, 20), (168, 8), (168, 3)] {
        let took = mass_failure_detection_time(n, survivors, 1);
        println!("{survivors} of {n} left: {took:?}");
        assert!(
            took <= Duration::from_secs(20),
            "{survivors} of {n}: {took:?}"
        );
    }
}

/// No peer can confirm the survivor's connectivity, and these tests have no origins that could. The
/// survivor therefore waits as long as an isolated node would.
#[test]
fn a_sole_survivor_detects_the_failure_after_the_isolation_limit() {
    for seed in 1..=2 {
        let took = mass_failure_detection_time(168, 1, seed);
        println!("the last of 168, seed {seed}: {took:?}");
        assert!(took <= Duration::from_secs(30), "{took:?}");
    }
}

#[test]
fn no_connectivity_tests_run_in_steady_state() {
    let mut world = World::new_converged(40, 6);
    let tests = |world: &World| -> u64 {
        let all = (0..40).map(|index| world.membership(index).counters().ear_tests);
        all.sum()
    };
    let before = tests(&world);
    world.run_for(Duration::from_secs(20));
    assert_eq!(tests(&world), before);
}
