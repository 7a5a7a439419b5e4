//! The host: inputs go to the core, and what the core wants is turned into
//! effects, except for the table, which is written at once.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use watchfire_core::io::{Carried, CheckMeta, Event, Input, Output, Report, ReportKind};
use watchfire_core::node::Node;
use watchfire_core::overrides::{Decided, Decision, DecisionError, DecisionRequest};
use watchfire_core::prefetch::BATCH;
use watchfire_core::query::{QUERY, TooManyQueries};
use watchfire_probe_core::check::DEFAULT_TIMEOUT;
use watchfire_probe_core::crowd::Crowds;
use watchfire_probe_core::engine::{self, Inherited};
use watchfire_probe_core::{CheckSpec, Tenant};
use watchfire_table::{Home, Writer};
use watchfire_wire::message::replica::ProbeSummary;
use watchfire_wire::{CheckId, NodeId, Reason, Time, Verdict};

use crate::catalogue::{self, Catalogue};
use crate::change::{OriginChange, Refusal};
use crate::effect::{Effect, ProbeEffect};
use crate::probes::Probes;
use crate::publisher::Publisher;

/// One agent without its sockets and threads.
#[derive(Debug)]
pub struct Host<H: Home> {
    node: Box<Node>,
    publisher: Publisher<H>,
    /// What the node was last told of its probe threads.
    prober_healthy: bool,
    probes: Probes,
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
            out: VecDeque::new(),
        };
        host.settle(Time::ZERO);
        host
    }

    /// Takes what happened; see [`Node::handle`].
    pub fn handle(&mut self, now: Time, input: Input<'_>) {
        self.node.handle(now, input);
        self.settle(now);
    }

    /// Takes a report of a probe thread.
    pub fn report(&mut self, now: Time, report: engine::Report) {
        if let Some(report) = self.probes.hear(now, report) {
            self.take(now, report);
        }
    }

    /// Takes what the core is to know of a check.
    fn take(&mut self, now: Time, report: engine::Report) {
        if let engine::ReportKind::Certificate { not_after_s } = report.kind
            && self.node.is_probing(report.check)
        {
            self.probes.certificate_shown(report.check, not_after_s);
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
        let spec = self.catalogue().spec(check);
        let timeout = spec.map_or(DEFAULT_TIMEOUT, |spec| spec.timeout);
        let query = self.node.query(now, check, timeout)?;
        self.handle(now, Input::Tick);
        Ok(query)
    }

    /// Takes a changed set of origins: first the table, then the core, which
    /// knows of no check that is denied, and takes no part in one for which this
    /// server lacks something.
    pub fn configure(&mut self, now: Time, change: &OriginChange) {
        let wall_ms = self.wall_ms(now);
        let catalogue = self.catalogue();
        let follows = |id: &CheckId| catalogue.refusal(*id).is_none_or(Refusal::follows);
        let taken = |id: &CheckId| catalogue.spec(*id).is_some() && follows(id);
        let refused = change.refused.iter().map(|(id, _)| id);
        let leaving = change.checks_removed.iter().chain(refused);
        // Whoever becomes able to begins anew.
        let leaving = leaving.chain(&change.accepted);
        let remove: Vec<_> = leaving.filter(|id| taken(id)).copied().collect();
        self.publisher.configure(change, wall_ms);
        let added = change.checks_added.iter().map(|(id, _)| id);
        let add: Vec<_> = added
            .chain(&change.accepted)
            .chain(change.refused.iter().map(|(id, _)| id))
            .filter_map(|id| {
                let spec = self.catalogue().spec(*id)?;
                let refusal = self.catalogue().refusal(*id);
                let able = refusal.is_none();
                let carried = self.publisher.carries(*id);
                let reference = change.references.contains(id);
                let meta = CheckMeta {
                    interval: self.interval(*id, spec),
                    ..catalogue::meta(spec, carried, reference, able)
                };
                refusal.is_none_or(Refusal::follows).then_some((*id, meta))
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
        // Whoever probes it goes on: nothing of it is the core's business.
        for (id, spec) in &change.retargeted {
            if self.node.is_probing(*id) && spec.has_address() {
                let retarget = ProbeEffect::Retarget {
                    check: *id,
                    spec: Arc::clone(spec),
                    tenant: self.tenant(*id),
                };
                if let Some(report) = self.probe(retarget) {
                    self.take(now, report);
                }
            }
        }
    }

    /// Where the POP's checks ask for more than may be sent, each has a longer interval
    /// from now on, and the core knows it.
    pub fn share_out(&mut self, now: Time, crowds: Arc<Crowds>) {
        if !self.probes.share_out(crowds) {
            return;
        }
        let changed = self.catalogue().all_checks().filter_map(|(id, spec)| {
            let meta = self.node.meta(id)?;
            let interval = self.interval(id, spec);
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
        self.publisher.written.decisions().of(name)
    }

    /// The freeze of the POP, if it is frozen.
    #[must_use]
    pub const fn frozen(&self) -> Option<&Arc<Decision>> {
        self.publisher.written.decisions().frozen()
    }

    /// Keeps the table alive; call it a few times per the table's
    /// [`stale_after_ms`](watchfire_table::WriterOptions::stale_after_ms).
    pub fn heartbeat(&mut self, now_ns: u64) {
        self.publisher.written.heartbeat(now_ns);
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
        self.node.next_timeout()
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
                self.publisher.prefetch(self.node.outputs().take(BATCH));
            }
            match self.effect_of(output, wall_ms) {
                // Only a change of addresses can change a verdict by itself.
                Some(Effect::Probe(what)) => drop(self.probe(what)),
                Some(effect) => self.out.push_back(effect),
                None => {}
            }
        }
        self.tell_troubles();
    }

    /// What a shell has to do about an output; nothing for a check that is not
    /// configured any more.
    fn effect_of(&mut self, output: Output, wall_ms: u64) -> Option<Effect> {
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
                spec: self.catalogue().spec(check)?.clone(),
                tenant: self.tenant(check),
                generation,
                inherited: match inherit {
                    Some(known) => Some(Inherited {
                        verdict: known.verdict,
                        contrary: known.contrary,
                        passing: false,
                    }),
                    None => self.publisher.carries(check).map(after_carried),
                },
                first,
            }),
            Output::Stop { check } => Effect::Probe(ProbeEffect::Stop(check)),
            Output::Attend { check } => Effect::Probe(ProbeEffect::Attend(check)),
            Output::Hurry(hurry) => Effect::Probe(ProbeEffect::Hurry(hurry)),
            Output::Queried { query, said } => Effect::Queried { query, said },
            Output::Ask { check, ask } => Effect::Probe(ProbeEffect::Ask {
                check,
                spec: self.catalogue().spec(check)?.clone(),
                tenant: self.tenant(check),
                ask,
            }),
            Output::Publish { check, what } => {
                self.publisher.publish(check, what, wall_ms);
                Effect::Published { check, what }
            }
            Output::Override { name, what } => {
                self.publisher.decide(&name, what, wall_ms);
                return None;
            }
            Output::OverridesSettled => {
                self.publisher.settle_decisions(wall_ms);
                return None;
            }
            Output::KeepOverrides(kept) => Effect::KeepOverrides(kept),
            Output::PersistEpoch(epoch) => Effect::PersistEpoch(epoch),
            Output::Left => Effect::Left,
            Output::Conflict { addr, actor } => Effect::Conflict { addr, actor },
            Output::Event(event) => {
                match event {
                    Event::Joined(actor, _) => self.name_node(actor.node),
                    Event::Braked { .. } => self.publisher.written.braked(Some(wall_ms)),
                    Event::Released(_) => self.publisher.written.braked(None),
                    _ => {}
                }
                Effect::Event(event)
            }
        })
    }

    /// Tells the probe threads. What that changes by itself of a check of several
    /// addresses is given back.
    fn probe(&mut self, what: ProbeEffect) -> Option<engine::Report> {
        let out = &mut self.out;
        self.probes
            .tell(what, |what| out.push_back(Effect::Probe(what)))
    }

    /// From one probe of a check to the next.
    fn interval(&self, check: CheckId, spec: &CheckSpec) -> Duration {
        self.probes.interval(spec, || self.tenant(check))
    }

    fn tenant(&self, check: CheckId) -> Tenant {
        let name = self.catalogue().tenant(check);
        name.map_or(Tenant::NOBODY, |name| Tenant::of(name))
    }

    /// Lets readers of the table print a member's name.
    fn name_node(&mut self, id: NodeId) {
        if let Some(member) = self.node.member(id) {
            self.publisher.written.name_node(id, &member.profile.name);
        }
    }

    fn tell_troubles(&mut self) {
        self.out
            .extend(self.publisher.take_turned().map(Effect::Turned));
        let troubles = self.publisher.written.take_troubles().map(Effect::Trouble);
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

#[cfg(test)]
mod tests {
    use watchfire_core::node::NodeConfig;
    use watchfire_probe_core::CheckDraft;

    use watchfire_table::{HeapHome, HeapReader, TableVerdict, WriterOptions};

    use super::*;
    use crate::change::Origins;

    /// An agent that is alone: from its configuration to its table.
    #[test]
    fn a_lone_host_probes_what_it_is_given_and_shows_what_was_found() {
        let node = Node::new(
            NodeConfig::new("me".into(), ([127, 0, 0, 1], 7_946).into()),
            Time::ZERO,
        );
        let home = HeapHome::new();
        let options = WriterOptions::new(node.actor(), "me");
        let table = Writer::open_in(home.clone(), &options, 1).unwrap();
        let mut host = Host::new(node, "me", table);
        let spec = CheckDraft::tcp(([127, 0, 0, 1], 80).into())
            .build()
            .unwrap();
        let mut origins = Origins::default();
        origins.names.insert("shop".into(), spec.id().into());
        origins.checks.insert(spec.id(), Arc::new(spec.clone()));
        host.configure(Time::ZERO, &OriginChange::between(None, &origins));
        let mut now = Time::ZERO;
        let generation = loop {
            match host.poll_effect() {
                Some(Effect::Probe(ProbeEffect::Start {
                    spec: given,
                    generation,
                    ..
                })) => {
                    assert_eq!(*given, spec);
                    break generation;
                }
                Some(_) => {}
                None => {
                    now = host.next_timeout().max(now);
                    assert!(now < Time::from_millis(10_000), "it never began");
                    host.handle(now, Input::Tick);
                }
            }
        };
        let report = engine::Report {
            degraded: false,
            check: spec.id(),
            generation,
            kind: engine::ReportKind::Measured {
                verdict: Verdict::Up,
                reason: Reason::Passed,
                contrary: 0,
                latency_us: 300,
            },
        };
        host.report(now, report);
        let mut reader = HeapReader::open(&home).unwrap();
        let entry = reader.get(b"shop", 1).entry().expect("it is configured");
        assert_eq!(entry.verdict, TableVerdict::Up);
        assert_eq!(host.publisher().tally().up, 1);
        let certificate = |check| engine::Report {
            check,
            kind: engine::ReportKind::Certificate { not_after_s: 7 },
            ..report
        };
        host.report(now, certificate(spec.id()));
        host.report(now, certificate(CheckId([9; 16])));
        assert_eq!(host.probes().certificates(9), (vec![(7, spec.id())], 1));
        let none = OriginChange::between(Some(&origins), &Origins::default());
        host.configure(now, &none);
        while host.poll_effect().is_some() {}
        assert_eq!(
            host.probes().certificates(9),
            (vec![], 0),
            "it is probed no more"
        );
    }

    #[test]
    fn only_news_of_the_probe_threads_reaches_the_core() {
        let node = Node::new(
            NodeConfig::new("me".into(), ([127, 0, 0, 1], 7_946).into()),
            Time::ZERO,
        );
        let options = WriterOptions::new(node.actor(), "me");
        let table = Writer::open_in(HeapHome::new(), &options, 1).unwrap();
        let mut host = Host::new(node, "me", table);
        assert!(!host.prober_healthy(Time::ZERO, true));
        assert!(host.prober_healthy(Time::ZERO, false));
        assert!(!host.prober_healthy(Time::ZERO, false));
    }
}
