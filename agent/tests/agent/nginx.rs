//! Agents probe a real nginx, whose access log shows which agent probed each origin and when.
//!
//! `tools/sim/tests/pop/lifecycle.rs` asserts the exact bounds of these scenarios in virtual time.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use crate::support::nginx::{Nginx, Request, longest_gap};
use crate::support::schedule::assert_probed_every;
use crate::support::{Pop, origins_toml};
use watchfire_table::TableVerdict::{Down, Up};
use watchfire_testkit::StallMeter;

const ORIGINS: u32 = 300;
const INTERVAL: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(30);

/// The longest time between two probes of an origin whose owner is killed.
const CRASH_GAP_MAX: Duration = Duration::from_millis(2_500);

/// The longest time between two probes of an origin while the agents' configurations change.
const RECONFIGURATION_GAP_MAX: Duration = Duration::from_secs(3);

/// Starts a POP in which every agent has every origin, and waits until it has converged.
fn start_pop(agents: usize, nginx: &Nginx) -> Pop {
    let mut pop = Pop::new(agents);
    pop.start_with(&origins_toml(0..ORIGINS, nginx.port));
    pop.wait_for(Up, ORIGINS as usize, TIMEOUT);
    wait_until_converged(&pop);
    pop
}

fn wait_until_converged(pop: &Pop) {
    pop.wait_until_converged((0..ORIGINS).map(|index| format!("origin-{index}")));
}

/// Asserts that one agent probes each origin once per interval, for `rounds` intervals. Returns the
/// User-Agent headers of these probes.
fn assert_steady_state(pop: &Pop, nginx: &Nginx, rounds: u32) -> BTreeSet<String> {
    let shadows_before = pop.sum_counter("shadows");
    // The previous owner's last probe may still be in flight.
    let start = Instant::now() + INTERVAL / 2;
    assert_probed_every(INTERVAL, rounds, || {
        let times = |requests: Vec<Request>| requests.iter().map(|it| it.at).collect();
        nginx.log(0..ORIGINS).into_values().map(times).collect()
    });
    let mut user_agents = BTreeSet::new();
    let mut shared = Vec::new();
    for (origin, requests) in nginx.log(0..ORIGINS) {
        let recent = requests.into_iter().filter(|request| request.at >= start);
        let probers: BTreeSet<_> = recent.map(|request| request.user_agent).collect();
        if probers.len() > 1 {
            shared.push((origin, probers.clone()));
        }
        user_agents.extend(probers);
    }
    // If a stall makes an owner suspect, a second agent probes its checks by design.
    let shadows = pop.sum_counter("shadows") - shadows_before;
    assert!(
        shared.len() as u64 <= shadows,
        "several probers: {shared:?}"
    );
    let is_watchfire = |header: &String| header.starts_with("watchfire/");
    assert!(user_agents.iter().all(is_watchfire), "{user_agents:?}");
    user_agents
}

/// Asserts that no origin has gone without a probe for longer than `max` since `start`.
fn assert_gaps_within(max: Duration, nginx: &Nginx, start: Instant, stalls: &StallMeter) {
    let end = Instant::now();
    for (origin, requests) in nginx.log(0..ORIGINS) {
        let gap = longest_gap(&requests, start..end, stalls);
        assert!(gap <= max, "{origin} was not probed for {gap:?}");
    }
}

#[test]
fn one_agent_probes_each_origin_and_all_tables_follow() {
    let Some(mut nginx) = Nginx::start() else {
        return;
    };
    let mut pop = start_pop(5, &nginx);
    assert_steady_state(&pop, &nginx, 10);

    let stalls = StallMeter::start();
    let assert_all_become = |verdict| {
        let start = Instant::now();
        pop.wait_for(verdict, ORIGINS as usize, TIMEOUT);
        let took = stalls.running_time_since(start);
        assert!(took <= 10 * INTERVAL, "{verdict} after {took:?}");
    };
    nginx.stop();
    assert_all_become(Down);
    nginx.run();
    assert_all_become(Up);
    wait_until_converged(&pop);

    // The gaps start at the killed agent's last probes.
    let start = Instant::now().checked_sub(INTERVAL.mul_f64(1.1)).unwrap();
    pop.agents[2].kill();
    wait_until_converged(&pop);
    assert_steady_state(&pop, &nginx, 2);
    assert_gaps_within(CRASH_GAP_MAX, &nginx, start, &stalls);
}

#[test]
fn configuration_that_arrives_late_leaves_nothing_unprobed_and_nothing_doubled() {
    let Some(nginx) = Nginx::start() else {
        return;
    };
    let half = ORIGINS / 2;
    let mut pop = Pop::new(2);
    pop.agents[0].write_origins(&origins_toml(0..half, nginx.port));
    pop.agents[1].write_origins(&origins_toml(half..ORIGINS, nginx.port));
    pop.start();
    pop.wait_for(Up, half as usize, TIMEOUT);
    wait_until_converged(&pop);

    let (stalls, start) = (StallMeter::start(), Instant::now());
    for agent in &pop.agents {
        agent.write_origins(&origins_toml(0..ORIGINS, nginx.port));
    }
    pop.wait_for(Up, ORIGINS as usize, TIMEOUT);
    wait_until_converged(&pop);
    let probers = assert_steady_state(&pop, &nginx, 5);
    assert_eq!(probers.len(), 2, "both agents probe: {probers:?}");
    assert_gaps_within(RECONFIGURATION_GAP_MAX, &nginx, start, &stalls);
}

#[test]
fn an_agent_that_restarts_without_some_origins_leaves_none_unprobed() {
    let Some(nginx) = Nginx::start() else {
        return;
    };
    let stalls = StallMeter::start();
    let mut pop = start_pop(3, &nginx);
    // The gaps start at the killed agent's last probes.
    let start = Instant::now().checked_sub(INTERVAL).unwrap();
    let agent = &mut pop.agents[1];
    agent.kill();
    agent.write_origins(&origins_toml(0..ORIGINS / 2, nginx.port));
    agent.start();
    wait_until_converged(&pop);
    assert_steady_state(&pop, &nginx, 3);
    assert_gaps_within(RECONFIGURATION_GAP_MAX, &nginx, start, &stalls);
}
