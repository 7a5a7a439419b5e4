//! Tenant isolation in virtual time: an abusive tenant costs another tenant no probes, and does not
//! delay its Down verdicts.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::world::{Net, SECOND, World};
use watchfire_probe_core::engine::{ReportKind, Start};
use watchfire_probe_core::rate::{Cap, Caps, RateLimiter, Share};
use watchfire_probe_core::{CheckDraft, Tenant};
use watchfire_wire::{CheckId, Unmeasured, Verdict};

/// The number of the well-behaved tenant's checks, each with an interval of 1 s.
const CHECKS: u8 = 200;
const PORT: u16 = 80;
const OBSERVED_S: u32 = 10;

/// The rate limit of the well-behaved tenant's first address, in probes per second.
const ADDRESS_RATE: u32 = 100;

/// The figures of the well-behaved tenant.
#[derive(Debug)]
struct Figures {
    /// The number of probes of each check within [`OBSERVED_S`] seconds.
    probes: Vec<usize>,
    /// The time from the failure of all origins until the last Down verdict.
    time_to_down: Duration,
}

fn address(index: u8) -> SocketAddr {
    ([192, 0, 2, index], PORT).into()
}

fn start_check(world: &mut World, tenant: &str, draft: CheckDraft, cap: Option<Cap>) -> CheckId {
    let caps = Caps {
        tenant: Tenant::from_name(tenant),
        address: cap,
        ..Caps::default()
    };
    let spec = Arc::new(draft.build().unwrap());
    let (engine, id) = (&mut world.engine, spec.id());
    (engine.start(id, &spec, Start::default(), caps, world.now)).unwrap();
    id
}

/// Measures the well-behaved tenant, `warm_up` after `abuse` has started its checks. `abuse`
/// receives the rate limit of the first address.
fn measure(
    warm_up: Duration,
    abuse: impl FnOnce(&mut World, Arc<RateLimiter>),
) -> (Figures, World) {
    let mut world = World::new(8_192);
    let pace = Arc::new(RateLimiter::new(ADDRESS_RATE));
    let share = Arc::new(Share::new(Arc::clone(&pace)));
    let start = |index| {
        let cap = (index == 0).then(|| Cap::new(Arc::clone(&share)));
        let draft = CheckDraft::http(address(index), "/");
        start_check(&mut world, "well-behaved", draft, cap)
    };
    let mut not_down: BTreeSet<CheckId> = (0..CHECKS).map(start).collect();
    abuse(&mut world, pace);
    world.run_for(warm_up);

    world.targets.clear();
    world.run_for(SECOND * OBSERVED_S);
    let count = |index| (world.targets.iter().filter(|&&it| it == address(index))).count();
    let probes = (0..CHECKS).map(count).collect();

    world.net = Net::Refuses;
    let failed = world.now;
    while !not_down.is_empty() {
        assert!(
            world.now.saturating_duration_since(failed) < SECOND * 10,
            "{not_down:?}"
        );
        world.reports.clear();
        world.run_for(Duration::from_millis(10));
        for report in &world.reports {
            if let ReportKind::Measured { verdict, .. } = report.kind
                && verdict == Verdict::Down
            {
                not_down.remove(&report.check);
            }
        }
    }
    let time_to_down = world.now.saturating_duration_since(failed);
    (
        Figures {
            probes,
            time_to_down,
        },
        world,
    )
}

/// Asserts that every check was probed once per interval, and was Down after three intervals.
fn assert_unaffected(figures: &Figures) {
    let is_on_schedule = |&probes: &usize| probes == OBSERVED_S as usize;
    assert!(figures.probes.iter().all(is_on_schedule), "{figures:?}");
    let bound = SECOND * 3 + Duration::from_millis(10);
    assert!(figures.time_to_down <= bound, "{figures:?}");
}

#[test]
fn a_single_tenant_meets_the_bounds() {
    assert_unaffected(&measure(SECOND * 5, |_, _| {}).0);
}

#[test]
fn hanging_probes_of_one_tenant_do_not_affect_another() {
    let silent: SocketAddr = ([203, 0, 113, 9], PORT).into();
    let (figures, mut world) = measure(SECOND * 45, |world, _| {
        world.silent = Some(silent);
        for index in 0..20_000 {
            let mut draft = CheckDraft::http(silent, &format!("/{index}"));
            (draft.interval, draft.timeout) = (SECOND * 30, SECOND * 30);
            start_check(world, "abusive", draft, None);
        }
    });
    let skipped = world.engine.stats().unmeasured(Unmeasured::InFlightFull);
    assert!(skipped > 0, "the concurrency limit was not reached");
    assert_unaffected(&figures);
}

#[test]
fn a_flood_of_another_tenants_address_does_not_affect_that_tenant() {
    let (figures, world) = measure(SECOND * 5, |world, pace| {
        let share = Arc::new(Share::new(pace));
        for port in 9_000..9_300 {
            let mut draft = CheckDraft::tcp((address(0).ip(), port).into());
            (draft.interval, draft.timeout) = (SECOND / 100, SECOND / 100);
            start_check(world, "abusive", draft, Some(Cap::new(Arc::clone(&share))));
        }
    });
    let flood = world.targets.iter().filter(|it| it.port() != PORT).count();
    let allowed = (ADDRESS_RATE * OBSERVED_S) as usize;
    assert!(flood >= allowed, "the rate limit was not reached: {flood}");
    assert_unaffected(&figures);
}
