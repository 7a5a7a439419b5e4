//! The host: inputs go to the core, and what the core wants is turned into
//! effects, except for the table, which is written at once.

mod reports;
#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use watchfire_core::io::{Carried, CheckMeta, Event, Input, Output, Published, Report, ReportKind};
use watchfire_core::node::Node;
use watchfire_core::overrides::{Decided, Decision, DecisionError, DecisionRequest};
use watchfire_core::prefetch::BATCH;
use watchfire_core::query::{QUERY, TooManyQueries};
use watchfire_probe_core::check::DEFAULT_TIMEOUT;
use watchfire_probe_core::crowd::Crowds;
use watchfire_probe_core::engine::{self, Inherited};
use watchfire_probe_core::{CheckSpec, Outcome, Phases, Tenant};
use watchfire_table::{Home, Writer};
use watchfire_wire::message::replica::ProbeSummary;
use watchfire_wire::{CheckId, NodeId, Reason, Time, Verdict};

use crate::dns::demand::{NameDemands, NameDemand};
use crate::effect::{Effect, ProbeEffect};
use crate::origins::catalogue;
use crate::origins::catalogue::Catalogue;
use crate::origins::change::{OriginChange, Refusal};
use crate::origins::per_address::is_template;
use crate::probing::failover::opinion_report;
use crate::probing::overload::OverloadChange;
use crate::probing::probes::Probes;
use crate::publish::publisher::Publisher;

/// One agent without its sockets and threads.
#[derive(Debug)]
pub struct Host<H: Home> {
    node: Box<Node>,
    publisher: Publisher<H>,
    /// What the node was last told of its probe threads.
    prober_healthy: bool,
    probes: Probes,
    demands: NameDemands,
    out: VecDeque<Effect>,
}

impl<H: Home> Host<H> {
    /// A host of this node, configured by this name, that writes this table.
    #[must_use]
    pub fn new(node: Node, name: &str, table: Writer<H>) -> Self {
        let mut host = Self {
            node: Box::new(node),
            publisher: Publisher::new(table, name),
            prober_healthy: true,
            probes: Probes::default(),
            demands: NameDemands::default(),
            out: VecDeque::new(),
        };
        host.settle(Time::ZERO);
        host
    }

    /// Takes what happened; see [`Node::handle`].
    pub fn handle(&mut self, now: Time, input: Input<'_>) {
        self.node.handle(now, input);
        self.settle(now);
        if self.probes.next_timeout() <= now {
            for report in self.probes.expire_sweeps(now, &mut self.out) {
                self.take(now, report);
            }
        }
    }

    /// Takes a report of a probe thread.
    pub fn report(&mut self, now: Time, report: engine::Report) {
        if let Some(report) = self.probes.handle_report(now, report, &mut self.out) {
            self.take(now, report);
        }
    }

    /// Takes what the core is to know of a check.
    fn take(&mut self, now: Time, report: engine::Report) {
        if let engine::ReportKind::Certificate { not_after_s } = report.kind
            && self.node.is_probing(report.check)
        {
            self.probes.record_certificate_expiry(report.check, not_after_s);
        }
        if let Some(report) = translate(report) {
            self.handle(now, Input::Report(report));
        }
    }

    /// Every living member looks at a check once; see [`Node::query`].
    ///
    /// # Errors
    /// Too many are being looked at.
    pub fn query(&mut self, now: Time, check: CheckId) -> Result<u64, TooManyQueries> {
        let spec = self.catalogue().check_settings(check);
        let timeout = spec.map_or(DEFAULT_TIMEOUT, |spec| spec.timeout);
        let query = self.node.query(now, check, timeout)?;
        self.handle(now, Input::Tick);
        Ok(query)
    }

    /// Takes a changed set of origins: first the table, then the core, which
    /// knows of no check that is denied, and takes no part in one for which this
    /// server lacks something.
    pub fn configure(&mut self, now: Time, change: &OriginChange) {
        self.apply_change(now, change);
    }

    /// Applies `change` like [`configure`](Self::configure). Returns the checks that it removed,
    /// including those of address entries.
    pub fn apply_change(&mut self, now: Time, change: &OriginChange) -> Vec<CheckId> {
        let expanded = self.publisher.expand_templates(change);
        let change = expanded.as_ref().unwrap_or(change);
        self.apply_expanded(now, change);
        change.checks_removed.clone()
    }

    /// Applies a change whose templates are expanded. The core never receives a template.
    fn apply_expanded(&mut self, now: Time, change: &OriginChange) {
        let wall_ms = self.wall_ms(now);
        let catalogue = self.catalogue();
        let follows = |id: &CheckId| catalogue.refusal(*id).is_none_or(Refusal::accepts_peer_verdicts);
        let is_check = |id: &CheckId| catalogue.check_settings(*id).is_some_and(|it| !is_template(it));
        let taken = |id: &CheckId| is_check(id) && follows(id);
        let refused = change.refused.iter().map(|(id, _)| id);
        let leaving = change.checks_removed.iter().chain(refused);
        // Whoever becomes able to begins anew.
        let leaving = leaving.chain(&change.accepted);
        let remove: Vec<_> = leaving.filter(|id| taken(id)).copied().collect();
        self.publisher.apply_origin_change(change, wall_ms);
        self.track_names(now, change);
        let added = change.checks_added.iter().map(|(id, _)| id);
        let add: Vec<_> = added
            .chain(&change.accepted)
            .chain(change.refused.iter().map(|(id, _)| id))
            .chain(change.retargeted.iter().filter_map(|(id, spec)| {
                // The core needs to know whether there is an address, but not which.
                let meta = self.node.meta(*id)?;
                (meta.unresolved == spec.has_address()).then_some(id)
            }))
            .filter_map(|id| {
                let spec = &self.catalogue().unpack(*id).filter(|it| !is_template(it))?;
                let refusal = self.catalogue().refusal(*id);
                let able = refusal.is_none();
                let carried = self.publisher.oldest_carried_verdict(*id);
                let reference = change.references.contains(id);
                let meta = CheckMeta {
                    interval: self.interval(*id, spec),
                    ..catalogue::build_check_meta(spec, carried, reference, able)
                };
                refusal.is_none_or(Refusal::accepts_peer_verdicts).then_some((*id, meta))
            })
            .collect();
        let remove = &remove;
        let more = change.more;
        self.handle(
            now,
            Input::Checks {
                add: &add,
                remove,
                more,
            },
        );
        for (check, _) in &change.refused {
            // The core has registered the check again, and publishes only if it has a slot.
            if self.node.winner(*check).is_none() {
                let effect = self.publish(*check, None, wall_ms);
                // A template only retains a verdict that was reported before.
                let spec = self.catalogue().check_settings(*check);
                if !spec.is_some_and(is_template) {
                    self.out.push_back(effect);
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
            self.retarget(now, check);
        }
        self.tell_troubles();
    }

    /// Updates the set of checks that have a name, and their alternate addresses.
    fn track_names(&mut self, now: Time, change: &OriginChange) {
        for (check, spec) in &change.checks_added {
            // Every member resolves the name of a template, regardless of demand.
            if spec.name.is_some() && !is_template(spec) {
                self.demands.track_check(now, *check);
            }
        }
        for (check, alternates) in &change.alternates {
            self.probes.set_alternates(*check, Arc::clone(alternates));
        }
        for check in &change.checks_removed {
            self.demands.untrack_check(*check);
            self.probes.set_alternates(*check, Arc::default());
        }
    }

    /// Passes the new addresses of `check` to the probe threads.
    fn retarget(&mut self, now: Time, check: CheckId) {
        let Some(spec) = self.catalogue().unpack(check) else {
            return;
        };
        let refusal = self.catalogue().refusal(check).map(|it| it.reason);
        if !spec.has_address() && refusal.is_none() {
            return;
        }
        if spec.has_address() && self.node.is_probing(check) {
            let tenant = self.tenant(check);
            let retarget = ProbeEffect::Retarget {
                check,
                spec,
                tenant,
            };
            if let Some(report) = self.probes.handle_command(now, retarget, &mut self.out) {
                self.take(now, report);
            }
        }
        for ask in self.demands.take_deferred_probes(check) {
            if let Some(reason) = refusal {
                let outcome = Outcome::NotMeasured(reason);
                self.take(now, opinion_report(check, ask, outcome, Phases::default()));
            } else if let Some(command) = self.ask(check, ask) {
                self.probes.handle_command(now, command, &mut self.out);
            }
        }
    }

    /// Returns the checks whose demand for their name has changed since the last call. Call it
    /// after each batch of inputs, and a few times per second.
    pub fn poll_name_demand(&mut self, now: Time) -> Vec<(CheckId, NameDemand)> {
        self.demands.poll_changes(now, &self.node)
    }

    /// Requests the names of the origin `name`, so that they can be shown to an operator.
    pub fn request_names(&mut self, now: Time, name: &str) {
        let checks = self.publisher.catalogue().checks_of(name);
        for check in checks.into_iter().flat_map(|checks| checks.ids()) {
            self.demands.request_name(now, *check);
        }
    }

    /// Where the POP's checks ask for more than may be sent, each has a longer interval
    /// from now on, and the core knows it.
    pub fn share_out(&mut self, now: Time, crowds: Arc<Crowds>) {
        if !self.probes.set_destination_limits(crowds) {
            return;
        }
        let changed = self.catalogue().all_checks().filter_map(|(id, spec)| {
            let meta = self.node.meta(id)?;
            let interval = self.interval(id, &spec);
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

    /// Takes whether the probe threads as a whole can measure. Gives whether
    /// that is news.
    pub fn prober_healthy(&mut self, now: Time, healthy: bool) -> bool {
        let is_news = std::mem::replace(&mut self.prober_healthy, healthy) != healthy;
        if is_news {
            self.handle(now, Input::ProberHealthy(healthy));
        }
        is_news
    }

    /// Records the load of the probe threads; call it with every heartbeat. `delay` is their
    /// [`schedule_delay`](engine::Engine::schedule_delay), and `is_congested` is `true` while
    /// their commands or reports queue up.
    pub fn observe_probe_load(
        &mut self,
        now: Time,
        delay: Duration,
        is_congested: bool,
    ) -> Option<OverloadChange> {
        let meter = &mut self.probes.overload;
        let change = meter.record_sample(now, delay, is_congested);
        (self.node).set_probe_load(meter.stretch(), meter.delayed_at());
        change
    }

    /// An operator decides; see [`Node::decide`].
    ///
    /// # Errors
    /// What cannot be decided; then nothing changed.
    pub fn decide(
        &mut self,
        now: Time,
        request: DecisionRequest,
    ) -> Result<Decided, DecisionError> {
        let decided = self.node.decide(now, request);
        self.settle(now);
        decided
    }

    /// The override of a name that is in force.
    #[must_use]
    pub fn override_of(&self, name: &str) -> Option<&Arc<Decision>> {
        self.publisher.writer.overrides().override_for(name)
    }

    /// The freeze of the POP, if it is frozen.
    #[must_use]
    pub const fn frozen(&self) -> Option<&Arc<Decision>> {
        self.publisher.writer.overrides().active_freeze()
    }

    /// Keeps the table alive; call it a few times per the table's
    /// [`stale_after_ms`](watchfire_table::WriterOptions::stale_after_ms).
    pub fn heartbeat(&mut self, now_ns: u64) {
        self.publisher.write_deferred_groups();
        self.publisher.writer.write_heartbeat(now_ns);
        self.tell_troubles();
    }

    /// What to do next, in order; nothing if all is done. Poll until then after
    /// every call that takes `&mut self`.
    pub fn poll_effect(&mut self) -> Option<Effect> {
        self.out.pop_front()
    }

    /// When to come back with [`Input::Tick`] if nothing else happens before.
    #[must_use]
    pub fn next_timeout(&self) -> Time {
        self.node.next_timeout().min(self.probes.next_timeout())
    }

    /// The core, to look at.
    #[must_use]
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// The probe threads' side, to look at.
    #[must_use]
    pub const fn probes(&self) -> &Probes {
        &self.probes
    }

    /// What the table says, to look at.
    #[must_use]
    pub const fn publisher(&self) -> &Publisher<H> {
        &self.publisher
    }

    /// What is configured.
    #[must_use]
    pub const fn catalogue(&self) -> &Catalogue {
        self.publisher.catalogue()
    }

    /// Turns what the core wants into effects.
    fn settle(&mut self, now: Time) {
        let wall_ms = self.wall_ms(now);
        for done in 0_usize.. {
            let Some(output) = self.node.poll_output() else {
                break;
            };
            if done.is_multiple_of(BATCH) {
                self.publisher.prefetch_entries(self.node.outputs().take(BATCH));
            }
            match self.effect_of(now, output, wall_ms) {
                // Only a change of addresses can change a verdict by itself.
                Some(Effect::Probe(what)) => drop(self.probes.handle_command(now, what, &mut self.out)),
                Some(effect) => self.out.push_back(effect),
                None => {}
            }
        }
        self.tell_troubles();
    }

    /// What a shell has to do about an output; nothing for a check that is not
    /// configured any more.
    fn effect_of(&mut self, now: Time, output: Output, wall_ms: u64) -> Option<Effect> {
        self.track_demand(now, &output);
        Some(match output {
            Output::Datagram { to, bytes } => Effect::Datagram { to, bytes },
            Output::BulkConnect { conn, to, hello } => Effect::BulkConnect { conn, to, hello },
            Output::BulkSend { conn, bytes } => Effect::BulkSend { conn, bytes },
            Output::BulkClose { conn } => Effect::BulkClose { conn },
            Output::Start {
                check,
                generation,
                inherit,
                first,
            } => Effect::Probe(ProbeEffect::Start {
                check,
                spec: self.catalogue().unpack(check)?,
                tenant: self.tenant(check),
                generation,
                inherited: match inherit {
                    Some(known) => Some(Inherited {
                        verdict: known.verdict,
                        contrary: known.contrary,
                        passing: false,
                    }),
                    None => self.publisher.oldest_carried_verdict(check).map(after_carried),
                },
                first,
            }),
            Output::Resolve { .. } => return None,
            Output::Stop { check } => Effect::Probe(ProbeEffect::Stop(check)),
            Output::Attend { check } => Effect::Probe(ProbeEffect::Attend(check)),
            Output::Expedite { check } => self.expedite(now, check)?,
            Output::Hurry(hurry) => Effect::Probe(ProbeEffect::Hurry(hurry)),
            Output::Queried { query, said } => Effect::Queried { query, said },
            Output::Ask { check, ask } => Effect::Probe(self.ask(check, ask)?),
            Output::Publish { check, what } => self.publish(check, what, wall_ms),
            Output::Override { name, what } => {
                self.publisher.apply_override(&name, what, wall_ms);
                return None;
            }
            Output::OverridesSettled => {
                self.publisher.mark_overrides_loaded(wall_ms);
                return None;
            }
            Output::KeepOverrides(kept) => Effect::KeepOverrides(kept),
            Output::PersistEpoch(epoch) => Effect::PersistEpoch(epoch),
            Output::Left => Effect::Left,
            Output::Conflict { addr, actor } => Effect::Conflict { addr, actor },
            Output::Event(event) => {
                match event {
                    Event::Joined(actor, _) => self.name_node(actor.node),
                    Event::Braked { .. } => self.publisher.writer.set_braked_since(Some(wall_ms)),
                    Event::Released(_) => self.publisher.writer.set_braked_since(None),
                    _ => {}
                }
                Effect::Event(event)
            }
        })
    }

    /// Writes the POP's verdict on `check` to the table, or the retained one if there is none.
    fn publish(&mut self, check: CheckId, what: Option<Published>, wall_ms: u64) -> Effect {
        let decided = what.filter(|what| !what.is_undecided());
        let what = decided.or_else(|| self.publisher.retained_verdict(check)).or(what);
        self.publisher.publish_verdict(check, what, wall_ms);
        Effect::Published { check, what }
    }

    /// Requests the names that `output` needs.
    fn track_demand(&mut self, now: Time, output: &Output) {
        match output {
            Output::Resolve { check } | Output::Start { check, .. } | Output::Ask { check, .. } => {
                self.demands.request_name(now, *check);
            }
            Output::Stop { .. }
            | Output::Event(Event::Joined(..) | Event::Died(_) | Event::Left(_)) => {
                self.demands.speed_up_scans(now);
            }
            _ => {}
        }
    }

    /// Returns the command for a one-off probe, or `None` if it waits for the check's name.
    fn ask(&mut self, check: CheckId, ask: u64) -> Option<ProbeEffect> {
        let spec = self.catalogue().unpack(check)?;
        // The probe thread reports a check without an address as not measured.
        let waits = !spec.has_address() && self.demands.defer_probe(check, ask);
        (!waits).then(|| ProbeEffect::Ask {
            check,
            spec,
            tenant: self.tenant(check),
            ask,
        })
    }

    /// From one probe of a check to the next.
    fn interval(&self, check: CheckId, spec: &CheckSpec) -> Duration {
        self.probes.probe_interval(spec, || self.tenant(check))
    }

    fn tenant(&self, check: CheckId) -> Tenant {
        let name = self.catalogue().tenant(check);
        name.map_or(Tenant::NOBODY, |name| Tenant::of(name))
    }

    /// Lets readers of the table print a member's name.
    fn name_node(&mut self, id: NodeId) {
        if let Some(member) = self.node.member(id) {
            self.publisher.writer.name_node(id, &member.profile.name);
        }
    }

    fn tell_troubles(&mut self) {
        for mut transition in self.publisher.take_transitions() {
            // The owner delivers the event. If nobody measures, the last owner may be gone.
            let owner = self.node.member(transition.what.owner);
            let is_living = owner.is_some_and(|it| self.node.swim().is_living(it.actor));
            if transition.what.verdict == Verdict::Unknown && !is_living {
                transition.what.owner = self.node.actor().node;
            }
            self.out.push_back(Effect::Turned(transition));
        }
        let troubles = self.publisher.writer.take_problems().map(Effect::Trouble);
        self.out.extend(troubles);
    }

    /// The time of day as the POP has it.
    fn wall_ms(&self, now: Time) -> u64 {
        self.node.overrides().clock().guess_ms(now)
    }
}

/// What a check begins with whose origin shows a verdict from before. Nothing is assumed in that
/// one's place; but what was Up has not fallen and need not rise, so one pass is enough. A second
/// for each would double what origins see of a reload or a restart, and what members tell each other.
fn after_carried(carried: Carried) -> Inherited {
    let passing = carried.verdict == Verdict::Up;
    Inherited {
        verdict: Verdict::Unknown,
        contrary: if passing { u8::MAX } else { 0 },
        passing,
    }
}

/// A probe thread's report in the core's words; nothing if the core is not told.
fn translate(report: engine::Report) -> Option<Report> {
    let kind = match report.kind {
        engine::ReportKind::Measured {
            verdict,
            reason,
            contrary,
            latency_us,
        } => ReportKind::Measured {
            verdict,
            reason: match reason {
                Reason::Passed if report.degraded => Reason::Degraded.cause(),
                reason => reason.cause(),
            },
            contrary,
            latency_us,
        },
        engine::ReportKind::Unmeasured { reason, in_a_row } => ReportKind::Unmeasured {
            reason: reason.cause(),
            in_a_row,
        },
        engine::ReportKind::Opinion {
            ask,
            outcome,
            phases,
            ..
        } if ask & QUERY != 0 => ReportKind::Summary {
            ask,
            summary: ProbeSummary {
                cause: outcome.cause(),
                degraded: phases.degraded,
                status: phases.status.unwrap_or(0),
                connect_us: phases.connect_us,
                tls_us: phases.tls_us,
                first_byte_us: phases.first_byte_us,
                total_us: phases.total_us,
            },
        },
        engine::ReportKind::Opinion { ask, answer, .. } => ReportKind::Opinion { ask, answer },
        // Nothing that a verdict depends on.
        engine::ReportKind::Certificate { .. } => return None,
    };
    Some(Report {
        check: report.check,
        generation: report.generation,
        kind,
    })
}
