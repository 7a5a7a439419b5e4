//! Tests the share of a server that returns to its pool.

use super::*;

const SLOWLY: [&str; 1] = ["slow_start=3600s"];

fn share_of(pool: &Pool, index: usize) -> u8 {
    pool.status(index).unwrap().share_percent
}

/// Returns a pool of `size` servers, of which the first has just returned from `state`.
fn restart(size: usize, state: &str, settings: &[&str]) -> (Site, Pool) {
    let mut site = Site::new();
    site.set(&"u".repeat(size));
    let pool = site.create_pool(&vec![""; size], settings);
    for state in [state, "u"] {
        assert_eq!(share_of(&pool, 0), 100);
        site.set(state);
    }
    (site, pool)
}

#[test]
fn a_server_starts_slowly_after_a_down_a_drain_or_an_avoidance() {
    for state in ["d", "x", "a"] {
        assert_eq!(share_of(&restart(3, state, &[]).1, 0), 100);
        assert_eq!(share_of(&restart(40, state, &SLOWLY).1, 0), 10);
        let (_site, pool) = restart(3, state, &SLOWLY);
        pool.set_servers([0, 1, 2].map(address_of));
        // A tenth of a share is 476 requests beside two full ones, and 1,000 if the server is always the first choice.
        let [in_rotation, ..] = count_first_tries::<3>(&pool, 10_000);
        let picks = (0..10_000).filter_map(|_| pool.pick_in_order(&mut Tried::default(), [0, 1]));
        let in_order = picks.filter(|server| server.index == 0).count();
        assert!((300..700).contains(&in_rotation), "{in_rotation}");
        assert!((750..1_250).contains(&in_order), "{in_order}");
        assert!(pool.pick_in_order(&mut Tried::default(), [0]).is_some());
    }
}

#[test]
fn a_tick_raises_the_share() {
    let (site, pool) = restart(3, "d", &["slow_start=20ms"]);
    assert_eq!(share_of(&pool, 0), 10);
    std::thread::sleep(std::time::Duration::from_millis(20));
    site.client.tick();
    assert_eq!(count_first_tries(&pool, 30), [10; 3]);
}

#[test]
fn a_slow_start_ends_if_the_others_are_strained_or_gone() {
    let (_site, pool) = restart(3, "d", &SLOWLY);
    for _ in 0..8 {
        let mut tried = Tried::default();
        pool.pick_in_order(&mut tried, [1]).unwrap();
        pool.record(&mut tried, Try::NoResponse);
    }
    assert_eq!(count_first_tries(&pool, 30), [10; 3]);

    let (mut site, pool) = restart(3, "d", &SLOWLY);
    assert_eq!(share_of(&pool, 0), 10);
    site.set("udd");
    assert_eq!(share_of(&pool, 0), 100);
}
