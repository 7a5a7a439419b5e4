//! Proves the path with the scheduled probes of other origins, which costs no further probe.
//!
//! The probe threads do not report an unchanged result, so a failure makes this node request the results
//! of a sample of its checks. A response arrives earlier than a timeout, so a proof needs most of the sample.

use core::time::Duration;
use std::collections::{BTreeSet, VecDeque};

use watchfire_wire::{CheckId, Time};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::panel::{Witness, discount_common_failure};
use super::{Failures, Symptom, family_of};
use crate::io::Output;
use crate::limits::{PATH_FIRST_PROBES, PATH_INSIDE_PERCENT, PATH_LISTENED, PATH_REPEATS};
use crate::ownership::checks::{Check, Checks};
use crate::ownership::context::Ctx;

/// The number of results that are remembered.
const RESULTS: usize = 4 * PATH_LISTENED;
/// The minimum time between two draws of the sample.
const DRAW_GAP: Duration = Duration::from_secs(1);

/// The evidence from the scheduled probes of one address family.
#[derive(Clone, Debug, Default)]
pub(super) struct Listener {
    sample: Vec<Witness>,
    draws_at: Time,
    /// The number of networks that must respond.
    networks_needed: usize,
    /// The start, the check and the symptom of the sample's last probes.
    results: VecDeque<(Time, CheckId, Option<Symptom>)>,
    /// The latest failure, and the start of the latest proof. Index 1 also rules out packet loss.
    wanted: [Option<Time>; 2],
    proven: [Option<Time>; 2],
    ends_at: Time,
}

impl Listener {
    pub(super) fn has_proof(&self, failures: Failures) -> bool {
        self.proven[usize::from(failures.needs_repeats())] >= Some(failures.since)
    }

    fn is_listening(&self, now: Time) -> bool {
        now < self.ends_at && (0..2).any(|level| self.proven[level] < self.wanted[level])
    }

    /// Collects evidence about the `failures` of `subject`.
    pub(super) fn listen(
        &mut self,
        ctx: &mut Ctx<'_>,
        checks: &Checks,
        subject: &Check,
        failures: Failures,
    ) {
        let is_due = self.draws_at <= ctx.now;
        if is_due {
            self.draws_at = ctx.now + DRAW_GAP;
            self.draw_sample(ctx, checks, subject);
        }
        if is_due || !self.is_listening(ctx.now) {
            let probed = self.sample.iter().map(|witness| witness.check);
            let probed =
                probed.filter(|&id| checks.index_of(id).is_some_and(|ix| checks[ix].is_probed()));
            ctx.out
                .extend(probed.map(|check| Output::ReportNextOutcome { check }));
        }
        let wanted = &mut self.wanted[usize::from(failures.needs_repeats())];
        *wanted = Some(failures.since).max(*wanted);
        self.ends_at = self
            .ends_at
            .max(ctx.now + 2 * (subject.meta.interval + subject.meta.timeout));
    }

    /// Draws the sample from as many networks as possible. It includes checks that have just begun to
    /// fail, because the others could be the few inside the POP.
    fn draw_sample(&mut self, ctx: &Ctx<'_>, checks: &Checks, subject: &Check) {
        let is_in_family =
            |check: &Check| family_of(check.meta.network) == family_of(subject.meta.network);
        self.sample.clear();
        // Reference addresses decide if there are any, and only a test probes them.
        if checks.reference_checks().any(is_in_family) {
            return;
        }
        let is_candidate = |check: &&Check| {
            is_in_family(check) && check.has_passed() && check.is_expected_to_respond()
        };
        let own = checks
            .sample_probed_checks()
            .filter(is_candidate)
            .filter(|check| check.ix != subject.ix);
        let mut own = Vec::from_iter(own.map(|check| Witness::of(check, ctx)));
        discount_common_failure(&mut own);
        own.retain(|witness| !witness.is_unreliable);
        own.sort_by_cached_key(|witness| {
            xxh3_64_with_seed(&witness.network.to_le_bytes(), ctx.local_id().0)
        });
        let networks = Vec::from_iter(
            own.chunk_by(|a, b| a.network == b.network)
                .take(PATH_LISTENED),
        );
        let drawn = (0..PATH_LISTENED)
            .flat_map(|turn| networks.iter().filter_map(move |network| network.get(turn)));
        self.sample.extend(drawn.take(PATH_LISTENED));

        // A few responses suffice only if that many networks cannot all be inside the POP.
        let all = checks.witnesses.passed[family_of(subject.meta.network)].network_count();
        let inside = (all * PATH_INSIDE_PERCENT / 100 + 1).min(PATH_FIRST_PROBES);
        self.networks_needed = inside.max(networks.len() / 2 + 1);
    }

    /// Records a scheduled probe of `check` that began at `started_at`. It got a response unless it has a `symptom`.
    pub(super) fn record_result(
        &mut self,
        ctx: &mut Ctx<'_>,
        check: CheckId,
        started_at: Time,
        symptom: Option<Symptom>,
    ) {
        if self.sample.iter().all(|witness| witness.check != check) {
            return;
        }
        self.results.truncate(RESULTS - 1);
        self.results.push_front((started_at, check, symptom));
        self.find_proofs();
        if self.is_listening(ctx.now) {
            ctx.out.push_back(Output::ReportNextOutcome { check });
        }
    }

    /// Finds the shortest series of the latest results that proves the path.
    fn find_proofs(&mut self) {
        let mut since = Time::NEVER;
        let mut responding_networks = BTreeSet::new();
        let mut connected_checks = BTreeSet::new();
        let mut connections = 0;
        let mut lost = 0;
        for &(started_at, check, symptom) in &self.results {
            let Some(witness) = self.sample.iter().find(|witness| witness.check == check) else {
                continue;
            };
            since = since.min(started_at);
            if symptom.is_none() {
                responding_networks.insert(witness.network);
            }
            if symptom == Some(Symptom::Silence) {
                lost += 1;
            } else {
                connections += 1;
                connected_checks.insert(check);
            }
            if responding_networks.len() < self.networks_needed {
                continue;
            }
            self.proven[0] = self.proven[0].max(Some(since));
            if connections >= usize::from(PATH_REPEATS) * lost.max(1)
                && 8 * connected_checks.len() >= 7 * self.sample.len()
            {
                self.proven[1] = self.proven[1].max(Some(since));
                return;
            }
        }
    }
}
