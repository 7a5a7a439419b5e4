//! Connects the POP core to the origins, the probe threads and the verdict table. The host writes the
//! table itself, and leaves all other work to its caller.

mod causes;
mod configure;
mod convert;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use smallvec::SmallVec;
use watchfire_core::counters::Counter;
use watchfire_core::io::{self, CheckMeta, Event, Inherit, Input, Published};
use watchfire_core::limits::REPORT_MEMORY;
use watchfire_core::mutations::Mutation;
use watchfire_core::node::Node;
use watchfire_core::overrides::{AcceptedOverride, Override, OverrideError, OverrideRequest};
use watchfire_core::ownership::{Clearance, Failures, PathState, Stretch, Symptom, timeout_period};
use watchfire_core::prefetch::BATCH;
use watchfire_core::query::TooManyQueries;
use watchfire_probe_core::check::{CheckDraft, DEFAULT_TIMEOUT, HealthRule};
use watchfire_probe_core::demand::ThrottledDestinations;
use watchfire_probe_core::engine::{Inherited, Report, ReportKind, Signal};
use watchfire_probe_core::limits::OVERDUE_MARGIN_MIN;
use watchfire_probe_core::policy::Policy;
use watchfire_probe_core::{CheckSpec, Outcome, Phases, Tenant};
use watchfire_table::limits::CONNECTION_TEST_TIMEOUT;
use watchfire_table::{Storage, Writer};
use watchfire_wire::{
    CheckId, Finding, FirstProbe, NodeId, ProbePurpose, ProbeTag, Reason, Severity, Time,
    Unmeasured, Verdict, Vote,
};

use self::convert::{inherited_from_carried, to_core_report};
use crate::dns::demand::{NameDemand, NameDemands};
use crate::limits::{AVOIDANCE_CHECKS, AVOIDANCE_HISTORY, CHECKS_PER_REPORT, LOCAL_CHECKS};
use crate::origins::addresses::opinion_report;
use crate::origins::catalogue::Catalogue;
use crate::output::{AvoidanceCause, AvoidanceRecord, LocalChange, Output, ProbeCommand};
use crate::probing::overload::OverloadChange;
use crate::probing::probes::Probes;
use crate::publish::publisher::Publisher;
use crate::view::admission::Purpose;
use crate::view::entry::build_local_verdict;
use crate::view::local_check::{
    Decision, LocalCheck, ProbeSettings, Step, capacity_for, is_missing_route,
};
use crate::view::suspect::{Action, Role, Scope, Source, Suspect};
use crate::view::trigger_quota::TriggerQuota;
use crate::view::{LocalCounters, OwnedCheck, PendingProbe, Timer, suspect};

/// The time by which an early vote follows the start of the deciding probe, so that a prompt pass
/// saves the vote.
const EARLY_VOTE_DELAY: Duration = Duration::from_millis(50);

/// The time beyond a probe's timeouts after which its result counts as lost.
const RESULT_SLACK: Duration = Duration::from_secs(2);

/// The sans-IO state machine of one agent. It connects the POP core to the configured origins, the
/// probe threads and the verdict table.
#[derive(Debug)]
pub struct Host<H: Storage> {
    node: Box<Node>,
    publisher: Publisher<H>,
    /// Whether the probe threads can measure origins, as last reported to the POP core.
    prober_healthy: bool,
    probes: Probes,
    demands: NameDemands,
    policy: Policy,
    /// The checks that `policy` denies because they probe a server of the POP itself. Each server denies
    /// other ones, so the configuration digest includes them, or equal files would have different digests.
    own_addresses: BTreeSet<CheckId>,
    causes: causes::CauseCounts,
    /// The checks that a timer has removed, which the next change returns.
    removed_checks: Vec<CheckId>,
    out: VecDeque<Output>,
}

impl<H: Storage> Host<H> {
    /// Creates a host that runs the core `node` and writes to `table`. `name` is the member's
    /// configured name.
    #[must_use]
    pub fn new(node: Node, name: &str, table: Writer<H>) -> Self {
        let mut host = Self {
            node: Box::new(node),
            publisher: Publisher::new(table, name),
            prober_healthy: true,
            probes: Probes::default(),
            demands: NameDemands::default(),
            policy: Policy::default(),
            own_addresses: BTreeSet::new(),
            causes: causes::CauseCounts::default(),
            removed_checks: Vec::new(),
            out: VecDeque::new(),
        };
        host.process_core_outputs(Time::ZERO);
        host
    }

    /// Passes `input` to the core ([`Node::handle`]), handles expired deadlines and queues the
    /// resulting outputs.
    pub fn handle(&mut self, now: Time, input: Input<'_>) {
        let is_tick = matches!(input, Input::Tick);
        self.feed_core(now, input);
        self.run_timers(now);
        if is_tick && self.catalogue().declared.next_timeout() <= now {
            self.expire_declared(now);
        }
    }

    /// Queues the outputs that earlier calls, such as [`report_failure`](Self::report_failure), have
    /// left pending.
    pub fn flush(&mut self, now: Time) {
        self.handle(now, Input::Flush);
    }

    fn feed_core(&mut self, now: Time, input: Input<'_>) {
        self.node.handle(now, input);
        self.process_core_outputs(now);
    }

    fn run_timers(&mut self, now: Time) {
        if self.probes.failovers.next_timeout() <= now {
            for report in self.probes.expire_sweeps(now, &mut self.out) {
                self.route_report(now, report);
                self.prepare_early_vote(now, &report);
            }
        }
        if self.publisher.view.next_timeout() <= now {
            self.run_local_checks(now);
        }
        self.run_suspects(now);
    }

    /// Starts a POP-wide query, in which every living member probes `check` once. Returns the
    /// query's ID, and delivers the result later as [`Action::Queried`](watchfire_core::io::Action::Queried).
    ///
    /// # Errors
    /// Fails if too many queries are already running.
    pub fn start_pop_query(&mut self, now: Time, check: CheckId) -> Result<u64, TooManyQueries> {
        let spec = self.catalogue().check_settings(check);
        let timeout = spec.map_or(DEFAULT_TIMEOUT, |spec| spec.timeout);
        let query = self.node.start_pop_query(now, check, timeout)?;
        self.handle(now, Input::Tick);
        Ok(query)
    }

    /// See [`Node::record_load_time`].
    pub fn record_load_time(&mut self, now: Time, took: Duration) {
        self.node.record_load_time(now, took);
    }

    /// Passes the new addresses of `check` to the probe threads, and resumes the one-off probes
    /// that waited for its host name.
    fn retarget_probes(&mut self, now: Time, check: CheckId) {
        let Some(spec) = self.catalogue().unpack_spec(check) else {
            return;
        };
        let refusal = self.catalogue().refusal(check).map(|it| it.reason);
        if !spec.has_address() && refusal.is_none() {
            return;
        }
        if spec.has_address() && self.node.is_scheduled(check) {
            let tenant = self.tenant_of(check);
            let retarget = ProbeCommand::Retarget {
                check,
                spec,
                tenant,
            };
            let report = self.probes.handle_command(now, retarget, &mut self.out);
            self.finish_probe(now, report);
        }
        for tag in self.demands.take_deferred_probes(check) {
            if let Some(reason) = refusal {
                let outcome = Outcome::NotMeasured(reason);
                let report = opinion_report(check, tag, outcome, Phases::default());
                self.finish_probe(now, Some(report));
            } else if let Some(command) = self.one_off_probe_command(check, tag) {
                self.probes.handle_command(now, command, &mut self.out);
            }
        }
    }

    /// Returns the checks whose need for DNS resolution has changed since the last call. Call this
    /// after each batch of inputs, and a few times per second.
    pub fn poll_name_demand(&mut self, now: Time) -> Vec<(CheckId, NameDemand)> {
        self.demands.poll_changes(now, &self.node)
    }

    /// Requests that the host names of the origin `name` be resolved, so that their addresses can
    /// be shown to an operator.
    pub fn request_name_resolution(&mut self, now: Time, name: &str) {
        for check in self.publisher.catalogue.check_ids_of(name) {
            self.demands.request_name(now, *check);
        }
    }

    /// Sets the minimum probe intervals that enforce the POP-wide rate limits per destination, and
    /// notifies the core of each check whose interval changes.
    pub fn set_destination_limits(&mut self, now: Time, throttled: Arc<ThrottledDestinations>) {
        if !self.probes.set_destination_limits(throttled) {
            return;
        }
        let changed = self.catalogue().all_checks().filter_map(|(id, spec)| {
            let meta = self.node.check_meta(id)?;
            let interval = self.probe_interval(id, &spec);
            (interval != meta.interval).then_some((id, CheckMeta { interval, ..meta }))
        });
        let (add, remove, more) = (&Vec::from_iter(changed), &[], false);
        self.handle(now, Input::Checks { add, remove, more });
    }

    /// Sets whether the probe threads as a whole are able to measure origins. Returns `true` if the
    /// value changed.
    pub fn set_prober_healthy(&mut self, now: Time, healthy: bool) -> bool {
        let has_changed = std::mem::replace(&mut self.prober_healthy, healthy) != healthy;
        if has_changed {
            self.handle(now, Input::ProberHealthy(healthy));
        }
        has_changed
    }

    /// Records the load of the probe threads, and returns the start or end of an overload. Call
    /// this with every heartbeat.
    ///
    /// `delay` is the threads' [`schedule_delay`](watchfire_probe_core::engine::Engine::schedule_delay), and
    /// `is_congested` is `true` while their commands or reports queue up.
    pub fn observe_probe_load(
        &mut self,
        now: Time,
        delay: Duration,
        is_congested: bool,
    ) -> Option<OverloadChange> {
        let meter = &mut self.probes.overload;
        let change = meter.record_sample(now, delay, is_congested);
        self.node.set_probe_load(meter.stretch, meter.delayed_at);
        change
    }

    /// Submits an operator's override, freeze or eviction to the core, and applies the result to
    /// the table.
    ///
    /// # Errors
    /// Fails if the core rejects `request`, in which case nothing changes.
    pub fn submit_override(
        &mut self,
        now: Time,
        request: OverrideRequest,
    ) -> Result<AcceptedOverride, OverrideError> {
        let accepted = self.node.apply_override(now, request);
        self.process_core_outputs(now);
        accepted
    }

    /// Returns the active override of the origin `name`, if any.
    #[must_use]
    pub fn active_override(&self, name: &str) -> Option<&Arc<Override>> {
        self.publisher.writer.overrides.forced.get(name)
    }

    /// Returns the operator's freeze of the POP, if one is active.
    #[must_use]
    pub const fn active_freeze(&self) -> Option<&Arc<Override>> {
        self.publisher.writer.overrides.freeze.as_ref()
    }

    /// Writes the table's heartbeat, and the pending verdict updates of large origin groups. Call
    /// this several times per [`stale_after_ms`](watchfire_table::WriterOptions::stale_after_ms),
    /// so that readers consider the table fresh.
    pub fn write_heartbeat(&mut self, now_ns: u64) {
        self.publisher.write_heartbeat(now_ns);
        self.emit_publisher_outputs();
    }

    /// Returns the next output, or `None` if there is none. After every call that takes
    /// `&mut self`, poll until this returns `None`.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.out.pop_front()
    }

    /// Returns the time at which [`handle`](Self::handle) must be called with [`Input::Tick`],
    /// unless another input arrives first.
    #[must_use]
    pub fn next_timeout(&self) -> Time {
        let sweeps = self.probes.failovers.next_timeout();
        let view = self.publisher.view.next_timeout();
        let declared = self.catalogue().declared.next_timeout();
        self.node.next_timeout().min(sweeps).min(view).min(declared)
    }

    /// Returns the POP core, which holds the membership, ownership and replication state.
    #[must_use]
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// Returns the adapter that holds the state of this agent's probes.
    #[must_use]
    pub const fn probes(&self) -> &Probes {
        &self.probes
    }

    /// Returns the publisher, which writes the verdict table.
    #[must_use]
    pub const fn publisher(&self) -> &Publisher<H> {
        &self.publisher
    }

    /// Returns the configured origins and checks.
    #[must_use]
    pub const fn catalogue(&self) -> &Catalogue {
        &self.publisher.catalogue
    }

    /// Drains the core's outputs, applies them to the table and queues the resulting outputs.
    fn process_core_outputs(&mut self, now: Time) {
        let wall_ms = self.wall_ms(now);
        for done in 0_usize.. {
            let Some(output) = self.node.poll_output() else {
                break;
            };
            if done.is_multiple_of(BATCH) {
                self.publisher
                    .prefetch_entries(self.node.pending_outputs().take(BATCH));
            }
            match self.translate_output(now, output, wall_ms) {
                // Only `Retarget` can produce a report, and the core never emits that command.
                Some(Output::Probe(command)) => {
                    self.probes.handle_command(now, command, &mut self.out);
                }
                Some(output) => self.out.push_back(output),
                None => {}
            }
        }
        self.publish_path_states();
        self.emit_publisher_outputs();
    }

    /// Converts an output of the core into one of the host. Returns `None` if the host handles it
    /// itself, or if its check is no longer configured.
    fn translate_output(&mut self, now: Time, output: io::Output, wall_ms: u64) -> Option<Output> {
        self.track_name_demand(now, &output);
        Some(match output {
            io::Output::Action(action) => Output::Action(action),
            io::Output::Start {
                check,
                generation,
                inherit,
                first,
            } => {
                let (inherited, first) = self.plan_start(now, check, inherit, first);
                let spec = self.catalogue().unpack_spec(check)?;
                let tenant = self.tenant_of(check);
                Output::Probe(ProbeCommand::Start {
                    check,
                    spec,
                    tenant,
                    generation,
                    inherited,
                    first,
                })
            }
            io::Output::Resolve { .. } => return None,
            io::Output::ProbeOnce { check, tag } => {
                let is_path_test = matches!(tag.purpose, ProbePurpose::PathTest { .. });
                if is_path_test && !self.admit_path_probe(now, check, tag) {
                    return None;
                }
                Output::Probe(self.one_off_probe_command(check, tag)?)
            }
            io::Output::AvoidanceChanged(check) => {
                self.publish_avoidance(now, check);
                return None;
            }
            io::Output::Stop { check } => {
                self.publisher.view.owned.remove(&check);
                Output::Probe(ProbeCommand::Stop(check))
            }
            io::Output::ReportNextOutcome { check } => {
                Output::Probe(ProbeCommand::ReportNextOutcome(check))
            }
            io::Output::Expedite { check } if !self.admit(now, check, Purpose::EarlyProbe) => {
                return None;
            }
            io::Output::Expedite { check } => Output::Probe(ProbeCommand::Expedite(check)),
            io::Output::Publish { check, verdict } => {
                if verdict.is_some_and(|published| self.publisher.outlasts_delay(check, published))
                {
                    return None;
                }
                // The table must not show Up between a local Down and a shared one.
                let is_up = verdict.is_some_and(|it| it.verdict == Verdict::Up);
                if is_up {
                    self.observe_shared_verdict(now, check, verdict);
                }
                let output = self.publish_verdict(check, verdict, wall_ms);
                if !is_up {
                    self.observe_shared_verdict(now, check, verdict);
                }
                output
            }
            io::Output::Current { check, is_current } => {
                self.publisher.update_findings(check, wall_ms, |findings| {
                    findings.is_unverified = !is_current
                });
                return None;
            }
            io::Output::Override { name, record } => {
                self.publisher.apply_override(&name, record, wall_ms);
                return None;
            }
            io::Output::OverridesSettled => {
                self.publisher.mark_overrides_loaded(wall_ms);
                return None;
            }
            io::Output::Event(event) => {
                match event {
                    Event::Dissent(check) => self.observe_dissent(now, check),
                    Event::Joined(actor, _) => self.register_node_name(actor.node),
                    Event::Braked { .. } => self.publisher.writer.set_braked_since(Some(wall_ms)),
                    Event::Released(_) => self.publisher.writer.set_braked_since(None),
                    _ => {}
                }
                Output::Event(event)
            }
        })
    }

    /// Writes the POP's verdict on `check` to the table, and returns the `Published` output. If the
    /// POP has no verdict, the previous one may stay; see `Publisher::retained_verdict`.
    fn publish_verdict(
        &mut self,
        check: CheckId,
        published: Option<Published>,
        wall_ms: u64,
    ) -> Output {
        let decided = published.filter(|published| !published.is_undecided());
        let retained = || self.publisher.retained_verdict(check);
        let verdict = decided.or_else(retained).or(published);
        self.publisher.publish_verdict(check, verdict, wall_ms);
        Output::Published { check, verdict }
    }

    /// Requests the resolution of any host name that the core's `output` needs. If `output` may
    /// have changed check ownership, also reevaluates which host names this member must resolve.
    fn track_name_demand(&mut self, now: Time, output: &io::Output) {
        match output {
            io::Output::Resolve { check }
            | io::Output::Start { check, .. }
            | io::Output::ProbeOnce { check, .. } => {
                self.demands.request_name(now, *check);
            }
            io::Output::Stop { .. }
            | io::Output::Event(Event::Joined(..) | Event::Died(_) | Event::Left(_)) => {
                self.demands.speed_up_scans(now);
            }
            _ => {}
        }
    }

    /// Returns the command for a one-off probe of `check`. Returns `None` if the check is unknown,
    /// or if the probe is deferred until its host name is resolved.
    fn one_off_probe_command(&mut self, check: CheckId, tag: ProbeTag) -> Option<ProbeCommand> {
        let spec = self.catalogue().unpack_spec(check)?;
        // The probe thread reports a check without an address as not measured.
        let waits = !spec.has_address() && self.demands.defer_probe(check, tag);
        (!waits).then(|| ProbeCommand::ProbeOnce {
            check,
            spec,
            tenant: self.tenant_of(check),
            tag,
        })
    }

    /// Returns the probe interval of `check`, after applying the rate limits per destination.
    fn probe_interval(&self, check: CheckId, spec: &CheckSpec) -> Duration {
        self.probes.probe_interval(spec, || self.tenant_of(check))
    }

    fn tenant_of(&self, check: CheckId) -> Tenant {
        let name = self.catalogue().tenant(check);
        name.map_or(Tenant::NOBODY, |name| Tenant::from_name(name))
    }

    /// Stores the name of the member `id` in the table, so that readers can print it.
    fn register_node_name(&mut self, id: NodeId) {
        if let Some(member) = self.node.member(id) {
            self.publisher
                .writer
                .register_node_name(id, &member.profile.name);
        }
    }

    fn emit_publisher_outputs(&mut self) {
        for mut transition in self.publisher.transitions.drain(..) {
            // The owner delivers the transition's event. If the origin became Unknown and its last
            // owner is gone, this agent delivers the event instead.
            let owner = self.node.member(transition.verdict.owner);
            let is_living = owner.is_some_and(|it| self.node.membership().is_living(it.actor));
            if transition.verdict.verdict == Verdict::Unknown && !is_living {
                transition.verdict.owner = self.node.actor().node;
            }
            self.out.push_back(Output::Transition(transition));
        }
        let problems = self.publisher.writer.problems.drain(..);
        self.out.extend(problems.map(Output::TableProblem));
    }

    /// Returns whether the POP considers `check` Up.
    fn is_up(&self, check: CheckId) -> bool {
        self.node.published_verdict(check).map(|it| it.verdict) == Some(Verdict::Up)
    }

    /// Returns the best estimate of POP time at `now`, in milliseconds since 1970.
    fn wall_ms(&self, now: Time) -> u64 {
        self.node.overrides().clock().now_or_local_ms(now)
    }

    /// Returns the number of probes for each cause. The probe threads report few regular probes, so
    /// those are the remainder of `measured`, the number of all probes that passed or failed.
    pub fn count_probes_by_cause(&mut self, measured: u64, cancelled: u64) -> Vec<Counter> {
        let unscheduled = self.node.unscheduled_probe_counts();
        self.causes.list_counters(unscheduled, measured, cancelled)
    }
}

/// Routes the reports of the probe threads to the POP core, the local checks and early avoidance.
impl<H: Storage> Host<H> {
    /// Handles a report from a probe thread, and queues the resulting outputs.
    pub fn handle_probe_report(&mut self, now: Time, report: Report) {
        if let ReportKind::Signal(signal) = report.kind {
            return self.observe_signal(now, report.check, signal);
        }
        self.causes.record_report(&report);
        let combined = self.probes.handle_report(now, report, &mut self.out);
        self.finish_probe(now, combined);
    }

    /// Routes `report`, if there is one, and runs the timers if the POP core has received it.
    fn finish_probe(&mut self, now: Time, report: Option<Report>) {
        if let Some(report) = report
            && self.route_report(now, report)
        {
            self.run_timers(now);
            self.prepare_early_vote(now, &report);
        }
    }

    /// Passes a probe report to its recipient, after per-address results have been combined. Returns
    /// whether that is the POP core.
    fn route_report(&mut self, now: Time, report: Report) -> bool {
        self.observe_measurement(now, &report);
        match report.kind {
            ReportKind::Opinion {
                tag,
                outcome,
                phases,
                ..
            } if matches!(tag.purpose, ProbePurpose::Local { .. }) => {
                if self.finish_extra_probe(now, tag.id, outcome, phases.degraded) {
                    self.run_local_checks(now);
                }
                return false;
            }
            ReportKind::Certificate { not_after_s } if self.node.is_probing(report.check) => {
                self.probes.certificates.insert(report.check, not_after_s);
            }
            _ => {}
        }
        let Some(input) = to_core_report(report) else {
            return false;
        };
        self.feed_core(now, Input::Report(input));
        true
    }

    /// Schedules the vote beside the next probe, if `report` is a slow failure and one more completes
    /// `fall`.
    fn prepare_early_vote(&mut self, now: Time, report: &Report) {
        let ReportKind::Measured {
            verdict: Verdict::Up,
            contrary: failures @ 1..,
            latency_us,
            ..
        } = report.kind
        else {
            return;
        };
        let took = Duration::from_micros(latency_us.into());
        // After a quick failure, an early vote would save no time.
        if took <= 2 * EARLY_VOTE_DELAY {
            return;
        }
        let Some(spec) = self.catalogue().unpack_spec(report.check) else {
            return;
        };
        let pace = ProbeSettings::of(&spec);
        if failures < pace.fall - 1 {
            let command = ProbeCommand::ReportNextOutcome(report.check);
            self.probes.handle_command(now, command, &mut self.out);
            return;
        }
        // A destination's rate limit lengthens the fast interval too.
        let limited =
            Some(self.probe_interval(report.check, &spec)).filter(|gap| *gap > spec.interval);
        let gap = limited.unwrap_or(pace.fast);
        let gap = match spec.rule {
            HealthRule::RiseFall { .. } => gap,
            HealthRule::Window { .. } => timeout_period(gap, took).saturating_sub(took),
        };
        self.node
            .schedule_early_vote(now, report.check, now + gap + EARLY_VOTE_DELAY);
    }
}

/// Maps a proxy's failure reports to checks, and passes them to the POP core and to this server's view.
impl<H: Storage> Host<H> {
    /// Handles the local proxy's `finding` about the origin `name`, unless that is not configured.
    /// Call [`flush`](Self::flush) after a batch of reports.
    pub fn report_failure(&mut self, now: Time, name: &str, finding: Finding) {
        let timeouts = &self.publisher.view.connect_timeouts;
        let pool = name.split_once('/').map(|(pool, _)| pool);
        let connect_timeout = pool.and_then(|pool| timeouts.get(pool).copied());
        let checks = self.catalogue().check_ids_of(name).iter();
        let checks = checks.take(CHECKS_PER_REPORT).copied();
        for check in checks.collect::<SmallVec<_, CHECKS_PER_REPORT>>() {
            let shows_fault = self.node.report_finding(now, check, finding);
            // Without counts, a background looks like an origin that blocks this server.
            if finding.severity == Severity::Uncounted
                || shows_fault && !self.node.is_background(now, check, finding)
            {
                // If the POP avoids the origin, its owner is about to decide.
                let is_local = !self.node.avoided_checks().contains(&check);
                let connect_timeout = connect_timeout.filter(|_| is_local).unwrap_or_default();
                self.report_to_local_check(now, check, finding, connect_timeout);
            }
            if shows_fault && (self.node.is_probing(check) || !self.publisher.view.is_disabled) {
                self.notify_suspect(now, check, suspect::Event::Report);
            }
        }
    }

    /// Records the `count` of all probes that this agent has sent. Call it about once a second.
    pub fn record_probe_count(&mut self, now: Time, count: u64) {
        self.node.record_probe_count(now, count);
        self.flush(now);
    }

    /// Sets the `origins` for which the local proxy may have loaded another check. Their entries are
    /// not current.
    pub fn set_unconfirmed_origins(&mut self, origins: BTreeSet<Arc<str>>) {
        self.publisher
            .replace_origins(|view| &mut view.unconfirmed, origins);
    }

    /// Sets the `origins` for which the operator has replaced the path or the kind of a guessed check. Such a
    /// check may select a role, so nginx never takes them back while they are Down.
    pub fn set_adjusted_origins(&mut self, origins: BTreeSet<Arc<str>>) {
        self.publisher
            .replace_origins(|view| &mut view.adjusted, origins);
    }

    /// Sets the `names` of the servers whose checks stay with the local proxy, so that overrides apply
    /// to them without an origin. The first call must precede the first change of the origins.
    pub fn set_unprobed_servers(&mut self, now: Time, names: BTreeSet<Arc<str>>) {
        self.publisher.set_unprobed(names, self.wall_ms(now));
    }

    /// Sets the connect `timeouts` that the local proxy has for its pools. They show when the fault behind
    /// a failed connection began.
    pub fn set_connect_timeouts(&mut self, timeouts: BTreeMap<String, Duration>) {
        self.publisher.view.connect_timeouts = timeouts;
    }

    /// Sets each tenant's quota for probes that failure reports trigger. A tenant that is not
    /// listed is not limited.
    pub fn set_trigger_quotas(&mut self, quotas: BTreeMap<Tenant, TriggerQuota>) {
        self.publisher.view.admission.tenants.replace_quotas(quotas);
    }
}

/// Connects the local checks to the POP core, the probe threads and the table.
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
        checks.filter_map(|(check, findings)| {
            let down = findings.verdict.filter(|it| it.verdict == Verdict::Down)?;
            Some((check, self.explain_down(check, down)))
        })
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
    fn report_to_local_check(
        &mut self,
        now: Time,
        check: CheckId,
        mut finding: Finding,
        connect_timeout: Duration,
    ) {
        let mutations = self.node.mutations();
        if mutations.is_enabled(Mutation::ErrorsDelayLocalProbes) {
            finding.is_connect_failure = false;
        }
        if self.is_measuring(check) {
            let report = OwnedCheck::Reported(now, finding);
            self.publisher.view.owned.insert(check, report);
            return;
        }
        if let Some(shown) = self.node.published_verdict(check)
            && !shown.frozen
            && self.node.check_meta(check).is_some_and(|meta| meta.able)
            && !self.is_behind_dead_path(check)
            && let Some(mut local) = self.open_local_check(now, check, capacity_for(finding))
        {
            local.on_report(now, finding, connect_timeout, || {
                self.admit(now, check, Purpose::ErrorResponse)
            });
            self.store_local_check(now, check, Some(local));
        }
    }

    /// Starts a local check because other members reach the origin of `check`, which fails here.
    fn observe_dissent(&mut self, now: Time, check: CheckId) {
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

    /// Resumes the local verdict on `check` that the table has from the agent's previous run, if there is one.
    fn adopt_local_verdict(&mut self, now: Time, check: CheckId) {
        if let Some(entry) = self.publisher.carried_local_verdict(check)
            && let Some(reason) = entry.reason.reason()
            && self.publisher.view.local_check(check).is_none()
            && let Some(mut local) = self.create_local_check(now, check, LOCAL_CHECKS)
            && self.publisher.view.admit_failure(&local)
        {
            local.adopt(reason);
            self.store_local_check(now, check, Some(local));
        }
    }

    /// Stops or resumes the local check of `check`, whose verdict has changed to `shared`.
    fn observe_shared_verdict(&mut self, now: Time, check: CheckId, shared: Option<Published>) {
        if let Some(local) = self.publisher.view.local_check(check) {
            let continues = match shared.map(|shared| shared.verdict) {
                Some(Verdict::Up) => true,
                // No other member may have a route either.
                Some(Verdict::Unknown) => local.is_down_without_route(),
                _ => false,
            };
            let is_degraded =
                shared.is_some_and(|shared| shared.reason == Reason::Degraded.cause());
            let is_redundant = |local: &LocalCheck| {
                is_degraded && local.verdict_reason() == Some(Reason::Degraded)
            };
            let after = local.on_shared_verdict(now, continues);
            self.store_local_check(now, check, after.filter(|local| !is_redundant(local)));
        }
    }

    /// Stops the local check of `check`, and ends its local verdict.
    fn cancel_local_check(&mut self, now: Time, check: CheckId) {
        if self.publisher.view.local_check(check).is_some() {
            self.store_local_check(now, check, None);
        }
    }

    /// Flags the address families whose path is dark in the table.
    fn publish_path_states(&mut self) {
        let unreachable = self.node.path_states().map(PathState::is_unreachable);
        if self.unreachable_families() != unreachable {
            self.publisher.writer.set_unreachable(unreachable);
            (self.out).push_back(Output::Local(LocalChange::Unreachable(unreachable)));
        }
    }

    /// Ends the extra probes whose results are lost, and then runs the timers of the local checks.
    fn run_local_checks(&mut self, now: Time) {
        for timer in self.publisher.view.list_expired(now) {
            if let Timer::Probe(request_id) = timer {
                let outcome = Outcome::NotMeasured(Unmeasured::Late);
                self.finish_extra_probe(now, request_id, outcome, false);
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
    fn finish_local_probe(
        &mut self,
        now: Time,
        check: CheckId,
        outcome: Outcome,
        is_degraded: bool,
    ) {
        let Some(mut local) = self.publisher.view.local_check(check) else {
            return;
        };
        let (before, shared) = (local, self.node.published_verdict(check));
        if is_degraded
            && shared.is_some_and(|shared| shared.reason != Reason::Degraded.cause())
            && local.degrade(now, || self.publisher.view.admit_failure(&before))
        {
            self.node.explain_reports(now, check);
            return self.store_local_check(now, check, Some(local));
        }
        let is_own_delay = match outcome {
            // No delay of this agent can cause a wrong answer.
            Outcome::Fail(reason) => {
                !reason.proves_reachability() && self.is_overloaded(now) && local.is_deciding()
            }
            Outcome::NotMeasured(cause) => {
                cause == Unmeasured::Late && local.verdict_reason().is_none()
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
        if let (Some(local), Some(shared)) = (&mut after, shared) {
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
        if self.is_measuring(check) || !self.is_up(check) {
            return None;
        }
        let existing = self.publisher.view.local_check(check);
        existing.or_else(|| self.create_local_check(now, check, capacity))
    }

    /// Returns an idle local check for `check`, if they are enabled and there are fewer than `capacity`.
    fn create_local_check(
        &mut self,
        now: Time,
        check: CheckId,
        capacity: usize,
    ) -> Option<LocalCheck> {
        let view = &mut self.publisher.view;
        if view.is_disabled || !view.admit_local_check(capacity) {
            return None;
        }
        let pace = ProbeSettings::of(&*self.catalogue().unpack_spec(check)?);
        Some(LocalCheck::new(now, pace, self.node.mutations()))
    }

    /// Stores or removes the local check of `check`, and updates the table from its state.
    fn store_local_check(&mut self, now: Time, check: CheckId, local: Option<LocalCheck>) {
        let before = self.publisher.view.replace_local_check(check, local);
        let [reason_before, reason] = [before, local].map(|local| local?.verdict_reason());
        let [was_adopted, is_adopted] =
            [before, local].map(|local| local.is_some_and(|local| local.is_adopted));
        if (reason, is_adopted) != (reason_before, was_adopted) {
            self.set_local_verdict(now, check, reason, is_adopted);
        }
        let [unmeasured_before, unmeasured] =
            [before, local].map(|local| local?.unmeasured_cause());
        self.publisher
            .update_findings(check, self.wall_ms(now), |findings| {
                findings.is_throttled = local.is_some_and(|local| local.is_throttled);
                findings.unmeasured = unmeasured;
            });
        let change = match (unmeasured_before, unmeasured) {
            (None, Some(cause)) => LocalChange::Unmeasured(check, cause.cause()),
            (Some(_), None) if reason.is_none_or(|reason| reason == Reason::Degraded) => {
                LocalChange::UnmeasuredEnded(check)
            }
            _ => return,
        };
        self.out.push_back(Output::Local(change));
    }

    /// Sets or clears this server's own verdict on `check`. One that `is_adopted` is announced only when a
    /// probe confirms it.
    fn set_local_verdict(
        &mut self,
        now: Time,
        check: CheckId,
        reason: Option<Reason>,
        is_adopted: bool,
    ) {
        let (wall_ms, me) = (self.wall_ms(now), self.node.actor().node);
        let before = self.publisher.view.findings(check);
        let verdict = reason.map(|reason| build_local_verdict(reason, wall_ms, me));
        self.publisher.update_findings(check, wall_ms, |findings| {
            findings.verdict = verdict;
            findings.is_adopted = is_adopted && verdict.is_some();
        });
        let change = match (verdict, before.verdict) {
            _ if is_adopted => return,
            (Some(down), _) if down.verdict == Verdict::Down => {
                LocalChange::Down(check, self.explain_down(check, down).reason)
            }
            (Some(_), _) => LocalChange::Degraded(check, true),
            (None, None) => return,
            (None, _) if before.is_adopted => return,
            (None, Some(ended)) if ended.verdict == Verdict::Down => LocalChange::Ended(check),
            (None, Some(_)) => LocalChange::Degraded(check, false),
        };
        self.out.push_back(Output::Local(change));
    }

    fn is_overloaded(&self, now: Time) -> bool {
        self.node.is_behind_schedule(now) || self.probes.stretch() != Stretch::NONE
    }

    fn family_of(&self, check: CheckId) -> usize {
        let meta = self.node.check_meta(check);
        usize::from(meta.is_some_and(|meta| meta.network >> 63 == 1))
    }
}

/// Handles the probes that this server cannot measure, above all because it has no route to their origin.
impl<H: Storage> Host<H> {
    /// Returns the checks whose verdicts are not current on this server because their local probes are
    /// not measured, each with the cause.
    pub fn unmeasured_checks(&self) -> impl Iterator<Item = (CheckId, Unmeasured)> + '_ {
        let checks = self.publisher.view.list_findings();
        checks.filter_map(|(check, findings)| Some((check, findings.unmeasured?)))
    }

    /// Records whether the scheduled probe or the probe of the path in `report` was measured.
    fn observe_measurement(&mut self, now: Time, report: &Report) {
        let check = report.check;
        match report.kind {
            // A local check would add to the load that causes these.
            ReportKind::Unmeasured {
                reason:
                    Unmeasured::Late
                    | Unmeasured::RingFull
                    | Unmeasured::InFlightFull
                    | Unmeasured::RateCapped,
                ..
            } => {}
            ReportKind::Unmeasured { .. } if self.node.is_probing(check) => {
                let owned = &mut self.publisher.view.owned;
                if let Some(OwnedCheck::Reported(at, finding)) =
                    owned.insert(check, OwnedCheck::Unmeasured)
                    && now.saturating_duration_since(at) < REPORT_MEMORY
                {
                    self.report_to_local_check(now, check, finding, Duration::ZERO);
                }
            }
            ReportKind::Measured { .. } => {
                self.publisher.view.owned.remove(&check);
            }
            ReportKind::Opinion { tag, outcome, .. }
                if matches!(tag.purpose, ProbePurpose::PathTest { .. }) =>
            {
                let family = self.family_of(check);
                self.publisher.view.lacks_route[family] =
                    matches!(outcome, Outcome::NotMeasured(cause) if is_missing_route(cause));
            }
            _ => {}
        }
    }

    /// Returns whether this agent probes `check` on its schedule, and measures it.
    fn is_measuring(&self, check: CheckId) -> bool {
        self.node.is_probing(check)
            && self.publisher.view.owned.get(&check) != Some(&OwnedCheck::Unmeasured)
    }

    /// Handles an extra probe of `check` that had no route.
    fn observe_missing_route(&mut self, now: Time, check: CheckId) {
        self.node.explain_reports(now, check);
        // The agent may have no scheduled probe that reveals a lost uplink. One test is enough.
        let local = self.publisher.view.local_check(check);
        if local.is_none_or(|local| local.missing_route().is_none()) {
            self.node.clear_failure(check, now, false);
        }
    }

    /// Returns whether the path of the address family that `check` does not use has passed its last test.
    fn reaches_other_family(&self, check: CheckId) -> bool {
        let state = self.node.path_states()[1 - self.family_of(check)];
        matches!(state, PathState::Working { .. })
    }

    /// Returns whether no local probe of `check` could decide, because its address family reaches no
    /// origin. The routes of a family are no such obstacle while the other family works.
    fn is_behind_dead_path(&self, check: CheckId) -> bool {
        let family = self.family_of(check);
        self.unreachable_families()[family]
            && !(self.publisher.view.lacks_route[family] && self.reaches_other_family(check))
    }
}

/// Connects early avoidance to the probe threads, the POP core and the table.
impl<H: Storage> Host<H> {
    /// Returns the checks that are avoided in this server's table, and whether only this server avoids
    /// each.
    pub fn avoided_checks(&self) -> impl Iterator<Item = (CheckId, bool)> + '_ {
        let checks = self.publisher.view.list_findings();
        let avoided = checks.filter(|(_, findings)| findings.is_avoided);
        avoided.map(|(check, _)| (check, !self.node.avoided_checks().contains(&check)))
    }

    /// Returns the last avoidances in this server's table, oldest first.
    pub fn recent_avoidances(&self) -> impl Iterator<Item = &AvoidanceRecord> {
        self.publisher.view.history.iter()
    }

    /// Sets whether proxies can report failed requests to this agent. If they can, a wrong answer to a
    /// probe causes an avoidance only together with such reports. The default is `false`.
    pub const fn set_has_reports(&mut self, has_reports: bool) {
        self.publisher.view.has_reports = has_reports;
    }

    /// Handles a `signal` about a scheduled probe.
    fn observe_signal(&mut self, now: Time, check: CheckId, signal: Signal) {
        if !self.node.is_probing(check) {
            return;
        }
        let event = match signal.outcome {
            Some(outcome) => suspect::Event::of_outcome(Source::Regular, outcome),
            None => suspect::Event::Bad(Source::Regular, AvoidanceCause::Overdue),
        };
        self.track_suspect(now, check, event);
        let view = &mut self.publisher.view;
        view.update_suspect(check, |suspect| suspect.limit = signal.limit);
        self.advance_suspect(now, check, event);
    }

    /// Passes `event` to the suspect of `check`, which it creates if `event` is a reason for suspicion.
    fn notify_suspect(&mut self, now: Time, check: CheckId, event: suspect::Event) {
        self.track_suspect(now, check, event);
        self.advance_suspect(now, check, event);
    }

    /// Handles the prompt votes and the reports that have arrived, and then the suspects' timers.
    fn run_suspects(&mut self, now: Time) {
        while let Some(check) = self.node.poll_member_report() {
            self.notify_suspect(now, check, suspect::Event::Report);
        }
        while let Some(vote) = self.node.poll_prompt_vote() {
            let suspect = self.publisher.view.suspect(vote.check);
            if suspect.is_some_and(|suspect| suspect.vote_request == vote.request_id) {
                self.advance_suspect(now, vote.check, suspect::Event::Vote(Some(vote.answer)));
            }
        }
        for timer in self.publisher.view.list_expired(now) {
            while let Timer::Suspect(check) = timer
                && let Some(suspect) = self.publisher.view.suspect(check)
                && suspect.deadline <= now
            {
                // On an overloaded agent, a missed deadline is no evidence about the origin.
                let event = match suspect.scope() {
                    None if self.is_overloaded(now) => suspect::Event::Cancel,
                    _ => suspect::Event::Timer,
                };
                self.advance_suspect(now, check, event);
            }
        }
        if self.publisher.view.take_review(now) {
            self.review_suspects(now);
        }
    }

    /// Ends backoffs, forgets idle suspects, and applies the state of the path to the POP's avoidances.
    fn review_suspects(&mut self, now: Time) {
        for check in self.publisher.view.list_suspects() {
            let view = &self.publisher.view;
            let is_observed = self.node.is_probing(check)
                || view.local_check(check).is_some_and(|it| !it.is_idle());
            let event = match view.scope(check) {
                Some(_) if !is_observed => suspect::Event::Cancel,
                _ => suspect::Event::Review,
            };
            self.advance_suspect(now, check, event);
            let view = &mut self.publisher.view;
            if view.suspect(check).is_some_and(|it| it.is_forgotten(now)) {
                view.set_suspect(check, None);
            }
        }
        let is_impaired = self.find_impaired_families(now);
        if std::mem::replace(&mut self.publisher.view.was_impaired, is_impaired) != is_impaired {
            for check in self.node.avoided_checks().clone() {
                self.publish_avoidance(now, check);
            }
        }
        if self.publisher.view.suspect_count() > 0
            || !self.node.avoided_checks().is_empty()
            || is_impaired.contains(&true)
        {
            self.publisher.view.schedule_review(now);
        }
    }

    /// Writes to the table whether the origins of `check` are avoided.
    fn publish_avoidance(&mut self, now: Time, check: CheckId) {
        let scope = self.publisher.view.scope(check);
        let is_flagged = self.node.avoided_checks().contains(&check) || scope.is_some();
        let is_avoided = is_flagged && self.may_avoid(now, check);
        let wall_ms = self.wall_ms(now);
        let has_changed = self
            .publisher
            .update_findings(check, wall_ms, |findings| findings.is_avoided = is_avoided);
        let view = &mut self.publisher.view;
        view.schedule_review(now);
        if has_changed && is_avoided {
            self.node.confirm_reports(now, check);
            let evidence = view.suspect(check).and_then(Suspect::evidence);
            let (cause, is_reported) = evidence.unwrap_or((AvoidanceCause::Owner, false));
            let record = AvoidanceRecord {
                check,
                cause,
                is_reported,
                is_local: scope == Some(Scope::Server),
                began_ms: wall_ms,
                ended_ms: None,
            };
            if view.history.len() == AVOIDANCE_HISTORY {
                view.history.pop_front();
            }
            view.history.push_back(record);
            self.out
                .push_back(Output::Local(LocalChange::Avoided(record)));
        } else if has_changed
            && let Some(last) = view.history.iter_mut().rfind(|it| it.check == check)
        {
            last.ended_ms.get_or_insert(wall_ms);
        }
    }

    /// Creates the suspect of `check` if `event` is a reason for one, and if the check can be avoided.
    fn track_suspect(&mut self, now: Time, check: CheckId, event: suspect::Event) {
        let capacity = match event {
            suspect::Event::Bad(..) => AVOIDANCE_CHECKS,
            // Clients can provoke reports, so half of the entries stay available for bad probes.
            suspect::Event::Report | suspect::Event::LocalProbeStarted => AVOIDANCE_CHECKS / 2,
            _ => return,
        };
        let view = &self.publisher.view;
        if view.suspect(check).is_none()
            && view.suspect_count() < capacity
            && self.may_avoid(now, check)
            && let Some(meta) = self.node.check_meta(check)
            && let Some(shown) = self.node.published_verdict(check)
        {
            // Only the owner knows the usual latency, so this deadline is generous.
            let limit = 2 * OVERDUE_MARGIN_MIN + 4 * Duration::from_micros(shown.latency_us.into());
            let view = &mut self.publisher.view;
            view.set_suspect(check, Some(Suspect::new(now, meta.interval, limit)));
            view.schedule_review(now);
        }
    }

    /// Passes `event` to the suspect of `check`, if there is one, and carries out the result.
    fn advance_suspect(&mut self, now: Time, check: CheckId, mut event: suspect::Event) {
        let view = &self.publisher.view;
        let Some(scope_before) = view.suspect(check).map(Suspect::scope) else {
            return;
        };
        let role = Role {
            is_owner: self.node.is_probing(check),
            has_reports: view.has_reports,
            may_act_alone: !view.is_disabled,
        };
        if !self.may_avoid(now, check) {
            event = suspect::Event::Cancel;
        }
        while let Some(Some(action)) = self
            .publisher
            .view
            .update_suspect(check, |suspect| suspect.handle(now, event, role))
            && self.start_action(now, check, action).is_none()
        {
            event = match action {
                Action::RequestVote(_) => suspect::Event::Vote(None),
                Action::Confirm | Action::Retry => suspect::Event::Unmeasured,
            };
        }
        let scope = self.publisher.view.scope(check);
        if scope.is_some() || scope_before.is_some() {
            if self.node.set_avoided(now, check, scope == Some(Scope::Pop)) {
                self.process_core_outputs(now);
            }
            self.publish_avoidance(now, check);
        }
    }

    /// Starts `action` for `check`. Returns `None` if a quota rejects it, or if there is no voter.
    fn start_action(&mut self, now: Time, check: CheckId, action: Action) -> Option<()> {
        let purpose = match action {
            Action::RequestVote(_) | Action::Confirm => Purpose::Confirmation,
            Action::Retry => Purpose::Retry,
        };
        if !self.admit(now, check, purpose) {
            return None;
        }
        let Action::RequestVote(rank) = action else {
            self.start_extra_probe(now, check, purpose, true);
            return Some(());
        };
        let view = &mut self.publisher.view;
        let request_id = self
            .node
            .request_prompt_vote(check, view.suspect(check)?.limit, rank)?;
        view.update_suspect(check, |suspect| suspect.vote_request = request_id)
    }

    /// Returns whether this agent or its path has a fault, for IPv4 and for IPv6.
    fn find_impaired_families(&self, now: Time) -> [bool; 2] {
        let is_agent_sound = self.prober_healthy && self.probes.stretch() == Stretch::NONE;
        let paths = self.node.healthy_paths(now);
        paths.map(|is_sound| !(is_sound && is_agent_sound))
    }

    /// Returns whether `check` has early avoidance and is Up, and whether this agent and its path work.
    fn may_avoid(&self, now: Time, check: CheckId) -> bool {
        let settings = self.catalogue().check_settings(check);
        settings.is_some_and(|spec| spec.avoids)
            && self.is_up(check)
            && !self.find_impaired_families(now)[self.family_of(check)]
    }
}

/// Starts the probes and votes that this server's own view requests, and routes their results.
impl<H: Storage> Host<H> {
    /// Opens one half-open connection to the origin `name`, and returns the ID with which
    /// [`LocalChange::ConnectionTested`] reports the result. Returns `None` if this agent may not probe
    /// the origin, or if a limit applies.
    pub fn test_connection(&mut self, now: Time, name: &str) -> Option<u64> {
        let check = *self.catalogue().check_ids_of(name).first()?;
        let original = self.catalogue().unpack_spec(check)?;
        if !original.has_address() || !self.node.check_meta(check)?.able {
            return None;
        }
        let mut draft = CheckDraft::tcp(original.target);
        draft.egress.clone_from(&original.egress);
        draft.timeout = CONNECTION_TEST_TIMEOUT;
        let spec = Arc::new(draft.build().ok()?);
        if !self.admit(now, check, Purpose::ConnectionTest) {
            return None;
        }
        let probe = PendingProbe {
            check,
            purpose: Purpose::ConnectionTest,
            deadline: now + 2 * CONNECTION_TEST_TIMEOUT,
        };
        let tag = self.publisher.view.register_probe(probe, true);
        self.out.push_back(Output::Probe(ProbeCommand::ProbeOnce {
            check,
            spec,
            tenant: self.tenant_of(check),
            tag,
        }));
        Some(tag.id)
    }

    /// Returns whether the quotas allow an extra probe or vote of `check` for `purpose`.
    fn admit(&mut self, now: Time, check: CheckId, purpose: Purpose) -> bool {
        let (tenant, members) = (self.tenant_of(check), self.node.live_member_count());
        let limits = self.probes.destination_limits();
        let view = &mut self.publisher.view;
        let is_admitted = view.admission.admit(now, purpose, tenant, members, limits);
        match (purpose, is_admitted) {
            (Purpose::ErrorResponse | Purpose::LocalCheck, false) => view.counters.limited += 1,
            (Purpose::PathTest(_), true) => view.counters.sample_probes += 1,
            _ => {}
        }
        is_admitted
    }

    /// Returns whether the probe `tag` of the path is admitted. If it is not, the core receives an abstention.
    fn admit_path_probe(&mut self, now: Time, check: CheckId, tag: ProbeTag) -> bool {
        let record = self.catalogue().check_record(check);
        let target = record.map(|record| record.spec().target().ip());
        let is_admitted = target.is_none_or(|ip| self.admit(now, check, Purpose::PathTest(ip)));
        if !is_admitted {
            let answer = Vote::Abstain;
            let abstention = io::Report {
                check,
                generation: 0,
                kind: io::ReportKind::Opinion { tag, answer },
            };
            self.node.handle(now, Input::Report(abstention));
        }
        is_admitted
    }

    /// Starts an admitted probe of `check`.
    fn start_extra_probe(
        &mut self,
        now: Time,
        check: CheckId,
        purpose: Purpose,
        is_single_address: bool,
    ) {
        // A probe may wait for a concurrency slot, and may try further addresses.
        let timeout = self.node.check_meta(check).map(|meta| meta.timeout);
        let probe = PendingProbe {
            check,
            purpose,
            deadline: now + 4 * timeout.unwrap_or_default() + RESULT_SLACK,
        };
        let tag = self.publisher.view.register_probe(probe, is_single_address);
        self.demands.request_name(now, check);
        if let Some(command) = self.one_off_probe_command(check, tag) {
            self.probes.handle_command(now, command, &mut self.out);
        }
    }

    /// Handles the `outcome` of the probe `request_id`. Returns `false` if that probe is not outstanding.
    fn finish_extra_probe(
        &mut self,
        now: Time,
        request_id: u64,
        mut outcome: Outcome,
        is_degraded: bool,
    ) -> bool {
        let Some(PendingProbe { check, purpose, .. }) = self.publisher.view.take_probe(request_id)
        else {
            return false;
        };
        if purpose == Purpose::ConnectionTest {
            let change = LocalChange::ConnectionTested(request_id, outcome == Outcome::Pass);
            self.out.push_back(Output::Local(change));
            return true;
        }
        match outcome {
            // Other members accept the certificate, so the agent's trust store or clock is at fault.
            Outcome::Fail(reason) if reason.depends_on_verifier() => outcome = Outcome::Pass,
            Outcome::Fail(_) => self.node.explain_reports(now, check),
            Outcome::NotMeasured(cause) if is_missing_route(cause) => {
                self.observe_missing_route(now, check);
            }
            _ => {}
        }
        if purpose == Purpose::LocalCheck {
            // On any server but the owner, the probes of a local check are the regular ones.
            if !self.node.is_probing(check) {
                let event = suspect::Event::of_outcome(Source::Regular, outcome);
                self.notify_suspect(now, check, event);
            }
            self.finish_local_probe(now, check, outcome, is_degraded);
        } else {
            let event = suspect::Event::of_outcome(Source::Extra, outcome);
            self.advance_suspect(now, check, event);
        }
        true
    }
}

/// Passes the checks that differ between members to the POP core, and times their first probes.
impl<H: Storage> Host<H> {
    /// Sets the address policy from which the refusals of later changes come.
    pub fn set_policy(&mut self, policy: Policy) {
        self.policy = policy;
    }

    /// Marks `template` as one whose addresses the local proxy may announce, so that they can differ
    /// between members. Its `unroutable` addresses are Down on this server. `None` removes the mark.
    ///
    /// The call takes effect with the next change that adds the template or lists its addresses.
    pub fn set_announced(
        &mut self,
        now: Time,
        template: CheckId,
        unroutable: Option<Box<[IpAddr]>>,
    ) {
        let is_listed = unroutable.is_some() && !self.catalogue().departed.contains(&template);
        self.node.set_announced_template(now, template, is_listed);
        let announced = &mut self.publisher.catalogue.expansion.announced;
        match unroutable {
            Some(addresses) => announced.insert(template, addresses),
            None => announced.remove(&template),
        };
    }

    fn set_unroutable(&mut self, now: Time, check: CheckId, is_unroutable: bool) {
        let local = self.publisher.view.local_check(check);
        if local.is_some_and(|local| local.is_adopted) {
            self.cancel_local_check(now, check);
        }
        self.publisher
            .update_findings(check, self.wall_ms(now), |findings| {
                findings.is_unroutable = is_unroutable;
            });
        let reason = is_unroutable.then_some(Reason::HostUnreachable);
        self.set_local_verdict(now, check, reason, false);
    }

    /// Estimates the probes per hour with which other members check the addresses that only their
    /// proxies have announced. Their intervals are unknown, and assumed to equal those on this server.
    #[must_use]
    pub fn foreign_probes_per_hour(&self) -> u64 {
        let (count, _) = self.node.count_announced_checks();
        if count == 0 {
            return 0;
        }
        let own = self
            .catalogue()
            .sum_probes_per_hour(|check| self.node.is_announced(check));
        own * self.node.count_foreign_checks() as u64 / count as u64
    }

    /// Removes and returns the origins that have begun to lack address entries, because all origins
    /// together have reached [`ENTRIES_PER_AGENT`](crate::per_address::ENTRIES_PER_AGENT).
    pub fn take_truncated_origins(&mut self) -> Vec<Arc<str>> {
        std::mem::take(&mut self.publisher.catalogue.expansion.newly_truncated)
    }

    /// Returns the state from which the probing of `check` starts, and the time of its first probe,
    /// given the core's values.
    fn plan_start(
        &self,
        now: Time,
        check: CheckId,
        inherit: Option<Inherit>,
        first: FirstProbe,
    ) -> (Option<Inherited>, FirstProbe) {
        let known = inherit.map(|Inherit { verdict, contrary }| Inherited {
            verdict,
            contrary,
            passing: false,
        });
        let carried = || self.publisher.oldest_carried_verdict(check);
        match known.or_else(|| carried().map(inherited_from_carried)) {
            None if self.node.is_announced(check) => (Some(Inherited::NEW_ADDRESS), first),
            None if self.has_name_moved(check) => (None, FirstProbe::At(now)),
            known => (known, first),
        }
    }

    /// Returns whether `check` probes an address of a name whose verdict comes from former addresses.
    fn has_name_moved(&self, check: CheckId) -> bool {
        let catalogue = self.catalogue();
        let mut origins = catalogue.origins_using_check(check);
        origins.any(|name| {
            catalogue.templates_of(name).is_some() && self.publisher.carried_entry(name).is_some()
        })
    }
}

/// Returns whether the path of `node` allows a local Down of `check`.
fn clear_failure(node: &mut Node, now: Time, check: CheckId, decision: Decision) -> Clearance {
    let (mutations, shown) = (node.mutations(), node.published_verdict(check));
    match decision.failures {
        _ if mutations.is_enabled(Mutation::LocalDownWithoutWitness) => Clearance::Granted,
        _ if shown.is_some_and(|shown| shown.frozen) => Clearance::Denied,
        Some(failures) => node.clear_local_down(now, check, failures, decision.at),
        None => Clearance::Granted,
    }
}
