//! A failure report on one server makes the owner of the check probe it.

use std::os::unix::net::UnixDatagram;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use watchfire_table::TableVerdict::{Down, Up};

use crate::support::origin::{Origin, Reply};
use crate::support::{Agent, Pop};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Reports the origin to `reporter`, as a proxy under traffic would, until `is_done`.
fn report_until(reporter: &Agent, is_done: impl Fn() -> bool) {
    let (socket, deadline) = (UnixDatagram::unbound().unwrap(), Instant::now() + TIMEOUT);
    while !is_done() {
        assert!(Instant::now() < deadline, "{}", reporter.status());
        (socket.send_to(b"shop", reporter.home.join("reports"))).unwrap();
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[test]
fn only_a_triggered_probe_decides_and_the_reporter_is_shown() {
    let (status, probes) = (Arc::new(AtomicU16::new(200)), Arc::new(AtomicUsize::new(0)));
    let (current, count) = (Arc::clone(&status), Arc::clone(&probes));
    let origin = Origin::new("127.0.0.1", move |_| {
        count.fetch_add(1, Ordering::Relaxed);
        Reply::Status(current.load(Ordering::Relaxed))
    });
    let mut pop = Pop::new(2);
    pop.agents[1].edit("[node]", "[node]\ncapacity = 0");
    for agent in &mut pop.agents {
        agent.edit("[origins]", "[reports]\nsocket = \"reports\"\n\n[origins]");
        agent.start();
    }
    let members = |agent: &Agent| agent.status()["members"].as_array().unwrap().len();
    pop.agents[0].wait("both members", TIMEOUT, || {
        pop.agents.iter().all(|agent| members(agent) >= 2)
    });
    // With this interval, only a report can cause another probe during the test.
    pop.reload_with(&format!(
        "[[origin]]\nname = 'shop'\naddress = '{}'\ninterval = '1h'\n\
             fast_interval = '100ms'\ntimeout = '10s'\nrise = 1\n",
        origin.addr
    ));
    pop.wait_for(Up, 1, TIMEOUT);
    let [owner, reporter] = &pop.agents[..] else {
        unreachable!()
    };

    let before = probes.load(Ordering::Relaxed);
    report_until(reporter, || {
        owner.why("shop")["triggered"]["outcome"] == "pass"
    });
    assert!(probes.load(Ordering::Relaxed) > before);
    assert_eq!(reporter.count(Up), 1);
    let by = format!("by a report from {}; the probe", reporter.name);
    assert!(owner.text(&["why", "shop"]).contains(&by));
    assert!(
        reporter
            .text(&["why", "shop"])
            .contains("by this server's proxy, to ")
    );

    status.store(503, Ordering::Relaxed);
    report_until(reporter, || reporter.count(Down) == 1);
    pop.wait_for(Down, 1, TIMEOUT);
    let history = owner.why("shop")["history"].clone();
    let last = history.as_array().unwrap().last().unwrap();
    assert_eq!(last["reported_by"], reporter.name, "{last}");
    let events = owner.text(&["events"]);
    assert!(events.contains(&format!("(reported by {})", reporter.name)));
    let counters = owner.status()["counters"].clone();
    assert_eq!(counters["reports_confirmed"], 1, "{counters}");
    assert!(
        counters["reports_refuted"].as_u64() >= Some(1),
        "{counters}"
    );
}
