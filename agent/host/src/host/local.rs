//! Connects [this server's own view](crate::local) to the POP core, the probe threads and the table.

use std::time::Duration;

use watchfire_core::io::{Event, Published};
use watchfire_core::mutations::Mutation;
use watchfire_core::ownership::Stretch;
use watchfire_probe_core::Outcome;
use watchfire_probe_core::engine::{Report, ReportKind};
use watchfire_table::Home;
use watchfire_wire::{CheckId, Reason, Time, Unmeasured, Verdict};

use super::Host;
use crate::effect::Effect;
use crate::limits::SAMPLE_NETWORKS;
use crate::local::checks::{Clearance, Pace, Step};
use crate::local::sample::PANEL_MIN;
use crate::local::{FailureKind, LocalChange, LocalView, PendingProbe, Purpose};

/// The time beyond a probe's timeouts after which its result counts as lost.
const RESULT_SLACK: Duration = Duration::from_secs(2);

/// The time for which another member's pass shows that others reach the origins.
const PASS_VOTE_LASTS: Duration = Duration::from_secs(10);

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
}

impl<H: Home> Host<H> {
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
    pub fn is_cut_off(&self, now: Time) -> bool {
        let [ipv4, ipv6] = self
            .local
            .samples
            .each_ref()
            .map(|it| it.unreachable_since());
        let since = match (ipv4, ipv6) {
            (Some(_), None) if self.node.has_up_checks(1) => None,
            (None, Some(_)) if self.node.has_up_checks(0) => None,
            _ => ipv4.max(ipv6),
        };
        let passed_at = self.node.last_pass_vote();
        since.is_some_and(|since| passed_at > since && now.since(passed_at) < PASS_VOTE_LASTS)
    }

    /// Returns the counters of local checks and samples.
    #[must_use]
    pub const fn local_counters(&self) -> LocalCounters {
        LocalCounters {
            check_probes: self.local.check_probes,
            sample_probes: self.local.sample_probes,
            limited: self.local.checks.limited,
        }
    }

    /// Starts a local check for the proxy's report about `check`, if another member probes it and
    /// the POP considers it Up.
    pub(super) fn report_to_local_check(&mut self, now: Time, check: CheckId, kind: FailureKind) {
        let is_up = |it: Published| it.verdict == Verdict::Up && !it.frozen;
        if !self.local.is_disabled
            && self.node.published_verdict(check).is_some_and(is_up)
            && !self.node.is_probing(check)
            && self.node.check_meta(check).is_some_and(|it| it.able)
            && !self.local.unreachable[self.family_of(check)]
        {
            let catalogue = self.publisher.catalogue();
            let pace = || Some(Pace::of(&*catalogue.unpack_spec(check)?));
            self.local.checks.on_report(now, check, kind, pace);
        }
    }

    /// Reacts to the core's `event`, if it points to a fault in this server's path.
    pub(super) fn observe_event_locally(&mut self, now: Time, event: &Event) {
        match *event {
            Event::Dissent(check) if !self.node.is_probing(check) && self.is_up(check) => {
                let spec = self.catalogue().unpack_spec(check);
                match spec.filter(|_| !self.local.is_disabled) {
                    Some(spec) => self.local.checks.on_overruled(now, check, Pace::of(&spec)),
                    None => self.local.samples[self.family_of(check)].suspect(now, true),
                }
            }
            Event::Braked { .. } | Event::Blind(true) => {
                for sample in &mut self.local.samples {
                    sample.suspect(now, false);
                }
            }
            _ => {}
        }
    }

    /// Handles the result of a local probe, or notes a scheduled probe that got no response.
    /// Returns `true` if the core must not receive `report`.
    pub(super) fn observe_probe_locally(&mut self, now: Time, report: &Report) -> bool {
        let lacks_route = match report.kind {
            ReportKind::Opinion { ask, outcome, .. } if LocalView::is_own_ask(ask) => {
                if let Some(probe) = self.local.take_probe(ask) {
                    self.finish_local_probe(now, probe, outcome);
                    self.run_local_view(now);
                }
                return true;
            }
            ReportKind::Measured { reason, .. } if !reason.is_answer() => false,
            ReportKind::Unmeasured { reason, .. } if is_route_missing(reason) => true,
            _ => return false,
        };
        if self.is_up(report.check) {
            self.local.samples[self.family_of(report.check)].suspect(now, lacks_route);
        }
        false
    }

    /// Stops the local check of `check`, and ends its local Down.
    pub(super) fn cancel_local_check(&mut self, now: Time, check: CheckId) {
        if self.local.checks.cancel(check) {
            self.set_local_down(now, check, None);
        }
        self.update_throttling(now, check, false);
    }

    /// Leaves `check` to the proxy's own check from the time that a limit `has_denied` one of its
    /// local probes until its local check is idle.
    fn update_throttling(&mut self, now: Time, check: CheckId, has_denied: bool) {
        let is_active = self.local.checks.is_active(check);
        if has_denied || !is_active {
            (self.publisher).set_check_throttled(check, is_active, self.wall_ms(now));
        }
    }

    /// Runs the timers of local checks and samples, and starts their probes.
    pub(super) fn run_local_view(&mut self, now: Time) {
        while let Some(probe) = self.local.take_overdue_probe(now) {
            self.finish_local_probe(now, probe, Outcome::NotMeasured(Unmeasured::Late));
        }
        while let Some((check, step)) = self.local.checks.poll_due(now) {
            let clearance = match step {
                Step::Probe => Clearance::Granted,
                Step::Cancel => {
                    self.cancel_local_check(now, check);
                    continue;
                }
                Step::Decide {
                    since,
                    has_response,
                } => self.clearance(now, check, (!has_response).then_some(since)),
            };
            if clearance != Clearance::Granted {
                self.local.checks.defer(now, check, clearance);
                self.update_throttling(now, check, false);
                continue;
            }
            let (tenant, members) = (self.tenant_of(check), self.node.live_member_count());
            let in_quota = || self.probes.trigger_quotas.try_acquire(now, tenant, members);
            if !self.local.checks.try_start_probe(now, check, in_quota) {
                self.update_throttling(now, check, true);
                continue;
            }
            let family = self.family_of(check);
            let is_silent = matches!(
                step,
                Step::Decide {
                    has_response: false,
                    ..
                }
            );
            if !is_silent || !self.local.samples[family].has_witness() {
                self.start_local_probe(now, check, Purpose::Check);
                continue;
            }
            self.start_local_probe(now, check, Purpose::Decision(now));
            if let Some(witness) = self.local.samples[family].start_control_probe(now)
                && (self.probes.trigger_quotas).try_acquire(now, self.tenant_of(witness), members)
            {
                self.start_local_probe(now, witness, Purpose::Control(family, now));
            }
        }
        for family in 0..2 {
            self.run_sample(now, family);
        }
        let unreachable = self
            .local
            .samples
            .each_ref()
            .map(|it| it.unreachable_since().is_some());
        if std::mem::replace(&mut self.local.unreachable, unreachable) != unreachable {
            self.publisher.writer.set_unreachable(unreachable);
            (self.out).push_back(Effect::Local(LocalChange::Unreachable(unreachable)));
        }
    }

    fn run_sample(&mut self, now: Time, family: usize) {
        if self.local.samples[family].next_timeout() <= now {
            let status = self.node.path_status(now)[family];
            if self.local.samples[family].is_test_due(now, status) {
                let networks = self
                    .node
                    .sample_up_checks(family, SAMPLE_NETWORKS, PANEL_MIN);
                self.local.samples[family].start_test(now, &networks);
            }
        }
        loop {
            let is_up = |it| {
                self.node
                    .published_verdict(it)
                    .is_some_and(|it| it.verdict == Verdict::Up)
            };
            let Some(check) = self.local.samples[family].poll_probe(now, is_up) else {
                return;
            };
            let (tenant, members) = (self.tenant_of(check), self.node.live_member_count());
            if !self.probes.trigger_quotas.try_acquire(now, tenant, members) {
                self.local.samples[family].on_result(now, check, None);
                continue;
            }
            self.start_local_probe(now, check, Purpose::Sample(family));
            // If the owner's brake is engaged, the fault is known to be shared.
            let is_held = self
                .node
                .published_verdict(check)
                .is_some_and(|it| it.frozen);
            if self.local.unreachable[family] && !is_held {
                self.node.ask_whether_peer_reaches(now, check);
            }
        }
    }

    /// Returns whether this server's path allows a local Down of `check`. If the origin has not
    /// responded since `silent_since`, other origins must have done so.
    fn clearance(&mut self, now: Time, check: CheckId, silent_since: Option<Time>) -> Clearance {
        if self
            .node
            .mutations()
            .is_enabled(Mutation::LocalDownWithoutWitness)
        {
            return Clearance::Granted;
        }
        let family = self.family_of(check);
        let status = self.node.path_status(now)[family];
        let is_frozen = self
            .node
            .published_verdict(check)
            .is_some_and(|it| it.frozen);
        if status.is_held || status.loses_packets || is_frozen || self.local.unreachable[family] {
            Clearance::Denied
        } else if self.node.is_behind_schedule(now) || self.probes.stretch() != Stretch::NONE {
            Clearance::Pending
        } else {
            let sample = &mut self.local.samples[family];
            silent_since.map_or(Clearance::Granted, |since| sample.clearance(now, since))
        }
    }

    fn start_local_probe(&mut self, now: Time, check: CheckId, purpose: Purpose) {
        // A probe may wait for a concurrency slot, and may try further addresses.
        let timeout = self.node.check_meta(check).map(|it| it.timeout);
        let wait = 4 * timeout.unwrap_or_default() + RESULT_SLACK;
        let ask = self.local.register_probe(now, check, purpose, wait);
        self.demands.request_name(now, check);
        if let Some(command) = self.one_off_probe_command(check, ask) {
            self.probes.handle_command(now, command, &mut self.out);
        }
    }

    fn finish_local_probe(&mut self, now: Time, probe: PendingProbe, outcome: Outcome) {
        let check = probe.check;
        let lacks_route = matches!(outcome, Outcome::NotMeasured(it) if is_route_missing(it));
        let has_response = match outcome {
            Outcome::Pass => Some(true),
            Outcome::Fail(reason) => Some(reason.is_answer()),
            Outcome::NotMeasured(_) => lacks_route.then_some(false),
        };
        let may_be_stalled = match probe.purpose {
            Purpose::Sample(family) => {
                return self.local.samples[family].on_result(now, check, has_response);
            }
            Purpose::Control(family, at) => {
                let passed_at = &mut self.local.samples[family].control_passed_at;
                *passed_at = (has_response == Some(true)).then_some(at).max(*passed_at);
                return;
            }
            Purpose::Decision(at) => {
                let timed_out = outcome == Outcome::Fail(Reason::ConnectTimeout)
                    || (self.node.check_meta(check)).is_some_and(|it| now.since(at) >= it.timeout);
                timed_out && self.local.samples[self.family_of(check)].control_passed_at < Some(at)
            }
            Purpose::Check => false,
        };
        if lacks_route {
            self.local.samples[self.family_of(check)].suspect(now, true);
        }
        // Other members accept the certificate, so the agent's trust store or clock is at fault.
        let outcome = match outcome {
            Outcome::Fail(reason) if reason.depends_on_verifier() => Outcome::Pass,
            other => other,
        };
        let may_turn_down = matches!(outcome, Outcome::Fail(_))
            && !may_be_stalled
            && self.clearance(now, check, None) == Clearance::Granted;
        if let Some(reason) = (self.local.checks).on_result(now, check, outcome, may_turn_down) {
            self.set_local_down(now, check, reason);
        }
        self.update_throttling(now, check, false);
    }

    fn set_local_down(&mut self, now: Time, check: CheckId, reason: Option<Reason>) {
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

    fn is_up(&self, check: CheckId) -> bool {
        (self.node.published_verdict(check)).is_some_and(|it| it.verdict == Verdict::Up)
    }

    fn family_of(&self, check: CheckId) -> usize {
        usize::from(
            self.node
                .check_meta(check)
                .is_some_and(|it| it.network >> 63 == 1),
        )
    }
}

const fn is_route_missing(reason: Unmeasured) -> bool {
    matches!(reason, Unmeasured::NetUnreachable | Unmeasured::NetDown)
}
