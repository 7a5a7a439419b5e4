//! Whatever makes an agent begin with all its checks at once, the origins see them spread
//! over the interval.

use std::time::Duration;

use crate::support::nginx::{Nginx, Request, wall_s};
use crate::support::{Agent, Pop, origins_toml};
use watchfire_table::TableVerdict::Up;

const PATIENCE: Duration = Duration::from_secs(60);
const ORIGINS: u32 = 1_000;

fn origins(port: u16, timeout: &str) -> String {
    let times = format!("interval = \"5s\"\ntimeout = \"{timeout}\"");
    origins_toml(0..ORIGINS, port).replace("interval = \"1s\"", &times)
}

/// Waits until the agent has probed so many origins since then. A second has a fifth or a quarter
/// of their first probes, more after a pause of the machine, and nearly all of a herd.
fn assert_spread(nginx: &Nginx, agent: &Agent, what: &str, from_s: f64, origins: u32) {
    let is_its = |probe: &&Request| probe.at_s >= from_s && probe.who.contains(&agent.name);
    let mut firsts_s = Vec::new();
    agent.wait(what, PATIENCE, || {
        std::thread::sleep(Duration::from_millis(300));
        let log = nginx.log(0..ORIGINS);
        let firsts = log.values().filter_map(|all| all.iter().find(is_its));
        firsts_s = firsts.map(|probe| probe.at_s).collect();
        firsts_s.len() >= origins as usize
    });
    firsts_s.sort_by(f64::total_cmp);
    let within = |(n, at_s)| firsts_s[n..].partition_point(|later| later - at_s < 1.0);
    let fullest = firsts_s.iter().enumerate().map(within).max().unwrap();
    let all = firsts_s.len();
    assert!(fullest * 3 < all * 2, "{what}: {fullest} of {all} in 1 s");
}

#[test]
fn a_start_a_reload_and_an_undrain_are_no_herd() {
    let Some(nginx) = Nginx::start() else { return };
    let mut pop = Pop::new(2);
    let [first, second] = &mut pop.agents[..] else {
        unreachable!("there are two")
    };
    first.write_origins(&origins(nginx.port, "900ms"));
    let from_s = wall_s();
    first.start();
    assert_spread(&nginx, first, "start", from_s, ORIGINS);
    first.wait("all Up", PATIENCE, || first.count(Up) == ORIGINS as usize);

    let changed = origins(nginx.port, "800ms");
    let from_s = wall_s();
    first.write_origins(&changed);
    first.reload();
    assert_spread(&nginx, first, "reload", from_s, ORIGINS);

    // One that is alone probes on though it drains.
    second.write_origins(&changed);
    second.start();
    second.wait("all Up", PATIENCE, || second.count(Up) == ORIGINS as usize);
    assert!(first.ask(&["drain"]).status.success());
    first.wait("drained", PATIENCE, || first.status()["checks_probed"] == 0);
    let from_s = wall_s();
    assert!(first.ask(&["undrain"]).status.success());
    assert_spread(&nginx, first, "undrain", from_s, ORIGINS * 2 / 5);
}
