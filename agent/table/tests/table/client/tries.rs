//! Tests the decisions about a request's tries, and the rotation of its first ones.

use std::collections::BTreeSet;

use super::*;

#[test]
fn a_request_has_one_budget_across_pools() {
    let site = Site::new();
    let mut options = PoolOptions::default();
    options.apply("tries=3").unwrap();
    let [first, second] = ["shop", "fallback"]
        .map(|name| (site.client).pool_with_options(name, list_servers(&["", ""]), &options));
    let mut tried = Tried::default();
    for (pool, can_retry) in [(&first, true), (&first, false), (&second, false)] {
        assert!(pool.pick(&mut tried).is_some());
        assert_eq!(pool.can_retry(&tried, Try::Status(503)), can_retry);
        assert!(pool.can_retry(&tried, Try::StaleConnection));
        assert!(pool.record(&mut tried, Try::Status(503)));
    }
    assert_eq!(second.pick(&mut tried), None);
    assert_eq!(second.pick_in_order(&mut tried, [0, 1]), None);
    assert!(options.apply("tries=0").is_err());
}

#[test]
fn a_peek_finds_the_last_resort_only_for_an_unanswered_try() {
    let mut site = Site::new();
    site.agent.set(&origin_of(0), TestState::Up).unwrap();
    site.agent.set(&origin_of(1), TestState::Refusing).unwrap();
    let pool = site.client.pool("shop", list_servers(&["", ""]));
    let mut tried = Tried::default();
    assert_eq!(pool.pick(&mut tried).unwrap().index, 0);
    for (outcome, next) in [
        (Try::Status(404), None),
        (Try::NoResponse, None),
        (Try::ConnectFailed, Some(1)),
        (Try::StaleConnection, Some(0)),
    ] {
        assert_eq!(pool.peek(&tried, outcome).map(|it| it.index), next);
        assert_eq!(pool.can_retry(&tried, outcome), next.is_some());
    }
    assert!(tried.is_running() && site.agent.take_report().is_none());
    pool.record(&mut tried, Try::ConnectFailed);
    assert_eq!(pool.pick_in_order(&mut tried, [1]).unwrap().index, 1);
}

#[test]
fn only_a_final_response_ends_a_try() {
    let site = Site::new();
    let pool = site.client.pool("shop", [address_of(0)]);
    for (status, is_failure) in [(101, false), (404, false), (503, true)] {
        let mut tried = Tried::default();
        pool.pick(&mut tried);
        for interim in [100, 103] {
            assert!(!pool.record(&mut tried, Try::Status(interim)) && tried.is_running());
        }
        assert_eq!(pool.record(&mut tried, Try::Status(status)), is_failure);
        assert!(!tried.is_running() && !pool.record(&mut tried, Try::Status(503)));
    }
}

#[test]
fn a_short_run_of_picks_follows_the_weights() {
    let site = Site::new();
    // Equal weights are exact after each round. The last weight leaves the others no common divisor.
    for (last, tolerance) in [(100, 0), (101, 3)] {
        for size in 2..=40 {
            let mut weights = vec!["weight=100".to_owned(); size - 1];
            weights.push(format!("weight={last}"));
            let servers = list_servers(&Vec::from_iter(weights.iter().map(String::as_str)));
            let (pool, mut counts) = (site.client.pool("shop", servers), vec![0_u32; size]);
            for _ in 0..5 * size {
                counts[pool.pick(&mut Tried::default()).unwrap().index] += 1;
            }
            let is_even = counts.iter().all(|count| count.abs_diff(5) <= tolerance);
            assert!(is_even, "{last}: {counts:?}");
        }
    }
}

#[test]
fn clients_start_at_different_servers() {
    let firsts = (0..16).map(|_| {
        let pool = Site::new().client.pool("shop", list_servers(&[""; 100]));
        pool.pick(&mut Tried::default()).unwrap().index
    });
    assert!(BTreeSet::from_iter(firsts).len() > 4);
}

#[test]
fn a_picked_server_keeps_its_host_name_and_tag() {
    let flags = ["host=a.test tag=7", "name=b.test:80", ""];
    let pool = Site::new().create_pool(&flags, &[]);
    let picked = [0, 1, 2].map(|index| pool.pick_in_order(&mut Tried::default(), [index]).unwrap());
    pool.set_servers([address_of(9)]);
    assert_eq!(
        picked.each_ref().map(|it| (it.host(), it.tag)),
        [(Some("a.test"), 7), (Some("b.test"), 0), (None, 0)]
    );
}

#[test]
fn a_try_that_is_recorded_late_has_its_own_duration() {
    let mut site = Site::new();
    site.set("ua");
    let pool = site.create_pool(&["", ""], &[]);
    for (seconds, expected) in [(0, [20, 0]), (1, [10, 10])] {
        for _ in 0..20 {
            let mut tried = Tried::default();
            pool.pick_in_order(&mut tried, [0]).unwrap();
            pool.record_after(
                &mut tried,
                Try::Status(200),
                std::time::Duration::from_secs(seconds),
            );
        }
        assert_eq!(count_first_tries(&pool, 20), expected);
    }
}

#[test]
fn busy_threads_and_alternating_pools_follow_the_weights() {
    let site = Site::new();
    // There are more pools than a thread has reservations.
    let pools = [(); 40].map(|()| site.create_pool(&["", "weight=2", "weight=3"], &[]));
    let count = || {
        let mut counts = [[0_usize; 3]; 40];
        for _ in 0..600 {
            for (pool, counts) in pools.iter().zip(&mut counts) {
                for _ in 0..5 {
                    counts[pool.pick(&mut Tried::default()).unwrap().index] += 1;
                }
            }
        }
        counts
    };
    let [first, second] = std::thread::scope(|scope| {
        [scope.spawn(count), scope.spawn(count)].map(|it| it.join().unwrap())
    });
    for (first, second) in first.iter().zip(second) {
        let is_even = (0..3).all(|it| (first[it] + second[it]).abs_diff(1_000 * (it + 1)) <= 10);
        assert!(is_even, "{first:?} {second:?}");
    }
}
