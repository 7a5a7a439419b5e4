//! Distant and slow origins: timeouts that exceed the interval, and what `why` explains.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::Value;
use watchfire_table::TableVerdict::{Down, Up};

use crate::support::origin::{Origin, Reply};
use crate::support::program::Running;
use crate::support::tls::certificate;
use crate::support::{Agent, Pop, watchfire};

const TIMEOUT: Duration = Duration::from_secs(40);

/// Starts an HTTPS origin with a round trip of 220 ms, and moves the agents of `pop` into its
/// network namespace. Returns `None` if this user cannot create a tun device.
fn start_distant_origin(pop: &mut Pop) -> Option<Running> {
    let tun = ["--net", "ip", "tuntap", "add", "far", "mode", "tun"];
    let made = Command::new("unshare").args(tun).output();
    if !made.as_ref().is_ok_and(|made| made.status.success()) {
        watchfire_testkit::report_skip("this user cannot create a tun device");
        return None;
    }
    certificate(pop.path(), "/CN=far.test", "DNS:far.test");
    let script = include_str!("distant/origin.py");
    let mut command = Command::new("unshare");
    command.args(["--net", "python3", "-c", script, "220"]);
    command.current_dir(pop.path()).stdout(Stdio::piped());
    let mut origin = Running(command.spawn().unwrap());
    let mut lines = BufReader::new(origin.0.stdout.take().unwrap()).lines();
    assert_eq!(lines.next().unwrap().unwrap(), "ready");
    for agent in &mut pop.agents {
        let namespace = format!("--net=/proc/{}/ns/net", origin.0.id());
        agent.wrapper = vec!["nsenter".to_owned(), namespace];
    }
    Some(origin)
}

#[test]
fn a_distant_https_origin_is_up_and_a_short_timeout_is_explained() {
    let mut pop = Pop::new(1);
    let Some(_origin) = start_distant_origin(&mut pop) else {
        return;
    };
    let example = String::from_utf8(watchfire(&["config", "example"]).stdout).unwrap();
    let (_, defaults) = example.split_once("\n[defaults]").unwrap();
    let origin = |name: &str, timing: &str| {
        format!(
            "[[origin]]\nname = \"{name}\"\naddress = \"10.99.0.2:443\"\nkind = \"https\"\n\
             verify = false\n{timing}\n"
        )
    };
    pop.start_with(&format!(
        "[defaults]{defaults}{}{}{}",
        origin("example", ""),
        origin("frequent", "interval = \"200ms\"\ntimeout = \"3s\""),
        origin("short", "timeout = \"500ms\""),
    ));
    pop.wait_for(Up, 2, TIMEOUT);
    pop.wait_for(Down, 1, TIMEOUT);
    let agent = &pop.agents[0];
    assert_eq!(agent.why("example")["verdict"], "up");
    assert_eq!(agent.why("frequent")["timeout_advice"], Value::Null);
    let advice = &agent.why("short")["timeout_advice"];
    let round_trip_us = advice["round_trip_us"].as_u64().unwrap();
    assert!((215_000..330_000).contains(&round_trip_us), "{advice}");
    assert_eq!(advice["round_trips"], 3);
    let suggested_ms = advice["suggested_timeout_ms"].as_u64().unwrap();
    assert!((2_000..=3_000).contains(&suggested_ms), "{advice}");
    let text = agent.text(&["why", "short"]);
    let needs = "this https check needs 3 round trips (4 with TLS 1.2)";
    assert!(
        text.contains(needs) && text.contains("to allow enough time"),
        "{text}"
    );
}

#[test]
fn second_opinions_wait_for_a_timeout_of_more_than_two_seconds() {
    let hangs = Arc::new(AtomicBool::new(false));
    let plan = Arc::clone(&hangs);
    let origin = Origin::new("127.0.0.1", move |_| {
        if plan.load(Ordering::Relaxed) {
            std::thread::sleep(TIMEOUT);
        }
        Reply::Status(200)
    });
    let mut pop = Pop::new(3);
    pop.start_with(&format!(
        "[[origin]]\nname = \"slow\"\naddress = \"{}\"\ninterval = \"200ms\"\n\
             timeout = \"2500ms\"\nfall = 1\n",
        origin.addr
    ));
    pop.wait_for(Up, 1, TIMEOUT);

    hangs.store(true, Ordering::Relaxed);
    pop.wait_for(Down, 1, TIMEOUT);
    assert!(pop.sum_counter("opinions_given") >= 2);
    assert_eq!(pop.sum_counter("second_opinions_silent"), 0);
    let advice =
        |agent: &Agent| Some(agent.why("slow")["timeout_advice"].take()).filter(Value::is_object);
    let advice = pop.agents.iter().find_map(advice).unwrap();
    assert_eq!(advice["suggested_timeout_ms"], Value::Null, "{advice}");
}
