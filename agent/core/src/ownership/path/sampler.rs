//! Schedules the tests of one address family, and remembers what they have found.

use core::time::Duration;

use watchfire_wire::timing::Backoff;
use watchfire_wire::{CheckId, ProbePurpose, Time, Vote};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::Requests;
use super::panel::{Panel, Walk};
use super::test::{Finding, Test};
use crate::io::Output;
use crate::limits::{
    PATH_FINDING_TTL, PATH_GAP, PATH_GAP_MAX, PATH_INSIDE_PERCENT, PATH_ORIGINS_MIN, PATH_PANEL,
    PATH_REPEATS, PATH_WALK_MAX, PATH_WATCH_GAP,
};
use crate::ownership::checks::Checks;
use crate::ownership::context::Ctx;

/// The number of votes that are requested when a test finds the path silent.
const FIRST_VOTES: usize = 3;

/// The result of a test in which too few origins responded.
#[derive(Clone, Debug)]
pub(super) struct FailedPathTest {
    pub(super) panel: Panel,
    /// Whether the origins were silent, and not only the reference addresses.
    pub(super) is_unreachable: bool,
    /// The time until which the result holds, unless the path is dead.
    pub(super) expires_at: Time,
    /// The time until which another member is known to reach an origin that is silent here.
    pub(super) cut_off_until: Option<Time>,
}

/// The tests of one address family.
#[derive(Clone, Debug, Default)]
pub(super) struct Sampler {
    pub(super) test: Option<Test>,
    /// The start of the last test with a finding, and of the last one that had repeats.
    pub(super) tested_at: Option<Time>,
    pub(super) repeated_at: Option<Time>,
    pub(super) silence: Option<FailedPathTest>,
    /// The highest number of lost repeats, which halves with each test, and the time of its expiry.
    pub(super) loss: Option<(u8, Time)>,
    /// Whether a test is wanted, and if so whether it needs repeats.
    demand: Option<bool>,
    allowed_at: Time,
    /// The walk that the next test continues.
    walk: Option<Walk>,
    /// The number of tests so far, which makes the request IDs unique.
    number: u32,
    /// While the path is dead: the times of the next probe and of the next test, and the last gap.
    watches_at: Option<Time>,
    retests_at: Time,
    retest_gap: Duration,
    turn: usize,
    /// A silent witness that another member has reached, and the one that is probed to confirm that.
    disputed: Option<usize>,
    confirming: Option<usize>,
}

impl Sampler {
    pub(super) fn next_timeout(&self) -> Time {
        let starts_at = (self.demand.is_some() && !self.is_running()).then_some(self.allowed_at);
        let silence = self.silence.as_ref();
        let times = [
            self.test.as_ref().map(Test::next_timeout),
            starts_at,
            self.watches_at,
            (self.loss.map(|(_, until)| until))
                .filter(|_| !self.is_running() && self.demand.is_none()),
            silence.and_then(|silence| silence.cut_off_until),
            silence
                .map(|silence| silence.expires_at)
                .filter(|_| self.watches_at.is_none()),
        ];
        times.into_iter().flatten().min().unwrap_or(Time::NEVER)
    }

    pub(super) fn request_test(&mut self, needs_repeats: bool) {
        self.demand = Some(needs_repeats || self.demand == Some(true));
    }

    /// Returns whether a test after `since` has a finding, and requests one if none is running.
    pub(super) fn require_test(&mut self, since: Time, needs_repeats: bool) -> bool {
        let tested_at = if needs_repeats {
            self.repeated_at
        } else {
            self.tested_at
        };
        let suffices = |test: &Test| test.started_at >= since && test.has_repeats >= needs_repeats;
        let is_coming = self.is_running() && self.test.as_ref().is_some_and(suffices);
        if tested_at < Some(since) && !is_coming {
            self.request_test(needs_repeats);
        }
        tested_at >= Some(since)
    }

    pub(super) fn is_running(&self) -> bool {
        self.test
            .as_ref()
            .is_some_and(|test| test.finding.is_none())
    }

    /// Returns the number of lost repeats, including those of the running test.
    pub(super) fn lost_repeats(&self) -> u8 {
        let running = self.test.as_ref().filter(|_| self.is_running());
        (running.map_or(0, |test| test.lost)).max(self.loss.map_or(0, |(lost, _)| lost))
    }

    /// Starts the probes that are due, and returns whether a test has ended. `is_dead` and
    /// `is_holding` describe the path's current state.
    pub(super) fn advance(
        &mut self,
        ctx: &mut Ctx<'_>,
        (checks, family): (&Checks, usize),
        (is_dead, is_holding): (bool, bool),
        votes: &mut Requests,
    ) -> bool {
        let now = ctx.now;
        if is_holding && !self.is_running() && (!is_dead || self.retests_at <= now) {
            self.request_test(!is_dead);
        }
        let is_idle = !self.is_running() && self.demand.is_none();
        self.loss.take_if(|(_, until)| is_idle && *until <= now);
        self.silence
            .take_if(|silence| !is_dead && silence.expires_at <= now);
        if let Some(silence) = &mut self.silence {
            silence.cut_off_until.take_if(|until| *until <= now);
        }
        if !self.is_running()
            && let Some(needs_repeats) = self.demand.take_if(|_| self.allowed_at <= now)
        {
            self.number += 1;
            let seed = xxh3_64_with_seed(&now.0.to_le_bytes(), ctx.local_id().0);
            let walk = self.walk.take().unwrap_or(Walk {
                seed,
                ..Walk::default()
            });
            let (mutations, kind) = (ctx.config.mutations, (needs_repeats, is_holding));
            let panel = Panel::draw(ctx, checks, family, walk);
            self.test = Some(Test::new(now, (panel, walk), kind, mutations));
            (self.disputed, self.confirming) = (None, None);
        }
        let was_running = self.is_running();
        while let Some(index) = self.test.as_mut().and_then(|test| test.poll_probe(now)) {
            self.send_probe(ctx, family, index);
        }
        let has_ended = was_running && !self.is_running();
        if has_ended {
            self.record_finding(now, votes);
        }
        self.watch(ctx, family, is_dead, votes);
        has_ended
    }

    /// Records the `result` of the probe `request_id`.
    pub(super) fn on_probe_result(&mut self, now: Time, request_id: u64, result: Vote) {
        let (number, index) = ((request_id >> 9) as u32, usize::from(request_id as u8));
        let Some(test) = self.test.as_mut().filter(|_| number == self.number) else {
            return;
        };
        if !test.record_result(index, result) || test.finding != Some(Finding::Silent) {
            return;
        }
        let lasts = PATH_FINDING_TTL + 2 * test.panel.witnesses[index].timeout;
        let is_disputed = self
            .confirming
            .take_if(|witness| *witness == index)
            .is_some();
        match (result, &mut self.silence) {
            (Vote::Pass, _) => self.on_recovery(),
            (Vote::Fail, Some(silence)) if is_disputed => silence.cut_off_until = Some(now + lasts),
            _ => {}
        }
    }

    /// Tests a silent path again, because an origin has started to respond.
    pub(super) fn on_recovery(&mut self) {
        if self.silence.is_some() {
            self.walk = None;
            self.request_test(false);
        }
    }

    /// Records that another member reaches `check`. The path may have just recovered, so only a
    /// later failure of the same origin shows that the fault is this node's own.
    pub(super) fn on_pass_vote(&mut self, now: Time, check: CheckId) {
        let test = self
            .test
            .as_ref()
            .filter(|test| test.finding == Some(Finding::Silent));
        let index = test.and_then(|test| {
            let index = test
                .panel
                .witnesses
                .iter()
                .position(|witness| witness.check == check)?;
            (test.find_silent(index) == Some(index)).then_some(index)
        });
        if let (Some(silence), Some(_), None) = (&self.silence, index, self.confirming) {
            self.disputed = index;
            if silence.cut_off_until.is_none() {
                self.watches_at = Some(now);
            }
        }
    }

    fn record_finding(&mut self, now: Time, votes: &mut Requests) {
        let Some(test) = &self.test else { return };
        let is_silent = test.finding == Some(Finding::Silent) && !test.panel.witnesses.is_empty();
        // The probes of any test stay within the rate of the largest one.
        let gap = PATH_GAP * test.sent / (PATH_PANEL as u32 + u32::from(PATH_REPEATS));
        self.allowed_at = test.started_at + gap.max(PATH_GAP / 12);
        if test.lost > 0 || test.finding == Some(Finding::Skipped) {
            self.allowed_at = test.started_at + PATH_GAP;
        }
        if test.finding == Some(Finding::Skipped) {
            return self.request_test(test.has_repeats);
        }
        self.tested_at = Some(test.started_at);
        if test.has_repeats || test.finding == Some(Finding::Silent) {
            self.repeated_at = self.tested_at;
            let lost = test.lost.max(self.loss.map_or(0, |(lost, _)| lost / 2));
            self.loss = (lost > 0).then(|| (lost, now + PATH_FINDING_TTL));
        }
        if !is_silent {
            // A silent test has not ruled out packet loss.
            self.repeated_at
                .take_if(|_| self.silence.is_some() && !test.has_repeats);
            (self.silence, self.retest_gap) = (None, Duration::ZERO);
            return;
        }
        self.silence = Some(FailedPathTest {
            panel: test.panel.clone(),
            is_unreachable: !test.reaches_origins(),
            expires_at: now + PATH_FINDING_TTL,
            cut_off_until: self
                .silence
                .as_ref()
                .and_then(|silence| silence.cut_off_until),
        });
        if test.panel.own.origins >= PATH_ORIGINS_MIN && !test.reaches_origins() {
            let silent = test
                .results()
                .skip(test.panel.references)
                .filter(|result| !result.1);
            votes.extend(silent.take(FIRST_VOTES).map(|(witness, _)| witness.check));
        }
        // While the sample could still show enough networks, the next test extends it.
        let walk = test.walk();
        let is_open = (walk.responded + 4) * 100 > walk.probed * PATH_INSIDE_PERCENT;
        if is_open
            && walk.probed < test.panel.own.networks.min(PATH_WALK_MAX)
            && !test.reaches_origins()
        {
            (self.walk, self.demand) = (Some(walk), Some(true));
        }
        self.retest_gap = Backoff::new(PATH_GAP, PATH_GAP_MAX).after(self.retest_gap);
        self.retests_at = now + self.retest_gap;
    }

    /// Probes one silent witness per second while the path is dead, and requests a vote on another.
    fn watch(&mut self, ctx: &mut Ctx<'_>, family: usize, is_dead: bool, votes: &mut Requests) {
        let is_due = self.watches_at.take_if(|at| *at <= ctx.now).is_some();
        self.watches_at = is_dead.then(|| self.watches_at.unwrap_or(ctx.now + PATH_WATCH_GAP));
        let is_silent = |test: &&mut Test| is_due && test.finding == Some(Finding::Silent);
        let Some(test) = self.test.as_mut().filter(is_silent) else {
            return;
        };
        self.turn += 1;
        let (references, count) = (test.panel.references, test.panel.witnesses.len());
        let start = match references {
            0 => self.turn,
            _ if self.turn.is_multiple_of(2) => self.turn / 2 % references,
            _ => self.turn / 2,
        };
        let disputed = self.disputed.take();
        self.confirming = disputed.or(self.confirming);
        let probed = disputed
            .or(test.find_silent(start))
            .map(|index| test.start_probe(ctx.now, index));
        if is_dead && !test.reaches_origins() {
            let voted = test.find_silent(start + count / 2);
            votes.extend(voted.map(|index| test.panel.witnesses[index].check));
        }
        if let Some(index) = probed {
            self.send_probe(ctx, family, index);
        }
    }

    fn send_probe(&self, ctx: &mut Ctx<'_>, family: usize, index: usize) {
        if let Some(test) = &self.test {
            let number = u64::from(self.number) << 9 | (family << 8 | index) as u64;
            let is_repeat = test.is_repeat(index);
            let tag = ProbePurpose::PathTest { is_repeat }.tag(number);
            let check = test.panel.witnesses[index].check;
            ctx.out.push_back(Output::ProbeOnce { check, tag });
        }
    }
}
