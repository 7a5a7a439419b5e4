//! Tests that small POPs recover from overload when work costs simulated CPU time.

use watchfire_sim::cpu::{Cores, Costs};
use watchfire_sim::options::{CpuOptions, Options};
use watchfire_sim::storm::{self, Storm, StormResult, StormScenario};
use watchfire_sim::trace::History;

fn small_storm(scenario: StormScenario, cores: Cores) -> Storm {
    Storm {
        scenario,
        options: Options {
            nodes: 8,
            checks: 80,
            interval_us: 2_000_000,
            timeout_us: Some(500_000),
            fast_us: Some(1_000_000),
            ..Options::default()
        },
        cpu: CpuOptions::with_cores(cores),
        start_within_us: 400_000,
        at_s: 15,
        // An agent resumes a check that it gave up after 30 or 60 s.
        until_s: if scenario == StormScenario::NoPorts {
            120
        } else {
            50
        },
    }
}

fn run_storm(storm: &Storm) -> StormResult {
    storm::run_storm(storm, 1, History::default()).0
}

#[test]
fn a_small_pop_rides_out_every_trial() {
    for scenario in StormScenario::ALL {
        for cores in [Cores::Own, Cores::Shared(2)] {
            let result = run_storm(&small_storm(scenario, cores));
            let complaints = result.failure_messages();
            assert!(
                complaints.is_empty(),
                "{scenario} on {cores}: {complaints:#?}"
            );
        }
    }
}

#[test]
fn a_storm_is_one_history() {
    let trial = small_storm(StormScenario::SlowHalf, Cores::Shared(2));
    assert_eq!(run_storm(&trial).fingerprint, run_storm(&trial).fingerprint);
}

#[test]
fn a_processor_that_cannot_keep_up_shows() {
    let mut trial = small_storm(StormScenario::Start, Cores::Shared(1));
    let mut costs = Costs::default();
    // At this factor, the steady state alone needs more than the one core.
    costs.machine.shared_times = 150.0;
    trial.cpu.costs = costs;
    let result = run_storm(&trial);
    let last = result.rows.last().expect("a run of 50 s has windows");
    assert!(last.busy_percent > 80.0, "{last:?}");
    assert!(result.calm_since_s.is_none());
    assert!(last.oldest_ms > 100.0, "{last:?}");
}

#[test]
fn threads_that_have_no_cpu_time_left_still_get_all_verdicts() {
    let paced = |heartbeat_us| {
        let mut trial = small_storm(StormScenario::Reload, Cores::Own);
        trial.options.checks = 800;
        trial.cpu.costs.gossip.heartbeat_us = heartbeat_us;
        (trial.at_s, trial.until_s) = (30, 50);
        let result = run_storm(&trial);
        assert_eq!(result.failure_messages(), [""; 0]);
        let mut counters = result.counters.into_iter();
        counters.find_map(|(name, count)| (name == "bulk_paced").then_some(count))
    };
    assert_eq!(paced(5.0), Some(0));
    assert!(paced(18_000.0) > Some(0));
}

/// A handover waits for a higher rank that is expected to take back a declined check. Otherwise,
/// the check moves twice.
#[test]
fn storms_that_once_broke_a_bound_do_not() {
    for seed in [869, 993] {
        let drawn = Storm::from_seed(seed, 24..=168, 30);
        let (result, _) = storm::run_storm(&drawn, seed, History::default());
        assert!(
            result.has_passed(),
            "{seed}: {:?}",
            result.failure_messages()
        );
    }
}

/// Every agent has twice as many probes as its CPU can send. The oracles for coverage and the
/// probe rate assume the configured interval, so only those for verdicts apply.
#[test]
fn overloaded_agents_keep_their_checks_and_their_verdicts() {
    for scenario in [StormScenario::Start, StormScenario::KillThird] {
        let mut trial = small_storm(scenario, Cores::Own);
        trial.options.nodes = 4;
        trial.options.checks = 8_000;
        trial.options.interval_us = 500_000;
        trial.options.timeout_us = Some(250_000);
        trial.options.fast_us = None;
        trial.cpu.costs.probe.start_us = 485.0;
        (trial.at_s, trial.until_s) = (20, 60);
        let result = run_storm(&trial);
        let counter = |name| result.counters.iter().find(|it| it.0 == name).unwrap().1;
        for name in [
            "checks_unmeasurable",
            "checks_given_away",
            "outcomes_overdue",
            "weak_slots",
        ] {
            assert_eq!(counter(name), 0, "{scenario}: {name}");
        }
        assert!(result.calm_since_s.is_some(), "{scenario}");
        let mut violated = result.violations.iter().map(|it| it.0.as_str());
        assert!(
            violated.all(|name| name == "coverage"),
            "{:?}",
            result.failure_messages()
        );
    }
}
