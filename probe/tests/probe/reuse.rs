//! Connections that are kept open between probes, on both drivers.

use std::time::Duration;

use crate::common::{Bench, backends, options, reusing, start_farm};
use watchfire_origin::{Farm, FarmOptions, OriginFault};
use watchfire_probe::{ReportKind, Start};
use watchfire_wire::Verdict;

#[test]
fn one_connection_serves_many_probes() {
    for backend in backends() {
        let farm = Farm::start(FarmOptions::default()).unwrap();
        let mut bench = Bench::new(options(backend));
        let spec = reusing(farm.address(0));
        bench.start(spec.clone(), Start::default());
        bench.reports_until(|stats| stats.passed() >= 8);
        bench.prober.stop_check(spec.id());
        bench.reports(Duration::from_millis(100));
        let counts = farm.counts();
        assert!(counts.requests >= 8, "{backend}: {counts:?}");
        assert!(counts.connections <= 2, "{backend}: {counts:?}");
        bench.settle();
    }
}

#[test]
fn an_origin_may_close_what_was_kept() {
    for backend in backends() {
        let farm = start_farm(20);
        farm.set_fault(0..20, OriginFault::CloseAfter(2)).unwrap();
        let mut bench = Bench::new(options(backend));
        for origin in 0..20 {
            let spec = reusing(farm.address(origin));
            bench.start(spec, Start::default());
        }
        let (reports, stats) = bench.reports_until(|stats| stats.passed() + stats.failed() > 200);
        let down = reports.iter().filter(|report| {
            matches!(
                report.kind,
                ReportKind::Measured {
                    verdict: Verdict::Down,
                    ..
                }
            )
        });
        assert_eq!(down.count(), 0, "{backend}");
        assert_eq!(stats.failed(), 0, "{backend}");
        assert!(stats.reopened > 20, "{backend}: {}", stats.reopened);
    }
}
