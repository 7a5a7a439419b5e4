//! Tests of a running check whose host name resolves to a new address.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use crate::world::{Net, SECOND, World, http_check, tcp_check};
use watchfire_probe_core::check::HostName;
use watchfire_probe_core::engine::SocketAction;
use watchfire_probe_core::rate::Caps;
use watchfire_probe_core::{CheckDraft, Kind};
use watchfire_wire::ProbePurpose;
use watchfire_wire::{Reason, Unmeasured, Verdict};

fn with_host_name(spec: CheckDraft) -> CheckDraft {
    CheckDraft {
        name: Some(HostName::parse("a.example").unwrap()),
        ..spec
    }
}

fn test_address(last: u8) -> IpAddr {
    [192, 0, 2, last].into()
}

fn retarget_check(world: &mut World, spec: &CheckDraft, to: IpAddr) -> SocketAddr {
    let spec = Arc::new(spec.with_target((to, 0).into()).build().unwrap());
    world.engine.retarget(spec.id(), &spec, Caps::default());
    spec.target
}

#[test]
fn phase_verdict_and_counts_stay_and_the_next_probe_goes_to_the_new_address() {
    let mut world = World::new(16);
    let spec = with_host_name(http_check(1));
    world.start_check(&spec, None);
    world.run_for(SECOND * 5);
    assert_eq!(world.reported_verdicts(), [Verdict::Unknown, Verdict::Up]);
    // One probe fails at the old address, and two fail at the new one.
    world.net = Net::Refuses;
    world.run_for(SECOND);
    let before = world.starts.len();
    let new = retarget_check(&mut world, &spec, test_address(9));
    world.run_for(SECOND * 2);
    assert_eq!(world.reported_verdicts().last(), Some(&Verdict::Down));
    assert_eq!(world.targets[before..], [new, new]);
    for pair in world.starts.windows(2) {
        // After a failure, the interval counts from the end of the probe.
        assert_eq!(
            pair[1].saturating_duration_since(pair[0]).as_millis() / 10,
            100,
            "the phase stays"
        );
    }
}

#[test]
fn an_address_that_changes_every_two_seconds_costs_no_probe_and_no_verdict() {
    let mut world = World::new(16);
    let spec = with_host_name(tcp_check(1));
    world.start_check(&spec, None);
    for turn in 0..60 {
        retarget_check(&mut world, &spec, test_address(1 + turn % 2));
        world.run_for(SECOND * 2);
    }
    assert!((119..=121).contains(&world.starts.len()));
    assert_eq!(world.reported_verdicts(), [Verdict::Unknown, Verdict::Up]);
    assert_eq!(world.engine.slots_in_use(), 0);
}

#[test]
fn an_idle_connection_to_the_old_address_is_closed() {
    let mut world = World::new(16);
    let mut spec = with_host_name(http_check(1));
    if let Kind::Http(http) = &mut spec.kind {
        http.reuse = true;
    }
    world.start_check(&spec, None);
    world.run_for(SECOND * 4);
    let opened = world.targets.len();
    assert_eq!((opened, world.engine.slots_in_use()), (1, 1));
    let new = retarget_check(&mut world, &spec, test_address(9));
    world.run_for(Duration::from_millis(20));
    assert_eq!(world.engine.slots_in_use(), 0, "it is closed at once");
    world.run_for(SECOND * 4);
    assert_eq!(
        world.targets[opened..],
        [new],
        "one new connection is opened"
    );
    assert_eq!(world.reported_verdicts(), [Verdict::Unknown, Verdict::Up]);
}

#[test]
fn a_probe_in_flight_ends_at_the_old_address_and_frees_its_slot() {
    let mut world = World::new(2);
    let spec = with_host_name(http_check(1));
    world.net = Net::Hangs;
    world.start_check(&spec, None);
    world.run_for(SECOND + Duration::from_millis(10));
    for turn in 0..4 {
        retarget_check(&mut world, &spec, test_address(turn));
        world.run_for(SECOND);
    }
    world.engine.stop(spec.id());
    world.run_for(SECOND);
    assert_eq!(world.engine.slots_in_use(), 0);
    assert!(world.engine.stats().reason(Reason::FirstByteTimeout) >= 3);
}

#[test]
fn without_an_address_nothing_is_opened_and_nothing_measured() {
    let mut world = World::new(16);
    let spec = with_host_name(tcp_check(1)).with_target(([0; 4], 0).into());
    world.start_check(&spec, None);
    world.engine.probe_once(
        spec.id(),
        &Arc::new(spec.clone().build().unwrap()),
        ProbePurpose::Vote.tag(7),
        Caps::default(),
        world.now,
    );
    let mut actions = Vec::new();
    world.run_for(SECOND * 3);
    world.engine.take_actions(&mut actions);
    assert!(
        !actions
            .iter()
            .any(|action| matches!(action, SocketAction::Open(_)))
    );
    assert!(world.targets.is_empty());
    let stats = world.engine.stats();
    let at = Unmeasured::ALL
        .iter()
        .position(|&it| it == Unmeasured::NameUnresolved);
    assert!(stats.by_unmeasured[at.unwrap()] >= 3);
    // The check is probed as soon as it has an address.
    retarget_check(&mut world, &spec, test_address(1));
    world.run_for(SECOND * 3);
    assert_eq!(world.reported_verdicts().last(), Some(&Verdict::Up));
}
