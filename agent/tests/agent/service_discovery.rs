//! Responses in the format of Prometheus HTTP service discovery, as a running agent applies them.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpListener};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::{Value, json};
use watchfire_table::TableVerdict::{self, Down, Draining, Up};

use crate::support::browser::Browser;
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
pub(crate) fn control_plane(agent: &Agent, body: Value) -> Arc<Mutex<Value>> {
    let (address, body) = serve(body);
    let section = format!(
        "[defaults]\ninterval = \"100ms\"\ntimeout = \"5s\"\n\
         [origins.remote]\nurl = \"http://{address}/\"\nevery = \"1s\"\n"
    );
    agent.edit("files = [\"origins.toml\"]\n", &section);
    body
}

/// Starts a control plane that responds with `body`. Returns its address and a handle to the body.
pub(crate) fn serve(body: Value) -> (SocketAddr, Arc<Mutex<Value>>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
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
    (address, body)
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

    // A target that leaves keeps its entry until it passes.
    *body.lock().unwrap() = group(json!([second.addr]));
    is_failing.store(false, Ordering::Relaxed);
    wait_for_table(agent, &[("shop", Up), (&b, Up)]);

    // Proxies look up the target first, so the target must show the override of its group.
    agent.cli_ok(&["origin", "drain", "shop", "--for", "1h"]);
    wait_for_table(agent, &[("shop", Draining), (&b, Draining)]);
}

#[test]
fn every_display_counts_the_targets_and_no_group() {
    let [a, b, c, d] = [200, 200, 503, 503]
        .map(|status| Origin::new("127.0.0.1", move |_| Reply::Status(status)).addr);
    let mut pop = Pop::new(1);
    crate::page::open(&pop);
    let agent = &mut pop.agents[0];
    let metrics = agent.serve_metrics("");
    let body = json!([
        {"targets": [a, b, c], "labels": {"name": "shop"}},
        {"targets": [d], "labels": {"name": "api"}},
    ]);
    control_plane(agent, body);
    agent.start();
    agent.wait("all verdicts", TIMEOUT, || {
        (agent.count(Up), agent.count(Down)) == (3, 3)
    });

    agent.wait_for_log("4 origins, 4 checks: 4 added or changed", TIMEOUT);
    let status = agent.text(&["status", "--all"]);
    for expected in [
        "4 origins (2 up, 2 down, 0 unknown)",
        "4 origins from http",
        &format!("DOWN: api/{d}"),
    ] {
        assert!(status.contains(expected), "{status}");
    }
    assert_eq!(status.matches("DOWN: ").count(), 2, "{status}");
    let json = agent.status();
    assert_eq!([&json["origins"], &json["up"], &json["down"]], [4, 2, 2]);
    let config = agent.config();
    let check = crate::support::watchfire(&["config", "check", config.to_str().unwrap()]);
    for (text, expected) in [
        (
            String::from_utf8(check.stdout).unwrap(),
            "4 origins and 4 checks",
        ),
        (agent.text(&["doctor"]), "defines 4 origins"),
        (agent.text(&["top"]), "4 origins:  ● 2 up  ✕ 2 down"),
    ] {
        assert!(text.contains(expected), "{text}");
    }
    let page = scrape(metrics, "text/plain");
    for series in [
        "watchfire_origins 4\n",
        "watchfire_origins_by_verdict{verdict=\"down\"} 2\n",
        "watchfire_origin_groups_by_verdict{verdict=\"down\"} 1\n",
    ] {
        assert!(page.contains(series), "{series}");
    }
    if let Some(browser) = Browser::start(false) {
        browser.go(agent.cli_ok(&["page"]).trim());
        let about = "document.getElementById('about').textContent.startsWith('4 origins')";
        browser.wait(about, TIMEOUT);
    }

    agent.cli_ok(&["origin", "drain", "shop", "--for", "1h"]);
    agent.wait("the drain", TIMEOUT, || agent.count(Draining) == 4);
    let json = agent.status();
    assert_eq!(
        [
            &json["origins_draining"],
            &json["origins_forced"],
            &json["up"]
        ],
        [3, 3, 0]
    );
}

#[test]
fn a_group_of_one_host_name_counts_once() {
    let origin = Origin::new("127.0.0.1", |_| Reply::Status(200));
    let target = format!("localhost:{}", origin.addr.port());
    let mut pop = Pop::new(1);
    let agent = &mut pop.agents[0];
    let labels = json!({"name": "shop", "addresses": "each"});
    control_plane(agent, json!([{"targets": [target], "labels": labels}]));
    agent.start();
    agent.wait("the verdicts", TIMEOUT, || agent.count(Up) == 4);
    let status = agent.text(&["status"]);
    assert!(status.contains("1 origin (1 up, 0 down"), "{status}");
    agent.wait_for_log("1 origins, 1 checks: 1 added", TIMEOUT);
}

#[test]
fn json_of_another_shape_keeps_the_previous_list() {
    let origin = Origin::new("127.0.0.1", |_| Reply::Status(200));
    let target = origin.addr.to_string();
    let mut pop = Pop::new(1);
    let agent = &mut pop.agents[0];
    let body = control_plane(agent, json!([{"targets": [target]}]));
    agent.start();
    wait_for_table(agent, &[(&target, Up)]);
    *body.lock().unwrap() = json!([{"Node": "a", "ServicePort": 80}]);
    agent.wait_for_log("no item has the field", TIMEOUT);
    assert_eq!(agent.status()["origins"], 1);
}
