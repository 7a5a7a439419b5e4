//! When an agent starts many checks at once, it spreads their first probes over the interval.

use std::time::{Duration, Instant};

use crate::support::nginx::{Nginx, Request};
use crate::support::{Agent, Pop, origins_toml};
use watchfire_table::TableVerdict::Up;

const TIMEOUT: Duration = Duration::from_secs(60);
const ORIGINS: u32 = 1_000;

fn origins(port: u16, timeout: &str) -> String {
    let times = format!("interval = \"5s\"\ntimeout = \"{timeout}\"");
    origins_toml(0..ORIGINS, port).replace("interval = \"1s\"", &times)
}

/// Waits until `agent` has probed `origins` origins since `start`, and asserts that no second
/// contains two thirds of the first probes. An even spread puts a quarter or less in each second.
fn assert_spread(nginx: &Nginx, agent: &Agent, what: &str, start: Instant, origins: u32) {
    let is_from_agent =
        |probe: &&Request| probe.at >= start && probe.user_agent.contains(&agent.name);
    let mut first_probes = Vec::new();
    agent.wait(what, TIMEOUT, || {
        // Parsing the log is expensive, so poll less often.
        std::thread::sleep(Duration::from_millis(300));
        let log = nginx.log(0..ORIGINS);
        let firsts = log
            .values()
            .filter_map(|all| all.iter().find(is_from_agent));
        first_probes = firsts.map(|probe| probe.at).collect();
        first_probes.len() >= origins as usize
    });
    first_probes.sort_unstable();
    let within = |(n, at): (usize, &Instant)| {
        first_probes[n..].partition_point(|later| *later - *at < Duration::from_secs(1))
    };
    let peak = first_probes.iter().enumerate().map(within).max().unwrap();
    let all = first_probes.len();
    assert!(peak * 3 < all * 2, "{what}: {peak} of {all} in 1 s");
}

#[test]
fn first_probes_are_spread_after_a_start_a_reload_and_an_undrain() {
    let Some(nginx) = Nginx::start() else { return };
    let mut pop = Pop::new(2);
    let [first, second] = &mut pop.agents[..] else {
        unreachable!("there are two")
    };
    first.write_origins(&origins(nginx.port, "900ms"));
    let start = Instant::now();
    first.start();
    assert_spread(&nginx, first, "start", start, ORIGINS);
    first.wait("all Up", TIMEOUT, || first.count(Up) == ORIGINS as usize);

    let changed = origins(nginx.port, "800ms");
    let start = Instant::now();
    first.write_origins(&changed);
    first.reload();
    assert_spread(&nginx, first, "reload", start, ORIGINS);

    // An agent without peers continues to probe while it drains.
    second.write_origins(&changed);
    second.start();
    second.wait("all Up", TIMEOUT, || second.count(Up) == ORIGINS as usize);
    first.cli_ok(&["drain"]);
    first.wait("drained", TIMEOUT, || first.status()["checks_probed"] == 0);
    let start = Instant::now();
    first.cli_ok(&["undrain"]);
    assert_spread(&nginx, first, "undrain", start, ORIGINS * 2 / 5);
}
