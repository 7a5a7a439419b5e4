//! Connects the [local checks](crate::view::local_check) to the POP core, the probe threads and the table.

use std::time::Duration;

use watchfire_core::io::Published;
use watchfire_core::mutations::Mutation;
use watchfire_core::node::Node;
use watchfire_core::ownership::{Clearance, Failures, PathState, Stretch, Symptom};
use watchfire_probe_core::Outcome;
use watchfire_table::Storage;
use watchfire_wire::{CheckId, Finding, Reason, Severity, Time, Unmeasured, Verdict};

use super::Host;
use crate::limits::LOCAL_CHECKS;
use crate::output::{LocalChange, Output};
use crate::view::admission::Purpose;
use crate::view::local_check::{Decision, LocalCheck, ProbeSettings, Step, capacity_for};
use crate::view::{LocalCounters, OwnedCheck, Timer, suspect};

impl<H: Storage> Host<H> {
    /// Enables or disables local Down verdicts. They are enabled by default.
    pub fn set_local_verdicts(&mut self, now: Time, is_enabled: bool) {
        self.publisher.view.is_disabled = !is_enabled;
        if !is_enabled {
            for (check, _) in Vec::from_iter(self.publisher.view.list_findings()) {
                self.cancel_local_check(now, check);
            }
        }
    }

    /// Returns the checks that are Down in this server's table although the POP considers them Up. If a
    /// missing route is the reason, the table has `host_unreachable` in place of the probe's cause.
    pub fn local_downs(&self) -> impl Iterator<Item = (CheckId, Published)> + '_ {
        let checks = self.publisher.view.list_findings();
        checks
            .filter_map(|(check, findings)| Some((check, self.explain_down(check, findings.down?))))
    }

    /// Returns the local `down` of `check`, with the precise cause if that is a missing route.
    fn explain_down(&self, check: CheckId, mut down: Published) -> Published {
        let local = self.publisher.view.local_check(check);
        if let Some(cause) = local.and_then(|local| local.route_of_down()) {
            down.reason = cause.cause();
        }
        down
    }

    /// Returns whether this server reaches practically no origin, for IPv4 and for IPv6.
    #[must_use]
    pub const fn unreachable_families(&self) -> [bool; 2] {
        self.publisher.writer.unreachable
    }

    /// Returns whether this server reaches nothing in any address family, while others do.
    #[must_use]
    pub fn is_cut_off(&self, _now: Time) -> bool {
        self.node.is_blind()
    }

    /// Returns the counters of local checks and of the path's tests.
    #[must_use]
    pub const fn local_counters(&self) -> LocalCounters {
        self.publisher.view.counters
    }

    /// Starts a local check for the proxy's report about `check`, unless no probe from here could decide.
    pub(super) fn report_to_local_check(
        &mut self,
        now: Time,
        check: CheckId,
        mut finding: Finding,
    ) {
        if self
            .node
            .mutations()
            .is_enabled(Mutation::ErrorsDelayLocalProbes)
        {
            finding.is_connect_failure = false;
        }
        if self.is_measuring(check) {
            let report = OwnedCheck::Reported(now, finding);
            self.publisher.view.owned.insert(check, report);
            return;
        }
        if self
            .node
            .published_verdict(check)
            .is_some_and(|shown| !shown.frozen)
            && self.node.check_meta(check).is_some_and(|meta| meta.able)
            && !self.is_behind_dead_path(check)
            && let Some(mut local) = self.open_local_check(now, check, capacity_for(finding))
        {
            local.on_report(now, finding, || {
                self.admit(now, check, Purpose::ErrorResponse)
            });
            self.store_local_check(now, check, Some(local));
        }
    }

    /// Starts a local check because other members reach the origin of `check`, which fails here.
    pub(super) fn observe_dissent(&mut self, now: Time, check: CheckId) {
        let Some(mut local) = self.open_local_check(now, check, LOCAL_CHECKS) else {
            return;
        };
        let symptom = if self.node.is_known_to_hang(now, check) {
            Symptom::Hang
        } else {
            Symptom::Silence
        };
        if self.publisher.view.admit_failure(&local) {
            local.on_overruled(now, symptom);
        }
        self.store_local_check(now, check, Some(local));
    }

    /// Stops or resumes the local check of `check`, whose verdict has changed to `shared`.
    pub(super) fn observe_shared_verdict(
        &mut self,
        now: Time,
        check: CheckId,
        shared: Option<Published>,
    ) {
        if let Some(local) = self.publisher.view.local_check(check) {
            let continues = match shared.map(|shared| shared.verdict) {
                Some(Verdict::Up) => true,
                // No other member may have a route either.
                Some(Verdict::Unknown) => local.route_of_down().is_some(),
                _ => false,
            };
            self.store_local_check(now, check, local.on_shared_verdict(now, continues));
        }
    }

    /// Stops the local check of `check`, and ends its local Down.
    pub(super) fn cancel_local_check(&mut self, now: Time, check: CheckId) {
        if self.publisher.view.local_check(check).is_some() {
            self.store_local_check(now, check, None);
        }
    }

    /// Flags the address families whose path is dark in the table.
    pub(super) fn publish_path_states(&mut self) {
        let unreachable = self.node.path_states().map(PathState::is_dark);
        if self.unreachable_families() != unreachable {
            self.publisher.writer.set_unreachable(unreachable);
            (self.out).push_back(Output::Local(LocalChange::Unreachable(unreachable)));
        }
    }

    /// Ends the extra probes whose results are lost, and then runs the timers of the local checks.
    pub(super) fn run_local_checks(&mut self, now: Time) {
        for timer in self.publisher.view.list_expired(now) {
            if let Timer::Probe(request_id) = timer {
                self.finish_extra_probe(now, request_id, Outcome::NotMeasured(Unmeasured::Late));
            }
        }
        for timer in self.publisher.view.list_expired(now) {
            while let Timer::LocalCheck(check) = timer
                && let Some(local) = self.publisher.view.local_check(check)
                && local.wakes_at() <= now
            {
                self.advance_local_check(now, check, local);
            }
        }
    }

    /// Takes the next step of `local`, whose timer has expired.
    fn advance_local_check(&mut self, now: Time, check: CheckId, mut local: LocalCheck) {
        let step = local.on_timer(now, self.node.avoided_checks().contains(&check));
        let clearance = match step {
            Step::End => return self.store_local_check(now, check, None),
            // The dead path has ended the currency of all entries.
            _ if local.missing_route().is_some()
                && local.down_reason().is_none()
                && self.is_behind_dead_path(check) =>
            {
                return self.store_local_check(now, check, None);
            }
            Step::Wait => None,
            Step::TestPath(decision) => {
                clear_failure(&mut self.node, now, check, decision);
                None
            }
            Step::First(finding)
                if finding.severity != Severity::Uncounted
                    && self.node.is_background(now, check, finding) =>
            {
                local.rest();
                None
            }
            Step::First(_) | Step::Probe => Some(Clearance::Granted),
            // A test of the path would add to the load, and the probe may get an answer, which needs none.
            Step::Decide(_) if self.is_overloaded(now) => Some(Clearance::Granted),
            Step::Decide(_)
                if local.missing_route().is_some() && self.reaches_other_family(check) =>
            {
                Some(Clearance::Granted)
            }
            Step::Decide(decision) => match clear_failure(&mut self.node, now, check, decision) {
                // Probes continue beside the test and under packet loss, and one pass ends the check.
                Clearance::Pending if decision.failures.is_some_and(Failures::is_timeout) => {
                    Some(Clearance::Granted)
                }
                clearance => Some(clearance),
            },
        };
        match clearance {
            Some(Clearance::Granted) if self.admit(now, check, Purpose::LocalCheck) => {
                local.start_probe(now);
                self.store_local_check(now, check, Some(local));
                let is_first = matches!(step, Step::First(_));
                self.start_extra_probe(now, check, Purpose::LocalCheck, is_first);
                if !self.node.is_probing(check) {
                    self.notify_suspect(now, check, suspect::Event::LocalProbeStarted);
                }
                return;
            }
            Some(Clearance::Granted) => local.deny_probe(now),
            Some(clearance) => local.defer(now, clearance),
            None => {}
        }
        self.store_local_check(now, check, Some(local));
    }

    /// Passes the `outcome` of its probe to the local check of `check`.
    pub(super) fn finish_local_probe(&mut self, now: Time, check: CheckId, outcome: Outcome) {
        let Some(mut local) = self.publisher.view.local_check(check) else {
            return;
        };
        let is_own_delay = match outcome {
            // No delay of this agent can cause a wrong answer.
            Outcome::Fail(reason) => {
                !reason.is_answer() && self.is_overloaded(now) && local.is_deciding()
            }
            Outcome::NotMeasured(cause) => {
                cause == Unmeasured::Late && local.down_reason().is_none()
            }
            Outcome::Pass => false,
        };
        if is_own_delay {
            local.repeat_probe(now, outcome);
            return self.store_local_check(now, check, Some(local));
        }
        // A missing route is certain, so its Down only requires that this server reaches some origins.
        let is_cleared =
            matches!(outcome, Outcome::NotMeasured(_)) && self.reaches_other_family(check);
        let has_room = || self.publisher.view.admit_failure(&local);
        let clearance = |decision| match is_cleared {
            true => Clearance::Granted,
            false => clear_failure(&mut self.node, now, check, decision),
        };
        let mut after = local.on_result(now, outcome, has_room, clearance);
        if let (Some(local), Some(shared)) = (&mut after, self.node.published_verdict(check)) {
            let up_for_ms = self.wall_ms(now).saturating_sub(shared.since_ms);
            local.decide_after_recovery(now, Duration::from_millis(up_for_ms));
        }
        self.store_local_check(now, check, after);
        if let Some(failures) = after.and_then(|local| local.failures()) {
            self.node.on_local_failure(now, check, failures);
            self.process_core_outputs(now);
        }
    }

    /// Returns the local check of `check`, if the POP considers it Up and no scheduled probe of this agent
    /// measures it. A new one requires that there are fewer than `capacity`.
    fn open_local_check(
        &mut self,
        now: Time,
        check: CheckId,
        capacity: usize,
    ) -> Option<LocalCheck> {
        let is_measuring = self.is_measuring(check);
        let view = &mut self.publisher.view;
        if view.is_disabled
            || is_measuring
            || self.node.published_verdict(check)?.verdict != Verdict::Up
        {
            return None;
        }
        if let Some(local) = view.local_check(check) {
            return Some(local);
        }
        if !view.admit_local_check(capacity) {
            return None;
        }
        let pace = ProbeSettings::of(&*self.catalogue().unpack_spec(check)?);
        Some(LocalCheck::new(now, pace, self.node.mutations()))
    }

    /// Stores or removes the local check of `check`, and updates the table from its state.
    fn store_local_check(&mut self, now: Time, check: CheckId, local: Option<LocalCheck>) {
        let before = self.publisher.view.replace_local_check(check, local);
        let reason = local.and_then(|local| local.down_reason());
        if reason != before.and_then(|before| before.down_reason()) {
            self.set_local_down(now, check, reason);
        }
        let [unmeasured_before, unmeasured] =
            [before, local].map(|local| local?.unmeasured_cause());
        self.publisher
            .update_findings(check, self.wall_ms(now), |findings| {
                findings.is_throttled = local.is_some_and(|local| local.is_throttled());
                findings.unmeasured = unmeasured;
            });
        let change = match (unmeasured_before, unmeasured) {
            (None, Some(cause)) => LocalChange::Unmeasured(check, cause.cause()),
            (Some(_), None) if reason.is_none() => LocalChange::UnmeasuredEnded(check),
            _ => return,
        };
        self.out.push_back(Output::Local(change));
    }

    pub(super) fn set_local_down(&mut self, now: Time, check: CheckId, reason: Option<Reason>) {
        let wall_ms = self.wall_ms(now);
        let down = reason.map(|reason| Published {
            verdict: Verdict::Down,
            reason: reason.cause(),
            since_ms: wall_ms,
            latency_us: 0,
            owner: self.node.actor().node,
            frozen: false,
        });
        self.publisher
            .update_findings(check, wall_ms, |findings| findings.down = down);
        let change = match down {
            Some(down) => LocalChange::Down(check, self.explain_down(check, down).reason),
            None => LocalChange::Ended(check),
        };
        self.out.push_back(Output::Local(change));
    }

    pub(super) fn is_overloaded(&self, now: Time) -> bool {
        self.node.is_behind_schedule(now) || self.probes.stretch() != Stretch::NONE
    }

    pub(super) fn family_of(&self, check: CheckId) -> usize {
        let meta = self.node.check_meta(check);
        usize::from(meta.is_some_and(|meta| meta.network >> 63 == 1))
    }
}

/// Returns whether the path of `node` allows a local Down of `check`.
fn clear_failure(node: &mut Node, now: Time, check: CheckId, decision: Decision) -> Clearance {
    if node
        .mutations()
        .is_enabled(Mutation::LocalDownWithoutWitness)
    {
        Clearance::Granted
    } else if node
        .published_verdict(check)
        .is_some_and(|shown| shown.frozen)
    {
        Clearance::Denied
    } else {
        decision.failures.map_or(Clearance::Granted, |failures| {
            node.clear_local_down(now, check, failures, decision.at)
        })
    }
}
