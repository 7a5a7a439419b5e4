//! Adds up the reports of the dry runs, so that their totals outlast a restart of either side.

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};
use watchfire_api::TrialSummary;

use super::peer::Peer;
use super::{Links, State};
use crate::clock::wall_ms;
use crate::limits::{LINKS, TRIAL_DISAGREEMENTS};

/// The trial of each kind of proxy. The state directory holds it as JSON.
pub(super) type Trials = BTreeMap<String, Totals>;

#[derive(Clone, Default, Deserialize, PartialEq, Serialize)]
pub(super) struct Totals {
    summary: TrialSummary,
    /// The last counts of the most recent runs, which a run repeats when it reconnects.
    runs: VecDeque<(u64, [u64; 3])>,
    /// The same for the counts about avoidance. A stored file may lack them.
    #[serde(default)]
    avoidance_runs: VecDeque<(u64, [u64; 3])>,
}

/// Stores the `counts` of `run` in `runs`, and returns their increase.
fn advance(runs: &mut VecDeque<(u64, [u64; 3])>, run: u64, counts: [u64; 3]) -> [u64; 3] {
    let position = runs.iter().position(|(known, _)| *known == run);
    let (_, before) = position
        .and_then(|index| runs.remove(index))
        .unwrap_or_default();
    runs.push_front((run, counts));
    runs.truncate(LINKS);
    std::array::from_fn(|index| counts[index].saturating_sub(before[index]))
}

impl Totals {
    fn add(&mut self, increase: [[u64; 3]; 2], peer: &Peer) {
        let summary = &mut self.summary;
        let totals = [
            &mut summary.failures,
            &mut summary.watchfire_first,
            &mut summary.proxy_first,
            &mut summary.avoidances,
            &mut summary.avoidances_confirmed,
            &mut summary.avoidance_lead_ms,
        ];
        for (total, increase) in totals.into_iter().zip(increase.concat()) {
            *total = total.saturating_add(increase);
        }
        let known = &mut summary.disagreements;
        for dispute in peer.disputes() {
            match known.binary_search_by(|old| old.server.cmp(&dispute.server)) {
                Ok(index) => known[index] = dispute,
                Err(index) if known.len() < TRIAL_DISAGREEMENTS => known.insert(index, dispute),
                Err(_) => {}
            }
        }
    }
}

impl State {
    /// Adds the reports of the peer `id`, if it is a dry run. Returns the JSON of all trials after a change.
    pub(super) fn update_trial(&mut self, id: u64) -> Option<Vec<u8>> {
        let peer = self.peers.get(&id)?;
        let [run, _, counts @ ..] = peer.figures::<5>("trial")?;
        let runs = self
            .peers
            .values()
            .filter(|other| other.proxy == peer.proxy && other.is_dry_run());
        // A replaced VCL stays warm, and sees the same failures as the active one.
        let has_active = runs.clone().any(|other| !other.is_standby());
        let is_counted = |other: &&Peer| !has_active || !other.is_standby();
        let compared = runs
            .filter(is_counted)
            .filter_map(|other| other.figures("trial"));
        let totals = self.trials.entry(peer.proxy.key().to_owned());
        let totals = totals.or_insert_with_key(|kind| {
            let mut totals = Totals::default();
            totals.summary.kind.clone_from(kind);
            totals.summary.since_ms = wall_ms();
            totals
        });
        let before = totals.clone();
        totals.summary.compared = compared
            .map(|[_, servers]| servers)
            .fold(0, u64::saturating_add)
            .max(before.summary.compared);
        let [_, _, _, _, _, avoidances @ ..] = peer.figures::<8>("trial").unwrap_or_default();
        let increase = [
            advance(&mut totals.runs, run, counts),
            advance(&mut totals.avoidance_runs, run, avoidances),
        ];
        if is_counted(&peer) {
            totals.add(increase, peer);
        }
        (*totals != before)
            .then(|| serde_json::to_vec(&self.trials).expect("all map keys are strings"))
    }
}

impl Links {
    /// Returns the totals for each kind of proxy that has a dry run, unless an adoption has replaced it.
    pub(crate) fn trials(&self) -> Vec<TrialSummary> {
        let state = self.lock();
        let is_running = |kind: &str| {
            let peers = state.peers.values().filter(|peer| peer.proxy.key() == kind);
            peers
                .max_by_key(|peer| (!peer.is_standby(), peer.is_dry_run()))
                .is_some_and(Peer::is_dry_run)
        };
        let running = state.trials.iter().filter(|(kind, _)| is_running(kind));
        running.map(|(_, totals)| totals.summary.clone()).collect()
    }
}
