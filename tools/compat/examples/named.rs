// Uses the Rust items that the manual of 0.7.0 names without showing them in an example.

use std::error::Error;
use std::path::Path;

use watchfire_table::{
    Changes, Client, ClientOptions, LazyReader, Outcomes, PoolOptions, PoolServer, Rank, Reader,
    Reporter, Server, StalePolicy, TestAgent, TestState, Tracker, Tried, Tries, Try, Usage,
    monotonic_ns,
};

const ORIGIN: &str = "shop/192.0.2.10:7001";

/// Follows "Your own proxy".
fn use_client(directory: &Path) -> Result<(), Box<dyn Error>> {
    let mut agent = TestAgent::start(directory)?;
    agent.set(ORIGIN, TestState::Down)?;
    let mut options = ClientOptions::default();
    options.table = agent.client_options().table.clone();
    options.reports = agent.client_options().reports.clone();
    options.max_servers = 10;
    let client = Client::with_options("edge", &options)?;

    let mut options = PoolOptions::default();
    options.statuses = vec![503];
    options.at_least = 1;
    options.share_percent = 0;
    options.avoid = true;
    for policy in [StalePolicy::Open, StalePolicy::Static, StalePolicy::LastResort] {
        options.when_stale = policy;
    }
    let servers: [PoolServer; 3] = [
        "192.0.2.10:7001".parse()?,
        "192.0.2.10:7002 weight=2".parse()?,
        "192.0.2.10:7003 name=three host=shop.example".parse()?,
    ];
    let pool = client.pool_with_options("shop", servers.clone(), &options);
    pool.set_servers(servers);
    client.tick();
    let _: Option<String> = client.problem();

    let status = pool.status(0).ok_or("no status")?;
    assert_eq!(status.rank, Rank::Unused);
    let entry = status.lookup.and_then(|found| found.entry()).ok_or("no entry")?;
    assert_eq!(format!("{} {}", entry.verdict, entry.reason.key()), "down bad_status");
    let _ = [Rank::Preferred, Rank::TryLast, Rank::Backup, Rank::BackupTryLast, Rank::LastResort];

    for outcome in [
        Try::Status(200),
        Try::Succeeded,
        Try::StaleConnection,
        Try::Cancelled,
        Try::ConnectFailed,
        Try::Closed,
        Try::NoResponse,
    ] {
        let mut tried = Tried::default();
        let server = pool.pick_in_order(&mut tried, [0, 1, 2]).ok_or("no server")?;
        assert_eq!(server.index, 1);
        pool.record(&mut tried, outcome);
    }
    Ok(())
}

/// Follows "The low-level libraries".
fn use_low_level(directory: &Path) -> Result<(), Box<dyn Error>> {
    let mut agent = TestAgent::start(directory)?;
    agent.set(ORIGIN, TestState::Up)?;
    let lazy = LazyReader::new(&agent.client_options().table);
    assert_eq!(lazy.usage(ORIGIN.as_bytes(), monotonic_ns()), Usage::Use);
    lazy.send_heartbeat("edge", 1, 1, monotonic_ns());

    let table: &Reader = lazy.table(monotonic_ns()).ok_or("no table")?;
    let server = || Server::new(b"shop", b"", b"192.0.2.10:7001");
    let matched = table.match_server(&server(), monotonic_ns()).ok_or("no match")?;
    assert!(!matched.is_unverified);

    let mut tracker = Tracker::default();
    tracker.watch(7, [server()]);
    assert_eq!(tracker.poll(table, monotonic_ns(), |_| {}), Changes::All);
    assert_eq!(tracker.poll(table, monotonic_ns(), |_| {}), Changes::None);
    agent.set(ORIGIN, TestState::Down)?;
    let mut changed = Vec::new();
    let changes = tracker.poll(table, monotonic_ns(), |pool| changed.push(pool));
    assert_eq!((changes, changed), (Changes::Listed, vec![7]));

    let reporter = Reporter::open(agent.client_options().reports.as_ref().ok_or("no socket")?)?;
    reporter.report(ORIGIN.as_bytes())?;
    assert_eq!(agent.take_report().as_deref(), Some(ORIGIN));
    let outcomes = Outcomes::default();
    outcomes.record_successes(1);
    let finding = outcomes.record(Tries::new(0, 0, 1), monotonic_ns()).ok_or("no finding")?;
    reporter.report_finding(ORIGIN.as_bytes(), finding)?;
    assert_eq!(agent.take_report().as_deref(), Some(ORIGIN));
    Ok(())
}
