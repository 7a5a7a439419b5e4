//! Tests a balancer as a proxy uses it.

use std::collections::BTreeSet;

use pingora_core::{Error, ErrorType};
use pingora_load_balancing::selection::{Consistent, RoundRobin};
use watchfire_pingora::{Balancer, Client, PoolServer, TestAgent, TestState, Tries};

const SERVERS: [&str; 3] = ["192.0.2.1:80", "192.0.2.2:80", "192.0.2.3:80"];

fn start() -> (tempfile::TempDir, TestAgent, Client, Vec<PoolServer>) {
    let directory = tempfile::tempdir().unwrap();
    let mut agent = TestAgent::start(directory.path()).unwrap();
    for server in SERVERS {
        agent.set(&format!("shop/{server}"), TestState::Up).unwrap();
    }
    let client = Client::with_options("edge", agent.client_options()).unwrap();
    let servers = SERVERS.map(|server| server.parse().unwrap()).into();
    (directory, agent, client, servers)
}

#[test]
fn a_consistent_hash_moves_only_the_keys_of_a_down_server() {
    let (_directory, mut agent, client, servers) = start();
    let balancer = Balancer::<Consistent>::new(&client, "shop", servers);
    let select = |key: u8| {
        balancer
            .select(&mut Tries::default(), &[key])
            .unwrap()
            .index
    };
    let before = Vec::from_iter((0..100).map(select));
    assert_eq!(BTreeSet::from_iter(&before).len(), 3);

    agent.set("shop/192.0.2.1:80", TestState::Down).unwrap();
    for (before, after) in before.into_iter().zip((0..100).map(select)) {
        assert!(after != 0 && (before == 0 || before == after));
    }
}

#[test]
fn round_robin_also_rotates_among_backups() {
    let (_directory, mut agent, client, mut servers) = start();
    servers[0].weight = 0;
    servers[1].is_backup = true;
    servers[2].is_backup = true;
    let balancer = Balancer::<RoundRobin>::new(&client, "shop", servers);
    let select = |_| balancer.select(&mut Tries::default(), b"").unwrap().index;
    assert_eq!(BTreeSet::from_iter((0..4).map(select)), [1, 2].into());

    for server in SERVERS {
        agent
            .set(&format!("shop/{server}"), TestState::Draining)
            .unwrap();
    }
    assert!(balancer.select(&mut Tries::default(), b"").is_err());
}

#[test]
fn a_failed_connection_is_reported_and_retried_up_to_the_limit() {
    let (_directory, agent, client, servers) = start();
    let balancer = Balancer::<RoundRobin>::new(&client, "shop", servers).with_max_tries(2);
    let mut tries = Tries::default();
    for (index, is_retried) in [(0, true), (1, false)] {
        assert_eq!(balancer.select(&mut tries, b"").unwrap().index, index);
        let error = balancer.fail_to_connect(&mut tries, Error::new(ErrorType::ConnectRefused));
        assert_eq!(error.retry(), is_retried);
        assert_eq!(
            agent.take_report(),
            Some(format!("shop/{}", SERVERS[index]))
        );
    }
}

#[test]
fn backups_do_not_distort_the_weights() {
    let (_directory, _agent, client, mut servers) = start();
    (servers[1].weight, servers[2].weight, servers[2].is_backup) = (9, 10, true);
    let balancer = Balancer::<RoundRobin>::new(&client, "shop", servers);
    let mut counts = [0; 3];
    for _ in 0..100 {
        counts[balancer.select(&mut Tries::default(), b"").unwrap().index] += 1;
    }
    assert_eq!(counts, [10, 90, 0]);
}

#[test]
fn a_cache_can_serve_a_stale_object_after_any_failure() {
    let (_directory, agent, client, servers) = start();
    let balancer = Balancer::<RoundRobin>::new(&client, "shop", servers[..1].into());
    let mut tries = Tries::default();
    balancer.select(&mut tries, b"").unwrap();
    let status = Error::new_up(ErrorType::HTTPStatus(503));
    assert!(balancer.should_serve_stale(&mut tries, Some(&status)));
    assert_eq!(agent.take_report(), Some(format!("shop/{}", SERVERS[0])));
    let exhausted = balancer.select(&mut tries, b"").unwrap_err();
    assert!(balancer.should_serve_stale(&mut tries, Some(&exhausted)));
    assert!(!balancer.should_serve_stale(&mut tries, None));

    let mut tries = Tries::default();
    balancer.select(&mut tries, b"").unwrap();
    let refused = Error::new_up(ErrorType::ConnectRefused);
    assert!(!balancer.fail_to_connect(&mut tries, refused).retry());
}

#[test]
fn a_suspect_pool_admits_only_a_trial_among_the_requests_with_a_stale_object() {
    let (_directory, mut agent, client, servers) = start();
    let balancer = Balancer::<RoundRobin>::new(&client, "shop", servers[..1].into());
    agent.set("shop/192.0.2.1:80", TestState::Avoided).unwrap();
    let mut tries = Tries::default();
    assert!(balancer.admit(&tries, true).is_ok());
    let error = balancer.admit(&tries, true).unwrap_err();
    assert!(balancer.should_serve_stale(&mut tries, Some(&error)));
    assert!(balancer.admit(&tries, false).is_ok());
}
