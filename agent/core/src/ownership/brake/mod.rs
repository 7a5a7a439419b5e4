//! The brake holds back new Downs while so many checks fail that the POP's uplink may be the cause.
//!
//! A node counts the results of its own probes, and exchanges these counts ([`FailureShare`]) with
//! peers while many checks fail. The failure ratio compares the first failures of checks that are
//! not Down with all probes in the same window, so it is known before the first Down is due. It is
//! computed both by checks and by networks, so that one tenant with many names, or one network with
//! many origins, is not mistaken for the uplink.
//!
//! IPv4 and IPv6 can fail independently, so each address family is evaluated separately if its
//! sample is large enough. Each node decides for itself, without a vote. A held Down is never
//! written, so tables need no filter.

mod control_probes;
mod rules;
mod survey;

use core::time::Duration;
use std::collections::BTreeMap;

use watchfire_wire::message::replica::FailureShare;
use watchfire_wire::{NodeId, Time};

use self::control_probes::ControlProbes;
use self::rules::{BrakeFacts, References, checks, is_conclusive, is_foul, rule_of_family, sum};
pub(crate) use self::rules::{Families, Freed, Ruling, family_of};
pub(crate) use self::survey::{
    Survey, failing, fails, reaches_origins, sees_nothing, would_be_down,
};
use self::survey::{SurveyWindow, any_answers, loses_packets};
use super::checks::{Check, CheckIx, Checks, PathSigns};
use super::config::BrakeConfig;
use super::context::Ctx;
use super::timeouts::brake_extension;

/// The state of this node's brake, and the failure counts that it has received from peers.
#[derive(Clone, Debug, Default)]
pub struct Brake {
    holds: Families<Option<BrakeHold>>,
    heard: BTreeMap<NodeId, (Time, Families<FailureShare>)>,
    /// The last time that this node's own failure ratio was high enough to report to peers.
    foul_at: Option<Time>,
    tell_at: Option<Time>,
    review_at: Option<Time>,
    free: Families<Option<Free>>,
    /// This node's failure counts, if they are waiting to be sent to peers.
    telling: Option<Families<FailureShare>>,
    /// The cached result of [`Brake::path_signs`], and the time at which it was computed.
    signs: Option<(Time, Families<PathSigns>)>,
    /// The time until which this node's own path is distrusted. See [`Brake::distrust_path`].
    unproven_until: Families<Time>,
    pub(crate) controls: Families<ControlProbes>,
}

/// The brake's decision on one pending Down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Clearance {
    /// The Down may proceed.
    Open,
    /// The Down is evaluated again at this time, because the path loses packets.
    OpensAt(Time),
    /// The Down waits, because too few checks have been probed to rule out an uplink failure.
    Lacks(Missing),
    /// The Down is held, because the brake is engaged.
    Shut {
        /// Whether this Down engaged the brake, which was released for both families before.
        first: bool,
    },
}

/// The evidence that a Down is waiting for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Missing {
    /// The Down needs more scheduled probes, because checks are failing in several networks.
    Sample,
    /// The Down needs a response to any probe that started after the failure.
    Response,
}

/// The state of the brake for an address family while it is engaged.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BrakeHold {
    pub(crate) since: Time,
    /// The time of the first failure of the check that engaged the brake.
    failing_since: Time,
    /// Whether all references were Down during the hold, which invalidates the held failures.
    pub(crate) was_dark: bool,
    /// Whether nearly all checks failed at some time during the hold. The longer wait for the
    /// references then still applies while the uplink recovers.
    was_widespread: bool,
}

/// A cached decision that the brake need not engage.
#[derive(Clone, Copy, Debug)]
struct Free {
    at: Time,
    /// The time of the first failure of the check for which the decision was made.
    since: Option<Time>,
    /// Whether the path was losing packets.
    lossy: bool,
    /// The gaps in the sample. They are computed only when a Down depends on them.
    sample: Option<SampleGaps>,
}

/// The reasons why the probes since a first failure cannot rule out an uplink failure.
#[derive(Clone, Copy, Debug)]
struct SampleGaps {
    /// Checks are failing in several networks, and the failure ratio is not yet conclusive.
    is_inconclusive: bool,
    /// This node has probed few checks, but has enough networks for control probes.
    needs_response: bool,
}

impl Brake {
    /// Returns the hold on `family`, or `None` if the brake is not engaged for it.
    pub(crate) const fn hold_on(&self, family: usize) -> Option<BrakeHold> {
        self.holds[family]
    }

    /// Returns whether the brake is engaged, for IPv4 and for IPv6.
    #[must_use]
    pub const fn is_held(&self) -> [bool; 2] {
        [self.holds[0].is_some(), self.holds[1].is_some()]
    }

    /// Returns for how long the brake has been engaged, or `None` if it is released.
    #[must_use]
    pub fn held_for(&self, now: Time) -> Option<Duration> {
        self.held_since().map(|since| now.since(since))
    }

    fn held_since(&self) -> Option<Time> {
        self.holds.iter().flatten().map(|hold| hold.since).min()
    }

    /// Returns the next time at which failure counts must be sent or a hold must be reviewed.
    pub(crate) fn next_timeout(&self) -> Time {
        let at = |time: Option<Time>| time.unwrap_or(Time::NEVER);
        at(self.tell_at).min(at(self.review_at))
    }

    /// Decides whether `check` may turn Down, and engages the brake if necessary. It is called
    /// before a second opinion is requested, and again before the Down is written.
    pub(crate) fn gate(&mut self, survey: &Survey<'_>, check: &Check) -> Clearance {
        let Some(path) = check.probing().map(|probing| &probing.path) else {
            return Clearance::Open;
        };
        // References are exempt, as are origins that responded and failures accepted as real.
        if check.meta.reference || !path.failing || path.believed {
            return Clearance::Open;
        }
        let family = family_of(check.meta.network);
        if self.hold_on(family).is_some() {
            return Clearance::Shut { first: false };
        }
        let (now, since) = (survey.now, path.failed_at);
        let Some(free) = self.free(survey, family, since) else {
            let first = self.hold(now, since.unwrap_or(now), family, survey.config);
            return Clearance::Shut { first };
        };
        if let Some(since) = since.filter(|&since| survey.outruns_schedule(check, since)) {
            let sample = (free.sample).unwrap_or_else(|| self.sample_gaps(survey, family, since));
            self.free[family] = Some(Free {
                sample: Some(sample),
                ..free
            });
            if sample.is_inconclusive {
                return Clearance::Lacks(Missing::Sample);
            }
            if sample.needs_response && !self.controls[family].has_response(since) {
                return Clearance::Lacks(Missing::Response);
            }
        }
        let isolated = survey.config.isolated + brake_extension(path.took.min(check.meta.timeout));
        let until = since.map_or(now, |since| since + isolated);
        if until > now && free.lossy {
            Clearance::OpensAt(until)
        } else {
            Clearance::Open
        }
    }

    /// Returns the decision not to engage for a check that first failed at `since`, or `None` if
    /// the brake must engage. The decision needs a scan of all probed checks, so it is cached for
    /// checks that began to fail at about the same time.
    fn free(&mut self, survey: &Survey<'_>, family: usize, since: Option<Time>) -> Option<Free> {
        if let Some(free) = self.free[family]
            && let (Some(one), Some(other)) = (free.since, since)
        {
            let apart = one.since(other).max(other.since(one));
            let lasts = survey.config.survey_lasts;
            if survey.now.since(free.at) < lasts && apart < lasts {
                return Some(free);
            }
        }
        let [alone, world] = self.facts(survey, family, since);
        match rule_of_family(&alone, &world, survey.config) {
            Ruling::Hold | Ruling::Blind => None,
            Ruling::Free(_) => {
                self.free[family] = Some(Free {
                    at: survey.now,
                    since,
                    lossy: survey.loses_packets(),
                    sample: None,
                });
                self.free[family]
            }
        }
    }

    /// Returns the gaps in the sample of probes since `since`, for the address family `family`.
    fn sample_gaps(&self, survey: &Survey<'_>, family: usize, since: Time) -> SampleGaps {
        let config = survey.config;
        let own = survey.own(SurveyWindow::Since(since));
        let shares = own.into_iter().chain(self.others(survey.now, config));
        let pooled = shares.fold(FailureShare::default(), |all, it| sum(&all, &it));
        SampleGaps {
            is_inconclusive: pooled.networks.count_ones() >= config.networks
                && !is_conclusive(&pooled, config),
            needs_response: checks(&own[family]) < config.many && survey.has_networks(family),
        }
    }

    /// Re-evaluates the hold on `family`. Returns `Hold`, meaning no change, if there is none.
    pub(crate) fn review(&mut self, survey: &Survey<'_>, family: usize) -> Ruling {
        let Some(mut hold) = self.holds[family] else {
            return Ruling::Hold;
        };
        let [alone, world] = self.facts(survey, family, None);
        let dark = [None, Some(family)].map(|of| survey.references(of) == References::Dead);
        hold.was_dark |= dark.contains(&true);
        hold.was_widespread = alone.is_widespread(survey.config);
        self.holds[family] = Some(hold);
        rule_of_family(&alone, &world, survey.config)
    }

    /// Returns the inputs of the rules for `family` alone and for both families together. `since`
    /// is the first failure of the check in question, or `None` for a review of the hold.
    fn facts(&self, survey: &Survey<'_>, family: usize, since: Option<Time>) -> [BrakeFacts; 2] {
        let (now, config) = (survey.now, survey.config);
        let hold = self.hold_on(family);
        let held_for = hold.map(|hold| now.since(hold.since));
        let own = survey.own(self.span(now, since, hold, config));
        let heard = self.others(now, config);
        let world = BrakeFacts {
            own: sum(&own[0], &own[1]),
            heard: sum(&heard[0], &heard[1]),
            members: survey.others(),
            braked: survey.braked(family),
            references: survey.references(None),
            reference_wait: survey.reference_wait(),
            unconfirmed_wait: survey.unconfirmed_wait(),
            held_for,
            was_widespread: hold.is_some_and(|hold| hold.was_widespread),
        };
        let alone = BrakeFacts {
            own: own[family],
            heard: heard[family],
            references: survey.references(Some(family)),
            ..world
        };
        [alone, world]
    }

    /// Returns the window in which this node's own probes are counted.
    fn span(
        &self,
        now: Time,
        since: Option<Time>,
        hold: Option<BrakeHold>,
        config: &BrakeConfig,
    ) -> SurveyWindow {
        match (hold, since) {
            (Some(hold), _) => SurveyWindow::Held(hold.failing_since),
            (None, Some(since)) => SurveyWindow::Since(since),
            (None, None) => SurveyWindow::Lately(self.longest_heard(now, config)),
        }
    }

    /// Returns the state of this node's path to the address family of `ix`. The result is cached
    /// briefly, because it takes a scan of all probed checks and a mass failure needs it often.
    pub(crate) fn path_signs(&mut self, ctx: &Ctx<'_>, checks: &Checks, ix: CheckIx) -> PathSigns {
        let (now, config) = (ctx.now, &ctx.config.brake);
        let cached = self
            .signs
            .filter(|(at, _)| now.since(*at) < config.survey_lasts);
        let (_, signs) = *self.signs.insert(cached.unwrap_or_else(|| {
            let loses_packets = loses_packets(checks, now, config);
            let of_family = |sees_nothing| PathSigns {
                sees_nothing,
                loses_packets,
            };
            (now, sees_nothing(checks, now, config).map(of_family))
        }));
        let family = family_of(checks[ix].meta.network);
        let mut signs = signs[family];
        signs.sees_nothing |= now < self.unproven_until[family] && !any_answers(checks, family);
        signs
    }

    /// Treats this node's path to `family` as broken until an origin responds, or until `until`.
    /// This follows a release for a low failure ratio, which may rest on other members' probes
    /// alone.
    pub(crate) const fn begins_anew(&mut self, family: usize, until: Time) {
        self.unproven_until[family] = until;
    }

    /// Records the failure counts that the member `from` has sent.
    pub(crate) fn hear(&mut self, now: Time, from: NodeId, failure_share: Families<FailureShare>) {
        // Do not trust a peer that reports more failures than probes.
        let failure_share = failure_share.map(|failure_share| FailureShare {
            failed: failure_share.failed.min(failure_share.probed),
            networks_failed: failure_share
                .networks_failed
                .min(failure_share.networks_probed),
            ..failure_share
        });
        self.heard.insert(from, (now, failure_share));
        if is_foul(&failure_share) && self.tell_at.is_none() {
            self.tell_at = Some(now);
        }
    }

    pub(crate) fn forget(&mut self, node: NodeId) {
        self.heard.remove(&node);
    }

    /// Returns the age of the oldest window among the peers that report many failures.
    fn longest_heard(&self, now: Time, config: &BrakeConfig) -> Duration {
        let others = self.recent(now, config).filter(|(_, w)| is_foul(w));
        let longest = others
            .map(|(at, [failure_share, _])| {
                Duration::from_millis(failure_share.window_ms.into()).saturating_add(now.since(at))
            })
            .max();
        longest.unwrap_or_default()
    }

    fn recent<'a>(
        &'a self,
        now: Time,
        config: &'a BrakeConfig,
    ) -> impl Iterator<Item = (Time, &'a Families<FailureShare>)> {
        self.heard
            .values()
            .filter(move |(at, _)| now.since(*at) < config.peer_counts_ttl())
            .map(|(at, failure_share)| (*at, failure_share))
    }

    /// Returns the sum of the unexpired failure counts of all peers.
    fn others(&self, now: Time, config: &BrakeConfig) -> Families<FailureShare> {
        let recent = self.recent(now, config);
        recent.fold(
            Default::default(),
            |[v4, v6]: Families<FailureShare>, (_, it)| [sum(&v4, &it[0]), sum(&v6, &it[1])],
        )
    }

    /// Schedules an evaluation of the failure counts, after a check that is not Down began to fail.
    pub(crate) fn failed(&mut self, now: Time, config: &BrakeConfig) {
        if self.tell_at.is_none() {
            self.tell_at = Some(now + config.telling / 2);
        }
    }

    /// Computes this node's failure counts, and queues them if they are due to be sent.
    pub(crate) fn tell(&mut self, survey: &Survey<'_>) {
        let (now, config) = (survey.now, survey.config);
        let hold = (self.holds.into_iter().flatten()).min_by_key(|hold| hold.since);
        let own = survey.own(self.span(now, None, hold, config));
        if self.tells(now, &own, config) {
            self.telling = Some(own);
        }
    }

    /// Removes and returns this node's failure counts, if they are waiting to be sent.
    pub(crate) const fn take_telling(&mut self) -> Option<Families<FailureShare>> {
        self.telling.take()
    }

    /// Returns whether the counts `own` must be sent to peers now, and schedules the next send.
    fn tells(&mut self, now: Time, own: &Families<FailureShare>, config: &BrakeConfig) -> bool {
        if self.tell_at.is_none_or(|at| at > now) {
            return false;
        }
        self.heard
            .retain(|_, (at, _)| now.since(*at) < config.peer_counts_ttl());
        if is_foul(own) {
            self.foul_at = Some(now);
        }
        let lately = self
            .foul_at
            .is_some_and(|at| now.since(at) < config.peer_counts_ttl());
        // Members that hold because others do can release only on the evidence of many checks.
        let foul = lately
            || self.held_since().is_some()
            || self
                .heard
                .values()
                .any(|(_, failure_share)| is_foul(failure_share));
        self.tell_at = foul.then(|| now + config.telling);
        foul
    }

    /// Returns whether a review of the engaged brake is due, and if so schedules the next one.
    pub(crate) fn reviews(&mut self, now: Time, config: &BrakeConfig) -> bool {
        let due = self.review_at.is_some_and(|at| at <= now);
        if due {
            self.review_at = Some(now + config.review_period());
        }
        due
    }

    /// Engages the brake for `family`. Returns `true` if it was not engaged for any family before.
    fn hold(
        &mut self,
        now: Time,
        failing_since: Time,
        family: usize,
        config: &BrakeConfig,
    ) -> bool {
        let first = self.held_since().is_none();
        if first {
            self.review_at = Some(now + config.review_period());
        }
        self.holds[family].get_or_insert(BrakeHold {
            since: now,
            failing_since,
            was_dark: false,
            was_widespread: false,
        });
        first
    }

    /// Releases the brake for `family`. Returns `true` if it is now released for both families.
    pub(crate) fn let_go(&mut self, family: usize) -> bool {
        self.holds[family] = None;
        let last = self.held_since().is_none();
        if last {
            self.review_at = None;
        }
        last
    }
}

#[cfg(test)]
mod tests;
