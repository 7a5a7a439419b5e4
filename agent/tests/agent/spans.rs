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
    agent.wait_for_stored_history("deploy", TIMEOUT);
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

#[test]
fn why_at_names_the_present_owner() {
    let (farm, mut pop) = (start_farm(1), Pop::new(2));
    pop.start_with(&farm_origins(&farm, 1, "o", "interval = \"200ms\""));
    pop.wait_for(Up, 1, TIMEOUT);
    pop.wait_until_converged(["o0"]);
    farm.set_fault(0..1, OriginFault::Status(503)).unwrap();
    pop.wait_for(Down, 1, TIMEOUT);
    let (down, owner) = (
        format_time(now_ms()),
        pop.agents[0].why("o0")["owner"].clone(),
    );
    pop.agents.sort_by_key(|agent| owner != *agent.name);
    let (former, present) = (&pop.agents[0], &pop.agents[1]);
    former.cli_ok(&["drain", "--wait"]);
    former.wait("the advice", TIMEOUT, || {
        let text = former.text(&["why", "o0", "--at", &down]);
        ["the current owner is", "on its owner,"]
            .iter()
            .any(|it| text.contains(&format!("{it} {}", present.name)))
    });
}

#[test]
fn a_full_disk_is_reported_and_loses_no_outage() {
    watchfire_testkit::in_sandbox(|| {
        let (farm, mut pop) = (start_farm(1), Pop::new(1));
        let (state, metrics) = (
            pop.agents[0].home.join("state"),
            pop.agents[0].serve_metrics(""),
        );
        std::fs::create_dir_all(&state).unwrap();
        let mut mount = std::process::Command::new("mount");
        watchfire_testkit::run_ok(
            mount
                .args(["-t", "tmpfs", "-o", "size=4m,mode=755", "none"])
                .arg(&state),
        );
        pop.start_with(&farm_origins(&farm, 1, "o", "interval = \"200ms\""));
        pop.wait_for(Up, 1, TIMEOUT);
        std::fs::write(state.join("filler"), vec![1; 3_300 << 10]).unwrap();
        farm.set_fault(0..1, OriginFault::Status(503)).unwrap();
        pop.wait_for(Down, 1, TIMEOUT);
        farm.clear_fault(0..1).unwrap();
        pop.wait_for(Up, 1, TIMEOUT);

        let (agent, text) = (&mut pop.agents[0], "its file system is almost full");
        agent.wait_for_log(text, TIMEOUT);
        assert!(agent.text(&["status"]).contains(text) && agent.text(&["doctor"]).contains(text));
        assert!(
            crate::support::scrape(metrics, "text/plain")
                .contains("\nwatchfire_history_problem 1\n")
        );
        agent.cli_ok(&["origin", "up", "o0"]);
        let list = |agent: &Agent| agent.json(&["outages"])["outages"].clone();
        let before = list(agent);
        assert_eq!(before[0]["detail"], "status 503");

        std::fs::remove_file(state.join("filler")).unwrap();
        agent.wait_for_log("without a problem again", TIMEOUT);
        agent.kill();
        std::fs::remove_file(state.join("node-0.history")).unwrap();
        agent.start();
        assert_eq!(list(agent), before);
        assert!(agent.cli_ok(&["origin", "list"]).contains("o0"));
    });
}
