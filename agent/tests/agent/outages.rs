//! `watchfire outages`, and the requests between members behind it.

use std::sync::atomic::Ordering;
use std::time::Duration;

use serde_json::{Value, json};
use watchfire_table::TableVerdict::{Down, Up};

use crate::support::origin::{Origin, Reply};
use crate::support::program::assert_fails;
use crate::support::{Agent, Pop, origin_toml, path_origins};

const TIMEOUT: Duration = Duration::from_secs(30);

fn list_outages(agent: &Agent) -> Value {
    agent.json(&["outages"])
}

#[test]
fn a_server_lists_the_outages_that_it_missed_as_one_group() {
    let (origin, is_failing) = Origin::switchable("127.0.0.1:0", Reply::Status(503));
    let mut pop = Pop::new(3);
    for agent in &pop.agents {
        agent.edit("[origins]", "[brake]\nenabled = false\n[origins]");
        agent.write_origins(&path_origins(origin.addr, 8, "dc/", "interval = \"200ms\""));
    }
    pop.agents[..2].iter_mut().for_each(Agent::start);
    pop.wait_until_converged((0..8).map(|n| format!("dc/{n}")));
    for (fails, verdict) in [(false, Up), (true, Down), (false, Up)] {
        is_failing.store(fails, Ordering::Relaxed);
        for agent in &pop.agents[..2] {
            agent.wait("the verdicts", TIMEOUT, || agent.count(verdict) == 8);
        }
        // A gap of less than a second is not filled.
        std::thread::sleep(Duration::from_millis(400));
    }
    // Only the record of node-0 then has the verdicts that node-1 decided.
    pop.agents[1].stop();
    pop.agents[2].start();
    let agent = &pop.agents[2];
    agent.wait("the history of node-0", TIMEOUT, || {
        list_outages(agent)["servers"] == json!(["node-0", "node-2"])
    });
    let report = list_outages(agent);
    assert_eq!(report["outages"].as_array().unwrap().len(), 8, "{report}");
    assert_eq!(report["groups"][0]["outages"], 8, "{report}");
    assert_eq!(report["pools"][0]["origins"], 8, "{report}");
    let text = agent.text(&["outages"]);
    assert!(
        text.contains("8 together") && text.contains("and 5 more"),
        "{text}"
    );
    let text = pop.agents[0].text(&["outages"]);
    assert!(
        text.contains("No answer from node-1: the agent is not running"),
        "{text}"
    );
    assert_eq!(agent.json(&["outages", "--local"])["outages"], json!([]));
    assert_eq!(
        agent.json(&["outages", "--name", "dc/3"])["origins"][0]["name"],
        "dc/3"
    );
    for counter in [
        "bulk_refused",
        "frames_refused_protocol",
        "frames_refused_forged",
    ] {
        assert_eq!(pop.agents[0].counter(counter), 0, "{counter}");
    }
}

#[test]
fn an_evicted_member_gets_no_history() {
    let mut pop = Pop::new(2);
    pop.start();
    pop.wait_until_converged([""; 0]);
    assert_eq!(
        list_outages(&pop.agents[1])["servers"],
        json!(["node-0", "node-1"])
    );
    pop.agents[0].cli_ok(&["member", "evict", "node-1", "--for", "1h"]);
    for agent in &pop.agents {
        assert_eq!(list_outages(agent)["servers"], json!([agent.name]));
    }
}

#[test]
fn bad_input_gets_a_clear_answer() {
    let mut pop = Pop::new(1);
    pop.start_with(&origin_toml("shop/web1", "127.0.0.1:9", ""));
    let agent = &pop.agents[0];
    assert_fails(&agent.cli(&["outages", "--name", "["]), "glob");
    assert_fails(
        &agent.cli(&["outages", "--since", "1h", "--until", "2h"]),
        "is empty",
    );
    let text = agent.text(&["outages", "--until", "2020-01-01"]);
    assert_eq!(text, "There is no record of this period.\n");
    let output = agent.cli(&["outages", "--name", "web1"]);
    assert!(String::from_utf8_lossy(&output.stderr).contains("shop/web1"));
}
