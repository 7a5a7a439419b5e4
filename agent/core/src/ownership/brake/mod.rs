//! The brake: where so much fails at once that the POP's own uplink may be at
//! fault, new Downs are held back.
//!
//! A node sees the outcomes of its own probes, and hears of those of others
//! while much fails ([`FailureShare`]). What counts is each check's first failure
//! while it was good, weighed against all that were probed in the same time, so
//! that the share is known before the first Down would be written. It is taken
//! by checks and by networks: one tenant with many names, or one network with
//! many origins, is no uplink.
//!
//! IPv4 and IPv6 have ways of their own into the world, and one may die alone: what
//! is known of a family of addresses is judged apart where that is enough to go by.
//!
//! Each node decides for itself; there is no vote. A held Down is not written,
//! so tables need no filter.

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

/// What a node has heard of others' probes, and its own holds.
#[derive(Clone, Debug, Default)]
pub struct Brake {
    holds: Families<Option<BrakeHold>>,
    heard: BTreeMap<NodeId, (Time, Families<FailureShare>)>,
    /// When so much failed here last that others should hear of it.
    foul_at: Option<Time>,
    tell_at: Option<Time>,
    review_at: Option<Time>,
    free: Families<Option<Free>>,
    /// What others are to be told of this node's probes.
    telling: Option<Families<FailureShare>>,
    /// The cached result of [`Brake::path_signs`], and the time at which it was computed.
    signs: Option<(Time, Families<PathSigns>)>,
    /// Until then it has yet to show that its own way is back, see [`Brake::begins_anew`].
    unproven_until: Families<Time>,
    pub(crate) controls: Families<ControlProbes>,
}

/// What the brake makes of a Down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Clearance {
    /// It may go on.
    Open,
    /// It is evaluated again at this time, because the path loses packets.
    OpensAt(Time),
    /// It waits, because too few checks have been probed to rule out an uplink failure.
    Lacks(Missing),
    /// It is held.
    Shut {
        /// It is the first that is.
        first: bool,
    },
}

/// The evidence that a Down is waiting for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Missing {
    /// More scheduled probes, because checks are failing in several networks.
    Sample,
    /// A response to any probe that started after the failure.
    Response,
}

/// New Downs of a family of addresses are held.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BrakeHold {
    pub(crate) since: Time,
    /// The first failure of the check that engaged the brake.
    failing_since: Time,
    /// All references were Down meanwhile: what failed then says nothing now.
    pub(crate) was_dark: bool,
    /// Whether nearly all checks failed at some time during the hold. The longer wait for the
    /// references then still applies while the uplink recovers.
    was_widespread: bool,
}

/// That nothing was held at a moment.
#[derive(Clone, Copy, Debug)]
struct Free {
    at: Time,
    /// For a check that had failed since then.
    since: Option<Time>,
    /// The path loses packets.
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
    /// The hold on a family of addresses, if there is one.
    pub(crate) const fn hold_on(&self, family: usize) -> Option<BrakeHold> {
        self.holds[family]
    }

    /// Whether new Downs are held: those of IPv4 addresses, and of IPv6.
    #[must_use]
    pub const fn is_held(&self) -> [bool; 2] {
        [self.holds[0].is_some(), self.holds[1].is_some()]
    }

    /// For how long any have been.
    #[must_use]
    pub fn held_for(&self, now: Time) -> Option<Duration> {
        self.held_since().map(|since| now.since(since))
    }

    fn held_since(&self) -> Option<Time> {
        self.holds.iter().flatten().map(|hold| hold.since).min()
    }

    /// When something is to be told or looked at.
    pub(crate) fn next_timeout(&self) -> Time {
        let at = |time: Option<Time>| time.unwrap_or(Time::NEVER);
        at(self.tell_at).min(at(self.review_at))
    }

    /// May this check be called Down? Asked before a second opinion is, and again
    /// before the Down is written.
    pub(crate) fn gate(&mut self, survey: &Survey<'_>, check: &Check) -> Clearance {
        let Some(path) = check.probing().map(|probing| &probing.path) else {
            return Clearance::Open;
        };
        // Whatever answers has a path to it.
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

    /// That nothing is held, for a Down that has failed since then. It takes a
    /// survey of all that is probed: in a mass event one serves the Downs of a
    /// moment that began to fail together.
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

    /// What to do now with what is held of a family.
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

    /// Over which time this node's own probes count.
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

    /// It lets go because much passes in the POP, and forgets what failed here. That may be
    /// others' passes alone: until an origin answers this node, or until then, it sees nothing.
    pub(crate) const fn begins_anew(&mut self, family: usize, until: Time) {
        self.unproven_until[family] = until;
    }

    /// A member tells how its probes fare.
    pub(crate) fn hear(&mut self, now: Time, from: NodeId, failure_share: Families<FailureShare>) {
        // No more fails than was probed, whoever says so.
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

    /// How far back the failures go of others that tell of many.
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

    /// What others said lately, added up.
    fn others(&self, now: Time, config: &BrakeConfig) -> Families<FailureShare> {
        let recent = self.recent(now, config);
        recent.fold(
            Default::default(),
            |[v4, v6]: Families<FailureShare>, (_, it)| [sum(&v4, &it[0]), sum(&v6, &it[1])],
        )
    }

    /// A probe of a good check failed: soon the others are to hear whether that
    /// is all.
    pub(crate) fn failed(&mut self, now: Time, config: &BrakeConfig) {
        if self.tell_at.is_none() {
            self.tell_at = Some(now + config.telling / 2);
        }
    }

    /// Looks at this node's own probes, and whether others are to hear of them now.
    pub(crate) fn tell(&mut self, survey: &Survey<'_>) {
        let (now, config) = (survey.now, survey.config);
        let hold = (self.holds.into_iter().flatten()).min_by_key(|hold| hold.since);
        let own = survey.own(self.span(now, None, hold, config));
        if self.tells(now, &own, config) {
            self.telling = Some(own);
        }
    }

    /// What a few members are to be told of this node's probes.
    pub(crate) const fn take_telling(&mut self) -> Option<Families<FailureShare>> {
        self.telling.take()
    }

    /// Takes this node's own share of failures. True if others are to be told now.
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

    /// It is time for a braked node to look again.
    pub(crate) fn reviews(&mut self, now: Time, config: &BrakeConfig) -> bool {
        let due = self.review_at.is_some_and(|at| at <= now);
        if due {
            self.review_at = Some(now + config.review_period());
        }
        due
    }

    /// From now on this node holds new Downs of a family. True if it held none of
    /// any.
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

    /// It holds those of a family no longer. True if it holds none of any.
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
