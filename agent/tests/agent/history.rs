//! The history of each origin appears in `why`, `events`, `flapping` and the events file, and
//! survives a crash.

use std::fs;
use std::time::{Duration, Instant};

use crate::support::{Agent, Pop, farm_origins, now_ms, start_farm};
use watchfire_origin::OriginFault;
use watchfire_table::Flags;
use watchfire_table::TableVerdict::{Down, Up};

const TIMEOUT: Duration = Duration::from_secs(30);

fn lines(agent: &Agent, args: &[&str]) -> Vec<serde_json::Value> {
    agent
        .cli_ok(args)
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

/// Waits until the origin `name` has changed to exactly the verdicts `expected`, and returns these
/// events.
fn wait_for_events(agent: &Agent, name: &str, expected: &[&str]) -> Vec<serde_json::Value> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let events = lines(agent, &["events", "--json", "--name", name]);
        let told: Vec<_> = events.iter().map(|it| it["to"].as_str().unwrap()).collect();
        if told == expected {
            return events;
        }
        assert!(Instant::now() < deadline, "{told:?} is not {expected:?}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[test]
fn every_member_reports_an_origins_history_and_it_survives_a_crash() {
    let farm = start_farm(4);
    let origins = farm_origins(&farm, 4, "o-", "path = \"/health\"\ninterval = \"500ms\"");
    let mut pop = Pop::new(3);
    for agent in &mut pop.agents {
        agent.edit("[origins]", "[events]\nfile = \"events.jsonl\"\n[origins]");
        agent.edit("[node]\n", "[node]\npop = 'ams \"1\"'\n");
        agent.write_origins(&origins.replace("\"o-1\"", "\"o-1\"\ntenant = \"acme\""));
        agent.start();
    }
    pop.wait_for(Up, 4, TIMEOUT);
    let before_ms = now_ms();
    farm.set_fault(1..2, OriginFault::Status(503)).unwrap();
    pop.wait_for(Down, 1, TIMEOUT);
    farm.clear_fault(1..2).unwrap();
    pop.wait_for(Up, 4, TIMEOUT);

    // A verdict is in the history as soon as it is in the table.
    for agent in &pop.agents {
        let why = &lines(agent, &["why", "o-1", "--json"])[0];
        assert_eq!(why["history"].as_array().unwrap().len(), 3);
    }
    let mut told = Vec::new();
    for agent in &pop.agents {
        let events = wait_for_events(agent, "o-1", &["up", "down", "up"]);
        assert_eq!(events[1]["reason"], "bad_status");
        assert_eq!(events[1]["tenant"], "acme");
        assert_eq!(agent.status()["pop"], "ams \"1\"");
        // An event has the same id on every agent.
        told.push(events.iter().map(|it| it["id"].clone()).collect::<Vec<_>>());
        let flaps = &lines(agent, &["flapping", "--json"])[0];
        assert_eq!(flaps["origins"][0]["origin"], "o-1");
    }
    assert!(told.iter().all(|ids| *ids == told[0]), "{told:?}");

    // The owner records each probe, and the response that changed the verdict.
    let prober = pop
        .agents
        .iter()
        .find(|agent| lines(agent, &["why", "o-1", "--json"])[0]["probed_here"] == true);
    let prober = prober.expect("somebody probes it");
    let why = &lines(prober, &["why", "o-1", "--json"])[0];
    assert!(
        why["sent"]
            .as_str()
            .unwrap()
            .starts_with("GET /health HTTP/1.1\nHost: ")
    );
    let probes = why["probes"].as_array().unwrap();
    let seen = |outcome: &str| probes.iter().filter(|it| it["outcome"] == outcome).count();
    assert!((3..=64).contains(&probes.len()), "{probes:?}");
    assert!(seen("fail") >= 3 && seen("pass") >= 2, "{probes:?}");
    let failed = probes.iter().find(|it| it["outcome"] == "fail").unwrap();
    assert_eq!(
        (&failed["reason"], &failed["status"]),
        (&"bad_status".into(), &503.into())
    );
    assert!(failed["connect_us"].as_u64().unwrap() <= failed["total_us"].as_u64().unwrap());
    let times: Vec<_> = probes
        .iter()
        .map(|it| it["at_ms"].as_u64().unwrap())
        .collect();
    assert!(
        times.is_sorted() && now_ms() - times[times.len() - 1] < 10_000,
        "{times:?}"
    );
    let down = why["answers"]
        .as_array()
        .unwrap()
        .iter()
        .find(|it| it["to"] == "down");
    let head = down.expect("it turned down here")["head"].as_str().unwrap();
    assert!(head.starts_with("HTTP/1.1 503"), "{head}");
    let text = prober.text(&["why", "o-1"]);
    assert!(
        text.contains("  | HTTP/1.1 503") && text.contains("failed (x)"),
        "{text}"
    );

    // The owner records the second opinions, which also observed the failure.
    let down_by = |agent: &Agent| {
        let events = lines(agent, &["events", "--json", "--name", "o-1"]);
        events[1]["opinions"].as_array().map_or(0, Vec::len)
    };
    let asked: Vec<_> = pop.agents.iter().map(down_by).collect();
    assert_eq!(
        asked.iter().filter(|count| **count > 0).count(),
        1,
        "{asked:?}"
    );

    // Each event is in exactly one events file of the POP, and each Down is logged once.
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let files = pop
            .agents
            .iter()
            .map(|agent| agent.home.join("events.jsonl"));
        let all: String = files
            .map(|file| fs::read_to_string(file).unwrap_or_default())
            .collect();
        if all.lines().count() == 6 {
            let count = |text: &str| all.matches(text).count();
            assert_eq!(count(r#""pop":"ams \"1\"","tenant":"acme""#), 3, "{all}");
            assert_eq!(count("origins.toml\"}"), 3, "{all}");
            break;
        }
        assert!(
            Instant::now() < deadline && all.lines().count() < 6,
            "{all}"
        );
        std::thread::sleep(Duration::from_millis(100));
    }
    let said: usize = pop
        .agents
        .iter()
        .map(|agent| agent.log().matches("to=\"down\"").count())
        .sum();
    assert_eq!(said, 1);

    // An operator sets an override and removes it again.
    let agent = &pop.agents[1];
    agent.cli_ok(&["origin", "down", "o-2", "--why", "moved"]);
    let shown_down_ms = now_ms();
    // The override lasts a second, so that `why --at` can select a time within it.
    std::thread::sleep(Duration::from_secs(1));
    agent.cli_ok(&["origin", "auto", "o-2"]);
    let decided = |agent: &Agent| {
        agent
            .log()
            .matches("an operator changed an override")
            .count()
    };
    pop.agents[0].wait("both overrides", TIMEOUT, || decided(&pop.agents[0]) >= 2);

    // The history survives a crash.
    let agent = &mut pop.agents[0];
    agent.wait_for_stored_history("auto", TIMEOUT);
    agent.kill();
    agent.start();
    agent.wait_for_status(TIMEOUT);
    let events = lines(agent, &["events", "--json", "--name", "o-1"]);
    let told: Vec<_> = events.iter().map(|it| it["to"].as_str().unwrap()).collect();
    assert!(told.starts_with(&["up", "down", "up"]), "{told:?}");
    let at = time_ago(before_ms);
    let text = agent.text(&["why", "o-1", "--at", &at]);
    assert!(text.starts_with("o-1 was measured up at "), "{text}");
    let failed_ms = &events.iter().find(|it| it["to"] == "down").unwrap()["at_ms"];
    let then = time_ago(failed_ms.as_u64().unwrap());
    let why = &lines(agent, &["why", "o-1", "--at", &then, "--json"])[0];
    assert_eq!(
        (&why["verdict"], &why["reason"]),
        (&"down".into(), &"bad_status".into())
    );
    assert_eq!(why["because"], "the response has an unexpected status code");
    let text = agent.text(&["why", "o-2", "--at", &time_ago(shown_down_ms)]);
    assert!(
        text.starts_with("o-2 was measured up at ")
            && text.contains("\n  OVERRIDE      down, set by "),
        "{text}"
    );
    assert!(text.contains("(moved)"), "{text}");
    let never = agent.cli(&["why", "o-1", "--json", "--at", "2001-01-01T00:00:00Z"]);
    assert_eq!(never.status.code(), Some(1));
    assert!(
        String::from_utf8_lossy(&never.stdout).contains("\"unknown\""),
        "{never:?}"
    );
}

/// Converts the Unix time `ms` to the relative form that `--at` accepts.
fn time_ago(ms: u64) -> String {
    format!("{}ms", now_ms() - ms)
}

#[test]
fn an_unchanged_verdict_after_a_reload_or_restart_is_no_event() {
    let mut pop = Pop::new(1);
    let agent = &mut pop.agents[0];
    let origins = |interval: &str| {
        format!(
            "[defaults]\nkind = \"tcp\"\ninterval = \"{interval}\"\ntimeout = \"100ms\"\n\n\
             [[origin]]\nname = \"dead\"\naddress = \"127.0.0.1:9\"\n"
        )
    };
    agent.write_origins(&origins("200ms"));
    agent.start();
    let is_measured = |agent: &Agent| {
        agent
            .entry("dead")
            .is_some_and(|it| it.verdict == Down && !it.flags.contains(Flags::CARRIED))
    };
    let wait = |agent: &Agent| agent.wait("a verdict", TIMEOUT, || is_measured(agent));
    wait(agent);
    wait_for_events(agent, "dead", &["down"]);
    agent.write_origins(&origins("300ms"));
    agent.reload();
    wait(agent);
    agent.stop();
    agent.start();
    agent.status();
    wait(agent);
    // No further event may appear in this window.
    std::thread::sleep(Duration::from_secs(1));
    wait_for_events(agent, "dead", &["down"]);
}

#[test]
fn a_large_start_fills_only_part_of_the_history_and_every_probe_has_a_cause() {
    const ORIGINS: u32 = 2_400;
    let farm = start_farm(ORIGINS);
    let origins = farm_origins(&farm, ORIGINS, "o-", "interval = \"10s\"\nrise = 1");
    let mut pop = Pop::new(2);
    pop.agents[1].edit("[node]\n", "[node]\ncapacity = 0\n");
    for agent in &mut pop.agents {
        agent.write_origins(&origins);
        agent.start();
    }
    pop.wait_for(Up, ORIGINS as usize, 2 * TIMEOUT);
    let recorded = |agent| {
        lines(
            agent,
            &["events", "--json", "--name", "o-*0", "--limit", "1000"],
        )
        .len() as u32
    };
    assert_eq!(recorded(&pop.agents[0]), ORIGINS / 10);
    let by_peer = recorded(&pop.agents[1]);
    assert!((1..ORIGINS / 10).contains(&by_peer), "{by_peer}");
    let counters = &pop.agents[0].status()["counters"];
    assert_eq!(counters["probes_for_first"], ORIGINS);
    assert_eq!(counters["probes_for_backup"], 0);
}
