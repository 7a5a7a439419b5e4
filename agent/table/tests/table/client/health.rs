//! Tests the state of a pool as a whole.

use watchfire_table::Health::{Down, Healthy, Suspect};

use super::*;

#[test]
fn the_verdicts_alone_make_a_pool_with_a_usable_server_at_most_suspect() {
    for (states, settings, expected) in [
        ("ua", &[][..], Healthy),
        ("gd", &[], Healthy),
        ("aa", &[], Suspect),
        ("ad", &[], Suspect),
        ("aa", &["avoid=false"], Healthy),
        ("dd", &[], Suspect),
        ("dd", &["at_least=0"], Down),
        ("xx", &["at_least=0"], Down),
    ] {
        let mut site = Site::new();
        site.set(states);
        let pool = site.create_pool(&["", ""], settings);
        assert_eq!(pool.health(), expected, "{states} {settings:?}");
    }
}

#[test]
fn a_pool_is_down_only_while_its_tries_fail_too() {
    let mut site = Site::new();
    site.set("u");
    let pool = site.create_pool(&[""], &[]);
    let fail = |count| (0..count).for_each(|_| _ = list_tries(&pool, Try::ConnectFailed));
    fail(20);
    assert_eq!(pool.health(), Healthy);
    site.set("d");
    assert_eq!(pool.health(), Down);
    let admitted = [false, false, true].map(|has_stale| pool.admit(has_stale));
    assert_eq!(admitted, [true, false, false]);

    // Another worker's successful trial ends the state, and an isolated error does not bring it back.
    list_tries(&site.create_pool(&[""], &[]), Try::Status(200));
    fail(1);
    assert!(pool.health() == Healthy && pool.admit(true));
}

#[test]
fn a_suspect_pool_admits_every_request_without_a_stale_object() {
    let mut site = Site::new();
    site.set("a");
    let pool = site.create_pool(&[""], &[]);
    (0..20).for_each(|_| _ = list_tries(&pool, Try::ConnectFailed));
    let admitted = [true, true, false, false].map(|has_stale| pool.admit(has_stale));
    assert_eq!(
        (pool.health(), admitted),
        (Suspect, [true, false, true, true])
    );
}
