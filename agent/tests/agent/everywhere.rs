//! `watchfire check NAME --everywhere`: one probe by every member, one line of
//! each.

use std::time::Duration;

use crate::support::{Agent, Pop, origin_toml, start_farm};
use nix::sys::signal::Signal;
use serde_json::Value;
use watchfire_origin::OriginFault;
use watchfire_table::TableVerdict::Up;

const TIMEOUT: Duration = Duration::from_secs(30);

fn look(agent: &Agent, name: &str) -> (Option<i32>, Vec<Value>) {
    let output = agent.cli(&["check", name, "--everywhere", "--json"]);
    let seen = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
    (output.status.code(), seen)
}

#[test]
fn every_member_says_what_it_sees_and_who_says_nothing_is_named() {
    let farm = start_farm(2);
    let mut pop = Pop::new(3);
    let origin = |name, n| origin_toml(name, farm.address(n), "path = \"/health\"");
    for (place, agent) in pop.agents.iter_mut().enumerate() {
        let rare = if place < 2 {
            origin("rare", 1)
        } else {
            String::new()
        };
        agent.write_origins(&(origin("shop", 0) + &rare));
        agent.start();
    }
    pop.agents[0].wait("three members with verdicts", TIMEOUT, || {
        pop.agents.iter().all(|agent| agent.count(Up) > 0)
            && pop.agents[0].status()["members"].as_array().unwrap().len() >= 3
    });

    let (code, seen) = look(&pop.agents[0], "shop");
    assert_eq!(code, Some(0), "{seen:?}");
    let members: Vec<_> = seen
        .iter()
        .map(|it| it["member"].as_str().unwrap())
        .collect();
    assert_eq!(members, ["node-0", "node-1", "node-2"]);
    for it in &seen {
        assert_eq!(
            (&it["outcome"], &it["status"]),
            (&"pass".into(), &200.into()),
            "{it}"
        );
        assert!(it["total_us"].as_u64().unwrap() > 0, "{it}");
    }
    // While the check is handed to a member that started last, two have it.
    pop.agents[0].wait("one decides", TIMEOUT, || {
        let (_, seen) = look(&pop.agents[0], "shop");
        seen.iter().filter(|it| it["decides"] == true).count() == 1
    });

    farm.set_fault(0..1, OriginFault::Status(503)).unwrap();
    let (code, seen) = look(&pop.agents[1], "shop");
    assert_eq!(code, Some(1), "{seen:?}");
    for it in &seen {
        assert_eq!(
            (&it["reason"], &it["status"]),
            (&"bad_status".into(), &503.into()),
            "{it}"
        );
    }

    // Who does not configure it says so; from there nobody can ask.
    let (code, seen) = look(&pop.agents[0], "rare");
    assert_eq!(code, Some(1), "{seen:?}");
    assert_eq!(seen[2]["outcome"], "not_measured", "{seen:?}");
    let because = seen[2]["because"].as_str().unwrap();
    assert!(because.contains("did not run the probe"), "{because}");
    let output = pop.agents[2].cli(&["check", "rare", "--everywhere"]);
    assert_eq!(output.status.code(), Some(2), "{output:?}");

    pop.agents[1].signal(Signal::SIGSTOP);
    let (code, seen) = look(&pop.agents[0], "shop");
    assert_eq!(code, Some(1));
    assert_eq!(seen[1]["member"], "node-1");
    assert_eq!(seen[1]["outcome"], Value::Null, "{seen:?}");
    pop.agents[1].signal(Signal::SIGCONT);
    let text = pop.agents[0].text(&["check", "shop", "--everywhere"]);
    assert_eq!(text.lines().count(), 3, "{text}");
    farm.stop();
}
