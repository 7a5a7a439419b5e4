//! Agents that compare a snapshot with its source. Release 0.7.0 wrote the snapshots in `snapshots/`.
//! `tools/proxies/tests/test_snapshots.py` covers the real proxies.

use std::fs;
use std::path::Path;
use std::time::Duration;

use crate::support::{Agent, Pop, watchfire};

const TIMEOUT: Duration = Duration::from_secs(30);

fn read_fixture(name: &str) -> String {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/agent/snapshots");
    fs::read_to_string(dir.join(name)).unwrap()
}

/// Installs the file `source`, and returns the released snapshot of it.
fn install(agent: &Agent, source: &str) -> String {
    fs::write(agent.home.join(source), read_fixture(source)).unwrap();
    let snapshot = read_fixture(&format!("{}.toml", source.split_once('.').unwrap().0));
    snapshot.replace("/etc/proxy", agent.home.to_str().unwrap())
}

fn edit(agent: &Agent, source: &str, old: &str, new: &str) {
    // Timestamps have the resolution of the kernel's tick.
    std::thread::sleep(Duration::from_millis(30));
    let text = read_fixture(source).replace(old, new);
    fs::write(agent.home.join(source), text).unwrap();
}

fn warnings(agent: &Agent) -> String {
    let status = agent.status();
    let warnings = status["outdated_snapshots"].as_array().unwrap().iter();
    warnings.map(|warning| warning.as_str().unwrap()).collect()
}

fn wait_for_warning(agent: &Agent, text: &str) {
    agent.wait(text, TIMEOUT, || warnings(agent).contains(text));
}

#[test]
fn a_released_snapshot_loses_only_the_servers_whose_check_has_changed() {
    for (source, effect) in [
        ("haproxy.cfg", "decides for 1 server, such as \"plain/a\"\n"),
        ("varnish.vcl", "decides for 1 server, such as \"plain\"\n"),
        ("nginx.conf", "may be outdated\n"),
    ] {
        let mut pop = Pop::new(1);
        let agent = &mut pop.agents[0];
        agent.write_origins(&install(agent, source));
        agent.start();
        assert_eq!(warnings(agent), "", "{source}");

        match source {
            "nginx.conf" => edit(
                agent,
                source,
                "https://shop;",
                "https://shop; proxy_set_header Host a.test;",
            ),
            _ => edit(agent, source, "/plain", "/ready"),
        }
        wait_for_warning(agent, effect);
        // The comparison precedes the first verdict.
        agent.stop();
        agent.start();
        assert!(warnings(agent).contains(effect), "{source}");

        install(agent, source);
        agent.wait("the end of the warning", TIMEOUT, || {
            warnings(agent).is_empty()
        });
    }
}

#[test]
fn an_edited_snapshot_keeps_control() {
    let mut pop = Pop::new(1);
    let agent = &mut pop.agents[0];
    let released = install(agent, "haproxy.cfg");
    let source = agent.home.join("haproxy.cfg");
    let output = watchfire(&["config", "convert", "haproxy", source.to_str().unwrap()]);
    let current = String::from_utf8(output.stdout).unwrap();
    edit(agent, "haproxy.cfg", "/plain", "/ready");
    // The long path is in a named check.
    for (snapshot, old) in [(&released, "/plain"), (&current, "/long")] {
        agent.write_origins(&snapshot.replace(old, "/own"));
        agent.start();
        let warning = warnings(agent);
        assert!(warning.contains("may be outdated\n"), "{warning}");
        agent.stop();
    }
}

#[test]
fn a_newer_source_that_cannot_be_compared_gets_all_its_servers_back() {
    let mut pop = Pop::new(1);
    let agent = &mut pop.agents[0];
    let snapshot = install(agent, "haproxy.cfg");
    agent.write_origins(&snapshot);
    agent.start();
    assert_eq!(warnings(agent), "");
    // A file without servers cannot be converted.
    edit(agent, "haproxy.cfg", " server ", " # ");
    wait_for_warning(agent, "decides for 3 servers");

    std::thread::sleep(Duration::from_millis(30));
    agent.write_origins(&snapshot);
    agent.wait("the end of the warning", TIMEOUT, || {
        warnings(agent).is_empty()
    });
}
