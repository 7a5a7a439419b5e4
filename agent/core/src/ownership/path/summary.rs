//! Exchanges the results of path tests with other members. If few networks respond, one member's
//! sample is too small to show whether they are inside the POP. Releases up to 0.2.0 also need the
//! results, because they have no sampler.

use std::collections::BTreeMap;

use watchfire_wire::message::evidence::PathEvidence;
use watchfire_wire::message::replica::FailureShare;
use watchfire_wire::{NodeId, Time};

use super::Paths;
use super::test::Test;
use crate::limits::PATH_WALK_MAX;
use crate::ownership::config::BrakeConfig;

/// The weight of one origin in a [`PathEvidence`].
const WEIGHT: u64 = 1_000_000;

/// The schedule and the content of the summaries.
#[derive(Clone, Debug, Default)]
pub(crate) struct Summaries {
    /// The latest results of other members' tests.
    peers: BTreeMap<NodeId, (Time, [FailureShare; 2])>,
    /// The time until which other members may need this node's results.
    wanted_until: Time,
    sends_at: Option<Time>,
    pub(crate) outgoing: Option<[FailureShare; 2]>,
    pub(crate) evidence: [PathEvidence; 2],
}

impl Summaries {
    pub(crate) fn next_timeout(&self) -> Time {
        self.sends_at.unwrap_or(Time::NEVER)
    }

    /// Records the `counts` of the member `from`. Counts with a window come from the schedule of an
    /// older member, and cause a test if its checks fail.
    pub(crate) fn on_counts(
        &mut self,
        now: Time,
        (from, counts): (NodeId, [FailureShare; 2]),
        paths: &mut Paths,
        config: &BrakeConfig,
    ) {
        self.peers
            .retain(|_, (at, _)| now.since(*at) < config.peer_counts_ttl());
        self.peers.insert(from, (now, counts));
        for (family, counts) in counts.iter().enumerate() {
            let is_failing =
                counts.failed > 0 && u64::from(counts.failed) * 10 >= counts.probed.into();
            if counts.window_ms > 0 && is_failing {
                self.wanted_until = now + config.peer_counts_ttl();
                paths.require_test(family, now - config.peer_counts_ttl() / 2, true);
            }
            // A member that reaches most networks has another route.
            let similar = (self.peers.values().map(|(_, counts)| counts[family])).filter(|peer| {
                peer.window_ms == 0 && peer.networks_failed > peer.networks_probed / 2
            });
            let pooled = similar.fold((0, 0), |(probed, responded), peer| {
                let networks = (peer.networks_probed as usize / 1_000).min(PATH_WALK_MAX);
                (
                    probed + networks,
                    responded + networks.saturating_sub(peer.networks_failed as usize / 1_000),
                )
            });
            let sampler = &mut paths.samplers[family];
            if let Some(test) = sampler.test.as_mut().filter(|_| sampler.silence.is_some()) {
                test.pooled = pooled;
            }
        }
    }

    /// Queues a summary if one is due, and schedules the next. `has_changed` is set after a test.
    pub(crate) fn advance(
        &mut self,
        now: Time,
        has_changed: bool,
        paths: &Paths,
        config: &BrakeConfig,
    ) {
        let is_due = self.sends_at.take_if(|at| *at <= now).is_some();
        if paths.states.iter().any(|state| state.is_holding()) {
            self.wanted_until = now + config.peer_counts_ttl();
        }
        let is_wanted = now < self.wanted_until;
        if !is_wanted || !is_due && (!has_changed || self.sends_at.is_some()) {
            return;
        }
        self.sends_at = Some(now + config.telling);
        let [ipv4, ipv6] = [0, 1].map(|family| {
            let is_valid = |test: &&Test| {
                paths.states[family].is_holding()
                    || now.since(test.started_at) < 2 * config.peer_counts_ttl()
            };
            let test = paths.samplers[family].test.as_ref().filter(is_valid);
            test.map(|test| summarize(now, test)).unwrap_or_default()
        });
        if !paths
            .samplers
            .iter()
            .any(|sampler| sampler.is_running() && sampler.silence.is_none())
        {
            (self.outgoing, self.evidence) = (Some([ipv4.0, ipv6.0]), [ipv4.1, ipv6.1]);
        }
    }
}

/// Returns the results of `test`. A probe that is still running counts as failed.
fn summarize(now: Time, test: &Test) -> (FailureShare, PathEvidence) {
    let (failed, probed) = test.failure_counts();
    let walk = test.walk();
    let silent = || test.results().filter(|(_, has_responded)| !has_responded);
    let network_bit = |network: u64| 1 << (network.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 58);
    let counts = FailureShare {
        window_ms: 0,
        probed: probed as u32 * 1_000,
        failed: failed as u32 * 1_000,
        networks_probed: walk.probed as u32 * 1_000,
        networks_failed: (walk.probed - walk.responded) as u32 * 1_000,
        networks: silent().fold(0, |bits, (witness, _)| bits | network_bit(witness.network)),
    };
    let age_ms = u32::try_from(now.since(test.started_at).as_millis())
        .unwrap_or(u32::MAX)
        .max(1);
    let mut evidence = PathEvidence::default();
    evidence.weight = probed * WEIGHT;
    // A sample can contain the few origins inside the POP, which prove nothing.
    evidence.passing_weight = (probed - failed) * WEIGHT * u64::from(test.reaches_origins());
    (evidence.failing, evidence.failing_again) = (failed as u32, failed as u32);
    (evidence.horizon_ms, evidence.recovered) = (age_ms, test.lost.into());
    evidence.reference_age_ms = age_ms * u32::from(test.count_responding_references() > 0);
    (counts, evidence)
}
