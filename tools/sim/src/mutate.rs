//! Mutation testing: defines the runs that must detect each deliberate bug. A mutation that
//! survives all of its seeds reveals a gap in the simulator.

use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::agent::Mutation;
use crate::cpu::event_loop::TurnOrder;
use crate::cpu::{Cores, Costs};
use crate::faults::{Fault, FaultSet};
use crate::options::{CpuOptions, Options};
use crate::reports::{ReportOptions, ReportScenario};
use crate::run;
use crate::storm::{self, Storm, StormScenario};
use crate::trace::History;
use crate::uplink::Uplink;

/// The simulation runs that must detect one deliberately injected bug (a mutation).
#[derive(Clone, Copy, Debug)]
pub(crate) struct MutationTest {
    /// The options of each run.
    pub options: Options,
    /// The number of seeds within which the mutation must be detected.
    pub seeds: u64,
}

/// The result of testing one mutation.
#[derive(Clone, Debug)]
pub struct MutationResult {
    /// The mutation that was tested.
    pub mutation: Mutation,
    /// The number of seeds up to and including the one that detected the mutation, or `None` if the
    /// mutation survived.
    pub seeds: Option<u64>,
    /// The violation or assertion that revealed the mutation.
    pub message: Option<String>,
}

/// The number of seeds per mutation. Most mutations are detected within the first few.
const SEEDS: u64 = 20;

/// Returns the simulation runs that must detect the injected bug `mutation`. They use a small POP
/// and the faults that expose that bug.
#[must_use]
pub(crate) fn standard_test_for(mutation: Mutation) -> MutationTest {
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
    let with_uplink = |uplink| Options {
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
        Mutation::LocalProbesNeverBackOff => reported(ReportScenario::Healthy),
        Mutation::LocalDownWithoutWitness => reported(ReportScenario::UplinkRefuses),
        Mutation::LocalDownNeverEnds | Mutation::ErrorsDelayLocalProbes => {
            reported(ReportScenario::Blocked)
        }
        Mutation::AnyPassEndsTheHold => with_uplink(Uplink::DeadWithInside),
        Mutation::LossEndsTheHold => with_uplink(Uplink::Lossy),
        Mutation::NoBrake | Mutation::BrakeNeverLetsGo => with_uplink(Uplink::Dead),
        Mutation::BrakeHidesAThird => with_uplink(Uplink::Third),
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
            with(&[Fault::Forger])
        }
        Mutation::EvictedIsHeard => with(&[Fault::Forger]),
        // With a long interval, a forged slot outranks the honest owner's slot for longer. At
        // 20 s, the run without the bug would miss the 30 s bound: a recovery can take three probes.
        Mutation::DeadOutrankTheLiving => Options {
            interval_us: 10_000_000,
            ..with(&[Fault::Forger])
        },
        // The effect is easiest to see without other faults.
        Mutation::LateNack => small,
        Mutation::ReleaseWinsTerm => with(&[Fault::Drain, Fault::Capacity]),
        Mutation::SuspicionAfterStall => with(&[Fault::Stall]),
        Mutation::NoRefutation => with(&[Fault::Stall, Fault::Slow]),
        Mutation::EpochBelowFloorIgnored => with(&[Fault::EpochReuse]),
        // The bug shows only while the slot's author is neither suspected nor dead. With other
        // faults, some member would suspect the author, and shadows would probe its checks.
        Mutation::StaleSlotIsEvidence => with(&[Fault::ConfigSkew]),
        _ => Options {
            faults: FaultSet::ALL,
            ..small
        },
    };
    MutationTest {
        options: Options {
            mutation: Some(mutation),
            ..options
        },
        seeds: SEEDS,
    }
}

/// Returns the overload scenario that detects the injected bug `mutation`, or `None` if detecting
/// it needs no CPU model. The bugs that need one keep an overloaded POP from converging.
#[must_use]
pub(crate) fn storm_for(mutation: Mutation) -> Option<Storm> {
    // Each mutation runs in the scenario in which only the disabled rule protects the POP.
    let (scenario, nodes, checks, until_s) = match mutation {
        Mutation::UnboundedDatagrams => (StormScenario::ColdStart, 64, 1_280, 25),
        Mutation::LateAnswersDropped => (StormScenario::SlowNetwork, 16, 320, 25),
        Mutation::SocketsFirst => (StormScenario::Reload, 8, 6_000, 35),
        Mutation::EveryRankProbesWithoutEvidence
        | Mutation::SilenceIsANo
        | Mutation::BackupWithoutBudget => (StormScenario::PullsLost, 16, 320, 60),
        Mutation::WeakSlotOpensTheDoor => (StormScenario::NoPorts, 16, 320, 120),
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

/// The number of overload runs within which a mutation must be detected.
const STORMS: u64 = 3;

/// Returns the maximum number of seeds that are run to detect `mutation`.
#[must_use]
pub fn seed_limit(mutation: Mutation) -> u64 {
    if storm_for(mutation).is_some() {
        STORMS
    } else {
        standard_test_for(mutation).seeds
    }
}

/// Runs seeds with `mutation` enabled until one detects it or none is left.
#[must_use]
pub fn test_mutation(mutation: Mutation) -> MutationResult {
    let found = match storm_for(mutation) {
        Some(mutated) => detect_in_storms(&mutated, STORMS),
        None => detect_in_standard_runs(&standard_test_for(mutation)),
    };
    let (seeds, message) = found.unzip();
    MutationResult {
        mutation,
        seeds,
        message,
    }
}

/// Searches for a seed for which the overload scenario `mutated` fails with its injected bug and
/// passes without it. Returns the number of seeds needed and a description of the failure.
fn detect_in_storms(mutated: &Storm, seeds: u64) -> Option<(u64, String)> {
    let mut healthy = *mutated;
    healthy.options.mutation = None;
    healthy.cpu.order = TurnOrder::default();
    (0..seeds).find_map(|seed| {
        let (result, _) = storm::run_storm(mutated, seed, History::default());
        if result.has_passed()
            || !storm::run_storm(&healthy, seed, History::default())
                .0
                .has_passed()
        {
            return None;
        }
        let message = match result.broken.first() {
            Some(broken) => format!("bounds: {}, at worst {:.1}", broken.bound, broken.worst),
            None => "it never becomes calm".to_owned(),
        };
        Some((seed + 1, message))
    })
}

/// Searches for a seed for which a standard run fails with the mutation and passes without it.
/// Returns the number of seeds needed and a description of the failure.
fn detect_in_standard_runs(test: &MutationTest) -> Option<(u64, String)> {
    let healthy = Options {
        mutation: None,
        ..test.options
    };
    (0..test.seeds).find_map(|seed| {
        let message = describe_first_failure(test.options, seed)?;
        let (control, _) = run::run_seed(healthy, seed, History::default());
        control.violations.is_empty().then_some((seed + 1, message))
    })
}

/// Runs `seed`, and describes the first invariant violation or failed assertion in the protocol
/// code. Returns `None` if the run passes.
fn describe_first_failure(options: Options, seed: u64) -> Option<String> {
    let run = || run::run_seed(options, seed, History::default()).0;
    match catch_unwind(AssertUnwindSafe(run)) {
        Ok(result) => {
            let first = result.violations.into_iter().next()?;
            Some(format!("{}: {}", first.invariant, first.message))
        }
        Err(panic) => {
            let message = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
            let message = message.or_else(|| panic.downcast_ref::<String>().cloned());
            let message = message.unwrap_or_default().replace('\n', " ");
            Some(format!("assertion: {message}"))
        }
    }
}
