//! Tests a client and its pools, as a proxy uses them.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::net::SocketAddr;
use std::os::unix::net::{UnixDatagram, UnixListener};
use std::sync::atomic::{AtomicBool, Ordering};

use tempfile::TempDir;
use watchfire_table::limits::TRIES_PER_REQUEST;
use watchfire_table::{
    Client, ClientOptions, Entry, Flags, Pool, PoolOptions, PoolServer, Rank, ReaderHeartbeat,
    TableVerdict, TestAgent, TestState, Tried, Try, Writer, WriterOptions, monotonic_ns,
};
use watchfire_wire::Reason;

use crate::common::{temp_table, tmpfs_dir, writer_options};

mod health;
mod large;
mod matching;
mod slow_start;
mod strain;
mod tries;

thread_local!(static ALLOCATIONS: Cell<u64> = const { Cell::new(0) });

struct CountingAllocator;

#[allow(unsafe_code, reason = "an allocator is an unsafe trait")]
// SAFETY: Every call goes to the system's allocator unchanged.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.set(ALLOCATIONS.get() + 1);
        // SAFETY: The caller meets the same requirements.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        // SAFETY: The caller meets the same requirements.
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

fn address_of(index: usize) -> SocketAddr {
    ([192, 0, 2, index as u8], 80).into()
}

fn origin_of(index: usize) -> String {
    format!("shop/{}", address_of(index))
}

/// Returns one server for each of `flags`, which are the words after its address.
fn list_servers(flags: &[&str]) -> Vec<PoolServer> {
    let lines = flags
        .iter()
        .enumerate()
        .map(|(index, flags)| format!("{} {flags}", address_of(index)));
    lines.map(|line| line.parse().unwrap()).collect()
}

struct Site {
    directory: TempDir,
    agent: TestAgent,
    client: Client,
}

impl Site {
    fn new() -> Self {
        let directory = tmpfs_dir();
        let agent = TestAgent::start(directory.path()).unwrap();
        let client = Client::with_options("edge", agent.client_options()).unwrap();
        Self {
            directory,
            agent,
            client,
        }
    }

    /// Sets the servers' states from the first letters of their names. `x` is draining, and `g` degraded.
    fn set(&mut self, states: &str) {
        for (index, letter) in states.chars().enumerate() {
            let state = match letter {
                'u' => TestState::Up,
                'a' => TestState::Avoided,
                'g' => TestState::Degraded,
                'd' => TestState::Down,
                'r' => TestState::Refusing,
                _ => TestState::Draining,
            };
            self.agent.set(&origin_of(index), state).unwrap();
        }
    }

    fn create_pool(&self, flags: &[&str], settings: &[&str]) -> Pool {
        self.client
            .pool_with_options("shop", list_servers(flags), &parse_options(settings))
    }
}

fn parse_options(settings: &[&str]) -> PoolOptions {
    let mut options = PoolOptions::default();
    for setting in settings {
        options.apply(setting).unwrap();
    }
    options
}

/// Returns the servers that one request tries if each try ends with `outcome`.
fn list_tries(pool: &Pool, outcome: Try) -> Vec<usize> {
    let mut tried = Tried::default();
    let pick = || {
        let server = pool.pick(&mut tried)?;
        pool.record(&mut tried, outcome);
        Some(server.index)
    };
    std::iter::from_fn(pick).collect()
}

/// Returns the number of first tries that each server gets from `requests`.
fn count_first_tries<const N: usize>(pool: &Pool, requests: usize) -> [usize; N] {
    let mut counts = [0; N];
    for server in (0..requests).filter_map(|_| pool.pick(&mut Tried::default())) {
        counts[server.index] += 1;
    }
    counts
}

#[test]
fn first_tries_follow_the_weights_of_the_best_rank() {
    let mut site = Site::new();
    let pool = site.create_pool(&["", "weight=2", "weight=3", "backup", "weight=0"], &[]);
    for (states, expected) in [
        ("uuuuu", [10, 20, 30, 0, 0]),
        ("duuuu", [0, 24, 36, 0, 0]),
        ("uauuu", [15, 0, 45, 0, 0]),
        ("ugxuu", [60, 0, 0, 0, 0]),
        // Avoidance keeps half of the weight, and never activates a backup.
        ("duauu", [0, 24, 36, 0, 0]),
        ("ddauu", [0, 0, 60, 0, 0]),
        ("ddduu", [0, 0, 0, 60, 0]),
        // Panic mode uses every server that no operator has excluded.
        ("dxddu", [15, 0, 45, 0, 0]),
        ("xxxxu", [0; 5]),
    ] {
        site.set(states);
        assert_eq!(count_first_tries(&pool, 60), expected, "{states}");
    }
}

#[test]
fn a_request_tries_the_ranks_in_order_and_each_server_once() {
    // Each request needs its own site, because the failures of earlier ones would strain the pool.
    let list = |settings, outcome| {
        let mut site = Site::new();
        site.set("rguudx");
        list_tries(
            &site.create_pool(&["", "", "backup", "", "", ""], settings),
            outcome,
        )
    };
    assert_eq!(list(&[], Try::ConnectFailed), [3, 1, 2, 0]);
    assert_eq!(list(&[], Try::Closed), [3, 1, 2, 0]);
    // A server that has answered, or that is merely slow, does not justify the last resort.
    for outcome in [Try::Status(503), Try::NoResponse, Try::Cancelled] {
        assert_eq!(list(&[], outcome), [3, 1, 2], "{outcome:?}");
    }
    assert_eq!(list(&["at_least=0"], Try::ConnectFailed), [3, 1, 2]);
    let large = Site::new().client.pool("large", (0..40).map(address_of));
    assert_eq!(list_tries(&large, Try::NoResponse).len(), TRIES_PER_REQUEST);
}

#[test]
fn retries_do_not_send_every_first_try_to_the_failing_server() {
    let pool = Site::new().create_pool(&["", ""], &[]);
    let first_tries = (0..10).map(|_| list_tries(&pool, Try::NoResponse)[0]);
    assert_eq!(first_tries.sum::<usize>(), 5);
}

#[test]
fn a_proxys_own_order_decides_within_a_rank() {
    let mut site = Site::new();
    site.set("uaurd");
    let pool = site.create_pool(&[""; 5], &["avoid=false"]);
    let list = |order: &[usize]| {
        let mut tried = Tried::default();
        let pick = || {
            let server = pool.pick_in_order(&mut tried, order.iter().copied())?;
            pool.record(&mut tried, Try::ConnectFailed);
            Some(server.index)
        };
        Vec::from_iter(std::iter::from_fn(pick))
    };
    assert_eq!(list(&[4, 3, 9, 2, 1, 0]), [2, 1, 0, 3]);
    // The overflow of a full server must not reach the last resort.
    assert_eq!(list(&[3, 2, 1]), [2, 1]);
    let mut ranks = [Rank::Unused; 4];
    assert_eq!(pool.ranks(&mut ranks), 5);
    assert_eq!(
        ranks[1..],
        [Rank::Preferred, Rank::Preferred, Rank::LastResort]
    );
}

#[test]
fn a_failure_is_reported_once_and_only_with_a_listed_status() {
    let mut site = Site::new();
    site.set("u");
    let pool = site.create_pool(&[""], &[]);
    for outcome in [
        Try::Status(200),
        Try::Status(404),
        Try::Succeeded,
        Try::Cancelled,
    ] {
        list_tries(&pool, outcome);
    }
    assert_eq!(site.agent.take_report(), None);
    list_tries(&pool, Try::Status(403));
    assert_eq!(site.agent.take_report(), Some(origin_of(0)));

    // The server's history outlasts a replacement of the list, so the report is not repeated.
    let mut tried = Tried::default();
    pool.pick(&mut tried).unwrap();
    pool.set_servers([7, 0].map(address_of));
    pool.record(&mut tried, Try::Status(503));
    assert_eq!(site.agent.take_report(), None);

    let mut tried = Tried::default();
    pool.pick_in_order(&mut tried, [1]).unwrap();
    pool.set_servers([0, 7].map(address_of));
    pool.record(&mut tried, Try::ConnectFailed);
    assert_eq!(site.agent.take_report(), Some(origin_of(0)));
}

#[test]
fn a_status_names_the_origin_and_its_reason() {
    let mut site = Site::new();
    site.agent.set("shop/web0", TestState::Refusing).unwrap();
    let pool = site.create_pool(&["name=web0", ""], &[]);
    let status = pool.status(0).unwrap();
    let entry = status.lookup.unwrap().entry().unwrap();
    assert_eq!(status.origin.as_deref(), Some("shop/web0"));
    assert_eq!(
        (status.rank, entry.reason),
        (Rank::LastResort, Reason::ConnectRefused.cause())
    );
    assert_eq!(pool.status(1).map(|status| status.origin), Some(None));
    assert_eq!(pool.status(2), None);
}

fn open_client(table: &std::path::Path) -> Client {
    let mut options = ClientOptions::default();
    options.table = table.into();
    options.reports = None;
    Client::with_options("edge", &options).unwrap()
}

const DOWN: Entry = Entry {
    verdict: TableVerdict::Down,
    flags: Flags::NONE,
    reason: Reason::BadStatus.cause(),
    since_ms: 0,
    latency_us: 0,
    owner: None,
};

#[test]
fn a_client_works_before_its_agent_and_follows_the_table_to_a_new_file() {
    let (_folder, path) = temp_table();
    let client = open_client(&path);
    let pool = client.pool("shop", [0, 1].map(address_of));
    assert_eq!(count_first_tries(&pool, 4), [2, 2]);
    assert!(client.problem().unwrap().contains(path.to_str().unwrap()));

    let options = WriterOptions {
        stale_after_ms: 3_600_000,
        ..writer_options(64)
    };
    let mut writer = Writer::open(&path, &options, monotonic_ns()).unwrap();
    writer.set(origin_of(0).as_bytes(), &DOWN).unwrap();
    std::thread::sleep(std::time::Duration::from_nanos(
        watchfire_table::limits::OPEN_RETRY_NS,
    ));
    client.tick();
    assert_eq!(count_first_tries(&pool, 4), [0, 4]);
    assert!(client.problem().unwrap().ends_with(&origin_of(1)));

    for number in 0..200 {
        writer
            .set(format!("other-{number}").as_bytes(), &DOWN)
            .unwrap();
    }
    writer.remove(origin_of(0).as_bytes());
    writer.set(origin_of(1).as_bytes(), &DOWN).unwrap();
    assert_eq!(count_first_tries(&pool, 4), [4, 0]);
}

#[test]
fn each_stale_policy_applies_to_an_old_down() {
    let (_folder, path) = temp_table();
    let options = WriterOptions {
        stale_after_ms: 1,
        ..writer_options(64)
    };
    let mut writer = Writer::open(&path, &options, 1).unwrap();
    writer.set(origin_of(0).as_bytes(), &DOWN).unwrap();
    for (policy, before, tries, after) in [
        ("static", [0, 4], &[1][..], [0, 4]),
        ("open", [2, 2], &[0, 1], [2, 2]),
        ("last_resort", [0, 4], &[0, 1], [0, 4]),
    ] {
        let client = open_client(&path);
        assert_eq!(client.problem().as_deref(), Some("the table is stale"));
        let mut options = PoolOptions::default();
        options.apply(&format!("when_stale={policy}")).unwrap();
        let pool = client.pool_with_options("shop", [0, 1].map(address_of), &options);
        assert_eq!(count_first_tries(&pool, 4), before, "{policy}");
        let mut tried = list_tries(&pool, Try::NoResponse);
        tried.sort_unstable();
        assert_eq!(
            (&tried[..], count_first_tries(&pool, 4)),
            (tries, after),
            "{policy}"
        );
    }
}

#[test]
fn a_server_that_rejects_its_path_and_its_clients_leaves_a_pool_of_two() {
    let (_folder, path) = temp_table();
    let options = WriterOptions {
        stale_after_ms: 3_600_000,
        ..writer_options(64)
    };
    let mut writer = Writer::open(&path, &options, monotonic_ns()).unwrap();
    let up = |flags| Entry {
        verdict: TableVerdict::Up,
        flags,
        ..DOWN
    };
    writer
        .set(origin_of(0).as_bytes(), &up(Flags::NONE))
        .unwrap();
    let pool = open_client(&path).pool("shop", [0, 1].map(address_of));
    writer
        .set(origin_of(0).as_bytes(), &up(Flags::DEGRADED))
        .unwrap();
    writer.set_guessed_check(origin_of(0).as_bytes(), true);
    assert_eq!(count_first_tries(&pool, 4), [2, 2]);
    for _ in 0..5 {
        list_tries(&pool, Try::Status(404));
    }
    assert_eq!(count_first_tries(&pool, 4), [0, 4]);
}

#[test]
fn the_heartbeat_counts_the_servers_of_the_pools_that_exist() {
    let mut site = Site::new();
    let socket = UnixDatagram::bind(site.directory.path().join("table.sync")).unwrap();
    socket.set_nonblocking(true).unwrap();
    let receive = || {
        let mut buffer = [0; 512];
        let length = socket.recv(&mut buffer).ok()?;
        ReaderHeartbeat::parse(&buffer[..length])
    };
    let _pool = site.create_pool(&[""; 3], &[]);
    drop(site.client.pool("removed", (0..9).map(address_of)));
    // These servers would raise an alert on a server whose pools change all the time.
    let check = PoolOptions::with_check([("path", "/health")]);
    let _new = (site.client).pool_with_options("new", (0..5).map(address_of), &check);
    assert!(site.client.problem().unwrap().contains(&origin_of(0)));

    site.set("ud");
    site.client.tick();
    site.client.tick();
    let heartbeat = receive().unwrap();
    assert_eq!(
        (&*heartbeat.name, heartbeat.matched, heartbeat.servers),
        ("edge", 2, 3)
    );
    assert_eq!((heartbeat.problem, receive()), (None, None));
    assert_eq!(heartbeat.unmatched, [origin_of(2)]);
    assert!(site.client.problem().unwrap().ends_with(&origin_of(2)));
}

#[test]
fn a_request_allocates_nothing_even_if_the_table_has_changed() {
    let mut site = Site::new();
    site.set("uuu");
    let pools = [(); 20].map(|()| site.create_pool(&[""; 3], &[]));
    list_tries(&pools[0], Try::Succeeded);
    for states in ["uuu", "auu", "udu", "drx", "uuu"] {
        site.set("ggg");
        site.set(states);
        let before = ALLOCATIONS.get();
        for pool in &pools {
            let mut tried = Tried::default();
            while pool.pick(&mut tried).is_some() {
                pool.record(&mut tried, Try::Status(200));
            }
            assert!(tried.count() > 0);
        }
        assert_eq!(ALLOCATIONS.get(), before, "{states}");
    }
}

#[test]
fn threads_always_get_a_usable_server_while_the_table_and_the_list_change() {
    let mut site = Site::new();
    site.set("uuux");
    let pool = site.create_pool(&[""; 4], &[]);
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                while !is_done.load(Ordering::Relaxed) {
                    let server = pool.pick(&mut Tried::default()).unwrap();
                    assert_ne!(server.address, address_of(3));
                }
            });
        }
        for round in 0..2_000 {
            site.set(["duu", "udd", "uau", "ddu"][round % 4]);
            pool.set_servers((0..4).map(|index| address_of((index + round) % 4)));
        }
        is_done.store(true, Ordering::Relaxed);
    });
}

#[test]
fn an_invalid_setting_is_named_with_the_valid_values() {
    for (setting, expected) in [
        ("at_lest=2", "at_least"),
        ("at_least=-1", "a number"),
        ("share_percent=101", "0 to 100"),
        ("when_stale=closed", "last_resort"),
        ("statuses=200", "400 to 599"),
        ("statuses=504-502", "400 to 599"),
        ("avoid", "avoid"),
        ("return_down=1", "true or false"),
        ("slow_start=30", "a duration"),
        ("try_timeout_ms=2s", "milliseconds"),
    ] {
        let error = PoolOptions::default()
            .apply(setting)
            .unwrap_err()
            .to_string();
        assert!(
            error.contains(setting) && error.contains(expected),
            "{error}"
        );
    }
    for server in ["", "shop.example:80", "192.0.2.1", "192.0.2.1:80 wieght=2"] {
        assert!(server.parse::<PoolServer>().is_err(), "{server}");
    }
    assert!(ClientOptions::default().apply("tabel=/run/table").is_err());
}

#[test]
fn only_a_stale_connection_lets_a_request_pick_its_server_again() {
    let site = Site::new();
    let pool = site.client.pool("shop", [address_of(0)]);
    let mut tried = Tried::default();
    for outcome in [Try::StaleConnection, Try::Closed] {
        assert!(pool.pick(&mut tried).is_some());
        pool.record(&mut tried, outcome);
    }
    assert_eq!((tried.count(), pool.pick(&mut tried)), (1, None));
}

#[test]
fn a_reloaded_client_continues_the_history_and_opens_its_own_link() {
    let mut site = Site::new();
    site.agent.set(&origin_of(0), TestState::Up).unwrap();
    let links = UnixListener::bind(site.directory.path().join("table.link")).unwrap();
    links.set_nonblocking(true).unwrap();
    let successor = Client::with_options("edge", site.agent.client_options()).unwrap();

    let mut counts = Vec::new();
    for client in [&site.client, &successor] {
        let pool = client.pool("shop", list_servers(&["host=shop.test"]));
        let mut tried = Tried::default();
        pool.pick(&mut tried);
        pool.record(&mut tried, Try::Status(503));
        client.tick();
        counts.push((site.agent.take_report().is_some(), links.accept().is_ok()));
    }
    assert_eq!(counts, [(true, true), (false, true)]);
}

#[test]
fn a_declared_pool_has_no_problem_before_the_agent_has_its_check() {
    let site = Site::new();
    let options = PoolOptions::with_check([("path", "/health")]);
    let pool = (site.client).pool_with_options("shop", [address_of(0)], &options);
    site.client.tick();
    assert_eq!((site.client.problem(), pool.problem()), (None, None));
}
