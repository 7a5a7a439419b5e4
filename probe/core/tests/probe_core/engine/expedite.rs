//! A failure report brings the next probe of a check forward.

use std::sync::Arc;
use std::time::Duration;

use watchfire_probe_core::CheckDraft;
use watchfire_probe_core::engine::{Inherited, Start};
use watchfire_probe_core::rate::{Cap, Caps, RateLimiter, Share};
use watchfire_wire::{CheckId, Verdict};

use crate::world::{Net, SECOND, World, start_with_inherited, tcp_check};

const INTERVAL: Duration = Duration::from_secs(30);
const UP: Option<Inherited> = Some(Inherited {
    verdict: Verdict::Up,
    contrary: 0,
    passing: false,
});

fn long_interval_check(n: u16) -> CheckDraft {
    CheckDraft {
        interval: INTERVAL,
        fast_interval: Some(Duration::from_millis(200)),
        ..tcp_check(n)
    }
}

/// Returns a thread with one check, shortly after its first probe.
fn world_after_first_probe() -> (World, CheckId) {
    let mut world = World::new(16);
    let id = world.start_check(&long_interval_check(1), UP);
    while world.starts.is_empty() {
        world.run_for(SECOND);
    }
    world.run_for(SECOND);
    world.reports.clear();
    (world, id)
}

fn expedite_check(world: &mut World, id: CheckId) {
    world.engine.expedite(id, world.now);
    world.perform_actions();
}

#[test]
fn the_probe_starts_at_once_and_the_check_keeps_its_phase() {
    let (mut world, id) = world_after_first_probe();
    let requested = world.now;
    // The second request finds the probe in flight.
    expedite_check(&mut world, id);
    expedite_check(&mut world, id);
    world.run_for(INTERVAL);
    let [first, early, regular] = world.starts[..] else {
        panic!("{:?}", world.starts);
    };
    assert_eq!(early, requested);
    // Timers have a resolution of one millisecond.
    assert!(
        regular.saturating_duration_since(first).abs_diff(INTERVAL) <= Duration::from_millis(1)
    );
    assert_eq!(world.reported_verdicts(), [Verdict::Up]);
}

#[test]
fn a_failure_continues_at_the_fast_interval() {
    let (mut world, id) = world_after_first_probe();
    world.net = Net::Refuses;
    expedite_check(&mut world, id);
    world.run_for(Duration::from_millis(410));
    assert_eq!(world.reported_verdicts(), [Verdict::Up, Verdict::Down]);
    assert_eq!(world.starts.len(), 4);
}

/// Returns the time from a passed probe to the Down, if the origin refuses connections from `offset`
/// after that probe.
fn time_to_down(avoids: bool, is_reported: bool, offset: Duration) -> Duration {
    let mut world = World::new(16);
    let draft = CheckDraft {
        interval: 2 * SECOND,
        fast_interval: None,
        ..tcp_check(1)
    };
    let spec = Arc::new(CheckDraft { avoids, ..draft }.build().unwrap());
    let (start, caps) = (start_with_inherited(UP), Caps::default());
    (world.engine.start(spec.id(), &spec, start, caps, world.now)).unwrap();
    while world.starts.len() < 2 {
        world.run_for(SECOND / 100);
    }
    world.run_for(offset);
    world.net = Net::Refuses;
    if is_reported {
        expedite_check(&mut world, spec.id());
    }
    while !world.reported_verdicts().contains(&Verdict::Down) {
        world.run_for(SECOND / 100);
    }
    world.now.saturating_duration_since(world.starts[1])
}

#[test]
fn a_reported_refusal_of_an_avoidable_origin_does_not_bring_its_down_forward() {
    for offset in (1..20).map(|tenths| SECOND / 10 * tenths) {
        let scheduled = time_to_down(true, false, offset);
        let avoided = time_to_down(true, true, offset);
        let not_avoided = time_to_down(false, true, offset);
        assert!(avoided.abs_diff(scheduled) < SECOND / 20, "{offset:?}");
        let gain = 2 * SECOND - offset;
        assert!((not_avoided + gain).abs_diff(scheduled) < SECOND / 20);
    }
}

#[test]
fn a_request_beyond_a_rate_cap_or_without_a_slot_is_ignored() {
    for (slots, per_second, started) in [(4, 1_000_000, 4), (64, 200, 5)] {
        let mut world = World::new(slots);
        let share = Arc::new(Share::new(Arc::new(RateLimiter::new(per_second))));
        for n in 0..20 {
            let caps = Caps {
                address: Some(Cap::new(Arc::clone(&share))),
                ..Caps::default()
            };
            let spec = Arc::new(long_interval_check(n).build().unwrap());
            (world
                .engine
                .start(spec.id(), &spec, Start::default(), caps, world.now))
            .unwrap();
        }
        for n in 0..20 {
            expedite_check(&mut world, long_interval_check(n).id());
        }
        assert!((1..=started).contains(&world.starts.len()), "{slots} slots");
        world.run_for(2 * INTERVAL);
        assert_eq!(world.engine.stats().not_measured(), 0);
    }
}

#[test]
fn an_overloaded_thread_ignores_the_request() {
    let mut world = World::new(4_096);
    for n in 0..20_000 {
        world.start_check(&tcp_check(n), None);
    }
    let idle = world.start_check(&long_interval_check(30_000), None);
    world.run_at_cost(2 * SECOND, Duration::from_micros(100));
    let before = world.starts.len();
    expedite_check(&mut world, idle);
    assert_eq!(world.starts.len(), before);
}
