//! A hundred reloads within ten seconds, half of them of a broken file, while half of
//! 20,000 origins change: the others are probed as if nothing happened.

use std::fmt::Write as _;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::support::nginx::{Nginx, Request, longest_gap_s, wall_s};
use crate::support::{Agent, Pop, in_one_of_three_spans, origins_toml, scrape};
use watchfire_table::{Reader, TableVerdict};

/// Origins of nginx, each asked every second. None of them changes.
const WATCHED: u32 = 200;

/// All others, half of which change.
const OTHERS: u32 = 19_800;

const RELOADS: u32 = 100;

/// The origins that nobody watches, the first half of them by this timeout.
fn others(timeout: &str) -> String {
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

/// Since when each watched origin is up.
fn since(agent: &Agent) -> Vec<(Vec<u8>, u64)> {
    let entries = Reader::open(&agent.table()).unwrap().entries();
    let up = entries
        .into_iter()
        .filter(|(name, entry)| name.starts_with(b"origin-") && entry.verdict == TableVerdict::Up);
    let mut up: Vec<_> = up.map(|(name, entry)| (name, entry.since_ms)).collect();
    up.sort_unstable();
    up
}

#[test]
fn a_storm_of_reloads_leaves_what_did_not_change_alone() {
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
    std::fs::write(&other_file, others("400ms")).unwrap();
    agent.write_origins(&origins_toml(0..WATCHED, nginx.port));
    agent.start();
    let until = Instant::now() + Duration::from_secs(60);
    while !agent.table().exists() || since(agent).len() < WATCHED as usize {
        assert!(Instant::now() < until, "{}", agent.log());
        sleep(Duration::from_millis(50));
    }
    let before = since(agent);
    sleep(Duration::from_secs(2));
    let turns_before = turns(metrics);

    let mut timeouts = ["300ms", "400ms"].into_iter().cycle();
    in_one_of_three_spans(|| {
        let from_s = wall_s();
        storm(agent, &other_file, &others(timeouts.next().unwrap()));
        assert_eq!(since(agent), before, "a verdict began anew");
        kept_their_phase(&nginx, from_s, wall_s())
    });
    let mut shorter = 0;
    for ((bound, count), (_, before)) in turns(metrics).into_iter().zip(turns_before) {
        println!("{} turns of at most {bound} s", count - before);
        // A busy machine may take the processor away in the middle of a few.
        if bound == "0.05" {
            shorter = count - before;
        } else if bound == "+Inf" {
            let all = count - before;
            assert!(all > 0 && shorter * 100 >= all * 99, "{shorter} of {all}");
        }
    }
}

/// Reloads ten times a second, of a broken file and of this one in turn.
fn storm(agent: &Agent, file: &Path, changed: &str) {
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
    sleep(Duration::from_secs(2));
}

/// Whether each watched origin was asked every second of this span, neither late nor early.
fn kept_their_phase(nginx: &Nginx, from_s: f64, to_s: f64) -> Result<(), String> {
    let log = nginx.log(0..WATCHED);
    let gaps = log.values().map(|asked| longest_gap_s(asked, from_s, to_s));
    let longest_s = gaps.fold(0.0, f64::max);
    let is_early = |pair: &&[Request]| {
        (from_s..to_s).contains(&pair[1].at_s) && pair[1].at_s - pair[0].at_s < 0.7
    };
    let early = log
        .values()
        .map(|it| it.windows(2).filter(is_early).count());
    match (longest_s, early.sum::<usize>()) {
        (..1.5, 0) => Ok(()),
        (_, early) => Err(format!("a gap of {longest_s} s, {early} early")),
    }
}

/// How many turns of the gossip thread took at most so many seconds.
fn turns(metrics: std::net::SocketAddr) -> Vec<(String, u64)> {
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
