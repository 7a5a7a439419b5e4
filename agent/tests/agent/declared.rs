//! A proxy's own client declares the checks of its pools to a real agent.

use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use watchfire_table::TableVerdict::{self, Down, Draining, Up};
use watchfire_table::{Client, ClientOptions, Pool, PoolOptions, PoolServer, Rank, Tried};

use crate::support::origin::{Origin, Reply};
use crate::support::{Agent, Pop, origin_toml, tls};

const TIMEOUT: Duration = Duration::from_secs(30);

/// Starts an agent without origins, whose configuration has the further `tables`.
fn start_agent(tables: &str) -> Pop {
    let mut pop = Pop::new(1);
    pop.agents[0].edit("[origins]", &format!("{tables}\n[origins]"));
    pop.start_with("");
    pop
}

/// Opens the client of one worker.
fn open(agent: &Agent) -> Client {
    let mut options = ClientOptions::default();
    (options.table, options.reports) = (agent.table(), None);
    let client = Client::with_options("edge", &options).unwrap();
    client.tick_in_background().unwrap();
    client
}

/// Returns options whose check requests `path`, and has the further `settings`.
fn checking(path: &str, settings: &[&str]) -> PoolOptions {
    let mut options = PoolOptions::with_check([("path", path), ("interval", "200ms")]);
    settings.iter().for_each(|it| options.apply(it).unwrap());
    options
}

/// Starts an origin on all addresses that fails the paths which begin with `/bad`.
fn start_origin() -> (Origin, impl Fn(u8) -> SocketAddr) {
    let status = |path: &str| if path.starts_with("/bad") { 503 } else { 200 };
    let origin = Origin::new("0.0.0.0", move |path| Reply::Status(status(path)));
    let port = origin.addr.port();
    (origin, move |last| {
        SocketAddr::from(([127, 60, 0, last], port))
    })
}

fn verdict(pool: &Pool, index: usize) -> Option<TableVerdict> {
    Some(pool.status(index)?.lookup?.entry()?.verdict)
}

fn expect(agent: &Agent, pool: &Pool, index: usize, wanted: TableVerdict) {
    let what = format!("{wanted} in the pool {}", pool.name());
    agent.wait(&what, TIMEOUT, || verdict(pool, index) == Some(wanted));
}

fn expect_problem(agent: &Agent, pool: &Pool, text: &str) {
    agent.wait(text, TIMEOUT, || {
        pool.problem().is_some_and(|it| it.contains(text))
    });
}

/// Waits until `path` has had no probe for a second.
fn expect_no_probes(agent: &Agent, origin: &Origin, path: &str) {
    let is_old = |at: &Instant| at.elapsed() > Duration::from_secs(1);
    agent.wait("the end of the probes", TIMEOUT, || {
        origin.arrivals(path).iter().all(is_old)
    });
}

#[test]
fn members_share_a_declared_check_that_is_outside_the_digest() {
    let (origin, at) = start_origin();
    let mut pop = Pop::new(3);
    pop.start_with("");
    let clients = Vec::from_iter(pop.agents.iter().map(open));
    let shared = clients
        .iter()
        .map(|it| it.pool_with_options("shop", [at(1)], &checking("/", &[])));
    let shared = Vec::from_iter(shared);
    let rare = clients[2].pool_with_options("rare", [at(2)], &checking("/bad", &["tenant=acme"]));
    for (agent, pool) in pop.agents.iter().zip(&shared) {
        expect(agent, pool, 0, Up);
    }
    expect(&pop.agents[2], &rare, 0, Down);
    let count_probed = || {
        pop.agents
            .iter()
            .map(|it| it.status()["checks_probed"].as_u64().unwrap())
    };
    pop.agents[0].wait("one owner each", TIMEOUT, || {
        count_probed().sum::<u64>() == 2
    });
    let status = pop.agents[0].status();
    let generations = status["generations"].as_array().unwrap();
    assert_eq!(generations.len(), 1, "{status}");
    assert_eq!(status["local"]["declared"]["pools"], 1);
    assert!(
        pop.agents[0]
            .text(&["why", &format!("shop/{}", at(1))])
            .contains("early avoidance")
    );
    assert!(!origin.arrivals("/").is_empty());
}

#[test]
fn two_workers_read_their_own_checks_and_an_override_applies_to_both() {
    let (origin, at) = start_origin();
    let mut pop = start_agent("");
    let agent = &mut pop.agents[0];
    let old = open(agent).pool_with_options("shop", [at(1)], &checking("/bad", &[]));
    expect(agent, &old, 0, Down);
    let new = open(agent).pool_with_options("shop", [at(1), at(2)], &checking("/good", &[]));
    assert_eq!(
        verdict(&new, 0),
        Some(Down),
        "the verdict stays until the new check has one"
    );
    expect(agent, &new, 0, Up);
    expect(agent, &new, 1, Up);
    assert_eq!(verdict(&old, 0), Some(Down));

    for name in [format!("shop/{}", at(1)), "shop".to_owned()] {
        agent.cli_ok(&["origin", "drain", &name, "--yes"]);
        expect(agent, &old, 0, Draining);
        expect(agent, &new, 0, Draining);
        agent.cli_ok(&["origin", "auto", &name]);
        expect(agent, &old, 0, Down);
        expect(agent, &new, 0, Up);
    }

    let assert_verdicts = || {
        assert_eq!(
            [&old, &new].map(|it| verdict(it, 0)),
            [Some(Down), Some(Up)]
        )
    };
    agent.kill();
    agent.start();
    agent.wait("both checks", TIMEOUT, || {
        assert_verdicts();
        agent.status()["checks_probed"] == 3
    });
    assert_verdicts();

    drop(old);
    agent.wait("one entry per server", TIMEOUT, || {
        assert_eq!(verdict(&new, 0), Some(Up));
        agent.verdicts().len() == 2
    });
    expect_no_probes(agent, &origin, "/bad");
}

#[test]
fn the_operators_origin_decides_until_the_declaration_takes_over() {
    let (origin, at) = start_origin();
    let pop = start_agent("");
    let (agent, name) = (&pop.agents[0], format!("shop/{}", at(1)));
    let other = origin_toml("other", at(3), "");
    let written = origin_toml(&name, at(1), "path = '/bad-written'\ninterval = '200ms'");
    pop.reload_with(&format!("{other}{written}"));
    let pool = open(agent).pool_with_options("shop", [at(1), at(2)], &checking("/good", &[]));
    expect(agent, &pool, 1, Up);
    expect(agent, &pool, 0, Down);
    assert_eq!(agent.status()["checks"], 3);

    pop.reload_with(&other);
    agent.wait("the declared check's verdict", TIMEOUT, || {
        let shown = verdict(&pool, 0);
        assert!(matches!(shown, Some(Up | Down)), "{shown:?}");
        shown == Some(Up)
    });
    expect_no_probes(agent, &origin, "/bad-written");
    pop.reload_with(&format!("{other}{written}"));
    expect(agent, &pool, 0, Down);
}

#[test]
fn a_closed_pool_is_not_probed_and_keeps_its_verdict_for_its_successor() {
    let (origin, at) = start_origin();
    let mut pop = start_agent("");
    let agent = &mut pop.agents[0];
    let options = checking("/bad", &[]);
    let pool = open(agent).pool_with_options("shop", [at(1), at(2)], &options);
    expect(agent, &pool, 0, Down);
    drop(pool);
    expect_no_probes(agent, &origin, "/bad");
    assert_eq!(agent.status()["origins"], 0);
    agent.kill();
    agent.start();
    let successor = open(agent).pool_with_options("shop", [at(1)], &options);
    assert_eq!(verdict(&successor, 0), Some(Down));
}

#[test]
fn a_refused_pool_keeps_its_last_valid_check_and_affects_no_other() {
    let (origin, at) = start_origin();
    let mut pop = start_agent("[tenants.default]\nchecks_max = 2\n");
    let agent = &mut pop.agents[0];
    let client = open(agent);
    let pool = client.pool_with_options("shop", [at(1)], &checking("/bad", &["tenant=a"]));
    expect(agent, &pool, 0, Down);

    let invalid = checking("/", &["tenant=a", "check.fall=often"]);
    pool.update([at(1), at(2)], &invalid);
    let other = client.pool_with_options("other", [at(1)], &checking("/", &["tenant=b"]));
    expect(agent, &other, 0, Up);
    expect_problem(agent, &pool, "fall is a string");
    expect(agent, &pool, 1, Down);
    assert_eq!((other.problem(), client.problem()), (None, None));
    let output = String::from_utf8(agent.cli(&["status"]).stdout).unwrap();
    assert!(
        output.contains("the pool shop of tenant a: fall is a string"),
        "{output}"
    );
    let output = String::from_utf8(agent.cli(&["doctor"]).stdout).unwrap();
    assert!(output.contains("part of 1 declared pool"), "{output}");

    let file = agent
        .home
        .join(format!("state/{}.declared.json", agent.name));
    let is_saved = || std::fs::read_to_string(&file).is_ok_and(|it| it.contains("/bad"));
    agent.wait("the state file", TIMEOUT, is_saved);
    agent.kill();
    agent.start();
    agent.wait("all checks", TIMEOUT, || {
        agent.status()["checks_probed"] == 3
    });

    pool.update([at(1), at(2), at(3)], &checking("/", &["tenant=a"]));
    expect_problem(agent, &pool, "more than 2 checks");
    pool.update(
        (0..3_000).map(|port| SocketAddr::new(at(1).ip(), 1 + port)),
        &invalid,
    );
    expect_problem(agent, &pool, "3000 servers");
    assert_eq!(agent.status()["checks"], 3);

    // The next customer with that name must not receive the first one's check.
    pool.update([at(4)], &checking("/", &["tenant=c", "check.fall=often"]));
    expect_no_probes(agent, &origin, "/bad");
    pool.update([at(1), at(2)], &checking("/", &["tenant=a"]));
    expect(agent, &pool, 1, Up);
    agent.wait("no problem", TIMEOUT, || pool.problem().is_none());
}

#[test]
fn a_secret_stays_with_its_pool_and_a_denied_address_is_named() {
    let origin = Origin::new("127.0.0.1", |_| Reply::StatusFor("operator-secret", 503));
    let pop = start_agent("[defaults]\nheaders = { Authorization = 'operator-secret' }\n");
    let (agent, client) = (&pop.agents[0], open(&pop.agents[0]));
    let servers = [origin.addr, "169.254.1.1:80".parse().unwrap()];
    let pool = client.pool_with_options("shop", servers, &checking("/", &[]));
    expect(agent, &pool, 0, Up);
    expect_problem(agent, &pool, "169.254.1.1:80 is not probed");

    pool.update(servers, &checking("/", &["check.headers.Bad hunter2=x"]));
    expect_problem(agent, &pool, "hunter2");
    let status = agent.status().to_string();
    assert!(status.contains("headers is invalid"), "{status}");
    assert!(!status.contains("hunter2") && !agent.log().contains("hunter2"));
}

#[test]
fn a_check_verifies_the_servers_host_name_with_a_ca_in_pem_text() {
    let pop = start_agent("");
    let agent = &pop.agents[0];
    tls::certificate(pop.path(), "/CN=shop.test", "DNS:shop.test");
    let (_server, port) = tls::serve(pop.path(), &["-www"]);
    let pem = std::fs::read_to_string(pop.path().join("cert")).unwrap();
    let options = checking("/", &["check.kind=https", &format!("check.ca_file={pem}")]);
    let servers = ["shop.test", "other.test"].map(|host| format!("127.0.0.1:{port} host={host}"));
    let servers = servers.map(|text| text.parse::<PoolServer>().unwrap());
    let pool = open(agent).pool_with_options("shop", servers, &options);
    expect(agent, &pool, 0, Up);
    expect(agent, &pool, 1, Down);
}

#[test]
fn a_role_check_uses_only_the_servers_that_are_up() {
    let (origin, is_replica) = Origin::switchable("127.0.0.1:0", Reply::Status(503));
    let mut pop = Pop::new(1);
    let agent = &mut pop.agents[0];
    let options = checking("/primary", &["require_up=true"]);
    let pool = open(agent).pool_with_options("db", [origin.addr], &options);
    assert_eq!(pool.pick(&mut Tried::default()), None);
    agent.write_origins("");
    agent.start();
    agent.wait("a usable server", TIMEOUT, || {
        pool.pick(&mut Tried::default()).is_some()
    });
    is_replica.store(true, Relaxed);
    expect(agent, &pool, 0, Down);
    assert_eq!(pool.status(0).unwrap().rank, Rank::Unused);
}

#[test]
fn the_agent_takes_the_union_of_more_workers_than_other_links_allow() {
    let (_origin, at) = start_origin();
    let pop = start_agent("");
    let agent = &pop.agents[0];
    let options = PoolOptions::with_check([("interval", "1h")]);
    let open_worker = |pools| {
        let client = open(agent);
        let create = |number| client.pool_with_options(&format!("p{number}"), [at(1)], &options);
        Vec::from_iter((0..pools).map(create))
    };
    // The buckets of the last workers are large enough to be sent only on request.
    let mut workers = Vec::from_iter(
        [3; 70]
            .into_iter()
            .chain([3_000, 3_000, 3_001])
            .map(open_worker),
    );
    let count_pools = || agent.status()["local"]["declared"]["pools"].clone();
    agent.wait("all pools", TIMEOUT, || count_pools() == 3_001);
    workers[69][0].set_servers([at(2)]);
    expect(agent, &workers[69][0], 0, Up);
    workers.truncate(71);
    agent.wait("one pool less", TIMEOUT, || count_pools() == 3_000);
    assert_eq!(agent.status()["origins"], 3_001);
}
