//! A thread that has more checks than it can probe stretches all intervals evenly.

use std::collections::BTreeMap;
use std::time::Duration;

use watchfire_probe_core::engine::ReportKind;
use watchfire_probe_core::{CheckDraft, Schedule};
use watchfire_wire::{ProbePurpose, ProbeTag, Time};

use crate::world::{Net, SECOND, World, tcp_check};

/// The CPU time of one probe, which gives a capacity of 10,000 probes per second.
const COST: Duration = Duration::from_micros(100);

/// Returns a thread at twice its capacity, with two intervals.
fn overloaded_world() -> World {
    let mut world = World::new(4_096);
    for n in 0..30_000 {
        let interval = if n < 10_000 { SECOND } else { 2 * SECOND };
        world.start_check(
            &CheckDraft {
                interval,
                ..tcp_check(n)
            },
            None,
        );
    }
    world.run_at_cost(4 * SECOND, COST);
    world
}

/// Runs for `span`, and returns the start times of each check by its number.
fn starts_during(world: &mut World, span: Duration) -> BTreeMap<u16, Vec<Time>> {
    let before = world.starts.len();
    world.run_at_cost(span, COST);
    let mut starts: BTreeMap<u16, Vec<Time>> = BTreeMap::new();
    for (target, &at) in world.targets.iter().zip(&world.starts).skip(before) {
        starts.entry(target.port() - 1_000).or_default().push(at);
    }
    starts
}

/// Asserts that all gaps between `starts` are within `percent` of `expected`.
fn assert_gaps(starts: &[Time], expected: Duration, percent: u32) {
    assert!(starts.len() >= 2, "{starts:?}");
    for pair in starts.windows(2) {
        let error = pair[1]
            .saturating_duration_since(pair[0])
            .abs_diff(expected);
        assert!(error <= expected * percent / 100, "{starts:?}");
    }
}

#[test]
fn twice_the_capacity_doubles_every_interval_and_loses_no_probe() {
    let mut world = overloaded_world();
    let delay = world.engine.schedule_delay();
    let starts = starts_during(&mut world, 12 * SECOND);
    assert_eq!(starts.len(), 30_000);
    assert!(starts.values().map(Vec::len).sum::<usize>() >= 119_000);
    for (&n, starts) in &starts {
        assert_gaps(starts, if n < 10_000 { 2 } else { 4 } * SECOND, 5);
    }
    let lost = world.engine.schedule_delay() - delay;
    assert!(lost.abs_diff(6 * SECOND) < SECOND / 10, "{lost:?}");
    let stats = world.engine.stats();
    assert_eq!((stats.failed(), stats.not_measured()), (0, 0));
    // The time in the backlog is not latency: a probe spans one turn of 32 starts.
    assert!(stats.kinds[0].total_us.max() <= 3_300);
}

#[test]
fn the_schedule_resumes_at_once_and_without_a_burst_when_the_load_falls() {
    let mut world = overloaded_world();
    for n in 8_000..30_000 {
        let interval = if n < 10_000 { SECOND } else { 2 * SECOND };
        world.engine.stop(
            CheckDraft {
                interval,
                ..tcp_check(n)
            }
            .id(),
        );
    }
    world.run_at_cost(SECOND / 2, COST);
    let delay = world.engine.schedule_delay();
    for starts in starts_during(&mut world, 4 * SECOND).values() {
        assert_gaps(starts, SECOND, 3);
    }
    assert_eq!(world.engine.schedule_delay(), delay);
}

#[test]
fn checks_return_to_their_phases_after_an_overload() {
    let mut world = World::new(64);
    let schedule = Schedule::new(world.now, 1_700_000_000_000_000);
    for n in 0..200 {
        world.start_check(&tcp_check(n), None);
    }
    world.delay = Duration::from_millis(450);
    world.run_for(3 * SECOND);
    let delay = world.engine.schedule_delay();
    assert!((200..800).contains(&delay.subsec_millis()), "{delay:?}");
    world.delay = Duration::from_micros(300);
    world.run_for(70 * SECOND);
    for (n, starts) in starts_during(&mut world, SECOND) {
        // Batching moves a start ahead of its phase by less than 50 ms.
        let phase = schedule.first(
            tcp_check(n).id(),
            SECOND,
            starts[0] - Duration::from_millis(5),
        );
        assert!(
            phase.saturating_duration_since(starts[0]) < Duration::from_millis(50),
            "{n}"
        );
    }
}

#[test]
fn a_second_opinion_does_not_wait_behind_the_backlog() {
    let mut world = overloaded_world();
    let spec = std::sync::Arc::new(tcp_check(40_000).build().unwrap());
    let (caps, now) = (Default::default(), world.now);
    world
        .engine
        .probe_once(spec.id(), &spec, ProbePurpose::Vote.tag(7), caps, now);
    world.reports.clear();
    world.run_at_cost(Duration::from_millis(15), COST);
    let mut kinds = world.reports.iter().map(|report| report.kind);
    assert!(kinds.any(|kind| matches!(
        kind,
        ReportKind::Opinion {
            tag: ProbeTag { id: 7, .. },
            ..
        }
    )));
}

#[test]
fn a_shortage_of_slots_loses_no_probe_if_responses_take_longer_than_the_interval() {
    let mut world = World::new(2);
    world.delay = Duration::from_millis(400);
    for n in 0..40 {
        let (interval, timeout) = (Duration::from_millis(300), 10 * SECOND);
        let spec = CheckDraft {
            interval,
            timeout,
            ..tcp_check(n)
        };
        world.start_check(&spec, None);
    }
    world.run_for(60 * SECOND);
    assert!(world.starts.len() >= 140, "{}", world.starts.len());
    assert_eq!(world.engine.stats().not_measured(), 0);
}

/// Three misses in a row would make the agent give a check up.
#[test]
fn checks_that_time_out_share_too_few_slots_without_repeated_misses() {
    let mut world = World::new(100);
    world.net = Net::Hangs;
    for n in 0..600 {
        world.start_check(&tcp_check(n), None);
    }
    world.run_for(60 * SECOND);
    let misses = world.reports.iter().filter_map(|report| match report.kind {
        ReportKind::Unmeasured { in_a_row, .. } => Some(in_a_row),
        _ => None,
    });
    assert_eq!(misses.max(), Some(1));
}
