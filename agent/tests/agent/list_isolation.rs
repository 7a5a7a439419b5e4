//! The pools of a polled list are independent of each other, and a partial list revives no server.

use std::sync::atomic::Ordering;
use std::time::Duration;

use serde_json::{Value, json};
use watchfire_table::TableVerdict::{Down, Draining, Up};

use crate::service_discovery::{control_plane, wait_for_table};
use crate::support::origin::{Origin, Reply};
use crate::support::{Pop, origin_toml, scrape};

const TIMEOUT: Duration = Duration::from_secs(30);

fn pool(name: &str, origin: &Origin) -> Value {
    json!({"targets": [origin.addr], "labels": {"name": name, "tenant": name}})
}

#[test]
fn a_lowered_quota_and_a_taken_name_block_no_other_pool() {
    let [first, second] =
        [200, 503].map(|status| Origin::new("127.0.0.1", move |_| Reply::Status(status)));
    let mut pop = Pop::new(1);
    let agent = &mut pop.agents[0];
    let body = control_plane(agent, json!([pool("a", &first), pool("b", &first)]));
    agent.edit("[defaults]", "files = [\"origins.toml\"]\n[defaults]");
    agent.write_origins(&origin_toml("own", first.addr, ""));
    agent.start();
    agent.wait("both pools", TIMEOUT, || agent.count(Up) == 5);
    agent.edit(
        "[defaults]",
        "[tenants.a]\ninterval_min = \"1s\"\n[defaults]",
    );
    agent.reload();

    *body.lock().unwrap() = json!(["a", "b", "own"].map(|name| pool(name, &second)));
    let (a, b) = (format!("a/{}", first.addr), format!("b/{}", second.addr));
    let expected = [("a", Up), (&*a, Up), ("b", Down), (&*b, Down), ("own", Up)];
    wait_for_table(agent, &expected);
    let status = agent.text(&["status"]);
    for notice in ["refused the pool \"a\"", "\"own\" is not available"] {
        assert!(status.contains(notice), "{status}");
    }
    agent.kill();
    agent.start();
    agent.wait_for_status(TIMEOUT);
    agent.wait("a response", TIMEOUT, || {
        agent.text(&["status"]).contains("refused the pool")
    });
    wait_for_table(agent, &expected);
    assert_eq!(agent.status()["files_held"], json!([]));
}

#[test]
fn a_departed_origin_keeps_its_entry_without_an_alert() {
    let (failing, is_failing) = Origin::switchable("127.0.0.1:0", Reply::Status(503));
    is_failing.store(true, Ordering::Relaxed);
    let healthy = Origin::new("127.0.0.1", |_| Reply::Status(200));
    let mut pop = Pop::new(1);
    let agent = &mut pop.agents[0];
    let metrics = agent.serve_metrics("");
    let others = ["c", "d"].map(|name| pool(name, &healthy));
    let body = control_plane(
        agent,
        json!([
            pool("a", &failing),
            pool("b", &healthy),
            others[0],
            others[1]
        ]),
    );
    agent.start();
    agent.wait("the verdicts", TIMEOUT, || {
        (agent.count(Up), agent.count(Down)) == (6, 2)
    });
    agent.cli_ok(&["origin", "drain", "b", "--for", "1h"]);

    // A departure counts as a removal, so the entries that stay do not bring a list under the limit.
    for (list, text) in [
        (json!([]), "remove 4 of 4"),
        (json!([others[0]]), "remove 3 of 4"),
    ] {
        *body.lock().unwrap() = list;
        agent.wait_for_log(text, TIMEOUT);
        assert_eq!(agent.verdicts().len(), 8);
    }
    *body.lock().unwrap() = json!(others);
    agent.wait("the departure", TIMEOUT, || agent.status()["origins"] == 2);
    assert_eq!((agent.count(Down), agent.count(Draining)), (2, 2));
    let page = scrape(metrics, "text/plain");
    assert!(!page.contains("watchfire_origin_verdict{"), "{page}");
    for family in ["origins_by_verdict", "origin_groups_by_verdict"] {
        assert!(
            page.contains(&format!("watchfire_{family}{{verdict=\"down\"}} 0\n")),
            "{page}"
        );
    }

    // Their end does not count again.
    *body.lock().unwrap() = json!([others[0]]);
    is_failing.store(false, Ordering::Relaxed);
    agent.cli_ok(&["origin", "auto", "b"]);
    wait_for_table(agent, &[("c", Up), (&format!("c/{}", healthy.addr), Up)]);
    assert_eq!(agent.status()["files_held"], json!([]));
}

#[test]
fn a_member_that_never_had_a_departed_origin_has_the_same_configuration() {
    let [failing, healthy] =
        [503, 200].map(|status| Origin::new("127.0.0.1", move |_| Reply::Status(status)));
    let remaining = ["b", "c"].map(|name| pool(name, &healthy));
    let all = json!([pool("a", &failing), remaining[0], remaining[1]]);
    let mut pop = Pop::new(2);
    let body = control_plane(&pop.agents[0], all);
    control_plane(&pop.agents[1], json!(remaining));
    pop.start();
    let agent = &pop.agents[0];
    let generations = || agent.status()["generations"].as_array().unwrap().clone();
    agent.wait("two configurations", TIMEOUT, || {
        agent.count(Down) == 2 && generations().len() == 2
    });

    *body.lock().unwrap() = json!(remaining);
    agent.wait("one configuration", TIMEOUT, || generations().len() == 1);
    assert_eq!(generations()[0]["members"].as_array().unwrap().len(), 2);
    assert_eq!(agent.count(Down), 2);
}
