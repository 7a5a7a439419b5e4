//! Selects the runs whose hashes show that a refactoring has changed no behaviour.

mod mixed;

use clap::ValueEnum;

use crate::clock::SECOND_US;
use crate::cpu::Cores;
use crate::faults::FaultSet;
use crate::incident::{Incident, Settings};
use crate::options::{CpuOptions, Options};
use crate::reports::{ReportOptions, ReportScenario};
use crate::run::run_seed;
pub use crate::trace::Hashes;
use crate::trace::{History, Recorder};
use crate::traffic::Traffic;
use crate::uplink::Uplink;

/// Plays the run of `seed`, and returns its kind and its hashes. Each hashed item is also written to `trace`.
#[must_use]
pub fn hash_seed(seed: u64, mut trace: History) -> (&'static str, Hashes, History) {
    trace.recorder = Some(Recorder::default());
    let variant = (seed / 10) as usize;
    let (kind, mut trace) = match seed % 10 {
        0..=2 => {
            let mut incident = Incident::draw(seed, Settings::default())
                .with_background()
                .with_partial_holders();
            if !seed.is_multiple_of(10) {
                incident.enable_avoidance();
            }
            ("incident", incident.run(trace).1)
        }
        3 | 4 => {
            let options = select_reports(2 * variant + (seed % 2) as usize);
            ("reports", run_seed(options, seed, trace).1)
        }
        5 => ("traffic", select_traffic(variant).play(seed, trace)),
        6 => ("faults", run_seed(select_faults(variant), seed, trace).1),
        _ => ("mixed", mixed::play(seed, trace)),
    };
    let recorder = trace.recorder.take().unwrap_or_default();
    (kind, recorder.hashes, trace)
}

fn select_reports(variant: usize) -> Options {
    let scenarios = ReportScenario::value_variants();
    let scenario = scenarios[variant % scenarios.len()];
    let mut options = Options {
        nodes: 6,
        checks: 100,
        interval_us: 2 * SECOND_US,
        ..Options::with_reports(ReportOptions {
            duration_us: 30 * SECOND_US,
            ..ReportOptions::new(scenario)
        })
    };
    if scenario == ReportScenario::Faults {
        options.faults = FaultSet::ALL;
    }
    options
}

const fn select_traffic(variant: usize) -> Traffic {
    Traffic {
        nodes: [4, 16][variant % 2],
        interval_s: [2, 2, 30][variant % 3],
        origins: 1,
        burst: [1, 1, 1, 1, 8][variant % 5],
        connections: variant % 4 == 3,
        seconds: 90,
    }
}

fn select_faults(variant: usize) -> Options {
    let mut options = Options {
        nodes: 8,
        checks: 60,
        quiet_s: 10,
        ..Options::default()
    };
    let uplinks = Uplink::value_variants();
    match variant % 5 {
        0 => options.faults = FaultSet::ALL,
        1 => options.overrides = true,
        2 => options.by_name = true,
        3 => options.cpu = Some(CpuOptions::with_cores(Cores::Shared(2))),
        _ => options.uplink = Some(uplinks[variant / 5 % uplinks.len()]),
    }
    options
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_depend_only_on_the_seed() {
        let [first, again, other] = [7, 7, 8].map(|seed| hash_seed(seed, History::default()).1);
        assert_eq!(first, again);
        assert!(first.avoidances > 0 && first.local_downs > 0, "{first:?}");
        assert!(first.entries != other.entries && first.writes != other.writes);
        assert!(first.probes != other.probes && first.datagrams != other.datagrams);
    }
}
