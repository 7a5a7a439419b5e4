//! Tests of the engine in virtual time: scheduling, verdicts, error attribution, reports and slots.

mod expedite;
mod long_timeouts;
mod overload;
mod properties;
mod stalls;

use std::sync::Arc;
use std::time::Duration;

use watchfire_probe_core::engine::{Inherited, Report, ReportKind, Start};
use watchfire_probe_core::limits::ASKS;
use watchfire_probe_core::rate::Caps;
use watchfire_probe_core::{CheckDraft, Outcome};
use watchfire_wire::{FirstProbe, ProbePurpose, Reason, Unmeasured, Verdict, Vote};

use crate::world::{Net, SECOND, World, http_check, keep_alive_check, tcp_check};

#[test]
fn one_probe_per_check_and_interval_evenly_spread() {
    let mut world = World::new(512);
    for n in 0..2_000 {
        world.start_check(&http_check(n), None);
    }
    let began = world.now.0;
    // The batch at the end of the tenth second belongs to the eleventh interval.
    world.run_for(SECOND * 10 - Duration::from_micros(1));
    assert_eq!(world.starts.len(), 20_000);
    let mut buckets = [0_u32; 100];
    for start in &world.starts {
        buckets[((start.0 - began) / 100_000).min(99) as usize] += 1;
    }
    let mean = world.starts.len() as u32 / 100;
    assert!(
        buckets[..99].iter().all(|&count| count * 10 <= mean * 13),
        "{buckets:?}"
    );
    let stats = world.engine.stats();
    assert_eq!(
        (stats.skipped, stats.not_measured(), stats.failed()),
        (0, 0, 0)
    );
    assert!(
        stats.lateness_us.max() <= 1_010,
        "{}",
        stats.lateness_us.max()
    );
}

/// A lightly loaded thread batches its starts: 120 checks with a 1 s interval start at ten instants
/// per second, and none is late.
#[test]
fn few_checks_start_together() {
    let mut world = World::new(512);
    for n in 0..120 {
        world.start_check(&http_check(n), None);
    }
    world.run_for(SECOND * 10);
    let mut instants: Vec<u64> = world.starts.iter().map(|start| start.0 / 1_000).collect();
    instants.dedup();
    assert!((99..=101).contains(&instants.len()), "{}", instants.len());
    assert!((1_190..=1_210).contains(&world.starts.len()));
    let stats = world.engine.stats();
    assert_eq!((stats.skipped, stats.failed()), (0, 0));
    assert!(stats.lateness_us.max() <= 1_010);
    // Stopping checks can change the grid, but the remaining checks move by less than 100 ms and
    // miss no probe.
    let started = world.starts.len();
    for n in 60..120 {
        world.engine.stop(http_check(n).id());
    }
    world.run_for(SECOND * 10);
    assert!((598..=602).contains(&(world.starts.len() - started)));
}

#[test]
fn verdicts_follow_rise_and_fall_and_only_changes_are_reported() {
    let mut world = World::new(16);
    world.start_check(&tcp_check(1), None);
    world.run_for(SECOND * 5);
    // The first measured outcome and the transition to Up are reported.
    assert_eq!(world.reported_verdicts(), [Verdict::Unknown, Verdict::Up]);
    world.net = Net::Refuses;
    world.run_for(SECOND * 10);
    // The first outcome that contradicts a verdict is reported too.
    assert_eq!(world.reported_verdicts()[2..], [Verdict::Up, Verdict::Down]);
    world.net = Net::Answers;
    world.run_for(SECOND * 10);
    assert_eq!(world.reported_verdicts()[4..], [Verdict::Down, Verdict::Up]);
    assert_eq!(world.engine.slots_in_use(), 0);
}

#[test]
fn a_contradicted_verdict_uses_the_fast_interval() {
    let mut world = World::new(16);
    let spec = CheckDraft {
        timeout: Duration::from_millis(100),
        fast_interval: Some(Duration::from_millis(100)),
        down_interval: Some(SECOND * 5),
        ..tcp_check(1)
    };
    world.start_check(
        &spec,
        Some(Inherited {
            verdict: Verdict::Up,
            contrary: 0,
            passing: false,
        }),
    );
    world.run_for(SECOND * 5);
    assert!(
        (4..=6).contains(&world.starts.len()),
        "{}",
        world.starts.len()
    );
    world.net = Net::Refuses;
    let before = world.starts.len();
    world.run_for(SECOND + Duration::from_millis(300));
    assert_eq!(world.reported_verdicts().last(), Some(&Verdict::Down));
    assert_eq!(world.starts.len() - before, 3);
    world.run_for(SECOND * 20);
    let slow = world.starts.len() - before - 3;
    assert!((4..=5).contains(&slow), "{slow}");
}

#[test]
fn a_silent_origin_times_out_and_goes_down() {
    let mut world = World::new(16);
    world.net = Net::Hangs;
    world.start_check(&http_check(1), None);
    world.start_check(&tcp_check(2), None);
    world.run_for(SECOND * 4);
    let stats = world.engine.stats();
    assert!(stats.reason(Reason::FirstByteTimeout) >= 3);
    assert!(stats.reason(Reason::ConnectTimeout) >= 3);
    assert_eq!(stats.not_measured(), 0);
    assert_eq!(
        world
            .reported_verdicts()
            .iter()
            .filter(|&&verdict| verdict == Verdict::Down)
            .count(),
        2
    );
    assert!(world.engine.slots_in_use() <= 2);
}

#[test]
fn a_local_error_is_reported_and_is_never_a_failure() {
    let mut world = World::new(16);
    world.start_check(
        &tcp_check(1),
        Some(Inherited {
            verdict: Verdict::Up,
            contrary: 0,
            passing: false,
        }),
    );
    world.run_for(SECOND * 2);
    world.net = Net::NoFiles;
    world.reports.clear();
    world.run_for(SECOND * 20);
    let stats = world.engine.stats();
    assert_eq!(stats.failed(), 0);
    assert!(stats.unmeasured(Unmeasured::OutOfFiles) >= 19);
    let in_a_row: Vec<u32> = world
        .reports
        .iter()
        .map(|report| match report.kind {
            ReportKind::Unmeasured {
                reason: Unmeasured::OutOfFiles,
                in_a_row,
            } => in_a_row,
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(in_a_row, [1, 2, 3, 4, 5, 6, 7, 8, 16]);
    // The first measured outcome after the errors is reported.
    world.net = Net::Answers;
    world.reports.clear();
    world.run_for(SECOND * 2);
    assert_eq!(world.reported_verdicts(), [Verdict::Up]);
}

#[test]
fn full_slots_make_checks_wait_in_order_and_none_starves() {
    let mut world = World::new(8);
    world.delay = Duration::from_millis(40);
    for n in 0..100 {
        world.start_check(&http_check(n), None);
    }
    world.run_for(SECOND * 20);
    assert!(world.peak <= 8);
    // A probe holds its slot for three delays: 8 slots carry 66 a second.
    assert!(world.engine.schedule_delay() > SECOND * 5);
    let stats = world.engine.stats();
    assert!(stats.started >= 1_200, "{}", stats.started);
    assert_eq!((stats.failed(), stats.not_measured()), (0, 0));
    let up = world.reports.iter().filter_map(|report| match report.kind {
        ReportKind::Measured {
            verdict: Verdict::Up,
            ..
        } => Some(report.check),
        _ => None,
    });
    let up: std::collections::BTreeSet<_> = up.collect();
    assert_eq!(up.len(), 100);
}

#[test]
fn a_rate_limit_skips_probes_without_changing_verdicts() {
    let mut world = World::new(64);
    world.start_rate_limited_checks(Some(Inherited {
        verdict: Verdict::Up,
        contrary: 0,
        passing: false,
    }));
    world.run_for(SECOND * 10);
    assert!(
        (190..=215).contains(&world.starts.len()),
        "{}",
        world.starts.len()
    );
    let stats = world.engine.stats();
    assert!(stats.unmeasured(Unmeasured::RateCapped) >= 750);
    assert_eq!((stats.failed(), stats.transitions), (0, 0));
}

#[test]
fn a_second_opinion_runs_once_outside_the_schedule() {
    let mut world = World::new(16);
    let spec = Arc::new(tcp_check(1).build().unwrap());
    for (id, net) in [(7, Net::Answers), (8, Net::Refuses), (9, Net::NoFiles)] {
        world.net = net;
        world.engine.probe_once(
            spec.id(),
            &spec,
            ProbePurpose::Vote.tag(id),
            Caps::default(),
            world.now,
        );
        world.run_for(Duration::from_millis(20));
    }
    let answers: Vec<(u64, Vote)> = world
        .reports
        .iter()
        .map(|report| match report.kind {
            ReportKind::Opinion { tag, answer, .. } => (tag.id, answer),
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(
        answers,
        [(7, Vote::Pass), (8, Vote::Fail), (9, Vote::Abstain)]
    );
    assert_eq!((world.starts.len(), world.engine.checks()), (3, 0));
}

#[test]
fn second_opinions_beyond_the_limit_are_not_measured() {
    let mut world = World::new(4);
    world.net = Net::Hangs;
    let spec = Arc::new(tcp_check(1).build().unwrap());
    for id in 0..ASKS as u64 + 5 {
        world.engine.probe_once(
            spec.id(),
            &spec,
            ProbePurpose::Vote.tag(id),
            Caps::default(),
            world.now,
        );
    }
    let silent: Vec<Report> = std::iter::from_fn(|| world.engine.poll_report()).collect();
    assert_eq!(silent.len(), 5);
    assert!(silent.iter().all(|report| matches!(
        report.kind,
        ReportKind::Opinion {
            outcome: Outcome::NotMeasured(Unmeasured::InFlightFull),
            ..
        }
    )));
}

#[test]
fn a_restarted_check_keeps_its_state_and_reports_the_new_generation() {
    let mut world = World::new(16);
    let spec = Arc::new(tcp_check(1).build().unwrap());
    let id = world.start_check(&spec, None);
    world.run_for(SECOND * 3);
    world.reports.clear();
    let start = Start {
        generation: 2,
        ..Start::default()
    };
    world
        .engine
        .start(id, &spec, start, Caps::default(), world.now)
        .unwrap();
    world.run_for(SECOND * 3);
    assert_eq!(world.reports.len(), 1);
    assert_eq!(world.reports[0].generation, 2);
    assert_eq!(world.reported_verdicts(), [Verdict::Up]);
}

#[test]
fn the_first_probe_starts_at_the_requested_time() {
    let mut world = World::new(16);
    let spec = Arc::new(tcp_check(1).build().unwrap());
    let first = world.now + Duration::from_millis(37);
    let start = Start {
        first: FirstProbe::At(first),
        ..Start::default()
    };
    world
        .engine
        .start(spec.id(), &spec, start, Caps::default(), world.now)
        .unwrap();
    world.run_for(Duration::from_millis(50));
    assert_eq!(world.starts.len(), 1);
    assert!(world.starts[0].saturating_duration_since(first) <= Duration::from_millis(1));
    // Later probes follow the check's phase.
    world.run_for(SECOND * 4);
    let gaps: Vec<u64> = world
        .starts
        .windows(2)
        .map(|pair| pair[1].0 - pair[0].0)
        .collect();
    assert!((125_000..=1_126_000).contains(&gaps[0]), "{gaps:?}");
    assert!(
        gaps[1..].iter().all(|gap| gap.abs_diff(1_000_000) <= 1_000),
        "{gaps:?}"
    );
}

#[test]
fn a_keep_alive_connection_serves_the_next_probe() {
    let mut world = World::new(16);
    let spec = keep_alive_check(1);
    world.start_check(&spec, None);
    world.run_for(SECOND * 10);
    assert_eq!(world.starts.len(), 1);
    assert!(world.engine.stats().passed() >= 9);
    assert_eq!(world.engine.slots_in_use(), 1);
    // If the origin closes the idle connection, the probe reconnects and does not fail.
    world.net = Net::Resets;
    while world.engine.stats().reopened == 0 {
        world.run_for(Duration::from_micros(100));
    }
    world.net = Net::Answers;
    world.run_for(SECOND * 2);
    let stats = world.engine.stats();
    assert_eq!((stats.reopened, stats.failed()), (1, 0));
    world.engine.stop(spec.id());
    world.run_for(SECOND);
    assert_eq!(world.engine.slots_in_use(), 0);
}

/// Firewalls and NATs silently drop the state of idle connections.
#[test]
fn a_silent_keep_alive_connection_is_not_a_failure() {
    let mut world = World::new(16);
    let spec = keep_alive_check(1);
    world.start_check(&spec, None);
    world.run_for(SECOND * 3);
    world.net = Net::Hangs;
    while world.engine.stats().reopened == 0 {
        world.run_for(Duration::from_micros(100));
    }
    world.net = Net::Answers;
    world.run_for(SECOND * 3);
    let stats = world.engine.stats();
    assert_eq!((stats.reopened, stats.failed()), (1, 0));
    // An origin that really hangs fails on the new connection.
    world.net = Net::Hangs;
    world.run_for(SECOND * 3);
    assert!(world.engine.stats().failed() > 0);
    world.engine.stop(spec.id());
    world.run_for(SECOND * 2);
    assert_eq!(world.engine.slots_in_use(), 0);
}

#[test]
fn a_stop_counts_the_probe_that_it_cancels() {
    let mut world = World::new(16);
    let [idle, busy] = [1, 2].map(|n| world.start_check(&http_check(n), None));
    world.run_for(SECOND * 3);
    while world.engine.slots_in_use() > 0 {
        world.run_for(Duration::from_micros(100));
    }
    world.engine.stop(idle);
    assert_eq!(world.engine.cancelled_probes(), 0);
    while world.engine.slots_in_use() == 0 {
        world.run_for(Duration::from_micros(100));
    }
    world.engine.stop(busy);
    world.run_for(SECOND * 3);
    assert_eq!(world.engine.cancelled_probes(), 1);
    let stats = world.engine.stats();
    assert_eq!(stats.started, stats.measured() + 1);
}

#[test]
fn the_history_has_every_probe_and_the_responses_of_transitions() {
    let mut world = World::new(16);
    world.engine.enable_history();
    let id = world.start_check(&http_check(1), None);
    world.run_for(SECOND * 5);
    for net in [Net::Expires, Net::Answers] {
        world.net = net;
        world.run_for(SECOND * 5);
    }
    let mut history = Vec::new();
    world.engine.take_finished_probes(&mut history);
    assert_eq!(history.len(), world.starts.len());
    assert!(
        history
            .iter()
            .all(|it| it.check == id && it.phases.total_us > 0)
    );
    let turns: Vec<_> = history
        .iter()
        .filter_map(|it| it.transition.as_ref())
        .collect();
    let to: Vec<_> = turns.iter().map(|it| it.to).collect();
    assert_eq!(
        to,
        [Verdict::Down, Verdict::Up],
        "the initial Up is not stored"
    );
    assert!(turns[0].answer.starts_with("HTTP/1.1 408 "), "{turns:?}");
    assert_eq!(turns[1].answer, "HTTP/1.1 200 OK\nContent-Length: 2\n");
    world.engine.take_finished_probes(&mut history);
    assert_eq!(
        history.len(),
        world.starts.len(),
        "each probe is reported once"
    );

    // A second-opinion probe is not recorded in the history.
    let spec = Arc::new(http_check(2).build().unwrap());
    let now = world.now;
    world.engine.probe_once(
        spec.id(),
        &spec,
        ProbePurpose::Vote.tag(7),
        Caps::default(),
        now,
    );
    world.engine.stop(id);
    world.run_for(SECOND);
    let mut more = Vec::new();
    world.engine.take_finished_probes(&mut more);
    assert!(more.iter().all(|it| it.check == id), "{more:?}");
}
