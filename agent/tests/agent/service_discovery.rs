//! Responses in the format of Prometheus HTTP service discovery, as a running agent applies them.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::{Value, json};
use watchfire_table::TableVerdict::{self, Down, Draining, Up};

use crate::support::origin::{Origin, Reply};
use crate::support::{Agent, Pop, scrape};

const TIMEOUT: Duration = Duration::from_secs(30);

/// Waits until the table of `agent` consists of exactly the entries `expected`.
pub(crate) fn wait_for_table(agent: &Agent, expected: &[(&str, TableVerdict)]) {
    let expected = expected.iter().map(|(name, it)| ((*name).to_owned(), *it));
    let expected: BTreeMap<_, _> = expected.collect();
    agent.wait(&format!("{expected:?}"), TIMEOUT, || {
        agent.verdicts() == expected
    });
}

/// Makes `agent` poll a control plane that responds with `body`. Returns a handle to the body.
fn control_plane(agent: &Agent, body: Value) -> Arc<Mutex<Value>> {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let section = format!(
        "[defaults]\ninterval = \"100ms\"\ntimeout = \"5s\"\n\
         [origins.remote]\nurl = \"http://{address}/\"\nevery = \"1s\"\n"
    );
    agent.edit("files = [\"origins.toml\"]\n", &section);
    let body = Arc::new(Mutex::new(body));
    let served = Arc::clone(&body);
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let request = BufReader::new(&stream).lines().map_while(Result::ok);
            request.take_while(|line| !line.is_empty()).for_each(drop);
            let body = served.lock().unwrap().to_string();
            let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}", body.len());
            let _ = stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes());
        }
    });
    body
}

#[test]
fn foreign_labels_are_ignored_and_an_invalid_target_affects_no_other() {
    let origins = [(); 3].map(|()| Origin::new("127.0.0.1", |_| Reply::Status(200)));
    let [a, b, c] = origins.map(|origin| origin.addr.to_string());
    let mut pop = Pop::new(1);
    let agent = &mut pop.agents[0];
    let metrics = agent.serve_metrics("");
    let body = json!([
        {"targets": [a, "a:99999"], "labels": {"__meta_room": "r1"}},
        {"targets": [b], "labels": {"job": "shop", "env": "live", "paht": "/health"}},
        {"targets": [c], "labels": null},
    ]);
    control_plane(agent, body);
    agent.start();
    wait_for_table(agent, &[(&a, Up), (&b, Up), (&c, Up)]);

    let status = agent.text(&["status"]);
    for notice in ["skipped \"a:99999\"", "resembles the origin key \"path\""] {
        assert!(status.contains(notice), "{status}");
        assert_eq!(agent.log().matches(notice).count(), 1, "{}", agent.log());
    }
    let page = scrape(metrics, "text/plain");
    let series = "watchfire_source_targets_skipped{source=\"remote\"} 1";
    assert!(page.contains(series), "{page}");

    // A reload converts the unchanged response again.
    agent.edit("every = ", "name = \"{job}\"\nevery = ");
    agent.reload();
    let member = format!("shop/{b}");
    wait_for_table(agent, &[(&a, Up), ("shop", Up), (&member, Up), (&c, Up)]);
}

#[test]
fn a_group_follows_a_replacement_of_all_its_targets() {
    let targets = [200, 200, 200, 200, 200, 503]
        .map(|status| Origin::new("127.0.0.1", move |_| Reply::Status(status)).addr);
    let [a, b, c, d, e, f] = targets.map(|address| format!("shop/{address}"));
    let group = |targets: &[_]| json!([{"targets": targets, "labels": {"name": "shop"}}]);
    let mut pop = Pop::new(1);
    let agent = &mut pop.agents[0];
    let body = control_plane(agent, group(&targets[..3]));
    agent.start();
    wait_for_table(agent, &[("shop", Up), (&a, Up), (&b, Up), (&c, Up)]);
    *body.lock().unwrap() = group(&targets[3..]);
    wait_for_table(agent, &[("shop", Up), (&d, Up), (&e, Up), (&f, Down)]);
}

#[test]
fn a_group_keeps_its_names_when_it_grows_and_shrinks() {
    let (first, is_failing) = Origin::switchable("127.0.0.1:0", Reply::Status(503));
    let second = Origin::new("127.0.0.1", |_| Reply::Status(200));
    let [a, b] = [first.addr, second.addr].map(|address| format!("shop/{address}"));
    let group = |targets: Value| json!([{"targets": targets, "labels": {"name": "shop"}}]);
    let mut pop = Pop::new(1);
    let agent = &mut pop.agents[0];
    let body = control_plane(agent, group(json!([first.addr])));
    agent.start();
    wait_for_table(agent, &[("shop", Up), (&a, Up)]);
    is_failing.store(true, Ordering::Relaxed);
    wait_for_table(agent, &[("shop", Down), (&a, Down)]);

    *body.lock().unwrap() = group(json!([first.addr, second.addr]));
    wait_for_table(agent, &[("shop", Up), (&a, Down), (&b, Up)]);
    assert_eq!(agent.status()["checks"], 2);

    *body.lock().unwrap() = group(json!([second.addr]));
    wait_for_table(agent, &[("shop", Up), (&b, Up)]);

    // Proxies look up the target first, so the target must show the override of its group.
    agent.cli_ok(&["origin", "drain", "shop", "--for", "1h"]);
    wait_for_table(agent, &[("shop", Draining), (&b, Draining)]);
}
