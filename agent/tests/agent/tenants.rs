//! Tenant isolation with real agents: beside an abusive tenant, the origins of a neighbouring tenant
//! still change their verdicts, and its new origins are still loaded.
//!
//! `probe/core/tests/probe_core/isolation.rs` asserts the neighbour's exact schedule in virtual time. On an
//! idle machine, `WATCHFIRE_QUIET=1` also measures it here, in two minutes. The neighbour's probe
//! count must then be within 1 % of its schedule, and its time to Down within 1.2 times the baseline.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::support::{Agent, Pop, farm_origins, origin_toml, path_origins};
use watchfire_origin::{Farm, FarmOptions, OriginFault, now_us};
use watchfire_table::TableVerdict::{self, Down, Up};
use watchfire_table::layout::hash_name;
use watchfire_table::limits::PROBE_LIMIT;
use watchfire_table::{Reader, monotonic_ns};

const TIMEOUT: Duration = Duration::from_secs(30);

/// The number of the neighbouring tenant's origins.
const NEIGHBOURS: u32 = 200;

/// The neighbour's check settings if no figures are measured.
const FAST_CHECKS: &str = "interval = \"500ms\"\ntimeout = \"400ms\"\nrise = 1\nfall = 1\n";

/// The window in which the neighbour's probes are counted.
const COUNTING_WINDOW: Duration = Duration::from_secs(6);

/// The duration of the abusive load before figures are measured.
const MEASURED_WARM_UP: Duration = Duration::from_secs(6);

/// The duration of the abusive load before the origins fail, if no figures are measured.
const WARM_UP: Duration = Duration::from_secs(1);

/// A POP with one origins file for the neighbour and one for the abusive tenant.
struct World {
    farm: Farm,
    pop: Pop,
    /// The figures without the abusive tenant, if figures are measured.
    baseline: Option<Figures>,
}

/// The neighbour's figures.
#[derive(Debug)]
struct Figures {
    /// The ratio of received probes to scheduled probes.
    probes: f64,
    /// The time from the failure of all origins until they are Down in every table.
    down: Duration,
}

impl World {
    fn new(agents: usize) -> Self {
        let is_quiet = std::env::var_os("WATCHFIRE_QUIET").is_some();
        let keys = if is_quiet { "" } else { FAST_CHECKS };
        let farm = Farm::start(FarmOptions {
            first: [127, 47, 0, 1].into(),
            count: NEIGHBOURS,
            record: true,
            ..FarmOptions::default()
        })
        .unwrap();
        let mut pop = Pop::new(agents);
        let neighbours = farm_origins(&farm, NEIGHBOURS, "neighbour-", keys);
        for agent in &mut pop.agents {
            agent.edit(
                "files = [\"origins.toml\"]",
                "files = [\"origins.toml\", \"other.toml\"]\nwatch = false",
            );
            agent.write_origins(&neighbours);
            fs::write(agent.home.join("other.toml"), "").unwrap();
            agent.start();
        }
        let mut world = Self {
            farm,
            pop,
            baseline: None,
        };
        world.wait_for(Up);
        world.baseline = is_quiet.then(|| world.measure());
        world
    }

    /// Waits until all of the neighbour's origins have `verdict` in every table, and returns the
    /// elapsed time.
    fn wait_for(&self, verdict: TableVerdict) -> Duration {
        let began = Instant::now();
        let shows = |table: &Path| {
            let Ok(reader) = Reader::open(table) else {
                return false;
            };
            let now_ns = monotonic_ns();
            (0..NEIGHBOURS).all(|n| {
                let name = format!("neighbour-{n}");
                let entry = reader.get(name.as_bytes(), now_ns).entry();
                entry.is_some_and(|entry| entry.verdict == verdict)
            })
        };
        while !self.pop.agents.iter().all(|agent| shows(&agent.table())) {
            assert!(
                began.elapsed() < TIMEOUT,
                "not all neighbours are {verdict} after {TIMEOUT:?}\n{}",
                self.pop.agents[0].log()
            );
            sleep(Duration::from_millis(10));
        }
        began.elapsed()
    }

    /// Replaces the abusive tenant's file with `text`, and reloads the agents.
    fn write_other(&self, text: &str) {
        for agent in &self.pop.agents {
            fs::write(agent.home.join("other.toml"), text).unwrap();
            // The reload fails if the file is invalid, but it still applies the other files.
            println!("{:?}", agent.cli(&["reload", "--allow-removals"]));
        }
    }

    /// Loads `file` for the abusive tenant, and asserts that the neighbour's origins become Down
    /// and Up again.
    fn assert_verdicts_change_beside(&self, what: &str, file: &str) {
        self.write_other(file);
        if let Some(baseline) = &self.baseline {
            sleep(MEASURED_WARM_UP);
            return self.assert_matches_baseline(baseline, what);
        }
        sleep(WARM_UP);
        self.farm
            .set_fault(0..NEIGHBOURS, OriginFault::Refuse)
            .unwrap();
        let down = self.wait_for(Down);
        self.farm.clear_fault(0..NEIGHBOURS).unwrap();
        println!(
            "{what}: Down after {down:?}, Up after {:?}",
            self.wait_for(Up)
        );
    }

    fn measure(&self) -> Figures {
        let mut hits = Vec::new();
        self.farm.take_hits(&mut hits);
        hits.clear();
        let from_us = now_us();
        sleep(COUNTING_WINDOW + Duration::from_millis(300));
        self.farm.take_hits(&mut hits);
        let until_us = from_us + COUNTING_WINDOW.as_micros() as u64;
        hits.retain(|hit| (from_us..until_us).contains(&hit.at_us));
        let due = f64::from(NEIGHBOURS) * COUNTING_WINDOW.as_secs_f64();
        self.farm
            .set_fault(0..NEIGHBOURS, OriginFault::Refuse)
            .unwrap();
        let down = self.wait_for(Down);
        self.farm.clear_fault(0..NEIGHBOURS).unwrap();
        self.wait_for(Up);
        Figures {
            probes: hits.len() as f64 / due,
            down,
        }
    }

    /// Asserts that the neighbour's figures match `baseline`.
    fn assert_matches_baseline(&self, baseline: &Figures, what: &str) {
        let figures = self.measure();
        println!("{what}: {figures:?}, baseline {baseline:?}");
        assert!(
            (0.99..=1.01).contains(&figures.probes) && figures.down <= baseline.down.mul_f64(1.2),
            "{what}\n{}",
            self.pop.agents[0].log()
        );
    }

    /// Adds the origin `name` to the neighbour's file, and waits until it is Up.
    fn add_neighbour_origin(&self, name: &str) {
        let agent = &self.pop.agents[0];
        let mut text = fs::read_to_string(agent.origins_file()).unwrap();
        text.push_str(&origin_toml(
            name,
            self.farm.address(0),
            "path = \"/more\"\n",
        ));
        agent.write_origins(&text);
        agent.cli(&["reload"]);
        let is_up = || agent.entry(name).is_some_and(|entry| entry.verdict == Up);
        println!("{name} is up after {:?}", agent.wait(name, TIMEOUT, is_up));
    }
}

/// Returns an origins file with `count` origins at `address`, each with its own path.
fn origins_at(count: usize, address: SocketAddr, keys: &str) -> String {
    let all = path_origins(address, count, "other-", "");
    format!("[defaults]\n{keys}\n\n{all}")
}

/// Starts a server that sends a body of 1 MiB in one-byte chunks.
fn start_tiny_chunk_server() -> SocketAddr {
    let listener = Arc::new(TcpListener::bind("127.48.0.1:0").unwrap());
    let address = listener.local_addr().unwrap();
    let head = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";
    let answer = Arc::new((head.to_owned() + &"1\r\nx\r\n".repeat(1 << 20)).into_bytes());
    for _ in 0..16 {
        let (listener, answer) = (Arc::clone(&listener), Arc::clone(&answer));
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let _ = stream.read(&mut [0; 4_096]);
                // A prober may disconnect before the end.
                let mut parts = answer.chunks(16 << 10);
                while parts.next().is_some_and(|it| stream.write_all(it).is_ok()) {}
            }
        });
    }
    address
}

/// Returns enough names that hash to the slot of `name` to fill its probe sequence. This needs the
/// table's seed, which a tenant cannot read.
fn colliding_names(table: &Path, name: &str) -> Vec<String> {
    let head = fs::read(table).unwrap();
    let word = |at: usize| u64::from_le_bytes(head[at * 8..][..8].try_into().unwrap());
    let (seed, slots) = (word(3), word(5) * 2);
    let home = |name: &str| {
        let hash = hash_name(seed, name.as_bytes());
        (u128::from(hash) * u128::from(slots)) >> 64
    };
    let place = home(name);
    let names = (0_u64..).map(|n| format!("other-{n}"));
    names
        .filter(|name| home(name) == place)
        .take(PROBE_LIMIT)
        .collect()
}

/// Serializes these tests under `cargo test`.
static ALONE: Mutex<()> = Mutex::new(());

fn alone() -> MutexGuard<'static, ()> {
    ALONE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns 20,000 checks of an unresponsive origin, with a timeout of 30 s.
fn hanging_checks(silent: &Farm) -> String {
    let longest = "interval = \"30s\"\ntimeout = \"30s\"";
    origins_at(20_000, silent.address(0), longest)
}

/// Returns 300 checks of the address of `victim`, with an interval of 10 ms.
fn flooding_checks(victim: SocketAddr) -> String {
    let often = "kind = \"tcp\"\ninterval = \"10ms\"\ntimeout = \"10ms\"";
    let ports: String = (9_000..9_300)
        .map(|port| {
            origin_toml(
                &format!("other-{port}"),
                SocketAddr::new(victim.ip(), port),
                "",
            )
        })
        .collect();
    format!("[defaults]\n{often}\n\n{ports}")
}

/// Returns 600 checks of a body in one-byte chunks, with an interval of 100 ms.
fn tiny_chunk_checks() -> String {
    let often = "interval = \"100ms\"\ntimeout = \"100ms\"";
    origins_at(600, start_tiny_chunk_server(), often)
}

/// Starts an origin that never responds.
fn silent() -> Farm {
    let farm = Farm::start(FarmOptions {
        first: [127, 49, 0, 1].into(),
        ..FarmOptions::default()
    });
    let farm = farm.unwrap();
    farm.set_fault(0..1, OriginFault::Blackhole).unwrap();
    farm
}

#[test]
fn colliding_names_and_invalid_files_do_not_block_a_neighbours_origin() {
    let _alone = alone();
    let mut world = World::new(1);
    let names = colliding_names(&world.pop.agents[0].table(), "late");
    let address = world.farm.address(1);
    let colliding: String = names
        .iter()
        .map(|name| origin_toml(name, address, ""))
        .collect();
    world.write_other(&colliding);
    world.add_neighbour_origin("late");

    world.write_other("[[origin]]\nname = \"a\"\naddress = \"nowhere\"\n");
    world.add_neighbour_origin("later");
    // Another's name with a definition of its own.
    world.write_other(&origin_toml("neighbour-0", address, ""));
    world.add_neighbour_origin("latest");
    let agent = &mut world.pop.agents[0];
    let error = agent.status()["config_error"].to_string();
    assert!(error.contains("other.toml"), "{error}");
    agent.stop();
    agent.start();
    let took = world.wait_for(Up);
    println!("a start beside a bad file: all up after {took:?}");
}

#[test]
fn hanging_and_flooding_checks_do_not_block_a_neighbours_verdicts() {
    let _alone = alone();
    let silent = silent();
    let world = World::new(1);
    world.assert_verdicts_change_beside("20,000 checks that wait", &hanging_checks(&silent));
    let flooding_checks = flooding_checks(world.farm.address(0));
    world.assert_verdicts_change_beside("300 checks every 10 ms", &flooding_checks);
}

#[test]
fn expensive_bodies_do_not_block_a_neighbours_verdicts() {
    let _alone = alone();
    let world = World::new(3);
    world.assert_verdicts_change_beside("600 checks of one-byte chunks", &tiny_chunk_checks());
}

/// The rate limit of an address applies to the whole POP.
#[test]
fn a_pop_sends_an_address_no_more_than_one_agent_may() {
    const CAP: u64 = 100;
    let _alone = alone();
    let farm = Farm::start(FarmOptions {
        first: [127, 49, 1, 1].into(),
        ..FarmOptions::default()
    });
    let farm = farm.unwrap();
    let mut pop = Pop::new(3);
    for agent in &mut pop.agents {
        let cap = format!("[probe]\nper_address_per_s = {CAP}\n");
        agent.edit("[probe]\n", &cap);
        let often = "interval = \"100ms\"\ntimeout = \"100ms\"";
        agent.write_origins(&origins_at(90, farm.address(0), often));
        agent.start();
    }
    pop.wait_for(Up, 90, TIMEOUT);
    // Any assignment will do. At the rate limit, the final one takes half a minute.
    pop.agents[0].wait("one prober per check", TIMEOUT, || {
        let probed = |agent: &Agent| agent.status()["checks_probed"].as_u64().unwrap();
        pop.agents.iter().map(probed).sum::<u64>() == 90
    });
    let (before, began) = (farm.counts().requests, Instant::now());
    // Load can only lower the rate in this window.
    sleep(Duration::from_secs(3));
    let rate = (farm.counts().requests - before) as f64 / began.elapsed().as_secs_f64();
    println!("{rate:.0} probes a second of 900 that are asked for, {CAP} at most");
    assert!(rate <= 1.2 * CAP as f64, "{rate}\n{}", pop.agents[0].log());
    assert!(
        pop.agents[0]
            .log()
            .contains("exceed the POP's probe rate limit")
    );
}
