//! Connects [this server's own view](crate::local) to the POP core, the probe threads and the table.

use std::time::Duration;

use watchfire_core::io::{self, Event, Published};
use watchfire_core::mutations::Mutation;
use watchfire_core::node::Node;
use watchfire_core::ownership::{Clearance, Failures, PathState, Stretch, Symptom};
use watchfire_core::probe_purpose::ProbePurpose;
use watchfire_probe_core::Outcome;
use watchfire_probe_core::engine::{Report, ReportKind};
use watchfire_table::Storage;
use watchfire_wire::{CheckId, Finding, Reason, Severity, Time, Unmeasured, Verdict, Vote};

use super::Host;
use crate::effect::Effect;
use crate::local::LocalChange;
use crate::local::checks::{Decision, ProbeSettings, Step};

/// The time beyond a probe's timeouts after which its result counts as lost.
const RESULT_SLACK: Duration = Duration::from_secs(2);

/// The activity of this server's own view since the agent started.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct LocalCounters {
    /// The probes of origins that the local proxy reported or that are Down only here.
    pub check_probes: u64,
    /// The probes that tested this server's path.
    pub sample_probes: u64,
    /// The reports and probes of local checks that a limit dropped or delayed.
    pub limited: u64,
    /// The early avoidances that this agent has started, for the POP or for its own server.
    pub avoidances: u64,
}

impl<H: Storage> Host<H> {
    /// Enables or disables local Down verdicts. They are enabled by default.
    pub fn set_local_verdicts(&mut self, now: Time, is_enabled: bool) {
        self.local.is_disabled = !is_enabled;
        for check in self.local.checks.ids().into_iter().filter(|_| !is_enabled) {
            self.cancel_local_check(now, check);
        }
    }

    /// Returns the checks that are Down in this server's table although the POP considers them Up.
    pub fn local_downs(&self) -> impl Iterator<Item = (CheckId, Published)> + '_ {
        self.catalogue().local_downs()
    }

    /// Returns whether this server reaches practically no origin, for IPv4 and for IPv6.
    #[must_use]
    pub const fn unreachable_families(&self) -> [bool; 2] {
        self.local.unreachable
    }

    /// Returns whether this server reaches nothing in any address family, while others do.
    #[must_use]
    pub fn is_cut_off(&self, _now: Time) -> bool {
        self.node.is_blind()
    }

    /// Returns the counters of local checks and of the path's tests.
    #[must_use]
    pub const fn local_counters(&self) -> LocalCounters {
        LocalCounters {
            check_probes: self.local.check_probes,
            sample_probes: self.local.sample_probes,
            limited: self.local.checks.limited,
            avoidances: self.suspects.started,
        }
    }

    /// Starts a local check for the proxy's report about `check`, if another member probes it and
    /// the POP considers it Up.
    pub(super) fn report_to_local_check(&mut self, now: Time, check: CheckId, finding: Finding) {
        let is_up = |it: Published| it.verdict == Verdict::Up && !it.frozen;
        if !self.local.is_disabled
            && self.node.published_verdict(check).is_some_and(is_up)
            && !self.node.is_probing(check)
            && self.node.check_meta(check).is_some_and(|it| it.able)
            && !self.local.unreachable[self.family_of(check)]
        {
            let catalogue = self.publisher.catalogue();
            let pace = || Some(ProbeSettings::of(&*catalogue.unpack_spec(check)?));
            self.local.checks.on_report(now, check, finding, pace);
        }
    }

    /// Starts a local check if the core's `event` shows that other members reach a failing origin.
    pub(super) fn observe_event_locally(&mut self, now: Time, event: &Event) {
        if let Event::Dissent(check) = *event
            && !self.local.is_disabled
            && !self.node.is_probing(check)
            && (self.node.published_verdict(check))
                .is_some_and(|shown| shown.verdict == Verdict::Up)
            && let Some(spec) = self.catalogue().unpack_spec(check)
        {
            let symptom = if self.node.is_known_to_hang(now, check) {
                Symptom::Hang
            } else {
                Symptom::Silence
            };
            self.local
                .checks
                .on_overruled(now, check, ProbeSettings::of(&spec), symptom);
        }
    }

    /// Handles `report` and returns `true` if it is the result of a local probe.
    pub(super) fn observe_probe_locally(&mut self, now: Time, report: &Report) -> bool {
        let ReportKind::Opinion { ask, outcome, .. } = report.kind else {
            return false;
        };
        if let Some(check) = self.local.take_probe(ask) {
            self.finish_local_probe(now, check, ask, outcome);
            self.run_local_view(now);
        }
        matches!(ProbePurpose::of(ask), ProbePurpose::Local { .. })
    }

    /// Returns whether the limits per destination allow the probe `ask` of the path. If they do not, the
    /// core receives an abstention.
    pub(super) fn admit_path_probe(&mut self, now: Time, check: CheckId, ask: u64) -> bool {
        let target = self
            .catalogue()
            .check_record(check)
            .map(|record| record.spec().target().ip());
        let members = self.node.live_member_count();
        if target.is_none_or(|ip| self.probes.try_acquire_path_probe(now, ip, members)) {
            self.local.sample_probes += 1;
            return true;
        }
        let kind = io::ReportKind::Opinion {
            ask,
            answer: Vote::Silent,
        };
        self.node.handle(
            now,
            io::Input::Report(io::Report {
                check,
                generation: 0,
                kind,
            }),
        );
        false
    }

    /// Flags the address families whose path is dark in the table.
    pub(super) fn publish_path_states(&mut self) {
        let unreachable = self.node.path_states().map(PathState::is_dark);
        if std::mem::replace(&mut self.local.unreachable, unreachable) != unreachable {
            self.publisher.writer.set_unreachable(unreachable);
            (self.out).push_back(Effect::Local(LocalChange::Unreachable(unreachable)));
        }
    }

    /// Stops the local check of `check`, and ends its local Down.
    pub(super) fn cancel_local_check(&mut self, now: Time, check: CheckId) {
        if self.local.checks.cancel(check) {
            self.set_local_down(now, check, None);
        }
        self.update_throttling(now, check, false);
    }

    /// Stops or resumes the local check of `check`, whose shared verdict has changed.
    pub(super) fn observe_shared_verdict(&mut self, now: Time, check: CheckId, is_up: bool) {
        if let Some(reason) = self.local.checks.on_shared_verdict(now, check, is_up) {
            self.set_local_down(now, check, reason);
        }
        if !is_up {
            (self.publisher).set_check_throttled(check, false, self.wall_ms(now));
        }
    }

    /// Leaves `check` to the proxy's own check from the time that a limit or this agent's delay
    /// `has_denied` it a local result until its local check is idle.
    fn update_throttling(&mut self, now: Time, check: CheckId, has_denied: bool) {
        let is_active = self.local.checks.is_active(check);
        if has_denied || !is_active {
            (self.publisher).set_check_throttled(check, is_active, self.wall_ms(now));
        }
    }

    /// Runs the timers of the local checks, and starts their probes.
    pub(super) fn run_local_view(&mut self, now: Time) {
        while let Some((check, ask)) = self.local.take_overdue_probe(now) {
            self.finish_local_probe(now, check, ask, Outcome::NotMeasured(Unmeasured::Late));
        }
        while let Some((check, step)) = self.local.checks.poll_due(now, self.node.avoided_checks())
        {
            let clearance = match step {
                Step::Cancel => {
                    self.cancel_local_check(now, check);
                    continue;
                }
                Step::TestPath(decision) => {
                    clear_failure(&mut self.node, now, check, decision);
                    continue;
                }
                Step::First(finding)
                    if finding.severity != Severity::Uncounted
                        && self.node.is_background(now, check, finding) =>
                {
                    self.local.checks.skip_first_probe(check);
                    self.update_throttling(now, check, false);
                    continue;
                }
                Step::First(_) | Step::Probe => Clearance::Granted,
                // A test of the path would add to the load, and the probe may get an answer, which needs none.
                Step::Decide(_) if self.is_overloaded(now) => Clearance::Granted,
                Step::Decide(decision) => match clear_failure(&mut self.node, now, check, decision)
                {
                    // Probes continue beside the test and under packet loss, and one pass ends the check.
                    Clearance::Pending if decision.failures.is_some_and(Failures::is_timeout) => {
                        Clearance::Granted
                    }
                    clearance => clearance,
                },
            };
            if clearance != Clearance::Granted {
                self.local.checks.defer(now, check, clearance);
                self.update_throttling(now, check, false);
                continue;
            }
            let (tenant, members) = (self.tenant_of(check), self.node.live_member_count());
            let in_quota = || self.probes.trigger_quotas.try_acquire(now, tenant, members);
            if self.local.checks.try_start_probe(now, check, in_quota) {
                self.start_local_probe(now, check, matches!(step, Step::First(_)));
                self.watch_local_probe(now, check);
            } else {
                self.update_throttling(now, check, true);
            }
        }
    }

    pub(super) fn is_overloaded(&self, now: Time) -> bool {
        self.node.is_behind_schedule(now) || self.probes.stretch() != Stretch::NONE
    }

    /// Starts a one-off probe of `check` for this server, and returns its request ID.
    pub(super) fn start_local_probe(&mut self, now: Time, check: CheckId, is_single: bool) -> u64 {
        // A probe may wait for a concurrency slot, and may try further addresses.
        let timeout = self.node.check_meta(check).map(|it| it.timeout);
        let wait = 4 * timeout.unwrap_or_default() + RESULT_SLACK;
        let ask = self.local.register_probe(now, check, is_single, wait);
        self.demands.request_name(now, check);
        if let Some(command) = self.one_off_probe_command(check, ask) {
            self.probes.handle_command(now, command, &mut self.out);
        }
        ask
    }

    fn finish_local_probe(&mut self, now: Time, check: CheckId, ask: u64, outcome: Outcome) {
        if self.finish_connection_test(ask, outcome) {
            return;
        }
        let outcome = match outcome {
            // Other members accept the certificate, so the agent's trust store or clock is at fault.
            Outcome::Fail(reason) if reason.depends_on_verifier() => Outcome::Pass,
            Outcome::NotMeasured(Unmeasured::NetUnreachable | Unmeasured::NetDown) => {
                // The agent may have no scheduled probe that reveals the missing route.
                self.node.clear_failure(check, now, false);
                outcome
            }
            other => other,
        };
        if matches!(outcome, Outcome::Fail(_)) {
            self.node.explain_reports(now, check);
        }
        if self.observe_local_outcome(now, check, ask, outcome) {
            return;
        }
        let is_postponed = match outcome {
            // No delay of this agent can cause a wrong answer.
            Outcome::Fail(reason) => {
                !reason.is_answer()
                    && self.is_overloaded(now)
                    && self.local.checks.is_deciding(check)
            }
            Outcome::NotMeasured(cause) => {
                cause == Unmeasured::Late && !self.local.checks.is_down(check)
            }
            Outcome::Pass => false,
        };
        if is_postponed {
            self.local.checks.repeat_probe(now, check, outcome);
            return self.update_throttling(now, check, true);
        }
        let clearance = |decision| clear_failure(&mut self.node, now, check, decision);
        if let Some(reason) = (self.local.checks).on_result(now, check, outcome, clearance) {
            self.set_local_down(now, check, reason);
        }
        if let Some(failures) = self.local.checks.failures(check) {
            self.node.on_local_failure(now, check, failures);
            self.process_core_outputs(now);
        }
        self.update_throttling(now, check, false);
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
        self.publisher.set_local_down(check, down, wall_ms);
        let change = down.map_or(LocalChange::Ended(check), |it| {
            LocalChange::Down(check, it.reason)
        });
        self.out.push_back(Effect::Local(change));
    }

    pub(super) fn family_of(&self, check: CheckId) -> usize {
        usize::from(
            self.node
                .check_meta(check)
                .is_some_and(|it| it.network >> 63 == 1),
        )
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
