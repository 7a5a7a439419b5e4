//! Exchanges the results of path tests with other members. If few networks respond, one member's
//! sample is too small to show whether they are inside the POP.

use std::collections::BTreeMap;

use watchfire_wire::message::replica::FailureShare;
use watchfire_wire::{NodeId, Time};

use super::Paths;
use super::test::Test;
use crate::limits::PATH_WALK_MAX;
use crate::ownership::config::BrakeConfig;

/// The schedule and the content of the summaries.
#[derive(Clone, Debug, Default)]
pub(crate) struct Summaries {
    /// The latest results of other members' tests.
    peers: BTreeMap<NodeId, (Time, [FailureShare; 2])>,
    /// The time until which other members may need this node's results.
    wanted_until: Time,
    sends_at: Option<Time>,
    pub(crate) outgoing: Option<[FailureShare; 2]>,
}

impl Summaries {
    pub(crate) fn next_timeout(&self) -> Time {
        self.sends_at.unwrap_or(Time::NEVER)
    }

    /// Records the `counts` of the member `from`, and pools them with a running test of a silent path.
    pub(crate) fn on_counts(
        &mut self,
        now: Time,
        (from, counts): (NodeId, [FailureShare; 2]),
        paths: &mut Paths,
        config: &BrakeConfig,
    ) {
        self.peers
            .retain(|_, (at, _)| now.saturating_duration_since(*at) < config.peer_counts_ttl());
        self.peers.insert(from, (now, counts));
        for (family, sampler) in paths.samplers.iter_mut().enumerate() {
            // A member that reaches most networks has another route.
            let similar = (self.peers.values().map(|(_, counts)| counts[family]))
                .filter(|peer| peer.networks_failed > peer.networks_probed / 2);
            let pooled = similar.fold((0, 0), |(probed, responded), peer| {
                let networks = (peer.networks_probed as usize / 1_000).min(PATH_WALK_MAX);
                (
                    probed + networks,
                    responded + networks.saturating_sub(peer.networks_failed as usize / 1_000),
                )
            });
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
        self.sends_at = Some(now + config.report_period);
        let counts = [0, 1].map(|family| {
            let is_valid = |test: &&Test| {
                paths.states[family].is_holding()
                    || now.saturating_duration_since(test.started_at) < 2 * config.peer_counts_ttl()
            };
            let test = paths.samplers[family].test.as_ref().filter(is_valid);
            test.map(summarize).unwrap_or_default()
        });
        if !paths
            .samplers
            .iter()
            .any(|sampler| sampler.is_running() && sampler.silence.is_none())
        {
            self.outgoing = Some(counts);
        }
    }
}

/// Returns the results of `test`. A probe that is still running counts as failed.
fn summarize(test: &Test) -> FailureShare {
    let (failed, probed) = test.failure_counts();
    let walk = test.walk();
    let silent = || test.results().filter(|(_, has_responded)| !has_responded);
    let network_bit = |network: u64| 1 << (network.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 58);
    FailureShare {
        window_ms: 0,
        probed: probed as u32 * 1_000,
        failed: failed as u32 * 1_000,
        networks_probed: walk.probed as u32 * 1_000,
        networks_failed: (walk.probed - walk.responded) as u32 * 1_000,
        networks: silent().fold(0, |bits, (witness, _)| bits | network_bit(witness.network)),
    }
}
