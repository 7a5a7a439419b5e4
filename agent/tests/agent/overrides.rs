//! An override applies on all servers and persists across restarts, until an operator removes it or
//! it expires.

use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::support::origin::{Origin, Reply};
use crate::support::{Agent, FAKETIME_LIBRARY, Pop};
use watchfire_table::TableVerdict::{self, Down, Draining, Up};
use watchfire_table::{Entry, Flags, Reader, monotonic_ns};
use watchfire_testkit::{StallMeter, has_file};

const TIMEOUT: Duration = Duration::from_secs(60);

/// The longest time, excluding stalls, until an override or its expiry reaches every table.
const PROPAGATION_MAX: Duration = Duration::from_secs(1);

struct World {
    pop: Pop,
    origin: Origin,
    /// One reader per agent. Mapping the tables for each poll would dominate a measured delay.
    tables: Vec<Reader>,
    stalls: StallMeter,
}

impl World {
    /// Starts `nodes` agents with three healthy origins. `prepare` runs before the agents start.
    fn new(nodes: usize, prepare: impl Fn(&mut Pop)) -> Self {
        let origin = Origin::new("127.46.0.2", |path| {
            Reply::Status(if path == "/bad" { 503 } else { 200 })
        });
        let mut pop = Pop::new(nodes);
        prepare(&mut pop);
        let world = Self {
            pop,
            origin,
            tables: Vec::new(),
            stalls: StallMeter::start(),
        };
        let toml = world.toml(&["shop-1", "shop-2", "blog"], "/good");
        let mut world = world;
        world.pop.start_with(&toml);
        world.pop.wait_for(Up, 3, TIMEOUT);
        world.pop.wait_until_converged(["blog"]);
        let open = |agent: &Agent| Reader::open(&agent.table()).unwrap();
        world.tables = world.pop.agents.iter().map(open).collect();
        world
    }

    fn toml(&self, names: &[&str], path: &str) -> String {
        let origin = |name: &&str| {
            format!(
                "[[origin]]\nname = \"{name}\"\naddress = \"{}\"\npath = \"{path}\"\n\
                 interval = \"500ms\"\ntimeout = \"300ms\"\n\n",
                self.origin.addr
            )
        };
        names.iter().map(origin).collect()
    }

    /// Runs a subcommand against the agent with the index `at`, and returns its output. Panics if
    /// the subcommand fails.
    fn run(&self, at: usize, args: &[&str]) -> String {
        let output = self.pop.agents[at].cli(args);
        assert!(
            output.status.success(),
            "{args:?}: {output:?}\n{}",
            self.pop.agents[at].log()
        );
        String::from_utf8(output.stdout).unwrap() + &String::from_utf8(output.stderr).unwrap()
    }

    fn entry(&self, at: usize, name: &str) -> Option<Entry> {
        let reader = &self.tables[at];
        reader.refresh().ok()?;
        reader.get(name.as_bytes(), monotonic_ns()).entry()
    }

    /// Waits until all tables show `verdict` and `flags` for `name`.
    fn wait_for_entry(&self, name: &str, verdict: TableVerdict, flags: Flags) {
        let began = Instant::now();
        loop {
            let all: Vec<_> = (0..self.pop.agents.len())
                .map(|at| {
                    self.entry(at, name)
                        .map(|entry| (entry.verdict, entry.flags))
                })
                .collect();
            if all.iter().all(|shown| *shown == Some((verdict, flags))) {
                return;
            }
            assert!(
                began.elapsed() < TIMEOUT,
                "{name} is not {verdict} ({flags}) within {TIMEOUT:?}: {all:?}\n{}",
                self.pop.agents[0].log()
            );
            sleep(Duration::from_millis(2));
        }
    }

    /// Asserts that all tables show `verdict` and `flags` for `name` within [`PROPAGATION_MAX`].
    fn assert_propagates(&self, name: &str, verdict: TableVerdict, flags: Flags) {
        let start = Instant::now();
        self.wait_for_entry(name, verdict, flags);
        let took = self.stalls.running_time_since(start);
        eprintln!(
            "{name} is {verdict} after {:?}, or {took:?} without stalls",
            start.elapsed()
        );
        assert!(
            took < PROPAGATION_MAX,
            "{name} was {verdict} after {took:?}"
        );
    }
}

#[test]
fn an_override_reaches_all_tables_and_survives_a_crash_of_all_agents() {
    let mut world = World::new(4, |_| {});
    let (none, forced) = (Flags::NONE, Flags::FORCED);
    let output = world.run(2, &["origin", "drain", "shop-1", "--why", "new disks"]);
    assert!(output.contains("shop-1: marked as draining"), "{output}");
    world.assert_propagates("shop-1", Draining, forced);
    world.wait_for_entry("shop-2", Up, none);
    let output = world.run(0, &["why", "shop-1"]);
    for words in [
        "draining: override set by ",
        "@node-2",
        "new disks",
        "measured      up",
    ] {
        assert!(output.contains(words), "no {words}: {output}");
    }
    let status = world.pop.agents[3].status();
    assert_eq!(status["overrides"]["in_force"]["drain"], 1, "{status}");
    assert_eq!(status["origins_draining"], 1);
    assert_eq!(status["down"], 0, "a drain is no Down");
    assert!(
        world
            .run(3, &["status"])
            .contains("active overrides: 1 drain")
    );
    assert!(world.run(1, &["table", "get", "shop-1"]).contains("forced"));
    assert!(
        world.pop.agents[1]
            .log()
            .contains("an operator changed an override")
    );
    assert!(world.pop.agents[1].log().contains("new disks"));
    let list = world.run(1, &["origin", "list"]);
    assert!(
        list.contains("shop-1") && list.contains("new disks"),
        "{list}"
    );

    // Kill all agents immediately after the subcommand returns.
    world.run(1, &["origin", "down", "shop-2", "not-yet", "--yes"]);
    for agent in &mut world.pop.agents {
        agent.kill();
    }
    world.pop.start();
    world.wait_for_entry("shop-2", Down, forced);
    world.wait_for_entry("shop-1", Draining, forced);
    world.wait_for_entry("blog", Up, none);
    // Add an origin that did not exist when its override was set.
    let toml = world.toml(&["shop-1", "shop-2", "blog", "not-yet"], "/good");
    world.pop.reload_with(&toml);
    world.wait_for_entry("not-yet", Down, forced);

    world.run(3, &["origin", "auto", "*", "--yes"]);
    for name in ["shop-1", "shop-2", "not-yet", "blog"] {
        world.wait_for_entry(name, Up, none);
    }
    assert!(world.run(0, &["origin", "list"]).contains("no overrides"));
    let ended = world.run(0, &["origin", "list", "--ended", "--json"]);
    assert!(ended.contains("\"auto\""), "{ended}");
}

#[test]
fn every_override_reaches_sixteen_agents_within_a_second() {
    let mut world = World::new(16, |_| {});
    for round in 0..12 {
        let (args, verdict) = [("down", Down), ("drain", Draining)][round % 2];
        world.run(round % 16, &["origin", args, "shop-1"]);
        world.assert_propagates("shop-1", verdict, Flags::FORCED);
    }
    for agent in &mut world.pop.agents {
        agent.kill();
    }
    world.pop.start();
    world.wait_for_entry("shop-1", Draining, Flags::FORCED);
    world.pop.wait_for(Up, 2, TIMEOUT);
    world.run(7, &["origin", "auto", "shop-1"]);
    world.wait_for_entry("shop-1", Up, Flags::NONE);
}

#[test]
fn a_glob_needs_confirmation_and_invalid_overrides_are_reported() {
    let world = World::new(1, |_| {});
    let agent = &world.pop.agents[0];
    let dry = world.run(0, &["origin", "down", "shop-*", "--dry-run"]);
    assert!(dry.contains("shop-1") && dry.contains("shop-2"), "{dry}");
    assert!(!dry.contains("blog"), "{dry}");
    assert_eq!(agent.count(Down), 0);
    let asked = agent.cli(&["origin", "down", "shop-*"]);
    let output = String::from_utf8_lossy(&asked.stderr);
    assert!(
        !asked.status.success() && output.contains("--yes"),
        "{output}"
    );
    assert_eq!(agent.count(Down), 0);
    let nothing = agent.cli(&["origin", "down", "zzz*", "--yes"]);
    assert_eq!(nothing.status.code(), Some(2));
    let warned = world.run(0, &["origin", "down", "typo"]);
    assert!(warned.contains("not configured on this server"), "{warned}");
    let long = "x".repeat(201);
    let refused = agent.cli(&["origin", "down", "blog", "--why", &long]);
    let output = String::from_utf8_lossy(&refused.stderr);
    assert!(
        !refused.status.success() && output.contains("200"),
        "{output}"
    );
    let output = world.run(
        0,
        &["origin", "down", "shop-*", "--yes", "--for", "1h", "--json"],
    );
    let answer: serde_json::Value =
        serde_json::from_str(output.lines().next().unwrap_or_default()).unwrap();
    assert_eq!(answer["names"].as_array().unwrap().len(), 2);
    assert_eq!(answer["decisions"][0]["clocks"], 1);
    world.assert_propagates("shop-2", Down, Flags::FORCED);
    assert!(agent.home.join("state/node-0.overrides").exists());
}

#[test]
fn an_override_expires_everywhere_at_once_despite_clock_skew() {
    if !has_file(FAKETIME_LIBRARY) {
        return;
    }
    let world = World::new(4, |pop| {
        for (name, value) in [
            ("LD_PRELOAD", FAKETIME_LIBRARY),
            ("FAKETIME", "+1h"),
            ("DONT_FAKE_MONOTONIC", "1"),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
        ] {
            pop.agents[0].env.push((name.to_owned(), value.to_owned()));
        }
    });
    for agent in &world.pop.agents {
        agent.wait("all four clocks", TIMEOUT, || {
            agent.status()["overrides"]["clocks"] == 4
        });
    }
    let error = &world.pop.agents[0].status()["overrides"]["clock_error_ms"];
    assert!(
        error.as_i64().unwrap().abs_diff(3_600_000) < 1_000,
        "{error}"
    );
    // Set one override on the agent with the wrong clock, and one on another agent.
    for (at, name) in [(0, "shop-1"), (1, "shop-2")] {
        let lasts = Duration::from_secs(4);
        let submitted = Instant::now();
        world.run(at, &["origin", "down", name, "--for", "4s"]);
        let given = Instant::now();
        world.assert_propagates(name, Down, Flags::FORCED);
        let mut ended = [None; 4];
        while ended.iter().any(Option::is_none) {
            for (at, ended) in ended.iter_mut().enumerate() {
                let shown = world.entry(at, name).map(|entry| entry.flags);
                if ended.is_none() && shown == Some(Flags::NONE) {
                    *ended = Some(given.elapsed());
                }
            }
            assert!(given.elapsed() < TIMEOUT, "{ended:?}");
            sleep(Duration::from_millis(5));
        }
        let (first, last) = (ended.iter().min().unwrap(), ended.iter().max().unwrap());
        let (first, last) = (first.unwrap(), last.unwrap());
        let tolerance = PROPAGATION_MAX + world.stalls.stalled_since(submitted);
        assert!(last.abs_diff(first) < tolerance, "{first:?} {last:?}");
        // The override took effect at some time while the subcommand ran.
        assert!(first < lasts + tolerance, "{first:?}");
        assert!(first + (given - submitted) + tolerance > lasts, "{first:?}");
    }
    let agent = &world.pop.agents[2];
    agent.wait_for_log("an override expired", TIMEOUT);
}

#[test]
fn a_freeze_keeps_every_verdict_and_overrides_win_over_it() {
    let mut world = World::new(3, |_| {});
    let (none, frozen) = (Flags::NONE, Flags::FROZEN);
    let output = world.run(1, &["freeze", "--why", "the carrier works on our lines"]);
    assert!(output.contains("frozen"), "{output}");
    world.assert_propagates("blog", Up, frozen);
    // Replace the check with one that fails. The table must keep the frozen verdict.
    let bad = world.toml(&["blog"], "/bad") + &world.toml(&["shop-1", "shop-2"], "/good");
    world.pop.reload_with(&bad);
    let measured = || {
        let why = world.pop.agents[0].why("blog");
        (why["verdict"].clone(), why["frozen"]["who"].clone())
    };
    world.pop.agents[0].wait("the measured verdict", TIMEOUT, || measured().0 == "down");
    assert!(
        measured()
            .1
            .as_str()
            .is_some_and(|who| who.ends_with("@node-1"))
    );
    for at in 0..3 {
        let shown = world.entry(at, "blog").unwrap();
        assert_eq!(shown.verdict, Up, "agent {at}");
        assert!(shown.flags.contains(frozen), "agent {at}");
    }
    let status = world.pop.agents[0].status();
    assert_eq!(status["down"], 0, "status counts what the table shows");
    world.run(2, &["origin", "down", "shop-1"]);
    world.assert_propagates("shop-1", Down, Flags::FORCED);
    assert!(world.run(0, &["status"]).contains("FROZEN: "));
    assert!(world.pop.agents[2].log().contains("the POP is frozen"));
    for agent in &mut world.pop.agents {
        agent.kill();
        agent.start();
    }
    let agent = &world.pop.agents[0];
    agent.wait("the origin", TIMEOUT, || {
        agent.cli(&["why", "blog", "--json"]).status.success()
    });
    // The frozen verdict must outlast several failed probes after the restart.
    sleep(Duration::from_secs(5));
    assert_eq!(world.entry(0, "blog").unwrap().verdict, Up);
    world.run(0, &["unfreeze"]);
    world.wait_for_entry("blog", Down, none);
    world.wait_for_entry("shop-2", Up, none);
    world.wait_for_entry("shop-1", Down, Flags::FORCED);
}

#[test]
fn a_corrupt_overrides_file_is_set_aside_and_restored_from_peers() {
    let mut world = World::new(3, |_| {});
    world.run(1, &["origin", "down", "blog"]);
    world.wait_for_entry("blog", Down, Flags::FORCED);
    let file = world.pop.agents[1].home.join("state/node-1.overrides");
    world.pop.agents[1].kill();
    std::fs::write(&file, "not what it was").unwrap();
    world.pop.agents[1].start();
    world.wait_for_entry("blog", Down, Flags::FORCED);
    // The previous instance's table already shows the override, so wait for the log.
    world.pop.agents[1].wait_for_log("failed to load the persisted overrides", TIMEOUT);
    assert!(file.with_extension("overrides.bad").exists());
    world.pop.agents[1].wait("a new file", TIMEOUT, || file.exists());
}
