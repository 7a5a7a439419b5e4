//! After many probes, a third of them of faulty origins, the prober holds no slots or descriptors.
//!
//! `WATCHFIRE_SOAK_S` sets the duration in seconds. The default is 3.

use std::time::Duration;

use crate::common::{Bench, backends, open_files, options, start_farm};
use watchfire_origin::{ExchangeStage, OriginFault};
use watchfire_probe::{CheckDraft, Kind, Start};

const CHECKS: u32 = 400;

/// The faults that the faulty origins have, in rotation.
const FAULTS: [OriginFault; 10] = [
    OriginFault::Refuse,
    OriginFault::Blackhole,
    OriginFault::Hang,
    OriginFault::Reset(ExchangeStage::Accept),
    OriginFault::Reset(ExchangeStage::Body),
    OriginFault::Close(ExchangeStage::Head),
    OriginFault::Drip(20),
    OriginFault::Status(500),
    OriginFault::Junk,
    OriginFault::CloseAfter(1),
];

#[test]
fn nothing_is_left_behind() {
    // The descriptors of other tests in this process must not count.
    watchfire_testkit::in_sandbox_with_io_uring(soak);
}

fn soak() {
    let soak_s = std::env::var("WATCHFIRE_SOAK_S")
        .ok()
        .map_or(3, |text| text.parse().expect("whole seconds"));
    let farm = start_farm(CHECKS);
    // Three in ten origins are faulty.
    for origin in (0..CHECKS).filter(|origin| origin % 10 < 3) {
        let fault = FAULTS[(origin / 10 * 3 + origin % 10) as usize % FAULTS.len()];
        farm.set_fault(origin..origin + 1, fault).unwrap();
    }
    for backend in backends() {
        let before = open_files();
        let mut bench = Bench::new(options(backend));
        let mut ids = Vec::new();
        for origin in 0..CHECKS {
            let mut spec = match origin % 4 {
                0 => CheckDraft::tcp(farm.address(origin)),
                _ => CheckDraft::http(farm.address(origin), "/"),
            };
            spec.interval = Duration::from_millis(60);
            // The shortest timeouts often expire just as the connection is established.
            spec.timeout = Duration::from_millis(if origin % 3 == 0 { 1 } else { 40 });
            if let Kind::Http(http) = &mut spec.kind {
                http.reuse = origin % 4 == 3;
            }
            ids.push(spec.id());
            bench.start(spec, Start::default());
        }
        bench.reports(Duration::from_secs(soak_s));
        // A loaded machine needs longer for this many probes.
        bench.reports_until(|stats| stats.started > 3_000 * soak_s);
        for &id in &ids {
            bench.prober.stop_check(id);
        }
        bench.reports(Duration::from_millis(1_200));
        bench.settle();
        let stats = bench.prober.statistics().sum();
        println!(
            "{backend}: {} probes, {} failed, {} not measured",
            stats.started,
            stats.failed(),
            stats.not_measured(),
        );
        assert_eq!(
            (stats.checks, stats.slots, stats.parked),
            (0, 0, 0),
            "{backend}"
        );
        // On a loaded machine, some failures are reported as not measured.
        let troubled = stats.failed() + stats.not_measured();
        assert!(troubled > stats.started / 10, "{backend}: {troubled}");
        drop(bench);
        // The farm may not have closed its own ends yet.
        assert!(open_files() <= before + 8, "{backend} leaks descriptors");
    }
}
