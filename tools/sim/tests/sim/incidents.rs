//! Incidents with a fixed story, judged by failed client requests and by probes.

use watchfire_sim::incident::{Incident, KnownIncident, Outcome, Settings, Totals};
use watchfire_sim::trace::History;

fn outcomes(known: KnownIncident) -> impl Iterator<Item = Outcome> {
    (1..=8).map(move |seed| known.with_seed(seed).run(History::default()).0)
}

#[test]
fn known_incidents_keep_the_bound() {
    use KnownIncident::{
        AgentsStart, BlockedHolder, BriefError, CutOff, DeadHost, NewAddresses, PartialRecovery,
        Reunion,
    };
    for known in [
        DeadHost,
        BriefError,
        AgentsStart,
        NewAddresses,
        PartialRecovery,
        Reunion,
        CutOff,
        BlockedHolder,
    ] {
        for outcome in outcomes(known) {
            assert_eq!(outcome.violations, [], "{known:?}");
        }
    }
}

#[test]
fn a_restart_costs_little_despite_a_long_interval() {
    for outcome in outcomes(KnownIncident::Restart) {
        // Each of four servers loses the 1.5 s of the restart and two probes of the recovery.
        assert!(
            outcome.totals.failed_s.watchfire <= 4.0 * 2.5,
            "{outcome:?}"
        );
    }
}

#[test]
fn down_origins_and_a_restarting_agent_resume_no_check_on_other_servers() {
    use KnownIncident::{AgentRestart, Crash, TenthDown};
    for (known, restarted) in [(TenthDown, 0), (Crash, 1), (AgentRestart, 1)] {
        for outcome in outcomes(known) {
            let resumed = &outcome.resumed_probes[restarted..];
            assert!(
                resumed.iter().all(|probes| *probes == 0),
                "{known:?}: {outcome:?}"
            );
            assert_eq!(outcome.violations, [], "{known:?}");
            // There are 50 origins.
            assert_eq!(outcome.totals.steady_probes.watchfire.round() as u64, 50);
        }
    }
}

/// - A member that measures Up does not stop for a Down without a second opinion. Otherwise, an
///   isolated member's Down reaches all tables after its return.
/// - A return to the POP discards the held failures. Otherwise, an isolated member's failures count
///   towards a shared Down.
#[test]
fn the_failures_of_an_isolated_member_do_not_count_after_its_return() {
    for seed in [41_952, 50_420] {
        let (outcome, _) = Incident::draw(seed, Settings::Drawn).run(History::default());
        assert_eq!(outcome.violations, [], "{seed}");
    }
}

#[test]
fn a_down_origin_that_recovers_but_blocks_its_owner_returns_for_the_others() {
    let incident = Incident::draw(1_201_223, Settings::Drawn).with_background();
    assert_eq!(incident.run(History::default()).0.violations, []);
}

/// A hang is not loss on the path. Otherwise, flaky origins delay the Down of others.
#[test]
fn flaky_origins_neither_delay_a_down_nor_cause_probes_of_healthy_ones() {
    for (known, servers) in [
        (KnownIncident::FlakyNeighbours, 4.0),
        (KnownIncident::FlakyNeighboursAndBlock, 1.0),
    ] {
        for (seed, outcome) in (1..).zip(outcomes(known)) {
            let mut healthy = known.with_seed(seed);
            healthy.repair_background();
            let (without, _) = healthy.run(History::default());
            // The origin has half of its pool's traffic, and the interval is 2 s.
            let delay_s = (outcome.judged_s - without.judged_s) * 2.0 / servers;
            assert!(delay_s <= 2.0, "{known:?}, seed {seed}: {delay_s}");
            assert!(
                outcome.healthy_probe_ratio <= 1.05,
                "{known:?}: {outcome:?}"
            );
        }
    }
}

#[test]
fn a_dead_host_costs_no_more_than_with_the_proxy_alone_and_far_less_with_avoidance() {
    for (avoids, bound) in [(false, 1.05), (true, 0.3)] {
        let mut totals = Totals::default();
        for seed in 1..=16 {
            let mut incident = KnownIncident::DeadHost.with_seed(seed);
            if avoids {
                incident.enable_avoidance();
            }
            totals.add(&incident.run(History::default()).0.totals);
        }
        assert!(totals.avoidable_s.ratio() <= bound, "{avoids}: {totals:?}");
    }
}

#[test]
fn a_server_without_a_route_stops_using_those_origins_until_it_returns() {
    for outcome in outcomes(KnownIncident::LostRoute) {
        assert_eq!(outcome.violations, []);
        // Two pools lose half of their traffic, for at most three intervals and one poll of the counters.
        assert!(outcome.totals.failed_s.watchfire <= 6.5, "{outcome:?}");
        assert_eq!(outcome.resumed_probes[1..], [0; 3], "{outcome:?}");
    }
}

#[test]
fn a_route_that_is_missing_for_two_seconds_costs_no_request() {
    for outcome in outcomes(KnownIncident::BriefRouteLoss) {
        assert_eq!(outcome.violations, []);
        // HAProxy's retries outlast the fault, unless a Down empties the pool.
        assert!(outcome.totals.failed_s.watchfire < 0.1, "{outcome:?}");
    }
}

#[test]
fn a_blocked_server_loses_no_further_request_when_its_agent_restarts() {
    for outcome in outcomes(KnownIncident::BlockedRestart) {
        assert_eq!(outcome.violations, []);
        // Two pools lose half of their traffic for at most 6.5 s, and then a third for 6 s.
        assert!(outcome.totals.failed_s.watchfire <= 10.5, "{outcome:?}");
    }
}
