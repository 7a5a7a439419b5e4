//! Whatever makes an agent begin with all its checks at once, the origins see them spread
//! over the interval.

use std::thread::sleep;
use std::time::Duration;

use crate::support::nginx::{Nginx, Request, wall_s};
use crate::support::{Pop, origins_toml};
use watchfire_table::TableVerdict::Up;

const ORIGINS: u32 = 1_000;
const INTERVAL: Duration = Duration::from_secs(5);
const CALM_PER_S: usize = 200;

fn origins(port: u16, timeout: &str) -> String {
    let times = format!(
        "interval = \"{}s\"\ntimeout = \"{timeout}\"",
        INTERVAL.as_secs()
    );
    origins_toml(0..ORIGINS, port).replace("interval = \"1s\"", &times)
}

/// Waits until each origin has been probed since then; gives the most probes of any second.
fn fullest_second(nginx: &Nginx, from_s: f64) -> usize {
    loop {
        sleep(Duration::from_millis(500));
        let log = nginx.log(0..ORIGINS);
        let is_probed = |probes: &Vec<_>| probes.iter().any(|it: &Request| it.at_s >= from_s);
        if log.values().all(is_probed) {
            let all = log.values().flatten().map(|it| it.at_s);
            let mut times: Vec<f64> = all.filter(|&at_s| at_s >= from_s).collect();
            times.sort_by(f64::total_cmp);
            let within = |(n, at_s)| times[n..].partition_point(|later| later - at_s < 1.0);
            return times.iter().enumerate().map(within).max().unwrap();
        }
        assert!(wall_s() < from_s + 60.0, "some origin is not probed");
    }
}

#[test]
fn a_start_a_reload_and_an_undrain_are_no_herd() {
    let Some(nginx) = Nginx::start() else { return };
    let mut pop = Pop::new(1);
    pop.agents[0].write_origins(&origins(nginx.port, "900ms"));
    let from_s = wall_s();
    pop.agents[0].start();
    pop.wait_for(Up, ORIGINS as usize, Duration::from_secs(60));
    // An origin without a verdict gets its second probe after the fast interval.
    let start = fullest_second(&nginx, from_s);
    assert!(start < 3 * CALM_PER_S, "{start} in a second of the start");

    let agent = &pop.agents[0];
    agent.write_origins(&origins(nginx.port, "800ms"));
    agent.reload();
    let reload = fullest_second(&nginx, wall_s());
    assert!(reload < 2 * CALM_PER_S, "{reload} in a second of a reload");

    assert!(agent.ask(&["drain"]).status.success());
    sleep(INTERVAL);
    let from_s = wall_s();
    assert!(agent.ask(&["undrain"]).status.success());
    let undrain = fullest_second(&nginx, from_s);
    assert!(
        undrain < 2 * CALM_PER_S,
        "{undrain} in a second of an undrain"
    );
    println!("fullest seconds: {start}, {reload}, {undrain}");
}
