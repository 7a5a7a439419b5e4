//! Verifies that local problems are not blamed on origins and that no check starves.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::world::{Net, SECOND, World, http_check, keep_alive_check};
use watchfire_probe_core::CheckDraft;
use watchfire_probe_core::engine::ReportKind;
use watchfire_wire::Unmeasured;

#[test]
fn a_rate_limit_starves_no_check() {
    let mut world = World::new(64);
    world.start_rate_limited_checks(None);
    world.run_for(SECOND * 60);
    let measured = world.reports.iter().filter_map(|report| {
        matches!(report.kind, ReportKind::Measured { .. }).then_some(report.check)
    });
    assert_eq!(measured.collect::<BTreeSet<_>>().len(), 100);
}

#[test]
fn status_408_on_a_reused_connection_is_not_a_failure() {
    let mut world = World::new(16);
    let spec = keep_alive_check(1);
    world.start_check(&spec, None);
    world.run_for(SECOND * 3);
    world.net = Net::Expires;
    for _ in 0..20_000 {
        world.run_for(Duration::from_micros(100));
        if world.engine.stats().reopened > 0 {
            break;
        }
    }
    world.net = Net::Answers;
    world.run_for(SECOND * 2);
    let stats = world.engine.stats();
    assert_eq!((stats.reopened, stats.failed()), (1, 0));
    // On a new connection, the same response is a failure of the origin.
    world.net = Net::Expires;
    world.run_for(SECOND * 3);
    assert!(world.engine.stats().failed() > 0);
}

#[test]
fn short_local_delays_extend_the_timeout() {
    // Every turn is delayed by 1.9 ms. Even such a short delay extends the timeout if it held back
    // the connect.
    let mut world = World::new(16);
    let timeout = Duration::from_millis(10);
    let interval = SECOND;
    world.start_check(
        &CheckDraft {
            timeout,
            interval,
            ..http_check(1)
        },
        None,
    );
    world.delay = Duration::from_micros(8_500);
    while world.starts.is_empty() {
        world.now += Duration::from_millis(1);
        world.run_turn(Duration::ZERO);
    }
    for _ in 0..6 {
        world.now += Duration::from_micros(1_900);
        world.run_turn(Duration::from_micros(1_900));
    }
    // 11.4 ms have passed, 1.9 of them before the connect was under way.
    let stats = world.engine.stats();
    assert_eq!(stats.failed(), 0);
}

/// 20,000 checks with the longest timeout, of one tenant and to one address that
/// never answers, beside 200 of another tenant.
#[test]
fn long_timeouts_of_one_tenant_cost_the_others_no_probe() {
    let starts = |hostile: bool| {
        let mut world = World::new(8_192);
        world.silent = Some(([203, 0, 113, 9], 80).into());
        for n in 0..200 {
            world.start_for_tenant("quiet", &http_check(n));
        }
        if hostile {
            // Each is in flight for every other interval.
            for n in 0..20_000_u32 {
                let mut spec = CheckDraft::http(([203, 0, 113, 9], 80).into(), &format!("/{n}"));
                (spec.timeout, spec.interval) = (SECOND * 30, SECOND * 30);
                world.start_for_tenant("hostile", &spec);
            }
        }
        world.run_for(SECOND * 45);
        let began = world.now;
        world.starts.clear();
        world.targets.clear();
        world.run_for(SECOND * 60);
        let quiet = |addr: &std::net::SocketAddr| Some(*addr) != world.silent;
        let count = world.targets.iter().filter(|addr| quiet(addr)).count();
        let late = world.engine.stats().lateness_us.value_at_quantile(0.99);
        assert!(world.now > began && (hostile || late < 2_000), "{late}");
        (
            count,
            world.engine.stats().unmeasured(Unmeasured::InFlightFull),
        )
    };
    let ((baseline, none), (beside, crowded)) = (starts(false), starts(true));
    assert_eq!(none, 0);
    assert!(
        crowded > 0,
        "the hostile tenant's skipped probes are counted"
    );
    assert!(
        beside.abs_diff(baseline) * 100 <= baseline,
        "{beside} of {baseline}"
    );
}

/// Half of one tenant's origins stop responding, and together they need more slots than exist.
#[test]
fn many_silent_origins_leave_slots_for_healthy_ones() {
    let mut world = World::new(512);
    world.silent = Some(([203, 0, 113, 9], 80).into());
    for n in 0..1_000_u16 {
        world.start_for_tenant("one", &http_check(n));
        let mut spec = CheckDraft::http(([203, 0, 113, 9], 80).into(), &format!("/{n}"));
        (spec.timeout, spec.interval) = (SECOND, SECOND);
        world.start_for_tenant("one", &spec);
    }
    world.run_for(SECOND * 10);
    world.targets.clear();
    world.run_for(SECOND * 20);
    let answering = world
        .targets
        .iter()
        .filter(|addr| Some(**addr) != world.silent);
    let count = answering.count();
    assert!((19_800..=20_200).contains(&count), "{count}");
}

#[test]
fn a_stopped_check_frees_its_slot_immediately() {
    let mut world = World::new(4);
    world.net = Net::Hangs;
    let mut spec = http_check(1);
    (spec.timeout, spec.interval) = (SECOND * 30, SECOND * 30);
    let id = world.start_check(&spec, None);
    world.run_for(SECOND * 31);
    assert_eq!(world.engine.slots_in_use(), 1);
    world.engine.stop(id);
    world.run_for(Duration::from_millis(5));
    assert_eq!(world.engine.slots_in_use(), 0);
}

/// One tenant's probes are not measured because it has exhausted its share of the slots.
#[test]
fn a_slot_shortage_does_not_make_the_thread_unhealthy() {
    let mut world = World::new(16);
    world.silent = Some(([203, 0, 113, 9], 80).into());
    world.start_for_tenant("quiet", &http_check(1));
    for n in 0..200 {
        let spec = CheckDraft::http(([203, 0, 113, 9], 80).into(), &format!("/{n}"));
        world.start_for_tenant("hostile", &spec);
    }
    for _ in 0..10 {
        world.run_for(SECOND);
        let (ours, outcomes) = world.engine.take_local_error_counts();
        assert_eq!(ours, 0, "of {outcomes}");
    }
    assert!(world.engine.stats().unmeasured(Unmeasured::InFlightFull) > 0);
}
