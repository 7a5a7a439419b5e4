//! A member is put out of the POP and taken back, as operators do it.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::support::origin::{Origin, Reply};
use crate::support::{Agent, Pop, path_origins};
use watchfire_table::TableVerdict::{Down, Up};

/// So many that each agent owns some, whatever port is in their ids.
const ORIGINS: usize = 36;
const TIMEOUT: Duration = Duration::from_secs(60);

fn states(agent: &Agent) -> Vec<String> {
    let status = agent.status();
    let members = status["members"].as_array().unwrap();
    let of = |it: &serde_json::Value| format!("{} {}", it["name"], it["state"]).replace('"', "");
    members.iter().map(of).collect()
}

#[test]
fn a_member_is_evicted_knows_it_and_is_taken_back() {
    let dead = Arc::new(Mutex::new(Vec::new()));
    let origin = Origin::new("127.46.0.7", {
        let dead = Arc::clone(&dead);
        move |path| match dead.lock().unwrap().iter().any(|it| it == path) {
            true => Reply::Status(503),
            false => Reply::Status(200),
        }
    });
    let mut pop = Pop::new(3);
    let timing = "interval = \"500ms\"\ntimeout = \"300ms\"";
    let toml = path_origins(origin.addr, ORIGINS, "shop-", timing);
    pop.start_with(&toml);
    pop.wait_for(Up, ORIGINS, TIMEOUT);
    pop.agents[0].wait("three members", TIMEOUT, || {
        states(&pop.agents[0]).len() == 3
    });

    let owned = |n: &usize| {
        let why = pop.agents[0].cli_ok(&["why", &format!("shop-{n}"), "--json"]);
        why.contains("\"owner\":\"node-2\"") || why.contains("\"owner\": \"node-2\"")
    };
    let mut its = Vec::new();
    pop.agents[0].wait("it has a part of the checks", TIMEOUT, || {
        its = (0..ORIGINS).filter(owned).take(3).collect();
        !its.is_empty()
    });
    *dead.lock().unwrap() = its.iter().map(|n| format!("/{n}")).collect();
    pop.wait_for(Down, its.len(), TIMEOUT);

    let itself = pop.agents[2].cli(&["member", "evict", "node-2"]);
    assert_eq!(itself.status.code(), Some(2));
    let lives = pop.agents[0].cli(&["member", "forget", "node-2"]);
    assert!(String::from_utf8_lossy(&lives.stderr).contains("is still alive"));
    let why = "its disk lies";
    let said = pop.agents[0].cli_ok(&["member", "evict", "node-2", "--for", "1h", "--why", why]);
    assert!(said.contains("node-2: evicted until "), "{said}");
    let took = pop.agents[0].wait("evicted at both", TIMEOUT, || {
        (0..2).all(|at| states(&pop.agents[at]) == ["node-0 alive", "node-1 alive"])
    });
    println!("out at both after {took:?}");
    // Who goes on finds the same.
    pop.agents[0].wait("Down at both", TIMEOUT, || {
        (0..2).all(|at| pop.agents[at].count(Down) == its.len())
    });
    dead.lock().unwrap().clear();
    for agent in &pop.agents[..2] {
        let list = agent.cli_ok(&["member", "list"]);
        assert!(list.contains("evicted") && list.contains(why), "{list}");
        let status = agent.cli_ok(&["status"]);
        assert!(status.contains("member node-2 was evicted by"), "{status}");
    }
    pop.agents[0].wait("it says so", TIMEOUT, || {
        pop.agents[2].log().contains("THIS AGENT WAS EVICTED")
    });
    assert!(pop.agents[2].log().contains(why));
    let status = pop.agents[2].cli_ok(&["status"]);
    assert!(
        status.contains("EVICTED: the other members ignore this agent"),
        "{status}"
    );
    let dropped = |at: usize| pop.agents[at].status()["counters"]["datagrams_of_evicted"].as_u64();
    pop.agents[0].wait("what it sends is dropped", TIMEOUT, || {
        (0..2).any(|at| dropped(at).unwrap() > 0)
    });
    let origins = pop.agents[0].cli_ok(&["origin", "list", "--ended"]);
    assert!(origins.contains("no overrides"), "{origins}");

    // Over a restart of all.
    for agent in &mut pop.agents {
        agent.kill();
        agent.start();
    }
    pop.wait_for(Up, ORIGINS, TIMEOUT);
    for at in 0..2 {
        pop.agents[0].wait("still out", TIMEOUT, || {
            states(&pop.agents[at]) == ["node-0 alive", "node-1 alive"]
        });
    }
    pop.agents[1].cli_ok(&["member", "forget", "node-2"]);
    pop.agents[0].wait("taken back", TIMEOUT, || {
        (0..3).all(|at| {
            let states = states(&pop.agents[at]);
            states.len() == 3 && states.iter().all(|it| it.ends_with("alive"))
        })
    });
    pop.agents[0].wait("it knows that it is taken back", TIMEOUT, || {
        pop.agents[2].status()["evicted"].is_null()
    });
}
