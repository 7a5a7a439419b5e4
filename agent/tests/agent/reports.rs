//! A failure report on one server makes that server and the owner of the check probe it.

use std::os::unix::net::UnixDatagram;
use std::sync::atomic::{AtomicU16, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use watchfire_table::Flags;
use watchfire_table::TableVerdict::{Down, Up};

use crate::support::origin::{Origin, Reply};
use crate::support::{Agent, Pop, origin_toml};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Sends `report` to `reporter`, as a proxy under traffic would, until `is_done`.
pub(crate) fn report_until(reporter: &Agent, report: &str, is_done: impl Fn() -> bool) {
    let (socket, deadline) = (UnixDatagram::unbound().unwrap(), Instant::now() + TIMEOUT);
    while !is_done() {
        assert!(Instant::now() < deadline, "{}", reporter.status());
        (socket.send_to(report.as_bytes(), reporter.home.join("reports"))).unwrap();
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Starts the owner and the reporter of the origin `shop`, whose check has the further `keys`.
pub(crate) fn start_pop(origin: &Origin, keys: &str) -> Pop {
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
    let keys = format!("fast_interval = '100ms'\ntimeout = '10s'\n{keys}");
    pop.reload_with(&origin_toml("shop", origin.addr, &keys));
    pop.wait_for(Up, 1, TIMEOUT);
    pop
}

#[test]
fn only_a_triggered_probe_decides_and_the_reporter_is_shown() {
    let (status, probes) = (Arc::new(AtomicU16::new(200)), Arc::new(AtomicUsize::new(0)));
    let (current, count) = (Arc::clone(&status), Arc::clone(&probes));
    let origin = Origin::new("127.0.0.1", move |_| {
        count.fetch_add(1, Ordering::Relaxed);
        Reply::Status(current.load(Ordering::Relaxed))
    });
    // With this interval, only a report can cause another probe during the test.
    let pop = start_pop(&origin, "interval = '1h'\nrise = 1");
    let [owner, reporter] = &pop.agents[..] else {
        unreachable!()
    };

    let before = probes.load(Ordering::Relaxed);
    report_until(reporter, "shop", || {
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
    report_until(reporter, "shop", || reporter.count(Down) == 1);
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

/// The name in the `User-Agent` of the reporter's probes.
pub(crate) const REPORTER: &str = "node-1";

pub(crate) const SUSTAINED_REPORT: &str =
    "<11>1 - - - - watchfire-sustained [watchfire origin=\"shop\"]";

/// The keys of a check with a guessed health path.
const GUESSED_PATH: &str = "interval = '200ms'\nrise = 3\ndegraded_status = '400-499'";

pub(crate) fn start_origin(reply: Reply) -> (Origin, Arc<Mutex<Reply>>) {
    let reply = Arc::new(Mutex::new(reply));
    let current = Arc::clone(&reply);
    (
        Origin::new("127.0.0.1", move |_| *current.lock().unwrap()),
        reply,
    )
}

fn describe_entry(agent: &Agent) -> &'static str {
    match agent.entry("shop").unwrap() {
        entry if entry.flags.contains(Flags::DEGRADED) => "degraded",
        entry if entry.verdict == Up => "up",
        entry if entry.verdict == Down => "down",
        _ => "unknown",
    }
}

/// Lets the origin answer only the reporter with `status`, which gives it the `expected` entry.
fn keep_local_verdict_across_restarts(status: u16, expected: &str) {
    let (origin, reply) = start_origin(Reply::StatusFor(REPORTER, status));
    let mut pop = start_pop(&origin, GUESSED_PATH);
    let [owner, reporter] = &mut pop.agents[..] else {
        unreachable!()
    };
    report_until(reporter, SUSTAINED_REPORT, || {
        describe_entry(reporter) == expected
    });
    for crashes in [false, true] {
        match crashes {
            true => reporter.kill(),
            false => assert!(reporter.stop().success()),
        }
        reporter.start();
        reporter.wait_for_status(TIMEOUT);
        reporter.wait("local probes without a report", TIMEOUT, || {
            assert_eq!(describe_entry(reporter), expected, "{}", reporter.log());
            reporter.counter("local_probes") >= 2
        });
    }
    assert_eq!(describe_entry(owner), "up");

    reporter.kill();
    *reply.lock().unwrap() = Reply::Status(200);
    reporter.start();
    reporter.wait_for_status(TIMEOUT);
    reporter.wait("the recovery", TIMEOUT, || describe_entry(reporter) == "up");
    assert_eq!(reporter.counter("local_probes"), 1);
}

#[test]
fn a_local_down_outlasts_a_restart_until_one_probe_passes() {
    keep_local_verdict_across_restarts(503, "down");
}

/// A degraded local probe degrades the origin on that server. Otherwise, nginx keeps using an
/// origin that answers only its server with 403.
#[test]
fn an_origin_that_rejects_only_this_server_is_degraded_here_until_it_passes() {
    keep_local_verdict_across_restarts(403, "degraded");
}

#[test]
fn a_shared_degradation_needs_no_local_probes() {
    let (origin, reply) = start_origin(Reply::StatusFor(REPORTER, 403));
    let pop = start_pop(&origin, GUESSED_PATH);
    let [owner, reporter] = &pop.agents[..] else {
        unreachable!()
    };
    report_until(reporter, SUSTAINED_REPORT, || {
        describe_entry(reporter) == "degraded"
    });
    *reply.lock().unwrap() = Reply::Status(403);
    reporter.wait_for_log("no longer degraded on this server only", TIMEOUT);
    assert_eq!([owner, reporter].map(describe_entry), ["degraded"; 2]);

    let probes = reporter.counter("local_probes");
    report_until(reporter, SUSTAINED_REPORT, || {
        reporter.counter("local_probes") > probes + 1
    });
    assert_eq!(
        reporter
            .log()
            .matches("is degraded on this server only")
            .count(),
        1
    );
}
