//! Fails one origin after another under client traffic, and measures the detection and its cost.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result};
use watchfire_table::TableVerdict;

use super::{STALL_EXTENSION_FACTOR, traffic};
use crate::action::{OriginFailure, Trials};
use crate::analysis::connections::{Packet, PacketKind, filter_by_kind};
use crate::analysis::span::TimeSpan;
use crate::clock::{self, Micros};
use crate::lab::{Lab, Wait};
use crate::observe::OriginState;
use crate::proxies::POOL_SIZE;

/// How long failed proxy requests are still counted after the last injected origin failure.
const TAIL: Duration = Duration::from_secs(8);

/// The measured values of each metric, keyed by metric name.
type Samples = BTreeMap<String, Vec<f64>>;

pub(super) fn run_trials(lab: &mut Lab, name: &str, trials: &Trials) -> Result<()> {
    let window = traffic::TrafficMeasurement::start(lab, clock::now())?;
    let mut samples = Samples::new();
    let mut failed = Vec::new();
    let (mut counted, mut missed, mut probed_first) = (0, 0, 0);
    while counted < trials.times && failed.len() < trials.times * STALL_EXTENSION_FACTOR {
        let how = trials.how[counted % trials.how.len()];
        let origin = choose_origin(lab)?;
        let (span, down_at) = fail_origin(lab, origin, how, trials)?;
        failed.push((origin, how));
        if lab.discard_if_stalled(span) {
            lab.log(format!("o{origin}: discarded because the machine stalled"));
            continue;
        }
        let mut packets = lab.proxies()?.capture.packets_in_span(span)?;
        packets.retain(|it| it.origin == origin);
        match (down_at, first_failed_try(&packets)) {
            (None, _) => missed += 1,
            (Some(_), None) => {
                lab.log(format!("o{origin}: discarded because a probe failed first"));
                probed_first += 1;
                continue;
            }
            (Some(down_at), Some(first)) => {
                let took = milliseconds_between(first, down_at);
                lab.log(format!("o{origin} ({how:?}): Down after {took:.0} ms"));
                add_sample(&mut samples, how, "from_request_ms", took);
            }
        }
        counted += 1;
    }
    lab.sleep(TAIL)?;
    let mut packets = window.finish(lab, name)?;
    packets.retain(|it| matches!(it.kind, PacketKind::FailedTry | PacketKind::FailedProbe));
    for &(origin, how) in &failed {
        let times = |kind| -> Vec<Micros> {
            let own = filter_by_kind(&packets, kind).filter(|it| it.origin == origin);
            own.map(|it| it.at).collect()
        };
        let tries = times(PacketKind::FailedTry);
        add_sample(&mut samples, how, "failed_tries", tries.len() as f64);
        if let Some((&first, &last)) = tries.first().zip(tries.last()) {
            add_sample(
                &mut samples,
                how,
                "failing_ms",
                milliseconds_between(first, last),
            );
        }
    }
    for (what, sample) in &samples {
        lab.record_sample(name, what, sample);
    }
    lab.record_metric(name, "counted", counted as f64);
    lab.record_metric(name, "failed_origins", failed.len() as f64);
    lab.record_metric(name, "missed", f64::from(missed));
    lab.record_metric(name, "probed_first", f64::from(probed_first));
    Ok(())
}

/// Returns a random origin from a pool that has no failing origin.
fn choose_origin(lab: &mut Lab) -> Result<usize> {
    let failing = lab.origins.failing_origins();
    let mut candidates: Vec<usize> = (0..lab.scenario.pop.checks).collect();
    candidates.retain(|origin| {
        failing
            .iter()
            .all(|it| it / POOL_SIZE != origin / POOL_SIZE)
    });
    let chosen = candidates.get(lab.random_below(candidates.len())).copied();
    chosen.context("no origin is left for a trial: lower `times`, or raise pop.checks")
}

/// Makes `origin` fail, and waits until every agent's table shows it as Down and `trials.apart` has
/// elapsed. Returns the period that this took, and the time at which the last table showed Down
/// (`None` after a timeout).
fn fail_origin(
    lab: &mut Lab,
    origin: usize,
    how: OriginFailure,
    trials: &Trials,
) -> Result<(TimeSpan, Option<Micros>)> {
    let truth = OriginState {
        configured: true,
        good: false,
        settled: false,
    };
    {
        let mut board = lab.observer.lock_observations();
        board.set_origin_state([origin], truth);
        board.track_change(&[origin], TableVerdict::Down);
    }
    let from = clock::now();
    lab.last_action_at = lab.origins.fail_origins(&[origin], how)?;
    lab.wait_until(trials.within.0, |lab| {
        let shown = lab.observer.lock_observations().are_all_changes_visible();
        Ok(if shown { Wait::Done(()) } else { Wait::Pending })
    })?;
    let down_at = lab.observer.lock_observations().awaited[0].last;
    lab.observer
        .lock_observations()
        .track_change(&[], TableVerdict::Down);
    lab.wait_for_access_log()?;
    let elapsed = Duration::from_micros(clock::now() - from);
    lab.sleep(trials.apart.0.saturating_sub(elapsed))?;
    let to = clock::now();
    Ok((TimeSpan { from, to }, down_at))
}

/// Returns the time of the first failed proxy request in `packets`, or `None` if there is none or a
/// probe failed first.
fn first_failed_try(packets: &[Packet]) -> Option<Micros> {
    let mut failures = packets.iter();
    let first =
        failures.find(|it| matches!(it.kind, PacketKind::FailedTry | PacketKind::FailedProbe))?;
    (first.kind == PacketKind::FailedTry).then_some(first.at)
}

/// Appends `value` to two lists in `samples`: the overall metric `what`, and the same metric for
/// the failure mode `how`.
fn add_sample(samples: &mut Samples, how: OriginFailure, what: &str, value: f64) {
    let kind = format!("{how:?}").to_lowercase();
    for name in [what.to_owned(), format!("{kind}.{what}")] {
        samples.entry(name).or_default().push(value);
    }
}

fn milliseconds_between(from: Micros, to: Micros) -> f64 {
    to.saturating_sub(from) as f64 / 1_000.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trial_counts_only_if_a_try_fails_before_a_probe() {
        use PacketKind::{FailedProbe, FailedTry, Probe, Try};
        let first = |kinds: &[PacketKind]| {
            let packets = (0..).zip(kinds).map(|(at, &kind)| Packet {
                at,
                kind,
                server: 0,
                origin: 0,
            });
            first_failed_try(&packets.collect::<Vec<_>>())
        };
        assert_eq!(first(&[Probe, Try, FailedTry, FailedProbe]), Some(2));
        assert_eq!(first(&[Probe, FailedProbe, Try, FailedTry]), None);
        assert_eq!(first(&[Try]), None);
    }
}
