//! The state of this node's network path to the origins, for each address family.
//!
//! Before a failure without a response becomes a Down, the [`listener`] looks for a proof of the path in
//! the scheduled probes. Without one, a [`sampler`] probes other origins. The brake, the votes, the local
//! verdicts and the blind state all read the result. `docs/design/path.md` describes the rules.
//!
//! Four further rules have their tests in `watchfire-sim run --uplink`:
//!
//! - A test starts with the second failure. A later one would delay the Down, and miss packet loss in
//!   a small POP.
//! - A test only halves the count of lost probes, so that one lucky test does not end the protection.
//! - Members combine samples that are too small, or a failure of most origins would be held for longer.
//! - A hold by the brake discards the earlier votes, which could otherwise confirm a Down after the outage.

mod listener;
mod panel;
mod sampler;
mod summary;
mod test;

use watchfire_wire::{CheckId, Time, Vote};

use self::listener::Listener;
use self::panel::Population;
use self::sampler::Sampler;
pub(crate) use self::summary::Summaries;
pub(crate) use super::checks::family_of;
use super::checks::{Check, Checks};
use super::config::BrakeConfig;
use super::context::Ctx;
use super::failure::{Failures, Symptom};
use crate::limits::{FAILURES_PER_LOST_PROBE, PATH_ORIGINS_MIN, UNCONFIRMED_WAIT};

/// The reason why failures without a response cannot become a Down yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Obstacle {
    /// The path is dead, or its packet loss has reached the brake's threshold.
    Outage,
    /// Packet loss can explain this number of failures.
    Loss,
    /// A test has been requested.
    Untested,
}

/// The checks on which single votes are wanted.
pub(crate) type Requests = Vec<CheckId>;

/// The state of a node's path to the origins of one address family.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PathState {
    /// No test has run, or too few origins exist to distinguish their failure from the path's.
    #[default]
    Unknown,
    /// Origins have responded.
    Working {
        /// The start of the last test.
        since: Time,
    },
    /// Origins that had just responded did not respond again.
    Lossy {
        /// The number of repeated probes that were lost.
        lost: u8,
        /// Whether the failure ratio of the test has reached the brake's threshold.
        is_heavy: bool,
    },
    /// Practically no origin responds, or no reference address does.
    Dead {
        /// Whether the origins are silent, and not only the reference addresses.
        is_unreachable: bool,
        /// Whether another member reaches an origin that is silent here.
        is_cut_off: bool,
    },
}

impl PathState {
    /// Returns whether the path is dead.
    #[must_use]
    pub(crate) const fn is_dead(self) -> bool {
        matches!(self, Self::Dead { .. })
    }

    /// Returns whether the path reaches practically no origin.
    #[must_use]
    pub const fn is_unreachable(self) -> bool {
        matches!(
            self,
            Self::Dead {
                is_unreachable: true,
                ..
            }
        )
    }

    /// Returns whether a failure says nothing about its origin.
    pub(crate) const fn is_holding(self) -> bool {
        matches!(self, Self::Dead { .. } | Self::Lossy { is_heavy: true, .. })
    }

    pub(crate) const fn is_cut_off(self) -> bool {
        matches!(
            self,
            Self::Dead {
                is_cut_off: true,
                ..
            }
        )
    }
}

/// The paths for IPv4 and for IPv6.
#[derive(Clone, Debug, Default)]
pub(crate) struct Paths {
    pub(crate) states: [PathState; 2],
    samplers: [Sampler; 2],
    listeners: [Listener; 2],
}

impl Paths {
    pub(crate) fn next_timeout(&self) -> Time {
        self.samplers[0]
            .next_timeout()
            .min(self.samplers[1].next_timeout())
    }

    /// Requests a test of `family`. To judge a timeout, the test must also rule out packet loss.
    pub(crate) fn request_test(&mut self, family: usize, is_timeout: bool) {
        if !self.states[family].is_holding() {
            self.samplers[family].request_test(is_timeout);
        }
    }

    /// Records a scheduled probe of `check`, which got a response unless it has a `symptom`.
    pub(crate) fn record_result(
        &mut self,
        ctx: &mut Ctx<'_>,
        check: &Check,
        started_at: Time,
        symptom: Option<Symptom>,
    ) {
        self.listeners[family_of(check.meta.network)]
            .record_result(ctx, check.id, started_at, symptom);
    }

    /// Starts to collect evidence from the scheduled probes, if the `failures` of `check` lack it.
    pub(crate) fn listen(
        &mut self,
        ctx: &mut Ctx<'_>,
        checks: &Checks,
        check: &Check,
        failures: Failures,
    ) {
        let family = family_of(check.meta.network);
        if self.is_trusted(family) && !self.needs_no_test(ctx.now, check, failures) {
            self.listeners[family].listen(ctx, checks, check, failures);
        }
    }

    /// Returns whether no test has put the path of `family` in doubt. Only another test can end a doubt.
    fn is_trusted(&self, family: usize) -> bool {
        let sampler = &self.samplers[family];
        sampler.silence.is_none()
            && sampler.lost_repeats() == 0
            && (sampler.is_running() || !self.may_be_silent(family))
    }

    /// Returns whether the `failures` of `check` are known to be the origin's, without a test.
    pub(crate) fn needs_no_test(&self, now: Time, check: &Check, failures: Failures) -> bool {
        let family = family_of(check.meta.network);
        let hangs_again = failures.symptom == Symptom::Hang && check.is_known_to_hang(now);
        self.is_trusted(family) && (hangs_again || self.listeners[family].has_proof(failures))
    }

    /// Returns the reason why the `failures` of `check` cannot become a shared or local Down, if there is
    /// one, and requests the necessary test. Packet loss is no reason from `loss_ends_at` on.
    pub(crate) fn find_obstacle(
        &mut self,
        now: Time,
        check: &mut Check,
        failures: Failures,
        loss_ends_at: Time,
    ) -> Option<Obstacle> {
        let family = family_of(check.meta.network);
        let state = self.states[family];
        if state.is_holding() {
            return Some(Obstacle::Outage);
        }
        if let PathState::Lossy { lost, .. } = state
            && failures.is_timeout()
            && failures.count < FAILURES_PER_LOST_PROBE * (lost + 1)
            && now < loss_ends_at
        {
            self.request_test(family, true);
            return Some(Obstacle::Loss);
        }
        if !self.needs_no_test(now, check, failures)
            && !self.require_test(family, failures.since, failures.needs_repeats())
        {
            return Some(Obstacle::Untested);
        }
        if failures.symptom == Symptom::Hang
            && self.is_trusted(family)
            && !check.is_known_to_hang(now)
        {
            check.update_rare_state(|rare| rare.hung_at = Some(now));
        }
        None
    }

    /// Returns whether the state of `family` rests on a test after `since`, and requests one if not.
    fn require_test(&mut self, family: usize, since: Time, is_timeout: bool) -> bool {
        // One silent family may be part of an outage of both.
        self.samplers[family].require_test(since, is_timeout)
            && (self.samplers[family].silence.is_none()
                || self.samplers[1 - family].require_test(since, false))
    }

    /// Returns whether several origins of `family` were silent in the last test, and none responded.
    pub(crate) fn is_silent(&self, family: usize) -> bool {
        (self.samplers[family].silence.as_ref())
            .is_some_and(|silence| silence.panel.own.origins >= PATH_ORIGINS_MIN)
    }

    /// Returns whether the latest test of `family`, which may be running, lacks responses.
    pub(crate) fn may_be_silent(&self, family: usize) -> bool {
        (self.samplers[family].test.as_ref())
            .is_some_and(|test| test.panel.own.origins >= PATH_ORIGINS_MIN && !test.is_reached())
    }

    /// Returns whether the path of `family` is dead, or a recent test has found silence or packet loss.
    pub(crate) fn is_impaired(&self, now: Time, family: usize) -> bool {
        let is_recent = self.samplers[family]
            .tested_at
            .is_some_and(|at| now.saturating_duration_since(at) < UNCONFIRMED_WAIT);
        let is_lossy = matches!(self.states[family], PathState::Lossy { .. });
        self.states[family].is_holding() || is_recent && (is_lossy || self.is_silent(family))
    }

    /// Tests `family` again if it is silent, because one of its origins has started to respond.
    pub(crate) fn on_recovery(&mut self, family: usize) {
        self.samplers[family].on_recovery();
    }

    pub(crate) fn on_probe_result(&mut self, now: Time, request_id: u64, result: Vote) {
        self.samplers[(request_id >> 8 & 1) as usize].on_probe_result(now, request_id, result);
    }

    pub(crate) fn on_pass_vote(&mut self, now: Time, check: CheckId) {
        self.samplers
            .iter_mut()
            .for_each(|sampler| sampler.on_pass_vote(now, check));
    }

    /// Starts the probes that are due, and updates the states. Appends the checks on which a vote
    /// is wanted to `votes`. Returns whether a test has ended or a state has changed.
    pub(crate) fn advance(
        &mut self,
        ctx: &mut Ctx<'_>,
        checks: &Checks,
        votes: &mut Requests,
    ) -> bool {
        let mut has_changed = false;
        // The second pass lets the samplers react to new states.
        for _ in 0..2 {
            for family in 0..2 {
                let (state, sampler) = (self.states[family], &mut self.samplers[family]);
                let was_silent = sampler.silence.is_some();
                has_changed |= sampler.advance(
                    ctx,
                    (checks, family),
                    (state.is_dead(), state.is_holding()),
                    votes,
                );
                if sampler.silence.is_some() && !was_silent {
                    self.request_test(1 - family, false);
                }
            }
            let states = [0, 1].map(|family| self.evaluate(family, &ctx.config.brake));
            has_changed |= core::mem::replace(&mut self.states, states) != states;
        }
        has_changed
    }

    /// Returns whether the path of `family` is dark, and the other family is no alternative.
    pub(crate) fn is_fully_unreachable(&self, family: usize) -> bool {
        let has_other =
            |silence: &sampler::FailedPathTest| silence.panel.other.origins >= PATH_ORIGINS_MIN;
        self.states[family].is_unreachable()
            && (self.states[1 - family].is_unreachable()
                || !self.samplers[family]
                    .silence
                    .as_ref()
                    .is_some_and(has_other))
    }

    /// Returns whether this node reaches nothing, while other members do.
    pub(crate) fn is_blind(&self) -> bool {
        (0..2).any(|family| self.states[family].is_cut_off() && self.is_fully_unreachable(family))
    }

    /// Returns whether at least `share` thousandths of the probes in the last test of `family` failed.
    pub(crate) fn has_failure_ratio(&self, family: usize, share: u64) -> bool {
        let test = self.samplers[family].test.as_ref();
        let (failed, all) = test.map_or((0, 0), test::Test::failure_counts);
        failed > 0 && failed * 1_000 >= all * share
    }

    /// Returns whether only the reference addresses responded in the last test of `family`.
    pub(crate) fn reaches_only_references(&self, family: usize) -> bool {
        let test = self.samplers[family].test.as_ref();
        test.is_some_and(|test| test.count_responding_references() > 0 && !test.reaches_origins())
    }

    fn evaluate(&self, family: usize, config: &BrakeConfig) -> PathState {
        let (sampler, before) = (&self.samplers[family], self.states[family]);
        if let Some(silence) = &sampler.silence {
            let is_cut_off = silence.cut_off_until.is_some() && silence.is_unreachable;
            if !is_cut_off && !self.suggests_outage(family, config) {
                return PathState::Unknown;
            }
            return PathState::Dead {
                is_unreachable: silence.is_unreachable,
                is_cut_off,
            };
        }
        let lost = sampler.lost_repeats();
        match (&sampler.test, sampler.tested_at) {
            (Some(test), _) if lost > 0 => {
                let share = match before.is_holding() {
                    true => config.release_share,
                    false if test.failure_counts().1 >= config.large_sample => config.share,
                    false => config.small_sample_share,
                };
                let is_heavy = match sampler.is_running() {
                    true => before.is_holding(),
                    false => {
                        is_wide(test.panel.own, config) && self.has_failure_ratio(family, share)
                    }
                };
                PathState::Lossy { lost, is_heavy }
            }
            (Some(test), Some(since)) if !test.panel.witnesses.is_empty() => {
                PathState::Working { since }
            }
            _ => PathState::Unknown,
        }
    }

    /// Returns whether so much is silent that the uplink is a likelier cause than the origins.
    fn suggests_outage(&self, family: usize, config: &BrakeConfig) -> bool {
        let panel = |family: usize| {
            self.samplers[family]
                .silence
                .as_ref()
                .map(|silence| &silence.panel)
        };
        match (panel(family), panel(1 - family)) {
            (None, _) => false,
            (Some(own), _) if own.references > 0 => true,
            (Some(own), Some(other)) => {
                let both = Population {
                    origins: own.own.origins + other.own.origins,
                    networks: own.own.networks + other.own.networks,
                };
                other.references > 0 || is_wide(both, config)
            }
            // One provider may host all origins of the smaller family.
            (Some(panel), None) => {
                let (own, other) = (panel.own.networks as u64, panel.other.networks as u64);
                is_wide(panel.own, config)
                    && (own >= config.networks_of_family.into()
                        || own * 1_000 >= (own + other) * config.share)
            }
        }
    }
}

/// Returns whether `population` is too diverse to fail all at once.
const fn is_wide(population: Population, config: &BrakeConfig) -> bool {
    population.origins as u64 >= config.min_origins
        && population.networks >= config.networks as usize
}
