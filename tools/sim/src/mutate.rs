//! Planted bugs, and the runs that must find them. A bug that survives its seeds
//! is a failure of the simulator.

use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::agent::Mutation;
use crate::cpu::turn::TurnOrder;
use crate::cpu::{Cores, Costs};
use crate::faults::{Fault, FaultSet};
use crate::options::{CpuOptions, Options};
use crate::reports::{ReportOptions, ReportScenario};
use crate::run;
use crate::storm::{self, Storm, Trial};
use crate::trace::History;
use crate::uplink::Uplink;

/// How a bug is looked for.
#[derive(Clone, Copy, Debug)]
pub struct Hunt {
    /// The runs.
    pub options: Options,
    /// It must be found within so many of them.
    pub seeds: u64,
}

/// What a hunt came to.
#[derive(Clone, Debug)]
pub struct Catch {
    /// The bug.
    pub mutation: Mutation,
    /// Seeds needed, the last one included; nothing if it survived.
    pub seeds: Option<u64>,
    /// What gave it away.
    pub words: Option<String>,
}

/// Most bugs show within a few seeds of these runs.
const SEEDS: u64 = 20;

/// How this bug is looked for: a small POP, and the faults in whose presence
/// the rule that it breaks matters.
#[must_use]
pub fn hunt(mutation: Mutation) -> Hunt {
    let small = Options {
        nodes: 8,
        checks: 60,
        quiet_s: 10,
        ..Options::default()
    };
    let with = |faults: &[Fault]| Options {
        faults: faults.iter().copied().collect(),
        ..small
    };
    let beyond = |uplink| Options {
        uplink: Some(uplink),
        checks: 240,
        ..small
    };
    let reported = |scenario| Options {
        nodes: 4,
        checks: 400,
        ..Options::with_reports(ReportOptions::new(scenario))
    };
    let options = match mutation {
        Mutation::ReportsNotDeduplicated => reported(ReportScenario::Burst),
        Mutation::ReportsNeverBackOff => reported(ReportScenario::Healthy),
        Mutation::ReportsBiasTheBrake => reported(ReportScenario::Mass),
        Mutation::NoBrake | Mutation::BrakeNeverLetsGo => beyond(Uplink::Dead),
        Mutation::BrakeHidesAThird => beyond(Uplink::Third),
        Mutation::NewAddressIsNewCheck | Mutation::DeadResolverIsNoAddress => Options {
            by_name: true,
            ..small
        },
        Mutation::OverrideLostAtRestart => Options {
            overrides: true,
            ..small
        },
        Mutation::OverrideResurrected | Mutation::OverridesDiverge => Options {
            overrides: true,
            ..with(&[Fault::Partition, Fault::Crash])
        },
        Mutation::AnyTerm | Mutation::AnyEpoch | Mutation::ForeignWithoutShare => {
            with(&[Fault::Liar])
        }
        Mutation::EvictedIsHeard => with(&[Fault::Liar]),
        // Who measures seldom is overtaken for long.
        Mutation::DeadOutrankTheLiving => Options {
            interval_us: 20_000_000,
            ..with(&[Fault::Liar])
        },
        // What they cost shows best where nothing else happens.
        Mutation::LateNack => small,
        Mutation::ReleaseWinsTerm => with(&[Fault::Drain, Fault::Capacity]),
        Mutation::SuspicionAfterStall => with(&[Fault::Stall]),
        Mutation::NoRefutation => with(&[Fault::Stall, Fault::Slow]),
        Mutation::EpochBelowFloorIgnored => with(&[Fault::EpochReuse]),
        // It shows while its author is neither suspected nor dead: among other
        // faults somebody is sure to suspect it, and the shadows cover for it.
        Mutation::StaleSlotIsEvidence => with(&[Fault::ConfigSkew]),
        _ => Options {
            faults: FaultSet::ALL,
            ..small
        },
    };
    Hunt {
        options: Options {
            mutation: Some(mutation),
            ..options
        },
        seeds: SEEDS,
    }
}

/// The bugs that only show where processors cost time: each kept a POP from
/// ever being calm.
#[must_use]
pub fn storm(mutation: Mutation) -> Option<Storm> {
    // Each in the trial in which the rule that it breaks is the only one that holds the POP.
    let (scenario, nodes, checks, until_s) = match mutation {
        Mutation::UnboundedDatagrams => (Trial::ColdStart, 24, 480, 25),
        Mutation::LateAnswersDropped => (Trial::SlowNetwork, 16, 320, 25),
        Mutation::SocketsFirst => (Trial::Reload, 8, 6_000, 35),
        Mutation::EveryRankProbesWithoutEvidence
        | Mutation::SilenceIsANo
        | Mutation::BackupWithoutBudget => (Trial::PullsLost, 16, 320, 60),
        Mutation::WeakSlotOpensTheDoor => (Trial::NoPorts, 16, 320, 120),
        _ => return None,
    };
    Some(Storm {
        scenario,
        options: Options {
            nodes,
            checks,
            interval_us: 2_000_000,
            fast_us: Some(1_000_000),
            timeout_us: Some(500_000),
            mutation: Some(mutation),
            ..Options::default()
        },
        cpu: CpuOptions {
            cores: Cores::Own,
            costs: Costs::default(),
            order: if mutation == Mutation::SocketsFirst {
                TurnOrder::SocketsFirst
            } else {
                TurnOrder::default()
            },
        },
        start_within_us: 400_000,
        at_s: 20,
        until_s,
    })
}

/// How many storms a bug has to show itself in.
const STORMS: u64 = 3;

/// In how many runs a bug is looked for.
#[must_use]
pub fn runs(mutation: Mutation) -> u64 {
    if storm(mutation).is_some() {
        STORMS
    } else {
        hunt(mutation).seeds
    }
}

/// Looks for one bug.
#[must_use]
pub fn find(mutation: Mutation) -> Catch {
    let found = match storm(mutation) {
        Some(sick) => find_in_storms(&sick, STORMS),
        None => find_in_runs(&hunt(mutation)),
    };
    let (seeds, words) = found.unzip();
    Catch {
        mutation,
        seeds,
        words,
    }
}

/// The POP must be well without the bug, and not with it. Gives the seeds needed, and what
/// gave it away.
fn find_in_storms(sick: &Storm, seeds: u64) -> Option<(u64, String)> {
    let mut healthy = *sick;
    healthy.options.mutation = None;
    healthy.cpu.order = TurnOrder::default();
    (0..seeds).find_map(|seed| {
        let (weathered, _) = storm::run(sick, seed, History::default());
        if weathered.is_well() || !storm::run(&healthy, seed, History::default()).0.is_well() {
            return None;
        }
        let words = match weathered.broken.first() {
            Some(broken) => format!("bounds: {}, at worst {:.1}", broken.bound, broken.worst),
            None => "it never becomes calm".to_owned(),
        };
        Some((seed + 1, words))
    })
}

/// The same in ordinary runs: a seed counts only if it passes without the bug.
fn find_in_runs(hunt: &Hunt) -> Option<(u64, String)> {
    let healthy = Options {
        mutation: None,
        ..hunt.options
    };
    (0..hunt.seeds).find_map(|seed| {
        let words = given_away(hunt.options, seed)?;
        let (control, _) = run::run_seed(healthy, seed, History::default());
        control.violations.is_empty().then_some((seed + 1, words))
    })
}

/// What gives a bug away in one run: a broken invariant, or an assertion of the core's own,
/// where those are built in.
fn given_away(options: Options, seed: u64) -> Option<String> {
    let run = || run::run_seed(options, seed, History::default()).0;
    match catch_unwind(AssertUnwindSafe(run)) {
        Ok(result) => {
            let first = result.violations.into_iter().next()?;
            Some(format!("{}: {}", first.invariant, first.words))
        }
        Err(panic) => {
            let words = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
            let words = words.or_else(|| panic.downcast_ref::<String>().cloned());
            let words = words.unwrap_or_default().replace('\n', " ");
            Some(format!("assertion: {words}"))
        }
    }
}
