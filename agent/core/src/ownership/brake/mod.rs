//! The brake holds back new Downs while the failure ratio suggests an uplink failure.
//!
//! A node counts the results of its own probes, and exchanges these counts ([`FailureShare`]) with
//! peers while many checks fail. The failure ratio compares the first failures of checks that are
//! not Down with all probes in the same window, so it is known before the first Down is due. It is
//! computed both by checks and by networks, so that one tenant with many names, or one network with
//! many origins, is not mistaken for the uplink.
//!
//! The ratio only raises the suspicion. If the members' [`evidence`] shows that other origins pass
//! steadily, the failing ones are not held.
//!
//! IPv4 and IPv6 can fail independently, so each address family is evaluated separately if its
//! sample is large enough. Each node decides alone. A held Down is never written to any table.

mod control_probes;
mod evidence;
mod rules;
mod survey;

use core::time::Duration;
use std::collections::BTreeMap;

use watchfire_wire::message::evidence::PathEvidence;
use watchfire_wire::message::replica::FailureShare;
use watchfire_wire::{NodeId, Time};

use self::control_probes::ControlProbes;
use self::evidence::{Evidence, SplitQuery};
pub(crate) use self::rules::{BrakeDecision, PerFamily, ReleaseCause, family_of};
use self::rules::{
    BrakeFacts, References, add_counts, checks_probed, decide_for_family, is_conclusive,
    is_worth_reporting,
};
pub(crate) use self::survey::{
    Survey, can_reach_origins, count_held_checks, find_dead_paths, is_failing_or_pending_down,
    is_path_failing,
};
use self::survey::{SurveyWindow, has_any_response, loses_packets};
use super::checks::{Check, PathSigns};
use super::config::BrakeConfig;
use super::timeouts::brake_extension;
use crate::mutations::Mutation;

/// One node's counts of probed and failing checks, for IPv4 and for IPv6.
type FamilyCounts = PerFamily<FailureShare>;

/// The safeguard that suspends new Down verdicts while the failure ratio suggests an uplink
/// failure. It uses the failure counts of this node and its peers.
#[derive(Clone, Debug, Default)]
pub struct Brake {
    holds: PerFamily<Option<BrakeHold>>,
    peers: BTreeMap<NodeId, (Time, FamilyCounts)>,
    /// The last time that this node's own failure ratio was high enough to report to peers.
    many_failed_at: Option<Time>,
    send_at: Option<Time>,
    review_at: Option<Time>,
    cleared: PerFamily<Option<CachedClearance>>,
    /// This node's failure counts, if they are waiting to be sent to peers.
    outgoing: Option<FamilyCounts>,
    /// The cached result of [`Brake::path_signs`], and the time at which it was computed.
    signs: Option<(Time, PerFamily<PathSigns>)>,
    /// The time until which this node's network path counts as broken unless an origin responds.
    /// See [`Brake::distrust_path`].
    unproven_until: PerFamily<Time>,
    pub(crate) controls: PerFamily<ControlProbes>,
    evidence: Evidence,
    /// The last time that the evidence showed a split. Failures from before then are not held.
    split_at: PerFamily<Option<Time>>,
}

/// The brake's decision on whether a failing check may be marked Down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Clearance {
    /// The brake does not prevent the Down verdict.
    Open,
    /// The Down verdict is postponed until this time, because this node's network loses packets.
    RetryAt(Time),
    /// The Down verdict waits, because too few checks have been probed to rule out an uplink
    /// failure.
    NeedsEvidence(Missing),
    /// The Down verdict is suspended, because the brake is engaged.
    Held {
        /// Whether this check's failure engaged the brake, which was off for both IPv4 and IPv6.
        first: bool,
    },
}

/// The evidence that is still needed to rule out an uplink failure before a check is marked Down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Missing {
    /// More results of scheduled probes are needed, because checks are failing in several networks.
    Sample,
    /// A response is needed to any probe that started after the check began to fail.
    Response,
}

/// The state of a hold: one period in which the brake suspends an address family's Down verdicts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BrakeHold {
    pub(crate) since: Time,
    /// The time of the first failure of the check that engaged the brake.
    pub(crate) failed_at: Time,
    /// Whether no reference address was Up at some time while the brake was engaged. The failures
    /// in that period are then attributed to the uplink and not to the origins.
    pub(crate) lost_references: bool,
    /// Whether nearly all checks failed at some time while the brake was engaged. If so, the brake
    /// waits longer before it trusts the reference addresses, even while the uplink recovers.
    was_widespread: bool,
}

/// A cached decision that the brake need not engage.
#[derive(Clone, Copy, Debug)]
struct CachedClearance {
    at: Time,
    /// The time of the first failure of the check for which the decision was made.
    since: Option<Time>,
    /// Whether this node's network was losing packets when the decision was made.
    lossy: bool,
    /// The evidence that is missing to rule out an uplink failure, or `None` until it is needed.
    sample: Option<SampleGaps>,
}

/// The reasons why the probe results since a check began to fail cannot rule out an uplink failure.
#[derive(Clone, Copy, Debug)]
struct SampleGaps {
    /// Whether checks are failing in several networks, but too few were probed for a reliable
    /// ratio.
    is_inconclusive: bool,
    /// Whether a probe response must prove that the uplink works. That applies if this node has
    /// probed few checks, but has checks in enough networks to test the uplink.
    needs_response: bool,
}

impl Brake {
    /// Returns the brake's state for the address `family`, or `None` if it is not engaged for it.
    pub(crate) const fn current_hold(&self, family: usize) -> Option<BrakeHold> {
        self.holds[family]
    }

    /// Returns whether the brake is engaged, for IPv4 and for IPv6.
    #[must_use]
    pub const fn engaged_families(&self) -> [bool; 2] {
        [self.holds[0].is_some(), self.holds[1].is_some()]
    }

    /// Returns for how long the brake has been engaged, or `None` if it is released.
    #[must_use]
    pub fn engaged_duration(&self, now: Time) -> Option<Duration> {
        self.engaged_since().map(|since| now.since(since))
    }

    fn engaged_since(&self) -> Option<Time> {
        self.holds.iter().flatten().map(|hold| hold.since).min()
    }

    /// Returns the next time to send failure counts to peers or to re-evaluate the engaged brake.
    pub(crate) fn next_timeout(&self) -> Time {
        let at = |time: Option<Time>| time.unwrap_or(Time::NEVER);
        at(self.send_at).min(at(self.review_at))
    }

    /// Decides whether `check` may turn Down, and engages the brake if necessary. It is called
    /// before a second opinion is requested, and again before the Down is written.
    pub(crate) fn evaluate_down(&mut self, survey: &Survey<'_>, check: &Check) -> Clearance {
        let Some(path) = check.probing().map(|probing| &probing.path) else {
            return Clearance::Open;
        };
        // References are exempt, as are origins that responded and failures accepted as real.
        if check.meta.reference || !path.failing || path.is_accepted {
            return Clearance::Open;
        }
        let family = family_of(check.meta.network);
        if self.current_hold(family).is_some() {
            return Clearance::Held { first: false };
        }
        let (now, since) = (survey.now, path.failed_at);
        if since.is_some() && since <= self.split_at[family] {
            return Clearance::Open;
        }
        let Some(cleared) = self.try_clear(survey, family, since) else {
            let since = since.unwrap_or(now);
            if self.find_split(survey, family, since) {
                return Clearance::Open;
            }
            let first = self.engage(now, since, family, survey.config);
            return Clearance::Held { first };
        };
        if let Some(since) = since.filter(|&since| survey.outruns_schedule(check, since)) {
            let sample =
                (cleared.sample).unwrap_or_else(|| self.sample_gaps(survey, family, since));
            self.cleared[family] = Some(CachedClearance {
                sample: Some(sample),
                ..cleared
            });
            if sample.is_inconclusive {
                return Clearance::NeedsEvidence(Missing::Sample);
            }
            if sample.needs_response && !self.controls[family].has_response(since) {
                return Clearance::NeedsEvidence(Missing::Response);
            }
        }
        let isolated = survey.config.isolated + brake_extension(path.took.min(check.meta.timeout));
        let until = since.map_or(now, |since| since + isolated);
        if until > now && cleared.lossy {
            Clearance::RetryAt(until)
        } else {
            Clearance::Open
        }
    }

    /// Decides whether the brake can stay off for a check that first failed at `since`. Returns
    /// `None` if the brake must engage. The decision needs a scan of all probed checks, so it is
    /// cached for checks that began to fail at about the same time.
    fn try_clear(
        &mut self,
        survey: &Survey<'_>,
        family: usize,
        since: Option<Time>,
    ) -> Option<CachedClearance> {
        if let Some(cleared) = self.cleared[family]
            && let (Some(one), Some(other)) = (cleared.since, since)
        {
            let apart = one.since(other).max(other.since(one));
            let lasts = survey.config.survey_lasts;
            if survey.now.since(cleared.at) < lasts && apart < lasts {
                return Some(cleared);
            }
        }
        let [alone, world] = self.collect_facts(survey, family, since);
        match decide_for_family(&alone, &world, survey.config) {
            BrakeDecision::Hold | BrakeDecision::Blind => None,
            BrakeDecision::Free(_) => {
                self.cleared[family] = Some(CachedClearance {
                    at: survey.now,
                    since,
                    lossy: survey.loses_packets(),
                    sample: None,
                });
                self.cleared[family]
            }
        }
    }

    /// Returns why the probes of the address `family` after `since` cannot rule out an uplink
    /// failure.
    fn sample_gaps(&self, survey: &Survey<'_>, family: usize, since: Time) -> SampleGaps {
        let config = survey.config;
        let own = survey.own_failure_counts(SurveyWindow::Since(since));
        let shares = own
            .into_iter()
            .chain(self.sum_peer_counts(survey.now, config));
        let pooled = shares.fold(FailureShare::default(), |all, it| add_counts(&all, &it));
        SampleGaps {
            is_inconclusive: pooled.networks.count_ones() >= config.networks
                && !is_conclusive(&pooled, config),
            needs_response: checks_probed(&own[family]) < config.many
                && survey.has_enough_networks(family),
        }
    }

    /// Decides whether the brake stays engaged for the address `family`. If it is not engaged,
    /// returns `Hold`, which the caller treats as no change.
    pub(crate) fn review_hold(&mut self, survey: &Survey<'_>, family: usize) -> BrakeDecision {
        let Some(mut hold) = self.holds[family] else {
            return BrakeDecision::Hold;
        };
        let [alone, world] = self.collect_facts(survey, family, None);
        let dark = [None, Some(family)].map(|of| survey.reference_state(of) == References::Dead);
        hold.lost_references |= dark.contains(&true);
        hold.was_widespread = alone.is_widespread(survey.config);
        self.holds[family] = Some(hold);
        if !hold.lost_references && self.find_split(survey, family, hold.failed_at) {
            return BrakeDecision::Free(ReleaseCause::Split);
        }
        decide_for_family(&alone, &world, survey.config)
    }

    /// Returns whether some origins of `family` have passed steadily after others began to fail at
    /// `since`, and records that.
    fn find_split(&mut self, survey: &Survey<'_>, family: usize, since: Time) -> bool {
        let (now, mutations) = (survey.now, survey.mutations());
        self.evidence.refresh(now, survey.checks, survey.config);
        let query = SplitQuery {
            now,
            family,
            since,
            needs_reference: survey.reference_state(Some(family)) != References::None,
            mutations,
        };
        let is_split = survey.reference_state(None) != References::Dead
            && !mutations.is_enabled(Mutation::BrakeHidesAThird)
            && self.evidence.shows_split(query, survey.config);
        if is_split {
            (self.split_at[family], self.signs) = (Some(now), None);
        }
        is_split
    }

    /// Returns whether each engaged brake has stayed on although its checks were probed again.
    pub(crate) fn has_outlasted_evidence(&self) -> bool {
        let mut holds = self.holds.iter().enumerate();
        holds.all(|(family, hold)| hold.is_none_or(|it| self.evidence.covers(family, it.failed_at)))
    }

    /// Records the evidence that the member `from` has sent.
    pub(crate) fn on_evidence(&mut self, now: Time, from: NodeId, of: PerFamily<PathEvidence>) {
        self.evidence.record_peer(now, from, of);
    }

    /// Returns the evidence that accompanies [`take_failure_counts`](Self::take_failure_counts).
    pub(crate) const fn last_evidence(&self) -> PerFamily<PathEvidence> {
        self.evidence.own()
    }

    /// Returns the inputs of the brake rules, first for the address `family` alone and then for
    /// both families together. `since` is the time at which the evaluated check first failed, or
    /// `None` when an engaged brake is re-evaluated.
    fn collect_facts(
        &self,
        survey: &Survey<'_>,
        family: usize,
        since: Option<Time>,
    ) -> [BrakeFacts; 2] {
        let (now, config) = (survey.now, survey.config);
        let hold = self.current_hold(family);
        let held_for = hold.map(|hold| now.since(hold.since));
        let own = survey.own_failure_counts(self.survey_window(now, since, hold, config));
        let peers = self.sum_peer_counts(now, config);
        let world = BrakeFacts {
            own: add_counts(&own[0], &own[1]),
            peers: add_counts(&peers[0], &peers[1]),
            members: survey.peer_count(),
            braked: survey.braked_peer_count(family),
            references: survey.reference_state(None),
            reference_wait: survey.reference_wait(),
            unconfirmed_wait: survey.unconfirmed_wait(),
            held_for,
            was_widespread: hold.is_some_and(|hold| hold.was_widespread),
        };
        let alone = BrakeFacts {
            own: own[family],
            peers: peers[family],
            references: survey.reference_state(Some(family)),
            ..world
        };
        [alone, world]
    }

    /// Returns the time window over which this node counts its own probes for the failure ratio.
    fn survey_window(
        &self,
        now: Time,
        since: Option<Time>,
        hold: Option<BrakeHold>,
        config: &BrakeConfig,
    ) -> SurveyWindow {
        match (hold, since) {
            (Some(hold), _) => SurveyWindow::Held(hold.failed_at),
            (None, Some(since)) => SurveyWindow::Since(since),
            (None, None) => SurveyWindow::Recent(self.longest_peer_window(now, config)),
        }
    }

    /// Returns the signs of a local network fault in the address `family`. The result is cached
    /// briefly, because it takes a scan of all probed checks and a mass failure needs it often.
    pub(crate) fn path_signs(&mut self, survey: &Survey<'_>, family: usize) -> PathSigns {
        let (now, checks, config) = (survey.now, survey.checks, survey.config);
        let cached = (self.signs).filter(|(at, _)| now.since(*at) < config.survey_lasts);
        let (at, signs) = cached.unwrap_or_else(|| {
            let (dead, loses_packets) = (
                find_dead_paths(checks, now, config),
                loses_packets(checks, now, config),
            );
            let of_family = |family: usize| PathSigns {
                is_path_dead: dead[family] && !self.reaches_survivors(survey, family),
                loses_packets,
            };
            (now, [0, 1].map(of_family))
        });
        self.signs = Some((at, signs));
        let mut signs = signs[family];
        signs.is_path_dead |=
            now < self.unproven_until[family] && !has_any_response(checks, family);
        signs
    }

    /// Returns whether this node reaches the origins of `family` that pass during a split.
    fn reaches_survivors(&mut self, survey: &Survey<'_>, family: usize) -> bool {
        let Some(since) = survey.first_ongoing_failure(family) else {
            return false;
        };
        self.find_split(survey, family, since)
            && self.evidence.covers(family, since)
            && self.evidence.has_own_passing(family)
    }

    /// Treats this node's network path for the address `family` as broken until an origin responds,
    /// or at most until `until`. Call it when a low failure ratio releases the brake, because that
    /// ratio may come from peers' probes alone.
    pub(crate) const fn distrust_path(&mut self, family: usize, until: Time) {
        self.unproven_until[family] = until;
    }

    /// Records the failure counts that the member `from` has sent.
    pub(crate) fn on_failure_counts(&mut self, now: Time, from: NodeId, counts: FamilyCounts) {
        // Do not trust a peer that reports more failures than probes.
        let counts = counts.map(|counts| FailureShare {
            failed: counts.failed.min(counts.probed),
            networks_failed: counts.networks_failed.min(counts.networks_probed),
            ..counts
        });
        self.peers.insert(from, (now, counts));
        if is_worth_reporting(&counts) && self.send_at.is_none() {
            self.send_at = Some(now);
        }
    }

    pub(crate) fn forget_peer(&mut self, node: NodeId) {
        self.peers.remove(&node);
        self.evidence.forget_peer(node);
    }

    /// Returns how far back the failure counts of the peers that report many failures reach.
    fn longest_peer_window(&self, now: Time, config: &BrakeConfig) -> Duration {
        let others = self
            .recent_peer_counts(now, config)
            .filter(|(_, w)| is_worth_reporting(w));
        let longest = others
            .map(|(at, [counts, _])| {
                Duration::from_millis(counts.window_ms.into()).saturating_add(now.since(at))
            })
            .max();
        longest.unwrap_or_default()
    }

    fn recent_peer_counts<'a>(
        &'a self,
        now: Time,
        config: &'a BrakeConfig,
    ) -> impl Iterator<Item = (Time, &'a FamilyCounts)> {
        self.peers
            .values()
            .filter(move |(at, _)| now.since(*at) < config.peer_counts_ttl())
            .map(|(at, counts)| (*at, counts))
    }

    /// Returns the sum of the unexpired failure counts of all peers.
    fn sum_peer_counts(&self, now: Time, config: &BrakeConfig) -> FamilyCounts {
        let recent = self.recent_peer_counts(now, config);
        recent.fold(FamilyCounts::default(), |[v4, v6], (_, it)| {
            [add_counts(&v4, &it[0]), add_counts(&v6, &it[1])]
        })
    }

    /// Schedules an evaluation of the failure counts, after a check that is not Down began to fail.
    pub(crate) fn on_first_failure(&mut self, now: Time, config: &BrakeConfig) {
        if self.send_at.is_none() {
            self.send_at = Some(now + config.telling / 2);
        }
    }

    /// Computes this node's failure counts, and queues them if they are due to be sent.
    pub(crate) fn queue_failure_counts(&mut self, survey: &Survey<'_>) {
        let (now, config) = (survey.now, survey.config);
        let hold = (self.holds.into_iter().flatten()).min_by_key(|hold| hold.since);
        let own = survey.own_failure_counts(self.survey_window(now, None, hold, config));
        if self.poll_send_due(now, &own, config) {
            self.outgoing = Some(own);
            self.evidence.refresh(now, survey.checks, config);
        }
    }

    /// Removes and returns this node's failure counts, if they are waiting to be sent.
    pub(crate) const fn take_failure_counts(&mut self) -> Option<FamilyCounts> {
        self.outgoing.take()
    }

    /// Returns whether to send this node's failure counts `own` to peers now, and schedules the
    /// next send.
    fn poll_send_due(&mut self, now: Time, own: &FamilyCounts, config: &BrakeConfig) -> bool {
        if self.send_at.is_none_or(|at| at > now) {
            return false;
        }
        self.peers
            .retain(|_, (at, _)| now.since(*at) < config.peer_counts_ttl());
        if is_worth_reporting(own) {
            self.many_failed_at = Some(now);
        }
        let lately = self
            .many_failed_at
            .is_some_and(|at| now.since(at) < config.peer_counts_ttl());
        // A member that engaged its brake because its peers did needs results from many checks to
        // release it.
        let should_send = lately
            || self.engaged_since().is_some()
            || self
                .peers
                .values()
                .any(|(_, counts)| is_worth_reporting(counts));
        self.send_at = should_send.then(|| now + config.telling);
        should_send
    }

    /// Returns whether a review of the engaged brake is due, and if so schedules the next one.
    pub(crate) fn poll_review_due(&mut self, now: Time, config: &BrakeConfig) -> bool {
        let due = self.review_at.is_some_and(|at| at <= now);
        if due {
            self.review_at = Some(now + config.review_period());
        }
        due
    }

    /// Engages the brake for `family`. Returns `true` if it was not engaged for any family before.
    fn engage(&mut self, now: Time, failed_at: Time, family: usize, config: &BrakeConfig) -> bool {
        let first = self.engaged_since().is_none();
        if first {
            self.review_at = Some(now + config.review_period());
        }
        self.holds[family].get_or_insert(BrakeHold {
            since: now,
            failed_at,
            lost_references: false,
            was_widespread: false,
        });
        first
    }

    /// Releases the brake for `family`. Returns `true` if it is now released for both families.
    pub(crate) fn release(&mut self, family: usize) -> bool {
        self.holds[family] = None;
        let last = self.engaged_since().is_none();
        if last {
            self.review_at = None;
        }
        last
    }
}

#[cfg(test)]
mod tests;
