//! Runs the production core in small simulated POPs, with a few seeds and every fault.

use watchfire_sim::faults::{Fault, FaultSet};
use watchfire_sim::options::Options;
use watchfire_sim::retention;
use watchfire_sim::run::{self, SeedResult};
use watchfire_sim::trace::History;
use watchfire_sim::uplink::Uplink;

fn small_pop_options() -> Options {
    Options {
        nodes: 6,
        checks: 24,
        quiet_s: 10,
        ..Options::default()
    }
}

fn run_seed(options: Options, seed: u64) -> SeedResult {
    run::run_seed(options, seed, History::default()).0
}

/// Runs `seed` and returns its result. Panics with the violations and the replay command if an
/// oracle fails.
fn assert_no_violations(options: Options, seed: u64) -> SeedResult {
    let result = run_seed(options, seed);
    assert!(
        result.violations.is_empty(),
        "seed {seed}: {:#?}\n{}",
        result.violations,
        run::replay_command(&options, seed)
    );
    result
}

#[test]
fn a_seed_is_one_history() {
    let options = Options {
        faults: FaultSet::ALL,
        ..small_pop_options()
    };
    let first = run_seed(options, 1);
    assert_eq!(first.fingerprint, run_seed(options, 1).fingerprint);
    assert_ne!(first.fingerprint, run_seed(options, 2).fingerprint);
}

/// A member whose test was silent cannot vote fail after a pass vote by another member. Otherwise,
/// a blind member confirms a stalled owner.
#[test]
fn a_blind_member_does_not_confirm_the_failure_of_a_stalled_owner() {
    let options = Options {
        nodes: 8,
        checks: 60,
        faults: FaultSet::ALL,
        ..small_pop_options()
    };
    assert_no_violations(options, 81_007);
}

/// A silence in gossip discards the timeouts of a local check. Otherwise, a network stall causes
/// local Downs.
#[test]
fn a_stall_of_the_network_causes_no_local_down() {
    let options = Options {
        nodes: 24,
        checks: 200,
        faults: FaultSet::ALL,
        ..Options::default()
    };
    assert_no_violations(options, 7_100_092);
}

#[test]
fn threads_do_not_change_a_history() {
    let options = small_pop_options();
    let alone: Vec<u64> = run::run_seeds(options, 0..3, 1, &|_| true)
        .iter()
        .map(|result| result.fingerprint)
        .collect();
    let together = run::run_seeds(options, 0..3, 3, &|_| true);
    assert!(together.iter().map(|result| result.fingerprint).eq(alone));
}

#[test]
fn nothing_goes_wrong_when_nothing_is_asked_for() {
    let result = assert_no_violations(small_pop_options(), 3);
    assert_eq!(result.measures.detect_all_ms.len(), 1);
    assert!(!result.measures.takeover_gap_ms.is_empty());
    assert_eq!(result.measures.spread_ms.len(), 2);
    assert_eq!(result.measures.quiet_duplicates, 0);
    assert!(result.measures.quiet_probes >= 24 * 9);
}

#[test]
fn each_fault_fires_and_is_survived() {
    for &fault in Fault::ALL {
        let options = Options {
            faults: FaultSet::NONE.with(fault),
            ..small_pop_options()
        };
        let result = assert_no_violations(options, 4);
        assert!(result.fired.occurrences(fault) > 0, "{fault} did not fire");
    }
}

#[test]
fn all_faults_together_are_survived() {
    for seed in 0..4 {
        assert_no_violations(
            Options {
                faults: FaultSet::ALL,
                ..small_pop_options()
            },
            seed,
        );
    }
}

/// In this seed, a member's network stalls after a one-way partition has left its requests for
/// second opinions unanswered for 12 s.
#[test]
fn a_stall_behind_a_one_way_partition_marks_no_healthy_origin_down() {
    let options = Options {
        faults: FaultSet::ALL,
        ..Options::default()
    };
    assert_eq!(
        assert_no_violations(options, 5_073).measures.isolated_downs,
        0
    );
}

/// In two of these seeds, a member's vote requests go unanswered during a mass failure. In the other,
/// votes arrive after the Down was written, and the member loses its route after the recovery.
#[test]
fn neither_missing_nor_outdated_votes_confirm_a_down() {
    for seed in [1, 454, 733] {
        let options = Options {
            nodes: 24,
            checks: 200,
            faults: FaultSet::ALL,
            ..Options::default()
        };
        assert_no_violations(options, 1_798_462_456_112_000 + seed);
    }
}

/// In this seed, the whole POP restarts. A member's network stalls while it knows only one peer, which
/// is still joining.
#[test]
fn a_stall_after_a_restart_of_the_pop_marks_no_healthy_origin_down() {
    let options = Options {
        nodes: 24,
        checks: 200,
        faults: FaultSet::ALL,
        ..Options::default()
    };
    assert_no_violations(options, 1_798_467_156_196_940);
}

/// A repeated round of votes skips silent members. Otherwise, a partly isolated owner finds no
/// voter.
#[test]
fn a_member_without_a_route_finds_the_one_peer_that_it_can_reach() {
    let options = Options {
        faults: FaultSet::ALL,
        ..Options::default()
    };
    let result = assert_no_violations(options, 1_798_346_603_136_603);
    assert_eq!(result.measures.isolated_downs, 0);
}

/// In this seed, a member's clock jumps by 19 s while its requests for votes are unanswered.
#[test]
fn a_stall_of_the_owner_does_not_end_its_wait_for_votes() {
    let options = Options {
        nodes: 10,
        checks: 60,
        quiet_s: 5,
        faults: FaultSet::ALL,
        ..Options::default()
    };
    let result = assert_no_violations(options, 70_375);
    assert_eq!(result.measures.isolated_downs, 0);
}

/// In these seeds, a member's network stalls while its only peer abstains or is unreachable.
#[test]
fn a_stall_in_a_pop_of_two_marks_no_healthy_origin_down() {
    let options = Options {
        nodes: 2,
        checks: 30,
        quiet_s: 5,
        faults: "slow,one-way,partition,pop-restart,config-skew,flapping,loss"
            .parse()
            .unwrap(),
        ..Options::default()
    };
    for seed in [16, 38, 59, 96, 130] {
        assert_no_violations(options, seed);
    }
}

#[test]
fn the_replicated_state_returns_to_one_slot_per_check_after_faults() {
    let options = Options {
        nodes: 5,
        checks: 20,
        ..Options::default()
    };
    let result = retention::measure_retention(options, 5, 1);
    assert!(result.violations.is_empty(), "{:#?}", result.violations);
    assert!(
        result.peak_slots() > 3 * options.checks,
        "the faults left too few slots behind"
    );
    assert!(result.is_bounded(), "{result:?}");
}

#[test]
fn sealed_frames_live_through_the_same() {
    let options = Options {
        faults: FaultSet::ALL,
        sealed: true,
        ..small_pop_options()
    };
    assert_no_violations(options, 5);
}

/// Returns a small POP with the timing of the example configuration: an interval of 1 s and a
/// timeout of 2 s.
fn long_timeout_options() -> Options {
    Options {
        timeout_us: Some(2_000_000),
        ..small_pop_options()
    }
}

#[test]
fn a_timeout_above_the_interval_survives_all_faults() {
    for (seed, timeout_us) in [(0, 2_000_000), (1, 2_000_000), (2, 5_000_000)] {
        let options = Options {
            faults: FaultSet::ALL,
            timeout_us: Some(timeout_us),
            ..small_pop_options()
        };
        assert_eq!(assert_no_violations(options, seed).measures.false_downs, 0);
    }
}

#[test]
fn the_brake_tells_the_uplink_from_origins_with_long_timeouts() {
    for uplink in [
        Uplink::Dead,
        Uplink::Lossy,
        Uplink::HalfOfPop,
        Uplink::Third,
    ] {
        let options = Options {
            nodes: 8,
            checks: 160,
            uplink: Some(uplink),
            ..long_timeout_options()
        };
        assert_no_violations(options, 1);
    }
}

#[test]
fn probes_still_in_flight_do_not_hide_a_dead_uplink() {
    for uplink in [Uplink::Dead, Uplink::HalfOfPop] {
        let options = Options {
            nodes: 8,
            checks: 240,
            uplink: Some(uplink),
            timeout_us: Some(10_000_000),
            mixed_timeouts: true,
            ..small_pop_options()
        };
        assert_no_violations(options, 1);
    }
}

/// In this seed, a member without an uplink releases its brake because other members' probes pass,
/// and is then asked to vote.
#[test]
fn a_member_that_has_just_released_its_brake_confirms_no_false_down() {
    let options = Options {
        nodes: 16,
        checks: 100,
        uplink: Some(Uplink::HalfOfPop),
        ..Options::default()
    };
    assert_no_violations(options, 69);
}

#[test]
fn the_brake_waits_for_references_that_no_peer_can_confirm() {
    let options = Options {
        nodes: 8,
        checks: 240,
        uplink: Some(Uplink::Half),
        ..small_pop_options()
    };
    assert_no_violations(options, 1);
}
