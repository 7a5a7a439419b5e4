//! Tests the eviction of members. The POP ignores an evicted member and deletes its data until the
//! eviction ends, even across restarts.

use std::time::Duration;

use watchfire_core::io::Event;
use watchfire_core::overrides::{Op, OverrideError, POP, member_key};
use watchfire_sim::pop::{Pop, check_ids};
use watchfire_wire::Verdict;

const SECOND: Duration = Duration::from_secs(1);

fn evict_host(pop: &mut Pop, at: usize, host: usize, duration_ms: Option<u64>) {
    let key = member_key(pop.host_name(host));
    pop.apply_override(at, Op::Evict, &[&key], duration_ms);
}

/// Returns whether no other running host has `host` as a member or stores any of its logs.
fn is_removed_everywhere(pop: &Pop, host: usize) -> bool {
    let gone = pop.node_id(host);
    let others = pop
        .running_hosts()
        .into_iter()
        .filter(|&other| other != host);
    others.map(|other| pop.node(other)).all(|node| {
        let held = node
            .store()
            .iter_log_positions()
            .any(|(actor, _)| actor.node == gone);
        node.member(gone).is_none() && !held
    })
}

/// Returns whether all `hosts` have the same digest and show every check as Up.
fn hosts_agree_all_checks_are_up(pop: &Pop, hosts: &[usize]) -> bool {
    let digest = pop.node(hosts[0]).digest();
    let is_up = |host| pop.shows(host, &check_ids(40), Verdict::Up);
    hosts
        .iter()
        .all(|&host| pop.node(host).digest() == digest && is_up(host))
}

#[test]
fn evicted_member_is_removed_everywhere_and_notified() {
    let mut pop = Pop::new_converged(6, 40, 1);
    evict_host(&mut pop, 2, 4, None);
    let took = pop.run_until(SECOND, |pop| is_removed_everywhere(pop, 4));
    assert!(took.is_some());
    pop.run_for(5 * SECOND);
    assert!(
        is_removed_everywhere(&pop, 4) && hosts_agree_all_checks_are_up(&pop, &[0, 1, 2, 3, 5])
    );
    // Exactly one of the remaining hosts probes each check.
    for check in check_ids(40) {
        let probers = pop.probing_hosts(check);
        let others = probers.iter().filter(|&&host| host != 4).count();
        assert_eq!(others, 1, "{check}: {probers:?}");
    }
    // The evicted host rejects overrides, which would take effect when the eviction ends.
    let frozen = pop.try_override(4, Op::Freeze, &[POP], None);
    assert_eq!(frozen, Err(OverrideError::Evicted));
    let eviction = pop
        .node(4)
        .evictions()
        .own_eviction()
        .expect("the host knows of its eviction");
    assert_eq!(
        (&*eviction.author, &*eviction.reason),
        ("someone@2", "a test")
    );
    let shown = pop
        .events()
        .filter(|(host, event)| *host == 4 && event.evicts(pop.host_name(4)));
    assert_eq!(shown.count(), 1);
    pop.run_for(5 * SECOND);
    let dropped: u64 = [0, 1, 2, 3, 5]
        .map(|host| pop.counter(host, "datagrams_of_evicted"))
        .iter()
        .sum();
    assert!(dropped > 0, "the evicted host keeps sending");

    // The eviction survives a restart of the evicted host, first with its persisted state and then
    // without. It also survives a restart of all other hosts.
    pop.start_host(4, &check_ids(40));
    pop.run_for(5 * SECOND);
    assert!(is_removed_everywhere(&pop, 4) && pop.node(4).evictions().own_eviction().is_some());
    pop.kill_host(4);
    pop.erase_overrides(4);
    pop.start_host(4, &check_ids(40));
    pop.run_for(10 * SECOND);
    assert!(is_removed_everywhere(&pop, 4));
    for host in [0, 1, 2, 3, 5] {
        pop.start_host(host, &check_ids(40));
    }
    pop.run_for(10 * SECOND);
    assert!(
        is_removed_everywhere(&pop, 4) && hosts_agree_all_checks_are_up(&pop, &[0, 1, 2, 3, 5])
    );

    // After `forget`, the host rejoins as a normal member.
    let key = member_key(pop.host_name(4));
    pop.apply_override(0, Op::Forget, &[&key], None);
    pop.run_for(40 * SECOND);
    assert!(pop.node(4).evictions().own_eviction().is_none());
    assert_eq!(pop.node(0).live_member_count(), 6);
    pop.assert_steady_state();
}

#[test]
fn timed_eviction_expires() {
    let mut pop = Pop::new_converged(5, 20, 2);
    evict_host(&mut pop, 0, 3, Some(20_000));
    pop.run_for(15 * SECOND);
    assert!(is_removed_everywhere(&pop, 3));
    pop.run_for(40 * SECOND);
    assert_eq!(pop.node(0).live_member_count(), 5);
    assert!(pop.node(3).evictions().own_eviction().is_none());
    assert!(
        pop.events()
            .any(|it| matches!(it, (1, Event::OverrideExpired { .. })))
    );
    pop.assert_steady_state();
}

#[test]
fn forgotten_member_can_rejoin_with_a_lower_epoch() {
    let mut pop = Pop::new_converged(5, 20, 3);
    pop.kill_host(2);
    pop.run_for(10 * SECOND);
    let before = pop
        .node(0)
        .member(pop.node_id(2))
        .expect("the dead member is still known")
        .actor;
    let key = member_key(pop.host_name(2));
    pop.apply_override(1, Op::Forget, &[&key], None);
    pop.run_for(SECOND);
    assert!(is_removed_everywhere(&pop, 2));
    pop.run_for(15 * SECOND);
    // The host restarts with an empty disk and a clock that is one hour behind.
    pop.restart_without_state(2);
    pop.run_for(20 * SECOND);
    let now = pop
        .node(0)
        .member(pop.node_id(2))
        .expect("the member has rejoined")
        .actor;
    assert!(now.epoch < before.epoch, "{now:?} {before:?}");
    pop.assert_steady_state();
    // A host that receives the `forget` late must not block the name again.
    pop.kill_host(4);
    pop.erase_overrides(4);
    pop.start_host(4, &check_ids(20));
    pop.run_for(10 * SECOND);
    assert_eq!(pop.node(4).live_member_count(), 5);
    pop.assert_steady_state();
}

#[test]
fn forgetting_a_live_member_and_self_eviction_are_rejected() {
    let mut pop = Pop::new_converged(3, 5, 4);
    let submit = |pop: &mut Pop, op, host| {
        let key = member_key(pop.host_name(host));
        pop.try_override(0, op, &[&key], None)
    };
    let alive = submit(&mut pop, Op::Forget, 1);
    assert_eq!(alive, Err(OverrideError::MemberAlive("edge-1".into())));
    let itself = submit(&mut pop, Op::Evict, 0);
    assert_eq!(itself, Err(OverrideError::OwnName("edge-0".into())));
    let endless = pop.try_override(0, Op::Down, &["shop"], Some(u64::MAX));
    assert_eq!(endless, Err(OverrideError::DurationTooLong));
    assert!(
        submit(&mut pop, Op::Down, 1).is_err(),
        "a member cannot be marked down"
    );
    pop.run_for(SECOND);
    pop.assert_steady_state();
}
