//! Tests this server's path to the origins of one address family with a fresh sample of origins.
//!
//! A test probes a *panel* of Up origins in randomly drawn networks. If at most 5 % respond, the
//! server reaches nothing. If a local Down waits for the result, the origins that responded are
//! probed again, because a path that loses packets fails some of those repetitions.

use std::time::Duration;

use watchfire_core::ownership::PathStatus;
use watchfire_wire::{CheckId, Time};

use super::checks::{Clearance, RETRY};
use crate::limits::{SAMPLE_GAP, SAMPLE_GAP_MAX, SAMPLE_NETWORKS, SAMPLE_WITNESS_PROBES};

/// The minimum size of a panel. With fewer networks, each occurs several times.
pub(crate) const PANEL_MIN: usize = SAMPLE_NETWORKS / 2;

/// The number of probes with which a test starts. On a working path, they suffice.
const FIRST_PROBES: usize = 8;

/// The number of origins below which a panel says nothing about the path.
const ORIGINS_MIN: usize = 3;

/// The time between two probes while the server reaches nothing.
const WATCH_GAP: Duration = Duration::from_secs(1);

/// The delay between a sign of a fault and the decision whether to test.
const EVALUATION_DELAY: Duration = Duration::from_millis(250);

/// The time for which a failed repetition counts as packet loss.
const LOSS_LASTS: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Probe {
    Waiting,
    Running,
    Responded,
    Failed,
    /// A limit or a local problem prevented the probe.
    Skipped,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Idle,
    Sampling,
    Repeating,
    /// The server reaches nothing, and probes the panel's entries in turn, starting at `next`.
    Unreachable {
        next: usize,
    },
}

/// The path test of one address family.
#[derive(Debug, Default)]
pub(crate) struct PathSample {
    phase: Phase,
    panel: Vec<(CheckId, Probe)>,
    /// The start of the current or the last test.
    started_at: Option<Time>,
    /// The time between two tests that nothing but a lasting suspicion causes.
    gap: Duration,
    wakes_at: Option<Time>,
    /// Whether a probe found no route since the last test.
    lacks_route: bool,
    /// Whether a local Down waits for a test.
    needs_witness: bool,
    /// The start of the last test that showed a steady path.
    steady_since: Option<Time>,
    lossy_until: Time,
    /// An origin that responded in that test, for the control probes.
    witness: Option<CheckId>,
    /// The start of the last control probe, and of the last one that got a response.
    control_started_at: Option<Time>,
    pub(crate) control_passed_at: Option<Time>,
}

impl PathSample {
    pub(crate) fn next_timeout(&self) -> Time {
        self.wakes_at.unwrap_or(Time::NEVER)
    }

    /// Returns the start of the test that found this server to reach nothing, while that holds.
    pub(crate) fn unreachable_since(&self) -> Option<Time> {
        (self.started_at).filter(|_| matches!(self.phase, Phase::Unreachable { .. }))
    }

    /// Schedules an evaluation of the path after a sign of a fault.
    pub(crate) fn suspect(&mut self, now: Time, lacks_route: bool) {
        self.lacks_route |= lacks_route;
        if self.phase == Phase::Idle {
            self.wakes_at = Some(self.next_timeout().min(now + EVALUATION_DELAY));
        }
    }

    /// Returns whether a test after `since` has shown a steady path, and requests one if necessary.
    pub(crate) fn clearance(&mut self, now: Time, since: Time) -> Clearance {
        if now < self.lossy_until || self.unreachable_since().is_some() {
            return Clearance::Denied;
        }
        if self.steady_since >= Some(since) {
            // The deciding probes that are due together share one control probe.
            let is_recent = |at| at != now && now.since(at) < RETRY / 2;
            return match self.control_started_at.is_some_and(is_recent) {
                true => Clearance::Pending,
                false => Clearance::Granted,
            };
        }
        self.needs_witness = true;
        if self.phase == Phase::Idle {
            let allowed_at = self.started_at.map_or(now, |at| now.max(at + SAMPLE_GAP));
            self.wakes_at = Some(self.next_timeout().min(allowed_at));
        }
        Clearance::Pending
    }

    /// Returns whether a control probe can accompany a deciding probe. It reveals a stall of the
    /// network that began after the test.
    pub(crate) const fn has_witness(&self) -> bool {
        self.witness.is_some()
    }

    /// Returns the origin for a control probe, unless one has already started at `now`.
    pub(crate) fn start_control_probe(&mut self, now: Time) -> Option<CheckId> {
        (self.witness).filter(|_| self.control_started_at.replace(now) != Some(now))
    }

    /// Handles an expired timer while no test runs. Returns whether a test must start now.
    pub(crate) fn is_test_due(&mut self, now: Time, status: PathStatus) -> bool {
        if self.phase != Phase::Idle || self.wakes_at.take_if(|at| *at <= now).is_none() {
            return false;
        }
        let is_suspect = status.is_held || status.may_be_dead || self.lacks_route;
        if !is_suspect && !self.needs_witness {
            self.gap = Duration::ZERO;
            return false;
        }
        let gap = match self.needs_witness {
            true => SAMPLE_GAP,
            false => self.gap.max(SAMPLE_GAP),
        };
        let allowed_at = self.started_at.map_or(now, |at| at + gap);
        if status.loses_packets || now < allowed_at {
            self.needs_witness &= !status.loses_packets;
            self.wakes_at = Some(allowed_at.clamp(now + EVALUATION_DELAY, now + WATCH_GAP));
            return false;
        }
        true
    }

    /// Starts a test with the checks of each of `networks`.
    pub(crate) fn start_test(&mut self, now: Time, networks: &[Vec<CheckId>]) {
        self.gap = (2 * self.gap).clamp(SAMPLE_GAP, SAMPLE_GAP_MAX);
        (self.started_at, self.lacks_route) = (Some(now), false);
        if networks.iter().map(Vec::len).sum::<usize>() < ORIGINS_MIN {
            return self.finish(now, true);
        }
        let rounds = 0..PANEL_MIN.div_ceil(networks.len());
        let entries = rounds.flat_map(|n| networks.iter().map(move |it| it[n % it.len()]));
        self.panel = entries.map(|check| (check, Probe::Waiting)).collect();
        self.phase = Phase::Sampling;
    }

    /// Returns the next check to probe, and marks it as running. `is_up` tells whether the POP still
    /// considers a check Up.
    pub(crate) fn poll_probe(
        &mut self,
        now: Time,
        is_up: impl Fn(CheckId) -> bool,
    ) -> Option<CheckId> {
        let is_free =
            |panel: &[(CheckId, Probe)], at: usize| !panel.contains(&(panel[at].0, Probe::Running));
        let (panel, size) = (&self.panel, self.panel.len());
        let at = match self.phase {
            Phase::Idle => return None,
            Phase::Sampling | Phase::Repeating => {
                let has_begun = self.count(Probe::Failed) + self.count(Probe::Skipped) > 0;
                let open = if has_begun || self.phase == Phase::Repeating {
                    size
                } else {
                    size.min(FIRST_PROBES)
                };
                let is_next = |at: &usize| panel[*at].1 == Probe::Waiting && is_free(panel, *at);
                (0..open).find(is_next)?
            }
            Phase::Unreachable { next } => {
                self.wakes_at.take_if(|at| *at <= now)?;
                if 2 * panel.iter().filter(|it| is_up(it.0)).count() < size {
                    self.finish(now, false);
                    return None;
                }
                self.wakes_at = Some(now + WATCH_GAP);
                let mut order = (next..size).chain(0..next);
                let at =
                    order.find(|at| panel[*at].1 != Probe::Responded && is_free(panel, *at))?;
                self.phase = Phase::Unreachable {
                    next: (at + 1) % size,
                };
                at
            }
        };
        self.panel[at].1 = Probe::Running;
        Some(self.panel[at].0)
    }

    /// Records whether the origin of `check` has responded, or `None` if it was not probed.
    pub(crate) fn on_result(&mut self, now: Time, check: CheckId, has_response: Option<bool>) {
        let Some(entry) = self
            .panel
            .iter_mut()
            .find(|it| **it == (check, Probe::Running))
        else {
            return;
        };
        entry.1 = match has_response {
            Some(true) => Probe::Responded,
            Some(false) => Probe::Failed,
            None => Probe::Skipped,
        };
        let (responded, failed) = (self.count(Probe::Responded), self.count(Probe::Failed));
        let is_reachable = responded * 20 > self.panel.len();
        let is_complete = self.count(Probe::Waiting) + self.count(Probe::Running) == 0;
        match self.phase {
            Phase::Sampling if is_reachable && self.needs_witness => {
                let witnesses = self.panel.iter().filter(|it| it.1 == Probe::Responded);
                let repeats = witnesses.map(|it| (it.0, Probe::Waiting)).cycle();
                self.panel = repeats.take(SAMPLE_WITNESS_PROBES).collect();
                self.phase = Phase::Repeating;
            }
            Phase::Sampling | Phase::Unreachable { .. } if is_reachable => self.finish(now, false),
            Phase::Sampling if is_complete && 4 * failed >= 3 * PANEL_MIN => {
                (self.phase, self.gap) = (Phase::Unreachable { next: 0 }, Duration::ZERO);
                (self.wakes_at, self.needs_witness) = (Some(now + WATCH_GAP), false);
            }
            Phase::Repeating if failed > 0 => {
                self.lossy_until = now + LOSS_LASTS;
                self.finish(now, false);
            }
            Phase::Repeating if is_complete => self.finish(now, responded > 0),
            Phase::Sampling if is_complete => self.finish(now, false),
            Phase::Unreachable { .. } if has_response == Some(true) => self.wakes_at = Some(now),
            _ => {}
        }
    }

    /// Ends the test, and schedules another evaluation, because the suspicion may last.
    fn finish(&mut self, now: Time, is_steady: bool) {
        if is_steady {
            self.steady_since = self.started_at;
            self.witness = self.panel.first().map(|it| it.0);
        }
        (self.phase, self.needs_witness, self.lacks_route) = (Phase::Idle, false, false);
        (self.panel, self.wakes_at) = (Vec::new(), Some(now + WATCH_GAP));
    }

    fn count(&self, state: Probe) -> usize {
        self.panel.iter().filter(|it| it.1 == state).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Time = Time::from_millis(1_000);

    /// Starts a test of `count` networks with one origin each, for a local Down.
    fn start(count: u8) -> PathSample {
        let mut sample = PathSample::default();
        assert_eq!(sample.clearance(START, START), Clearance::Pending);
        assert!(sample.is_test_due(START, PathStatus::default()));
        let networks: Vec<_> = (0..count).map(|n| vec![CheckId([n; 16])]).collect();
        sample.start_test(START, &networks);
        sample
    }

    /// Answers all due probes with `responds(origin, number of the probe)`, and counts them.
    fn answer(sample: &mut PathSample, now: Time, responds: impl Fn(u8, usize) -> bool) -> usize {
        let mut probes = 0;
        while let Some(check) = sample.poll_probe(now, |_| true) {
            sample.on_result(now, check, Some(responds(check.0[0], probes)));
            probes += 1;
        }
        probes
    }

    #[test]
    fn steady_origins_allow_a_local_down_and_lossy_ones_do_not() {
        let mut sample = start(40);
        answer(&mut sample, START, |origin, _| origin % 3 == 0);
        assert_eq!(sample.clearance(START, START), Clearance::Granted);
        let later = START + WATCH_GAP;
        assert_eq!(
            sample.clearance(later, later),
            Clearance::Pending,
            "a later failure"
        );

        let mut sample = start(40);
        answer(&mut sample, START, |_, probe| probe % 3 != 0);
        assert_eq!(sample.clearance(START, START), Clearance::Denied);
        assert_eq!(sample.unreachable_since(), None);
    }

    #[test]
    fn origins_inside_the_pop_do_not_make_a_server_reachable() {
        let mut sample = start(40);
        assert_eq!(answer(&mut sample, START, |origin, _| origin < 2), 40);
        for second in 1..100 {
            let probes = answer(&mut sample, START + WATCH_GAP * second, |origin, _| {
                origin < 2
            });
            assert_eq!((probes, sample.unreachable_since()), (1, Some(START)));
        }
        assert_eq!(answer(&mut sample, START + WATCH_GAP * 100, |_, _| true), 1);
        assert_eq!(sample.unreachable_since(), None);
    }

    #[test]
    fn a_few_origins_are_probed_repeatedly_and_two_prove_nothing() {
        let mut sample = start(3);
        assert_eq!(answer(&mut sample, START, |_, _| false), 21);
        assert_eq!(sample.unreachable_since(), Some(START));
        let mut sample = start(2);
        assert_eq!(answer(&mut sample, START, |_, _| false), 0);
        assert_eq!(sample.clearance(START, START), Clearance::Granted);
    }
}
