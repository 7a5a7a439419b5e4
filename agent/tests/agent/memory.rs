//! Checks the agent's memory use, and that compacting the origins does not affect a later reload.

use std::fmt::Write as _;
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use nix::sys::resource::{UsageWho, getrusage};
use watchfire_table::Reader;

use crate::support::{Agent, Pop, WATCHFIRE};

const ORIGINS: u32 = 20_000;
const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns a file of HTTP origins. The first `changed` have another `Host` header.
fn origins(defaults: &str, changed: u32) -> String {
    let mut text = format!("[defaults]\nkind = \"http\"\ninterval = \"600s\"\n{defaults}");
    for index in 0..ORIGINS {
        let (high, low) = (index / 250, index % 250 + 1);
        let label = if index < changed { "new" } else { "www" };
        writeln!(
            text,
            "[[origin]]\nname = \"origin-{index}\"\naddress = \"127.42.{high}.{low}:9\"\n\
             host = \"{label}.{index}.example\""
        )
        .unwrap();
    }
    text
}

fn anonymous_bytes(agent: &Agent) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", agent.pid())).unwrap();
    let value = status.lines().find_map(|it| it.strip_prefix("RssAnon:"));
    let kib = value.unwrap().trim().trim_end_matches(" kB");
    kib.parse::<u64>().unwrap() * 1_024
}

fn wait_until(agent: &Agent, what: &str, is_done: impl Fn() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !is_done() {
        let bytes = anonymous_bytes(agent);
        assert!(
            Instant::now() < deadline,
            "{what}: {bytes} bytes are resident\n{}",
            agent.log()
        );
        sleep(Duration::from_millis(200));
    }
}

#[test]
fn a_regular_expression_in_the_defaults_is_compiled_once() {
    let pop = Pop::new(1);
    let agent = &pop.agents[0];
    // The kernel reports the peak of all children so far, so the smaller case must come first.
    let peak_kib = |defaults| {
        agent.write_origins(&origins(defaults, 0));
        let mut check = Command::new(WATCHFIRE);
        let check = check.args(["config", "check"]).arg(agent.config());
        assert!(check.stdout(Stdio::null()).status().unwrap().success());
        getrusage(UsageWho::RUSAGE_CHILDREN).unwrap().max_rss()
    };
    let plain = peak_kib("");
    let regex = peak_kib("expect_body_regex = 'state\\s*:\\s*up'\n");
    assert!(
        regex < 2 * plain,
        "{plain} KiB without the expression, {regex} KiB with it"
    );
}

#[test]
fn an_origin_that_is_not_probed_here_costs_under_a_kilobyte_before_and_after_reloads() {
    let mut pop = Pop::new(2);
    for agent in &mut pop.agents {
        agent.edit("[node]\n", "[node]\ncapacity = 0\n");
        agent.edit("[origins]\n", "[origins]\nwatch = false\n");
    }
    pop.agents[1].write_origins(&origins("", 0));
    pop.start();
    let (empty, agent) = (&pop.agents[0], &pop.agents[1]);
    let entries = || Reader::open(&agent.table()).map_or(0, |table| table.entries().len());
    wait_until(agent, "the table is incomplete", || {
        entries() == ORIGINS as usize
    });
    let limit = || anonymous_bytes(empty) + u64::from(ORIGINS) * 1_024;
    for changed in 1..=3 {
        // The agent meets the limit only after compaction, so each reload starts from that state.
        wait_until(agent, "too much memory", || {
            anonymous_bytes(agent) < limit()
        });
        agent.write_origins(&origins("", changed));
        agent.reload();
        let expected =
            format!("{ORIGINS} origins, {ORIGINS} checks: 1 added or changed, 0 removed");
        wait_until(agent, "the reload did not change one origin", || {
            agent.log().matches(&expected).count() == changed as usize
        });
    }
    wait_until(agent, "too much memory", || {
        anonymous_bytes(agent) < limit()
    });
    let why = agent.cli(&["why", "origin-2"]);
    assert!(
        String::from_utf8_lossy(&why.stdout).contains("new.2.example"),
        "{why:?}"
    );
}
