//! An agent with 20,000 origins reloads 100 times in ten seconds. Every second reload has an
//! invalid file, and half of the origins change. The unchanged origins keep their schedule.

use std::fmt::Write as _;
use std::ops::Range;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::support::nginx::{Nginx, longest_gap};
use crate::support::{Agent, Pop, origins_toml, scrape};
use watchfire_table::{Reader, TableVerdict};
use watchfire_testkit::StallMeter;

/// The number of origins that nginx serves. They are probed every second and never change.
const WATCHED: u32 = 200;

/// The number of further origins, half of which change.
const OTHERS: u32 = 19_800;

const RELOADS: u32 = 100;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the origins file of the unwatched origins. The first half has the given `timeout`.
fn other_origins(timeout: &str) -> String {
    let mut text = String::from("[defaults]\nkind = \"tcp\"\ninterval = \"60s\"\n");
    for index in 0..OTHERS {
        let timeout = if index < OTHERS / 2 { timeout } else { "500ms" };
        let (high, low) = (index / 250, index % 250 + 1);
        writeln!(
            text,
            "[[origin]]\nname = \"other-{index}\"\naddress = \"127.41.{high}.{low}:9\"\ntimeout = \"{timeout}\""
        )
        .unwrap();
    }
    text
}

/// Returns the name of each watched origin that is Up, and the time at which it became Up.
fn up_since(agent: &Agent) -> Vec<(Vec<u8>, u64)> {
    let entries = Reader::open(&agent.table()).unwrap().entries();
    let up = entries
        .into_iter()
        .filter(|(name, entry)| name.starts_with(b"origin-") && entry.verdict == TableVerdict::Up);
    let mut up: Vec<_> = up.map(|(name, entry)| (name, entry.since_ms)).collect();
    up.sort_unstable();
    up
}

#[test]
fn frequent_reloads_do_not_disturb_unchanged_origins() {
    let Some(nginx) = Nginx::start() else { return };
    let mut pop = Pop::new(1);
    let agent = &mut pop.agents[0];
    let metrics = agent.serve_metrics("");
    agent.edit("[table]\n", "[table]\ncapacity = 32768\n");
    agent.edit(
        "files = [\"origins.toml\"]",
        "files = [\"origins.toml\", \"others.toml\"]\nwatch = false",
    );
    let other_file = agent.home.join("others.toml");
    std::fs::write(&other_file, other_origins("400ms")).unwrap();
    agent.write_origins(&origins_toml(0..WATCHED, nginx.port));
    agent.start();
    agent.wait("the watched origins Up", TIMEOUT, || {
        agent.table().exists() && up_since(agent).len() == WATCHED as usize
    });
    let before = up_since(agent);
    let stalls = StallMeter::start();
    // A check's first probes are not on its phase yet.
    wait_for_rounds(2, agent, &nginx);
    let turns_before = turn_histogram(metrics);

    let start = Instant::now();
    reload_repeatedly(agent, &other_file, &other_origins("300ms"));
    wait_for_rounds(2, agent, &nginx);
    assert_eq!(up_since(agent), before, "a verdict was reset");
    assert_phases_kept(&nginx, start..Instant::now(), &stalls);

    let mut shorter = 0;
    for ((bound, count), (_, before)) in turn_histogram(metrics).into_iter().zip(turns_before) {
        println!("{} turns of at most {bound} s", count - before);
        // Preemption can lengthen a few turns.
        if bound == "0.05" {
            shorter = count - before;
        } else if bound == "+Inf" {
            let all = count - before;
            assert!(all > 0 && shorter * 100 >= all * 99, "{shorter} of {all}");
        }
    }
}

/// Reloads ten times per second. `file` alternates between an invalid text and `changed`.
fn reload_repeatedly(agent: &Agent, file: &Path, changed: &str) {
    let began = Instant::now();
    for round in 0..RELOADS {
        let is_broken = round % 2 == 0;
        let text = if is_broken {
            "[[origin]]\nname = 1\n"
        } else {
            changed
        };
        std::fs::write(file, text).unwrap();
        agent.signal(nix::sys::signal::Signal::SIGHUP);
        let due = began + (round + 1) * Duration::from_millis(100);
        sleep(due.saturating_duration_since(Instant::now()));
    }
    agent.reload();
}

/// Waits until every watched origin has received `rounds` further probes.
fn wait_for_rounds(rounds: usize, agent: &Agent, nginx: &Nginx) {
    let start = Instant::now();
    agent.wait("probes of the watched origins", TIMEOUT, || {
        let mut log = nginx.log(0..WATCHED).into_values();
        log.all(|requests| requests.iter().filter(|it| it.at > start).count() >= rounds)
    });
}

/// Asserts that successive probes of each watched origin were 0.7 s to 1.5 s apart in `window`.
fn assert_phases_kept(nginx: &Nginx, window: Range<Instant>, stalls: &StallMeter) {
    for (origin, requests) in nginx.log(0..WATCHED) {
        let longest = longest_gap(&requests, window.clone(), stalls);
        assert!(
            longest < Duration::from_millis(1_500),
            "{origin} was not probed for {longest:?}"
        );
        for probes in requests.windows(3).filter(|it| window.contains(&it[2].at)) {
            // A stall that delays one probe shortens the gap to the next one.
            let delay = stalls.stalled_between(probes[0].at, probes[1].at);
            let gap = probes[2].at - probes[1].at;
            assert!(
                gap + delay >= Duration::from_millis(700),
                "{origin} was probed again after {gap:?}"
            );
        }
    }
}

/// Returns the buckets of the histogram of the gossip thread's turn durations.
fn turn_histogram(metrics: std::net::SocketAddr) -> Vec<(String, u64)> {
    let page = scrape(metrics, "text/plain");
    let turns = page
        .lines()
        .filter_map(|line| line.strip_prefix("watchfire_gossip_turn_seconds_bucket{le=\""))
        .map(|line| line.split_once("\"} ").unwrap());
    let turns: Vec<_> = turns
        .map(|(bound, count)| (bound.to_owned(), count.parse().unwrap()))
        .collect();
    assert!(!turns.is_empty(), "{page}");
    turns
}
