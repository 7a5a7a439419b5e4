//! A thread that stalls or is busy: the time that it loses is never held against an origin.

use std::time::Duration;

use watchfire_probe_core::CheckDraft;
use watchfire_probe_core::engine::{Completion, Inherited, SocketAction};
use watchfire_wire::{Reason, Verdict};

use crate::world::{End, Net, OK, SECOND, World, http_check, tcp_check};

#[test]
fn a_response_during_a_stall_is_not_a_timeout() {
    for is_http in [false, true] {
        let mut world = World::new(64);
        for n in 0..50 {
            let spec = if is_http { http_check(n) } else { tcp_check(n) };
            world.start_check(
                &spec,
                Some(Inherited {
                    verdict: Verdict::Up,
                    contrary: 2,
                    passing: false,
                }),
            );
        }
        // One more failure would mark each check Down, so a stall must not cause one.
        for _ in 0..20 {
            world.run_for(Duration::from_millis(137));
            world.stall_for(SECOND * 3);
        }
        world.run_for(SECOND * 2);
        let stats = world.engine.stats();
        assert_eq!(stats.failed(), 0);
        assert!(stats.skipped > 0);
        assert_eq!(stats.transitions, 0);
        assert_eq!(
            world
                .reported_verdicts()
                .iter()
                .filter(|&&verdict| verdict == Verdict::Down)
                .count(),
            0
        );
    }
}

#[test]
fn a_stall_is_not_followed_by_a_burst() {
    let mut world = World::new(4_096);
    for n in 0..1_000 {
        world.start_check(&tcp_check(n), None);
    }
    world.run_for(SECOND * 2);
    world.starts.clear();
    world.stall_for(SECOND * 3);
    let at_once = world.starts.len();
    assert!(at_once < 600, "{at_once} of 1000 at once");
    world.run_for(SECOND * 2);
    assert!(world.starts.len() < 2_600, "{}", world.starts.len());
}

#[test]
fn a_stall_across_the_deadline_extends_the_timeout() {
    let mut world = World::new(16);
    world.net = Net::Hangs;
    let spec = http_check(1);
    world.start_check(
        &spec,
        Some(Inherited {
            verdict: Verdict::Up,
            contrary: 2,
            passing: false,
        }),
    );
    while world.starts.is_empty() {
        world.run_for(Duration::from_millis(1));
    }
    world.run_for(Duration::from_millis(100));
    // The stall spans the deadline but is short enough for the timeout to be extended.
    world.stall_for(Duration::from_millis(450));
    assert_eq!(world.engine.stats().failed(), 0);
    world.run_for(Duration::from_millis(470));
    let stats = world.engine.stats();
    assert_eq!((stats.failed(), stats.not_measured()), (1, 0));
}

/// If the thread stalls before an operation reaches the kernel, the origin gets exactly its full
/// timeout from the end of the stall.
#[test]
fn a_stall_before_the_submission_extends_the_timeout() {
    for is_http in [false, true] {
        for stall in [40, 450].map(Duration::from_millis) {
            for answers in [true, false] {
                let timeout = stall + Duration::from_millis(50);
                let (mut world, rtt) = (World::new(16), Duration::from_millis(80));
                let plain = if is_http { http_check(1) } else { tcp_check(1) };
                let timeout = timeout.max(rtt);
                world.start_check(&CheckDraft { timeout, ..plain }, None);
                // Run until the engine emits the operation under test: the open of a half-open
                // check, or the exchange of an HTTP check.
                let (slot, wanted) = loop {
                    world.now += Duration::from_millis(1);
                    world.engine.begin_turn(0);
                    world.engine.advance(world.now);
                    let mut actions = Vec::new();
                    world.engine.take_actions(&mut actions);
                    match actions.first() {
                        Some(&SocketAction::Open(slot)) if is_http => {
                            world.engine.begin_turn(0);
                            let (now, event) = (world.now, Completion::Connected);
                            world.engine.on_event(now, slot, event);
                            world.engine.advance(now);
                            world.engine.take_actions(&mut actions);
                            assert_eq!(actions, [SocketAction::Exchange(slot)]);
                            break (slot, End::Answer(OK));
                        }
                        Some(&SocketAction::Open(slot)) => break (slot, End::Connected),
                        _ => {}
                    }
                };
                world.now += stall;
                if answers {
                    world.schedule_completion(slot, rtt, wanted);
                }
                world.run_turn(stall);
                world.run_for(timeout - Duration::from_millis(2));
                let stats = world.engine.stats();
                assert_eq!(stats.failed(), 0, "{stall:?}: {:?}", stats.by_reason);
                assert_eq!(stats.passed(), u64::from(answers), "{stall:?}");
                world.run_for(Duration::from_millis(4));
                let stats = world.engine.stats();
                assert_eq!(stats.failed(), u64::from(!answers), "{stall:?}");
                assert_eq!(stats.not_measured(), 0, "{:?}", stats.by_unmeasured);
            }
        }
    }
}

/// Short delays in every turn are not a stall, so a hanging origin is detected at its timeout.
#[test]
fn a_busy_thread_still_finds_an_origin_that_hangs() {
    let mut world = World::new(16);
    world.net = Net::Hangs;
    let timeout = Duration::from_millis(500);
    for n in 0..4 {
        world.start_check(
            &CheckDraft {
                timeout,
                ..tcp_check(n)
            },
            None,
        );
    }
    for _ in 0..2 * SECOND.as_millis() / 3 {
        world.stall_for(Duration::from_millis(3));
    }
    let stats = world.engine.stats();
    assert!(stats.reason(Reason::ConnectTimeout) >= 4);
    assert_eq!(stats.not_measured(), 0, "{:?}", stats.by_unmeasured);
}

/// Of several stalls, only two extend the timeout: one may have delayed the request, and the last
/// may have hidden the response.
#[test]
fn a_thread_that_is_late_in_every_turn_still_finds_an_origin_that_hangs() {
    // Each case lists the stalls and the expected numbers of failed and unmeasured probes.
    for (stalls_ms, expected) in [
        (&[150; 6][..], (0, 0)),
        (&[150; 7], (1, 0)),
        (&[150, 900], (0, 1)),
        (&[150, 150, 1_800], (0, 1)),
        (&[450, 300, 300], (0, 0)),
        (&[300, 375, 350, 170, 170, 170], (1, 0)),
        (&[50, 450, 100, 450], (0, 0)),
        (&[50, 450, 100, 450, 450], (1, 0)),
        (&[250; 4], (0, 0)),
        (&[250; 5], (1, 0)),
        (&[400; 4], (0, 0)),
        (&[400; 5], (1, 0)),
        (&[480; 5], (1, 0)),
        (&[520; 2], (0, 1)),
    ] {
        let mut world = World::new(16);
        world.net = Net::Hangs;
        let (interval, timeout) = (10 * SECOND, Duration::from_millis(500));
        let draft = CheckDraft {
            interval,
            timeout,
            ..tcp_check(1)
        };
        world.start_check(&draft, None);
        while world.starts.is_empty() {
            world.run_for(Duration::from_millis(1));
        }
        for &ms in stalls_ms {
            world.stall_for(Duration::from_millis(ms));
        }
        let stats = world.engine.stats();
        let seen = (stats.failed(), stats.not_measured());
        assert_eq!(seen, expected, "{stalls_ms:?}");
    }
}

/// If an event and the deadline fall into the same late turn, its delay is credited only once.
#[test]
fn a_late_turn_is_credited_only_once() {
    let mut world = World::new(16);
    world.net = Net::Hangs;
    let timeout = Duration::from_millis(500);
    world.start_check(
        &CheckDraft {
            timeout,
            ..http_check(1)
        },
        None,
    );
    while world.starts.is_empty() {
        world.now += Duration::from_millis(1);
        world.run_turn(Duration::ZERO);
    }
    // Deliver the connect in the same turn in which the deadline passes.
    world.now += Duration::from_millis(480);
    world.engine.begin_turn(0);
    world.now += Duration::from_millis(30);
    world.run_turn(Duration::from_millis(30));
    world.run_for(Duration::from_millis(25));
    let stats = world.engine.stats();
    assert_eq!(stats.reason(Reason::FirstByteTimeout), 1);
}
