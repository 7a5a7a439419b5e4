//! Fails one origin after another under client traffic, and measures the detection and its cost.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result};
use watchfire_table::TableVerdict;

use super::{MAKE_UP, traffic};
use crate::act::{OriginFailure, Trials};
use crate::analysis::connections::{Packet, PacketKind, of_kind};
use crate::analysis::span::Stretch;
use crate::clock::{self, Us};
use crate::lab::{Lab, Wait};
use crate::observe::Truth;
use crate::proxies::POOL_SIZE;

/// The time after the last trial during which failed tries are still counted. HAProxy needs up to
/// three intervals of 2 s to detect a failure.
const TAIL: Duration = Duration::from_secs(8);

/// Samples by metric name.
type Samples = BTreeMap<String, Vec<f64>>;

pub(super) fn run(lab: &mut Lab, name: &str, trials: &Trials) -> Result<()> {
    let window = traffic::Window::open(lab, clock::now())?;
    let mut samples = Samples::new();
    let mut failed = Vec::new();
    let (mut counted, mut missed, mut probed_first) = (0, 0, 0);
    while counted < trials.times && failed.len() < trials.times * MAKE_UP {
        let how = trials.how[counted % trials.how.len()];
        let origin = choose_origin(lab, trials)?;
        let (span, down_at) = fail_origin(lab, origin, how, trials)?;
        failed.push((origin, how));
        if lab.voids(span) {
            lab.log(format!("o{origin}: discarded because the machine stalled"));
            continue;
        }
        if !lab.agents.running().is_empty() {
            let mut packets = lab.proxies()?.capture.packets(span)?;
            packets.retain(|it| it.origin == origin);
            match (down_at, first_failed_try(&packets)) {
                (None, _) => missed += 1,
                (Some(_), None) => {
                    lab.log(format!("o{origin}: discarded because a probe failed first"));
                    probed_first += 1;
                    continue;
                }
                (Some(down_at), Some(first)) => {
                    let took = milliseconds(first, down_at);
                    lab.log(format!("o{origin} ({how:?}): Down after {took:.0} ms"));
                    add(&mut samples, how, "from_request_ms", took);
                    let mut tries = of_kind(&packets, PacketKind::FailedTry);
                    if let Some(first) = tries.find(|it| !lab.agents.uses_other(it.server)) {
                        let took = milliseconds(first.at, down_at);
                        add(&mut samples, how, "from_report_ms", took);
                    }
                }
            }
        }
        counted += 1;
    }
    lab.pass(TAIL)?;
    let mut packets = window.close(lab, name)?;
    packets.retain(|it| matches!(it.kind, PacketKind::FailedTry | PacketKind::FailedProbe));
    for &(origin, how) in &failed {
        let times = |kind| -> Vec<Us> {
            let own = of_kind(&packets, kind).filter(|it| it.origin == origin);
            own.map(|it| it.at).collect()
        };
        let tries = times(PacketKind::FailedTry);
        add(&mut samples, how, "failed_tries", tries.len() as f64);
        if let Some((&first, &last)) = tries.first().zip(tries.last()) {
            add(&mut samples, how, "failing_ms", milliseconds(first, last));
        }
    }
    for (what, sample) in &samples {
        lab.sample(name, what, sample);
    }
    lab.metric(name, "counted", counted as f64);
    lab.metric(name, "failed_origins", failed.len() as f64);
    lab.metric(name, "missed", f64::from(missed));
    lab.metric(name, "probed_first", f64::from(probed_first));
    Ok(())
}

/// Returns a random origin from a pool that has no failing origin.
fn choose_origin(lab: &mut Lab, trials: &Trials) -> Result<usize> {
    let probers = trials.probed_by.as_ref().map(|it| lab.pick_agents(it));
    let failing = lab.origins.failing();
    let mut candidates: Vec<usize> = (0..lab.scenario.pop.checks).collect();
    candidates.retain(|origin| {
        failing
            .iter()
            .all(|it| it / POOL_SIZE != origin / POOL_SIZE)
    });
    if let Some(probers) = probers {
        let record = lab.journal.record();
        let prober = |origin: usize| record.last[origin].map(|it| usize::from(it.who));
        candidates.retain(|&origin| prober(origin).is_some_and(|it| probers.contains(&it)));
    }
    let chosen = candidates.get(lab.below(candidates.len())).copied();
    chosen.context("no origin is left for a trial: lower `times`, or raise pop.checks")
}

/// Makes `origin` fail, and waits for the tables and for the end of the trial. Returns the span of
/// the trial, and the time at which the last table showed Down.
fn fail_origin(
    lab: &mut Lab,
    origin: usize,
    how: OriginFailure,
    trials: &Trials,
) -> Result<(Stretch, Option<Us>)> {
    let truth = Truth {
        configured: true,
        good: false,
        settled: false,
    };
    {
        let mut board = lab.observer.board();
        board.set_truth([origin], truth);
        board.await_change(&[origin], TableVerdict::Down);
    }
    let from = clock::now();
    lab.acted = lab.origins.fail(&[origin], how)?;
    lab.wait(trials.within.0, |lab| {
        let shown = lab.observer.board().all_shown();
        Ok(if shown { Wait::Done(()) } else { Wait::On })
    })?;
    let down_at = lab.observer.board().awaited[0].last;
    lab.observer.board().await_change(&[], TableVerdict::Down);
    lab.let_the_log_catch_up()?;
    let elapsed = Duration::from_micros(clock::now() - from);
    lab.pass(trials.apart.0.saturating_sub(elapsed))?;
    let to = clock::now();
    Ok((Stretch { from, to }, down_at))
}

/// Returns the time of the first failed try in `packets`, unless a probe failed before it.
fn first_failed_try(packets: &[Packet]) -> Option<Us> {
    let mut failures = packets.iter();
    let first =
        failures.find(|it| matches!(it.kind, PacketKind::FailedTry | PacketKind::FailedProbe))?;
    (first.kind == PacketKind::FailedTry).then_some(first.at)
}

/// Adds `value` to the sample `what` of all trials, and to that of the trials that fail by `how`.
fn add(samples: &mut Samples, how: OriginFailure, what: &str, value: f64) {
    let kind = format!("{how:?}").to_lowercase();
    for name in [what.to_owned(), format!("{kind}.{what}")] {
        samples.entry(name).or_default().push(value);
    }
}

fn milliseconds(from: Us, to: Us) -> f64 {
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
