//! Connects the POP core to the origins, the probe threads and the verdict table. The host writes the
//! table itself, and leaves all other work to its caller.

mod addresses;
mod avoidance;
mod causes;
mod convert;
mod extra_probes;
mod local;
mod reports;
mod results;
mod routes;
#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use watchfire_core::io::{self, CheckMeta, Event, Input, Published};
use watchfire_core::node::Node;
use watchfire_core::overrides::{Decided, DecisionError, DecisionRequest, Override};
use watchfire_core::prefetch::BATCH;
use watchfire_core::query::TooManyQueries;
use watchfire_probe_core::check::DEFAULT_TIMEOUT;
use watchfire_probe_core::demand::ThrottledDestinations;
use watchfire_probe_core::{CheckSpec, Outcome, Phases, Tenant};
use watchfire_table::{Storage, Writer};
use watchfire_wire::{CheckId, NodeId, ProbePurpose, ProbeTag, Time, Verdict};

use crate::dns::demand::{NameDemand, NameDemands};
use crate::origins::addresses::opinion_report;
use crate::origins::catalogue;
use crate::origins::catalogue::Catalogue;
use crate::origins::change::{OriginChange, Refusal};
use crate::output::{Output, ProbeCommand};
use crate::probing::overload::OverloadChange;
use crate::probing::probes::Probes;
use crate::publish::publisher::Publisher;
use crate::view::admission::Purpose;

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
    own_addresses: addresses::OwnAddresses,
    causes: causes::CauseCounts,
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
            own_addresses: addresses::OwnAddresses::default(),
            causes: causes::CauseCounts::default(),
            out: VecDeque::new(),
        };
        host.process_core_outputs(Time::ZERO);
        host
    }

    /// Passes `input` to the core ([`Node::handle`]), handles expired deadlines and queues the
    /// resulting outputs.
    pub fn handle(&mut self, now: Time, input: Input<'_>) {
        self.feed_core(now, input);
        self.run_timers(now);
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

    /// Applies a change of the configured origins, first to the table and then to the POP core.
    ///
    /// A check that the address policy denies is never passed to the core. A check that this server
    /// is merely unable to probe is passed on, so that the table can show other members' verdicts
    /// for it.
    pub fn configure_origins(&mut self, now: Time, change: &OriginChange) {
        self.apply_origin_change(now, change);
    }

    /// See [`Node::record_load_time`].
    pub fn record_load_time(&mut self, now: Time, took: Duration) {
        self.node.record_load_time(now, took);
    }

    /// Applies `change`, in which checks with `addresses = "each"` have already been expanded into
    /// one check per address. The POP core never receives the unexpanded checks.
    fn apply_expanded_change(&mut self, now: Time, change: &OriginChange) {
        let wall_ms = self.wall_ms(now);
        let catalogue = self.catalogue();
        let accepts_verdicts = |id: &CheckId| {
            catalogue
                .refusal(*id)
                .is_none_or(Refusal::accepts_peer_verdicts)
        };
        let is_in_core = |id: &CheckId| catalogue.is_probeable(*id) && accepts_verdicts(id);
        let refused = change.refused.iter().map(|(id, _)| id);
        let leaving = change.checks_removed.iter().chain(refused);
        // A check that is no longer refused is removed and added again, to reset its state.
        let leaving = leaving.chain(&change.accepted);
        let remove: Vec<_> = leaving.filter(|id| is_in_core(id)).copied().collect();
        let moved = change.retargeted.iter().map(|(id, _)| id);
        for check in remove.iter().chain(moved) {
            self.cancel_local_check(now, *check);
        }
        self.publisher.apply_origin_change(change, wall_ms);
        self.publisher.view.forget_verification(&remove);
        self.update_name_tracking(now, change);
        let added = change.checks_added.iter().map(|(id, _)| id);
        let add: Vec<_> = added
            .chain(&change.accepted)
            .chain(change.refused.iter().map(|(id, _)| id))
            .chain(change.retargeted.iter().filter_map(|(id, spec)| {
                // The core needs to know whether there is an address, but not which.
                let meta = self.node.check_meta(*id)?;
                (meta.unresolved == spec.has_address()).then_some(id)
            }))
            .filter(|id| self.catalogue().is_probeable(**id))
            .filter_map(|id| {
                let spec = &self.catalogue().unpack_spec(*id)?;
                let refusal = self.catalogue().refusal(*id);
                let able = refusal.is_none();
                let carried = self.publisher.oldest_carried_verdict(*id);
                let reference = change.references.contains(id);
                let meta = CheckMeta {
                    interval: self.probe_interval(*id, spec),
                    ..catalogue::build_check_meta(spec, carried, reference, able)
                };
                refusal
                    .is_none_or(Refusal::accepts_peer_verdicts)
                    .then_some((*id, meta))
            })
            .collect();
        let (add, remove, more) = (&add, &remove, change.more);
        self.handle(now, Input::Checks { add, remove, more });
        for (check, _) in &change.refused {
            // The core has registered the check again, and publishes only if it has a slot.
            if self.node.published_verdict(*check).is_none() {
                let output = self.publish_verdict(*check, None, wall_ms);
                // A template can only retain a verdict that was already reported, so it emits no
                // output.
                if !self.catalogue().awaits_expansion(*check) {
                    self.out.push_back(output);
                }
            }
        }
        let retargeted = change.retargeted.iter().map(|(check, _)| *check);
        let alternates = change.alternates.iter().map(|(check, _)| *check);
        let refused = change.refused.iter().map(|(check, _)| *check);
        for check in retargeted
            .chain(alternates)
            .chain(refused)
            .collect::<BTreeSet<_>>()
        {
            self.retarget_probes(now, check);
        }
        self.emit_publisher_outputs();
    }

    /// Starts or stops tracking the host names of the checks that `change` adds or removes, and
    /// updates the failover addresses of each check.
    fn update_name_tracking(&mut self, now: Time, change: &OriginChange) {
        // Every member resolves the name of a template, regardless of demand.
        for (check, spec) in change.added_probeable_checks() {
            if spec.name.is_some() {
                self.demands.track_check(now, *check);
            }
        }
        for (check, alternates) in &change.alternates {
            self.probes
                .failovers
                .set_alternates(*check, Arc::clone(alternates));
        }
        for check in &change.checks_removed {
            self.demands.untrack_check(*check);
            self.probes.failovers.set_alternates(*check, Arc::default());
        }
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
        let checks = self.publisher.catalogue.checks_of(name);
        for check in checks.into_iter().flat_map(|checks| checks.ids()) {
            self.demands.request_name(now, *check);
        }
    }

    /// Sets the minimum probe intervals that enforce the POP-wide rate limits per destination, and
    /// notifies the core of each check whose interval changes.
    pub fn set_destination_limits(&mut self, now: Time, crowds: Arc<ThrottledDestinations>) {
        if !self.probes.set_destination_limits(crowds) {
            return;
        }
        let changed = self.catalogue().all_checks().filter_map(|(id, spec)| {
            let meta = self.node.check_meta(id)?;
            let interval = self.probe_interval(id, &spec);
            (interval != meta.interval).then_some((id, CheckMeta { interval, ..meta }))
        });
        let add: Vec<_> = changed.collect();
        self.handle(
            now,
            Input::Checks {
                add: &add,
                remove: &[],
                more: false,
            },
        );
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
        request: DecisionRequest,
    ) -> Result<Decided, DecisionError> {
        let decided = self.node.apply_override(now, request);
        self.process_core_outputs(now);
        decided
    }

    /// Returns the active override of the origin `name`, if any.
    #[must_use]
    pub fn active_override(&self, name: &str) -> Option<&Arc<Override>> {
        self.publisher.writer.overrides.override_for(name)
    }

    /// Returns the operator's freeze of the POP, if one is active.
    #[must_use]
    pub const fn active_freeze(&self) -> Option<&Arc<Override>> {
        self.publisher.writer.overrides.active_freeze()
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
        let own = self
            .probes
            .failovers
            .next_timeout()
            .min(self.publisher.view.next_timeout());
        self.node.next_timeout().min(own)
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
            io::Output::Publish { check, what } => {
                // The table must not show Up between a local Down and a shared one.
                let is_up = what.is_some_and(|it| it.verdict == Verdict::Up);
                if is_up {
                    self.observe_shared_verdict(now, check, what);
                }
                let output = self.publish_verdict(check, what, wall_ms);
                if !is_up {
                    self.observe_shared_verdict(now, check, what);
                }
                output
            }
            io::Output::Current { check, is_current } => {
                self.publisher.update_findings(check, wall_ms, |findings| {
                    findings.is_unverified = !is_current
                });
                return None;
            }
            io::Output::Override { name, what } => {
                self.publisher.apply_override(&name, what, wall_ms);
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
    fn publish_verdict(&mut self, check: CheckId, what: Option<Published>, wall_ms: u64) -> Output {
        let decided = what.filter(|what| !what.is_undecided());
        let what = decided
            .or_else(|| self.publisher.retained_verdict(check))
            .or(what);
        self.publisher.publish_verdict(check, what, wall_ms);
        Output::Published {
            check,
            verdict: what,
        }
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
        let problems = self
            .publisher
            .writer
            .problems
            .drain(..)
            .map(Output::TableProblem);
        self.out.extend(problems);
    }

    /// Returns the best estimate of POP time at `now`, in milliseconds since 1970.
    fn wall_ms(&self, now: Time) -> u64 {
        self.node.overrides().clock().now_or_local_ms(now)
    }
}
