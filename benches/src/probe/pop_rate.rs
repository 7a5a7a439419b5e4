//! Compares the probe engine with HAProxy at the probe rate of one server in a POP. At this low
//! rate, wake-ups dominate the cost. Both probers run the same checks alternately.

use std::error::Error;
use std::time::Duration;

use super::contender::BenchKind;
use super::farm::{Delays, FarmProcess};
use super::haproxy::HaProxy;
use super::pairs::{median, ratio};
use super::report::BenchReport;
use super::schedule;
use crate::progress;

/// The number of checks of one agent, in a POP where five servers share 600 checks.
const CHECKS: u32 = 120;
/// The interval of each check.
const INTERVAL: Duration = Duration::from_secs(1);
/// The duration of one measurement. It is a multiple of the check interval, so that the probe count
/// does not depend on the start time.
const WINDOW: Duration = Duration::from_secs(5);
/// The response times of slow origins.
const SLOW: Delays = Delays {
    origins: CHECKS,
    from_ms: 5,
    to_ms: 50,
    step_ms: 1,
};

/// Measures TCP and HTTP with origins that answer at once, then HTTP with slow ones.
pub(super) fn measure(
    report: &mut BenchReport,
    core: usize,
    rounds: usize,
) -> Result<(), Box<dyn Error>> {
    let mut farm = FarmProcess::start(CHECKS, core + 1)?;
    for kind in [BenchKind::Tcp, BenchKind::Http] {
        compare(kind, core, rounds, &mut farm)?.put(kind.word(), report);
    }
    progress::log("the origins now respond after 5 to 50 ms");
    farm.delay_responses(SLOW)?;
    compare(BenchKind::Http, core, rounds, &mut farm)?.put("slow_http", report);
    Ok(())
}

/// The CPU time per probe of the engine and of HAProxy in each round, and the engine's full result
/// from the last round.
struct Compared {
    engines: Vec<f64>,
    haproxies: Vec<f64>,
    last: Option<watchfire_probe::BenchReport>,
}

fn compare(
    kind: BenchKind,
    core: usize,
    rounds: usize,
    farm: &mut FarmProcess,
) -> Result<Compared, Box<dyn Error>> {
    let targets: Vec<_> = (0..CHECKS).map(|origin| farm.address(origin)).collect();
    let (mut engines, mut haproxies) = (Vec::new(), Vec::new());
    let mut last = None;
    for round in 1..=rounds {
        progress::log(format_args!("{}: round {round} of {rounds}", kind.word()));
        let specs = targets
            .iter()
            .map(|&target| kind.spec(target, false))
            .collect();
        let result = schedule::run(specs, Some(core), CHECKS, INTERVAL, WINDOW)?;
        engines.push(result.cpu_us_per_probe);
        last = Some(result);
        let mut haproxy = HaProxy::start(kind, farm, CHECKS, CHECKS)?;
        std::thread::sleep(schedule::WARM_UP + INTERVAL);
        haproxies.push(haproxy.watch(kind, farm, WINDOW)?.cpu_us_each());
    }
    Ok(Compared {
        engines,
        haproxies,
        last,
    })
}

impl Compared {
    fn put(self, word: &str, report: &mut BenchReport) {
        let name = |what: &str| format!("pop_rate_{word}_{what}");
        let ratio = ratio(&self.engines, &self.haproxies);
        report.figure(&name("cpu_vs_haproxy"), ratio);
        report.figure(&name("cpu_us"), median(self.engines));
        report.figure(&name("haproxy_cpu_us"), median(self.haproxies));
        if let Some(result) = self.last {
            report.note(&name("latency_us_p50"), result.latency_us_p50.into());
            report.note(&name("latency_us_p99"), result.latency_us_p99.into());
            report.note(&name("late_us_p99"), result.late_us_p99.into());
        }
    }
}
