//! The status page during an incident, as a team of operators uses it.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use super::*;
use crate::reports::{REPORTER, SUSTAINED_REPORT, report_until, start_origin, start_pop};
use crate::support::origin::Reply;
use crate::support::{Agent, farm_origins, now_ms};

const FAST: &str = "interval = \"300ms\"";

/// Forwards a port to the admin socket of `agent`, as `ssh -L` does, and returns the page's URL.
fn forward_socket(agent: &Agent) -> String {
    let (listener, socket) = (
        TcpListener::bind("127.0.0.1:0").unwrap(),
        agent.home.join("admin.sock"),
    );
    let url = format!("http://{}/", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for outer in listener.incoming().flatten() {
            let Ok(inner) = UnixStream::connect(&socket) else {
                return;
            };
            let (mut from, mut to) = (outer.try_clone().unwrap(), inner.try_clone().unwrap());
            std::thread::spawn(move || {
                (
                    std::io::copy(&mut from, &mut to),
                    to.shutdown(Shutdown::Write),
                )
            });
            std::thread::spawn(move || {
                (
                    std::io::copy(&mut &inner, &mut &outer),
                    outer.shutdown(Shutdown::Write),
                )
            });
        }
    });
    url
}

#[test]
fn every_page_lists_a_local_down_and_new_origins_displace_none_of_it() {
    let Some(browser) = Browser::start(false) else {
        return;
    };
    let (origin, reply) = start_origin(Reply::StatusFor(REPORTER, 503));
    let pop = start_pop(&origin, "interval = '300ms'");
    let (owner, reporter) = (&pop.agents[0], &pop.agents[1]);
    report_until(reporter, SUSTAINED_REPORT, || reporter.count(Down) == 1);
    for agent in [owner, reporter] {
        browser.go(&forward_socket(agent));
        wait_for_text(&browser, "#outages", "local down shop on node-1[^]*ongoing");
    }
    let ended_ms = now_ms();
    *reply.lock().unwrap() = Reply::Status(200);
    wait_for_text(&browser, "#events", "^ended shop local down on node-1");
    browser.wait(
        &format!("document.querySelector('#list .age').dataset.since >= {ended_ms}"),
        TIMEOUT,
    );

    *reply.lock().unwrap() = Reply::Status(503);
    pop.wait_for(Down, 1, TIMEOUT);
    let farm = start_farm(1);
    let new =
        (0..300).map(|n| crate::support::origin_toml(&format!("new{n}"), farm.address(0), FAST));
    pop.reload_with(
        &(std::fs::read_to_string(owner.origins_file()).unwrap() + &String::from_iter(new)),
    );
    pop.wait_for(Up, 300, TIMEOUT);
    browser.go(&forward_socket(reporter));
    wait_for_text(&browser, "#events", "^. down shop bad_status");
}

#[test]
fn the_list_the_dialog_and_why_give_one_account() {
    let Some(browser) = Browser::start(false) else {
        return;
    };
    let (farm, mut pop) = (start_farm(3), Pop::new(3));
    open(&pop);
    pop.start_with(&farm_origins(&farm, 3, "Shop/s", FAST));
    pop.wait_for(Up, 3, TIMEOUT);
    pop.wait_until_converged(["Shop/s0"]);
    let owner = pop.agents[0].why("Shop/s0")["owner"].clone();
    let agent = pop.agents.iter().find(|it| owner != *it.name).unwrap();
    let url = url(agent);
    browser.go(&url);

    // Another member's status code appears, and follows a change.
    farm.set_fault(0..1, OriginFault::Status(404)).unwrap();
    wait_for_text(&browser, "#list", "Shop.s0.*bad_status .status 404");
    farm.set_fault(0..1, OriginFault::Status(500)).unwrap();
    wait_for_text(&browser, "#outages", "down Shop.s0 status 500[^]*ongoing");
    for (query, count) in [
        ("reason:500", 1),
        ("500", 1),
        ("SHOP/S", 3),
        ("sh?p/*[!1]", 2),
    ] {
        search(&browser, query);
        let rows = browser.run("return document.querySelectorAll('#list tbody tr').length");
        assert_eq!(rows, count, "{query}");
    }

    // An override shows its expiry. Its end restarts the duration, and is a transition.
    search(&browser, "s1");
    agent.cli_ok(&["origin", "drain", "Shop/s1", "--for", "1h"]);
    wait_for_text(&browser, "#given", "ago, until ");
    let ended_ms = now_ms();
    agent.cli_ok(&["origin", "auto", "Shop/s1"]);
    wait_for_text(&browser, "#events", "^ended Shop.s1 drained");
    browser.wait(
        &format!("document.querySelector('#list .age').dataset.since > {ended_ms} - 1000"),
        TIMEOUT,
    );

    // A link works in a new tab, where a frozen origin has the verdict that the proxies use.
    agent.cli_ok(&["freeze"]);
    for member in &pop.agents {
        member.wait("the freeze", TIMEOUT, || {
            !member.why("Shop/s2")["frozen"].is_null()
        });
    }
    farm.set_fault(2..3, OriginFault::Status(503)).unwrap();
    browser.open_tab();
    browser.go(&format!(
        "{}?origin=Shop/s2",
        url.split_once('#').unwrap().0
    ));
    wait_for_text(
        &browser,
        ".headline",
        "is up .held., although its probes say down",
    );
    wait_for_text(&browser, "#list", "Shop.s2.*up .held");
    assert!(
        agent
            .text(&["why", "Shop/s2"])
            .starts_with("Shop/s2 is up (held), although")
    );
}

#[test]
fn many_downs_a_dead_member_and_a_lost_agent_are_in_view() {
    let Some(browser) = Browser::start(false) else {
        return;
    };
    let (farm, mut pop) = (start_farm(60), Pop::new(3));
    open(&pop);
    pop.start_with(&farm_origins(&farm, 60, "o", FAST));
    pop.wait_for(Up, 60, TIMEOUT);
    let url = url(&pop.agents[0]);
    let (base, _) = url.split_once('#').unwrap();
    browser.go(base);
    browser.wait("!document.getElementById('key-form').hidden", TIMEOUT);
    browser.run(&format!("document.getElementById('key').value = '{url}'; document.getElementById('key-form').requestSubmit()"));

    // The page lists an outage that its own agent has missed.
    pop.agents[0].stop();
    for fault in [Some(OriginFault::Status(503)), None] {
        let expected = usize::from(fault.is_some());
        fault
            .map_or_else(|| farm.clear_fault(59..60), |it| farm.set_fault(59..60, it))
            .unwrap();
        for agent in &pop.agents[1..] {
            agent.wait("the verdict", TIMEOUT, || agent.count(Down) == expected);
        }
    }
    pop.agents[0].start();
    wait_for_text(&browser, "#outages", "down o59");

    for (failing, count) in [(17..18, 1), (0..17, 18)] {
        farm.set_fault(failing, OriginFault::Status(503)).unwrap();
        pop.wait_for(Down, count, TIMEOUT);
    }
    wait_for_text(&browser, "#shown", "Of the others, 4 are down");
    wait_for_text(&browser, "#list button", "^o17$");
    browser.run("document.getElementById('show-down').click()");
    assert_eq!(
        browser.run("return document.querySelectorAll('#list .verdict.down').length"),
        18
    );

    pop.agents[2].kill();
    wait_for_text(&browser, "#about", "2 members .and 1 gone");
    wait_for_text(&browser, "#members", "dead.* s ago");

    browser.run("document.querySelector('#list button').click()");
    wait_for_text(&browser, "#record-body", "ongoing");
    pop.agents[0].kill();
    wait_for_text(&browser, "#record-lost", "^No response");
    let read = || {
        browser.run("return [document.getElementById('list').innerText, document.getElementById('record-body').innerText]")
    };
    let before = read();
    std::thread::sleep(Duration::from_secs(3));
    assert_eq!(read(), before);
}

#[test]
fn viewers_of_the_forwarded_socket_lock_no_command_out() {
    let Some(browser) = Browser::start(false) else {
        return;
    };
    let (farm, mut pop) = (start_farm(3), Pop::new(1));
    pop.start_with(&farm_origins(&farm, 3, "o", FAST));
    pop.wait_for(Up, 3, TIMEOUT);
    let (agent, is_done) = (&pop.agents[0], AtomicBool::new(false));
    let socket = agent.home.join("admin.sock");
    let send = |path: &str| {
        let mut stream = UnixStream::connect(&socket).unwrap();
        let request = format!(
            "GET {path} HTTP/1.1\r\nHost: localhost\r\nSec-Fetch-Site: same-origin\r\n\r\n"
        );
        stream.write_all(request.as_bytes()).unwrap();
        stream
    };
    let began = Instant::now();
    std::thread::scope(|scope| {
        // Each of these threads sends a page's requests, ten times as often as a page does.
        for _ in 0..19 {
            scope.spawn(|| {
                while !is_done.load(Relaxed) && began.elapsed() < TIMEOUT {
                    for mut stream in ["/v1/screen", "/v1/outages"].map(send) {
                        let mut response = String::new();
                        stream.read_to_string(&mut response).unwrap();
                        assert!(response.starts_with("HTTP/1.1 200"), "{response}");
                    }
                    std::thread::sleep(Duration::from_millis(200));
                }
            });
        }
        browser.go(&(forward_socket(agent) + "?origin=o0"));
        for (op, verdict) in [("drain", "drain"), ("auto", "up"), ("drain", "drain")] {
            agent.cli_ok(&["origin", op, "o0"]);
            agent.cli_ok(&["outages"]);
            wait_for_text(&browser, ".headline", &format!("^o0 is {verdict}"));
        }
        is_done.store(true, Relaxed);
    });
    // These viewers never read their responses.
    let _stuck = Vec::from_iter((0..100).map(|_| send("/v1/outages")));
    agent.cli_ok(&["origin", "auto", "o0"]);
}
