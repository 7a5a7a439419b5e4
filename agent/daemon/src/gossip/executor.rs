//! Handles the host's outputs and the commands that the control thread sends.

use std::collections::HashMap;
use std::sync::Arc;

use mio::Registry;
use smallvec::SmallVec;
use tokio::sync::oneshot;
use watchfire_api::MemberVote;
use watchfire_core::io::{Action, Event, Input, Published};
use watchfire_host::{Host, LocalChange, OriginChange, Output, ProbeCommand};
use watchfire_probe::{Prober, Start};
use watchfire_table::FileStorage;
use watchfire_wire::{CheckId, NodeId, Time, Verdict, Vote};

use super::command::Command;
use super::driver::{ExitReason, GossipDriver, LoopResult};
use super::history_requests::build_directory;
use super::members::{list_peers, member_name};
use super::observer::TableChange;
use super::periodic::PeriodicTasks;
use super::queries::OpenQueries;
use super::span_tracker::{Evidence, SpanTracker, collect_evidence};
use super::why::explain_verdict;
use super::{local, log, overrides, reports, status, summary};
use crate::declarations::Batch;
use crate::dns::TemplateMarks;
use crate::history::RecorderMessage;
use crate::{clock, history};

/// Executes outputs and commands on behalf of the gossip loop.
#[derive(Default)]
pub(super) struct Executor {
    queries: OpenQueries,
    /// The receiver of each running test of a connection, by its ID.
    connection_tests: HashMap<u64, oneshot::Sender<bool>>,
    pub(super) periodic: PeriodicTasks,
    pub(super) spans: SpanTracker,
}

impl Executor {
    /// Executes the host's pending outputs in order. Returns an error if the gossip loop must exit.
    pub(super) fn handle_outputs(
        &mut self,
        driver: &mut GossipDriver,
        registry: &Registry,
    ) -> LoopResult {
        while let Some(output) = driver.host.poll_output() {
            match output {
                Output::Action(action) => self.perform_action(driver, registry, action)?,
                Output::Probe(command) => execute_probe_command(&mut driver.prober, command),
                Output::Published { check, verdict } => {
                    self.observe_verdict(driver, check, verdict)
                }
                Output::Transition(it) => {
                    let (at_ms, origins) = (clock::wall_ms(), [it.origin].into());
                    record_transition(driver, at_ms, it.check, origins, Some(it.from), it.verdict);
                }
                Output::Event(event) => self.handle_event(driver, event),
                Output::TableProblem(problem) => log::log_host_error(problem),
                Output::Local(LocalChange::ConnectionTested(request_id, is_accepted)) => {
                    if let Some(reply) = self.connection_tests.remove(&request_id) {
                        let _ = reply.send(is_accepted);
                    }
                }
                Output::Local(change) => {
                    self.spans.on_local_change(driver, change);
                    local::record_change(driver, change);
                }
            }
        }
        Ok(())
    }

    fn handle_event(&mut self, driver: &mut GossipDriver, event: Event) {
        driver.observer.on_event(clock::now(), &event);
        match event {
            Event::Opinions(check, votes) => return record_opinions(driver, check, votes),
            Event::Braked { .. } | Event::Released(_) => self.spans.update_brake(driver),
            Event::Left(_) => driver.departures.send_replace(()),
            _ => {}
        }
        if let Event::OverrideSubmitted { record, names } = &event {
            if event.evicts(&driver.name) {
                log::log_own_eviction(record);
            }
            if let Some(decided) = overrides::to_history_record(record, names) {
                driver.record(RecorderMessage::Override(decided));
            }
        }
        log::log_event(event, &driver.host, &driver.rejected_senders);
    }

    fn perform_action(
        &mut self,
        driver: &mut GossipDriver,
        registry: &Registry,
        action: Action,
    ) -> LoopResult {
        match action {
            Action::Datagram { to, bytes } => driver.udp.send(&bytes, to),
            Action::BulkConnect { conn, to, hello } => {
                let now = clock::now();
                if let Err(error) = driver.streams.connect(conn, to, &hello, registry, now) {
                    tracing::debug!(%to, %error, "failed to open a TCP connection to another member to transfer replicated state");
                    let event = watchfire_core::io::BulkEvent::Closed;
                    driver.host.handle(now, Input::Bulk { conn, event });
                }
            }
            Action::BulkSend { conn, bytes } => driver.streams.send(conn, &bytes, registry),
            Action::BulkClose { conn } => driver.streams.close(conn, registry),
            Action::Queried { query, results } => {
                self.queries.on_query_finished(query, &results, driver)
            }
            Action::PersistEpoch(epoch) => _ = driver.epoch.send_replace(epoch),
            Action::PersistOverrides(overrides) => _ = driver.kept.send_replace(overrides),
            Action::Left => return Err(ExitReason::Left),
            Action::Conflict { addr, actor } => {
                return Err(ExitReason::Conflict(format!(
                    "another agent named \"{}\" is already running at {addr} (epoch {})",
                    driver.name, actor.epoch
                )));
            }
        }
        Ok(())
    }

    /// Sends the changes that the verdict `published` of `check` represents to the recorder.
    fn observe_verdict(
        &mut self,
        driver: &mut GossipDriver,
        check: CheckId,
        published: Option<Published>,
    ) {
        if published.is_some_and(|it| it.frozen) {
            self.spans.on_held(driver, check);
        }
        let now = clock::now();
        let wall_ms = clock::wall_ms();
        let catalogue = driver.host.catalogue();
        match driver.observer.on_published(now, wall_ms, check, published) {
            Some(TableChange::Transition { from, published }) => {
                let origins = catalogue.single_check_origins_of(check).into();
                record_transition(driver, wall_ms, check, origins, from, published);
            }
            Some(TableChange::TookOver) => {
                let origins = catalogue.origins_using_check(check).cloned().collect();
                driver.record(RecorderMessage::TookOver(origins));
            }
            None => {}
        }
    }

    fn apply_origin_change(&mut self, driver: &mut GossipDriver, change: &OriginChange) {
        let removed = driver.host.configure_origins(clock::now(), change);
        driver.observer.forget_checks(&removed);
        self.spans.on_origins_changed();
        log::log_truncated_origins(&driver.host.take_truncated_origins());
    }

    fn apply_declarations(&mut self, driver: &mut GossipDriver, batch: &Batch) {
        for &(tenant, quota) in &batch.trigger_quotas {
            driver.host.set_declared_trigger_quota(tenant, quota);
        }
        let removed = driver.host.declare_pools(clock::now(), &batch.pools);
        driver.observer.forget_checks(&removed);
        self.spans.on_origins_changed();
    }

    /// Executes `command` from the control thread, and sends its reply if it has one.
    pub(super) fn handle_command(&mut self, command: Command, driver: &mut GossipDriver) {
        let now = clock::now();
        match command {
            Command::Origins(change) => self.apply_origin_change(driver, &change),
            Command::Declared(batch, reply) => {
                self.apply_declarations(driver, &batch);
                let _ = reply.send(());
            }
            Command::ThrottledDestinations(demand) => {
                driver.host.set_destination_limits(now, Arc::clone(&demand));
                driver.prober.set_destination_demand(demand);
            }
            Command::Announced(marks) => mark_templates(&mut driver.host, now, marks),
            Command::FailingAddresses(reply) => {
                _ = reply.send(driver.host.catalogue().failing_entry_addresses())
            }
            Command::Unconfirmed(origins, reply) => {
                driver.host.set_unconfirmed_origins(origins);
                let _ = reply.send(());
            }
            Command::Adjusted(origins) => driver.host.set_adjusted_origins(origins),
            Command::Departed(origins) => {
                driver.host.set_departed_origins(now, &origins);
                driver.departed = origins;
            }
            Command::ConnectTimeouts(timeouts) => driver.host.set_connect_timeouts(timeouts),
            Command::Unprobed(names) => driver.host.set_unprobed_servers(now, names),
            Command::TestConnection(name, reply) => {
                if let Some(request_id) = driver.host.test_connection(now, &name) {
                    self.connection_tests.insert(request_id, reply);
                }
            }
            Command::Failures(reports) => reports::submit(&mut driver.host, now, &reports),
            Command::ProbedOrigins(reply) => _ = reply.send(status::list_probed(&driver.host)),
            Command::IsReady(reply) => _ = reply.send(status::is_ready(&driver.host)),
            Command::IsCutOff(reply) => _ = reply.send(driver.host.is_cut_off(now)),
            Command::TriggerQuotas(quotas) => driver.host.set_trigger_quotas(quotas),
            Command::Capacity(capacity) => driver.host.handle(now, Input::Capacity(capacity)),
            Command::Seeds {
                seeds,
                expects_peers,
            } => {
                driver.expects_peers = expects_peers;
                driver.host.handle(now, Input::Seeds(seeds));
            }
            Command::Keys(keys) => driver.host.handle(now, Input::Keys(keys)),
            Command::Trust(trust) => driver.prober.set_trusted_roots(&trust),
            Command::Drain(drain) => set_draining(driver, drain),
            Command::Override(request, reply) => {
                let unknown = overrides::list_unknown_names(&driver.host, &request.names);
                let decided = driver.host.submit_override(now, request);
                // The override applies even if the requester has stopped waiting for the reply.
                drop(reply.send(decided.map(|decided| (decided, unknown))));
            }
            Command::Overrides(include_expired, reply) => {
                drop(reply.send(overrides::list_overrides(&driver.host, include_expired)));
            }
            Command::Evictions(reply) => {
                drop(reply.send(overrides::active_evictions(&driver.host)))
            }
            Command::Names(reply) => {
                let names = driver.host.publisher().list_overridable();
                drop(reply.send(names.map(ToString::to_string).collect()));
            }
            Command::Suggest(part, reply) => drop(reply.send(super::why::suggest(&part, driver))),
            Command::Query(name, reply) => self.queries.start_round(&name, reply, driver),
            Command::Leave => driver.host.handle(now, Input::Leave),
            Command::Heartbeat(reply) => {
                _ = reply.send(driver.prober.statistics().max_heartbeat_age());
            }
            // Sending a reply fails only if the requester has stopped waiting, which is harmless.
            Command::Status(reply) => {
                let generations = self.periodic.config_generations(driver);
                drop(reply.send(Box::new(status::build_snapshot(driver, generations))));
            }
            Command::Peers(reply) => drop(reply.send(list_peers(driver.host.node()))),
            Command::Directory(reply) => _ = reply.send(build_directory(driver.host.node())),
            Command::Why(name, reply) => {
                driver.host.request_name_resolution(now, &name);
                drop(reply.send(explain_verdict(&name, driver)));
            }
            Command::RecorderBarrier(reply) => {
                self.spans.poll(now, driver);
                driver.recorder.submit(now, RecorderMessage::Barrier(reply))
            }
            Command::Summary(reply) => drop(reply.send(Box::new(summary::build_summary(driver)))),
        }
    }
}

fn set_draining(driver: &mut GossipDriver, is_draining: bool) {
    driver.draining = is_draining;
    match is_draining {
        true => tracing::info!("draining: handing over all checks to other members"),
        false => tracing::info!("draining has ended; this agent can own checks again"),
    }
    driver.host.handle(clock::now(), Input::Drain(is_draining));
}

/// Sends the transition of `check` to the recorder thread, unless `origins` is empty.
fn record_transition(
    driver: &mut GossipDriver,
    at_ms: u64,
    check: CheckId,
    origins: SmallVec<Arc<str>, 1>,
    from: Option<Verdict>,
    published: Published,
) {
    if origins.is_empty() {
        return;
    }
    let node = driver.host.node();
    let mine = published.owner == node.actor().node;
    let is_own_down = mine && published.verdict == Verdict::Down;
    let evidence = match published.verdict {
        Verdict::Down => collect_evidence(driver, check, at_ms),
        _ => Evidence::default(),
    };
    let transition = history::Transition {
        at_ms,
        check,
        origins,
        from,
        to: published.verdict,
        reason: published.reason,
        since_ms: published.since_ms,
        latency_us: published.latency_us,
        owner: member_name(node, published.owner),
        mine,
        reported_by: reports::reporter_of_failure(node, check).filter(|_| is_own_down),
        detail: evidence.detail.filter(|_| mine),
        first_failure_ms: evidence.first_failure_ms,
    };
    driver.record(RecorderMessage::Transition(transition));
}

/// Sends the second opinions on a failure of `check` to the recorder thread.
fn record_opinions(driver: &mut GossipDriver, check: CheckId, votes: Vec<(NodeId, Option<Vote>)>) {
    let node = driver.host.node();
    let votes = votes.into_iter().map(|(peer, answer)| MemberVote {
        node: member_name(node, peer),
        vote: match answer {
            Some(Vote::Pass) => "pass",
            Some(Vote::Fail) => "fail",
            Some(Vote::Abstain) | None => "silent",
        }
        .to_owned(),
    });
    let opinions = Box::new((check, votes.collect()));
    driver.record(RecorderMessage::Opinions(opinions));
}

/// Forwards `command` to the probe threads.
fn execute_probe_command(prober: &mut Prober, command: ProbeCommand) {
    match command {
        ProbeCommand::Start {
            check: _,
            spec,
            tenant,
            generation,
            inherited,
            first,
        } => {
            let start = Start {
                generation,
                inherited,
                first,
            };
            prober.start_check(tenant, spec, start);
        }
        ProbeCommand::Retarget { spec, tenant, .. } => prober.retarget(tenant, spec),
        ProbeCommand::Stop(check) => prober.stop_check(check),
        ProbeCommand::ReportNextOutcome(check) => prober.report_next_outcome(check),
        ProbeCommand::Expedite(check) => prober.expedite(check),
        ProbeCommand::ProbeOnce {
            spec, tenant, tag, ..
        } => prober.probe_once(tenant, spec, tag),
    }
}

pub(super) fn mark_templates(host: &mut Host<FileStorage>, now: Time, marks: TemplateMarks) {
    for (template, mark) in marks {
        host.set_announced(now, template, mark);
    }
}
