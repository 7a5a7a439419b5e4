//! One server's history answers for Downs, overrides and the times at which its agent did not run.

use std::time::Duration;

use serde_json::Value;
use watchfire_origin::OriginFault;
use watchfire_table::TableVerdict::{Down, Up};

use crate::support::{Agent, Pop, farm_origins, now_ms, origin_toml, start_farm};

const TIMEOUT: Duration = Duration::from_secs(30);

fn list_events(agent: &Agent, kind: &str) -> Vec<Value> {
    let text = agent.cli_ok(&["events", "--json", "--kind", kind]);
    text.lines()
        .map(|it| serde_json::from_str(it).unwrap())
        .collect()
}

fn format_time(ms: u64) -> String {
    humantime::format_rfc3339_millis(std::time::UNIX_EPOCH + Duration::from_millis(ms)).to_string()
}

#[test]
fn every_member_shows_the_status_of_a_down_after_a_restart() {
    let farm = start_farm(2);
    let mut pop = Pop::new(2);
    pop.start_with(&farm_origins(&farm, 2, "shop/s", "interval = \"200ms\""));
    pop.wait_for(Up, 2, TIMEOUT);
    let failed_ms = now_ms();
    farm.set_fault(1..2, OriginFault::Status(503)).unwrap();
    pop.wait_for(Down, 1, TIMEOUT);
    let down = format_time(now_ms());
    farm.clear_fault(1..2).unwrap();
    pop.wait_for(Up, 2, TIMEOUT);
    for agent in &mut pop.agents {
        agent.stop();
    }
    pop.start();
    pop.wait_until_converged(["shop/s0", "shop/s1"]);

    let mut first_failures = Vec::new();
    for agent in &pop.agents {
        // The owner's response can arrive after the command has ended.
        let has_status = || {
            agent
                .text(&["events"])
                .contains("up -> down  bad_status (status 503)")
        };
        agent.wait("the status", TIMEOUT, has_status);
        let past = agent.text(&["why", "shop/s1", "--at", &down]);
        assert!(past.contains("\n  response      status 503\n"), "{past}");
        let spans = list_events(agent, "down");
        assert_eq!(spans.len(), 2, "{spans:?}");
        first_failures.extend(spans[0]["first_failure_ms"].as_u64());
        assert_eq!(list_events(agent, "not_running")[0]["interrupted"], false);
        assert!(!agent.cli_ok(&["events", "--json"]).contains("\"kind\""));
        let earlier = agent.text(&["events", "--until", &format_time(failed_ms)]);
        assert!(
            earlier.contains("-> up") && !earlier.contains("down"),
            "{earlier}"
        );
    }
    assert_eq!(first_failures.len(), 1, "only the owner has probed");
    let note = pop.agents[0].cli(&["events", "--name", "s1"]);
    assert!(
        String::from_utf8_lossy(&note.stderr).contains("try one of these: shop/s1"),
        "{note:?}"
    );
}

#[test]
fn the_time_after_a_crash_has_no_record() {
    let mut pop = Pop::new(1);
    let dead = |name| origin_toml(name, "127.0.0.1:9", "kind = \"tcp\"\ninterval = \"200ms\"");
    pop.start_with(&(dead("a") + &dead("b")));
    pop.wait_for(Down, 2, TIMEOUT);
    let agent = &mut pop.agents[0];
    agent.cli_ok(&["origin", "drain", "a", "--why", "deploy"]);
    agent.wait("the persisted override", TIMEOUT, || {
        let history = std::fs::read_to_string(agent.home.join("state/node-0.history"));
        history.is_ok_and(|text| text.contains("deploy"))
    });
    agent.kill();
    std::thread::sleep(Duration::from_millis(2));
    let gap = format_time(now_ms());
    // The outages and the overrides do not depend on the file that a flood rotates.
    std::fs::remove_file(agent.home.join("state/node-0.history")).unwrap();
    agent.start();
    agent.wait_for_status(TIMEOUT);

    let past = agent.cli(&["why", "a", "--at", &gap]);
    assert_eq!(past.status.code(), Some(1), "{past:?}");
    assert!(
        String::from_utf8_lossy(&past.stdout).contains("no record"),
        "{past:?}"
    );
    assert_eq!(list_events(agent, "not_running")[0]["interrupted"], true);
    let overrides = list_events(agent, "override");
    assert_eq!(
        (overrides.len(), &overrides[0]["detail"]),
        (1, &"deploy".into())
    );

    // The Down of an origin ends when the origin is removed.
    agent.write_origins(&dead("a"));
    agent.cli_ok(&["reload", "--allow-removals"]);
    agent.wait("the end of the Down", TIMEOUT, || {
        let events = list_events(agent, "down");
        events.iter().rfind(|it| it["origin"] == "b").unwrap()["phase"] == "ended"
    });
}
