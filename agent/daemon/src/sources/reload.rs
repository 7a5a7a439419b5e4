//! Holds the active configuration and applies reloads to it. Each file is applied completely or
//! not at all, independently of the other files.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use tokio::sync::watch;
use tokio::task::{JoinHandle, spawn_blocking};
use watchfire_api::Status;
use watchfire_config::{AgentConfig, ConfigErrors, OriginSet, QuotaUsage, Scope};
use watchfire_core::gate::Sealing;
use watchfire_host::limits::CHANGES_PER_TURN;
use watchfire_host::{NameDemand, OriginChange, Origins};
use watchfire_probe::{ThrottledDestinations, TrustedRoots, heap};
use watchfire_wire::CheckId;

use super::active::ActiveOrigins;
use super::briefing::Briefing;
use super::diff::compute_diff;
use super::files::{HeldFile, ReadMode};
use super::follow::snapshot::Comparison;
use super::loader::{Reading, Sources};
use super::read_scheduler::{FinishedRead, ReadScheduler};
use super::request::{DiffReply, ReloadScope, Reply};
use super::restart;
use super::source::{Generated, OriginSources};
use crate::dns::{Names, NamesView, TemplateMarks};
use crate::file_list::ExaminedFiles;
use crate::gossip::command::{Command, CommandSender};
use crate::labels::Labels;
use crate::limits::HEAP_TRIM_DELAYS;
use crate::links::Links;
use crate::sync_monitor::SyncMonitor;

/// The number of origins that a reload must examine before its memory is worth releasing.
const HEAP_TRIM_ORIGINS: usize = 1_000;

/// The active configuration, and the state that is needed to reload it.
pub(crate) struct Configuration {
    agent: AgentConfig,
    active: ActiveOrigins,
    /// The description of the active gossip keys.
    key_ids: Option<String>,
    trust: Option<TrustedRoots>,
    state: watch::Sender<ConfigState>,
    readings: ReadScheduler,
    /// The error of the last read, if the read was rejected as a whole.
    refused: Option<String>,
    /// The origins files whose current content is rejected.
    held_origins: Vec<HeldFile>,
    names: Names,
    labels: Labels,
    origin_sources: OriginSources,
    links: Links,
    /// The destinations whose checks exceed the POP's probe rate limit.
    throttled_destinations: Arc<ThrottledDestinations>,
    /// Whether resolved addresses or the limits have changed since `throttled_destinations` was
    /// computed.
    addresses_changed: bool,
    usage: QuotaUsage,
    briefing: Briefing,
    heap_trim: Option<JoinHandle<()>>,
}

/// The state of the active configuration, as the admin API reports it.
#[derive(Clone, Default)]
pub(crate) struct ConfigState {
    /// The time at which the configuration was loaded, in Unix milliseconds.
    pub(crate) loaded_ms: u64,
    /// The errors of the last reload, if it was rejected in whole or in part.
    pub(crate) error: Option<String>,
    /// The files whose current content is rejected.
    pub(crate) held: Vec<HeldFile>,
    /// The path of the shared-memory table.
    pub(crate) table: String,
    /// The active content of the origins files that the agent generates.
    pub(crate) generated: Generated,
    pub(crate) snapshots: Comparison,
}

impl ConfigState {
    /// Adds the state of the configuration and of each source to `status`.
    pub(crate) fn add_to_status(&self, status: &mut Status) {
        status.table.clone_from(&self.table);
        status.config_loaded_ms = self.loaded_ms;
        status.config_error.clone_from(&self.error);
        status.files_held = self.held.iter().map(Into::into).collect();
        status
            .outdated_snapshots
            .clone_from(&self.snapshots.warnings);
        self.generated.add_to_status(status);
    }
}

impl Configuration {
    /// Creates the active configuration from the initial `reading`, and passes its host names to
    /// the resolver `names`. Passes all origins to `configure`, as steps of the first change.
    pub(crate) fn new(
        mut sources: Sources,
        reading: Reading,
        mut names: Names,
        labels: Labels,
        configure: &mut dyn FnMut(TemplateMarks, &OriginChange),
    ) -> Self {
        let (agent, mut active) = (reading.agent, ActiveOrigins::default());
        let read = reading.read.expect("only a poll can find nothing to read");
        let (mut origins, held, generated, usage) =
            (read.origins, read.held, read.generated, read.usage);
        names.subscribe(reading.briefing.subscriptions());
        let register = |names: &mut Names, origins: &mut Origins| {
            names.register_origins(&Origins::default(), origins, &agent);
        };
        register(&mut names, &mut origins.origins);
        let mut denied = std::mem::take(&mut origins.denied);
        let mut step = OriginChange::between(Some(&Origins::default()), &origins.origins);
        labels.set_files(&read.files);
        active.replace(OriginSet::default(), origins, &read.files);
        let reader = &mut sources.files;
        reader.load_deferred(&read.scope, &agent, |mut part| {
            step.more = true;
            configure(names.take_marks(), &step);
            denied.append(&mut part.denied);
            step = active.add_deferred(part, |origins| register(&mut names, origins));
        });
        // This removes the table's obsolete entries, so all origins must be known.
        step.first = true;
        configure(names.take_marks(), &step);
        active.set.denied = denied;
        active.set.log_denied(None, |line| tracing::warn!("{line}"));
        active.set.denied = Vec::new();
        let mut briefing = reading.briefing;
        briefing.find_taken_names(&[&active.set]);
        let all_held = [reading.held, held.clone()].concat();
        let state = ConfigState {
            loaded_ms: crate::clock::wall_ms(),
            error: format_file_errors(&all_held),
            table: agent.table.path.display().to_string(),
            held: all_held,
            snapshots: reading.snapshots,
            generated,
        };
        Self {
            agent,
            active,
            key_ids: reading.keys.as_ref().map(describe_key_ids),
            trust: reading.trust,
            state: watch::Sender::new(state),
            origin_sources: sources.origin_sources().clone(),
            links: sources.origin_sources().sync_monitor.links.clone(),
            readings: ReadScheduler::new(sources),
            refused: None,
            held_origins: held,
            names,
            labels,
            throttled_destinations: Arc::default(),
            addresses_changed: false,
            usage,
            heap_trim: None,
            briefing,
        }
    }

    pub(crate) fn sync_monitor(&self) -> SyncMonitor {
        self.origin_sources.sync_monitor.clone()
    }

    /// Recomputes which destinations exceed the POP's probe rate limit. If the result has changed,
    /// logs it and sends it to the gossip thread.
    pub(crate) async fn update_rate_limits(&mut self, gossip: &CommandSender) {
        self.addresses_changed = false;
        let declared = self.links.declarations.clone();
        let limits = self.agent.probe.rate_limits();
        let throttled = self.active.rate_limited_destinations(&declared, &limits);
        if throttled != *self.throttled_destinations {
            let throttled = Arc::new(throttled);
            (self.active).log_throttled(&throttled, &declared.list_tenants());
            self.throttled_destinations = Arc::clone(&throttled);
            gossip.send(Command::ThrottledDestinations(throttled)).await;
        }
    }

    /// Sends the tenants' quotas for triggered probes to the gossip thread. An agent without a
    /// reports socket needs them too, because other members forward reports to it.
    async fn send_trigger_quotas(&self, gossip: &CommandSender) {
        let quotas = self.agent.quotas.for_triggered_probes(&self.usage);
        gossip.send(Command::TriggerQuotas(quotas)).await;
    }

    /// Returns a receiver for the configuration state that the admin API reports.
    pub(crate) fn subscribe_to_state(&self) -> watch::Receiver<ConfigState> {
        self.state.subscribe()
    }

    pub(crate) fn origin_count(&self) -> usize {
        self.active.origin_count
    }

    /// Queues a reload of the files in `scope`. The result is sent to `reply`, if there is one.
    pub(crate) fn request_reload(&mut self, reply: Option<Reply>, scope: ReloadScope) {
        self.readings.request_reload(reply, scope, &self.agent);
    }

    /// Queues a dry run, which sends the changes that a reload would make to `reply`.
    pub(crate) fn request_diff(&mut self, reply: DiffReply) {
        self.readings.request_diff(reply, &self.agent);
    }

    /// Sends the initial rate limits and quotas to the gossip thread, and starts watching the files
    /// if the configuration enables that.
    pub(crate) async fn start_watching(&mut self, gossip: &CommandSender) {
        self.update_rate_limits(gossip).await;
        self.send_trigger_quotas(gossip).await;
        let departed = self.state.borrow().generated.list_departed();
        gossip.send(Command::Departed(departed)).await;
        self.confirm_checks(self.publish_checks(), gossip).await;
        self.release_free_memory();
        self.readings.start_next_read(&self.agent);
    }

    /// Sends the converted checks to the integrations, and returns the unconfirmed origins.
    fn publish_checks(&self) -> BTreeSet<Arc<str>> {
        let (message, unconfirmed) = self.briefing.render();
        self.links.publish_checks(message);
        unconfirmed
    }

    /// Notifies the integrations as soon as the table agrees with the published checks.
    async fn confirm_checks(&self, unconfirmed: BTreeSet<Arc<str>>, gossip: &CommandSender) {
        for command in [
            Command::Adjusted(self.briefing.list_adjusted()),
            Command::Unprobed(self.briefing.list_skipped()),
            Command::ConnectTimeouts(self.briefing.list_connect_timeouts()),
        ] {
            gossip.send(command).await;
        }
        gossip
            .send_and_await_reply(|reply| Command::Unconfirmed(unconfirmed, reply))
            .await;
        self.links.publish_applied(&self.briefing.loads);
    }

    /// Validates the checks again, because this server may have gained or lost an address or
    /// interface that they need. Sends any change to the gossip thread.
    pub(crate) async fn revalidate_egress(&mut self, gossip: &CommandSender) {
        let origins = &mut self.active.set.origins;
        let change = self.names.revalidate_egress(origins, &self.agent);
        self.send_address_change(change, gossip).await;
        if self.addresses_changed || self.links.declarations.has_new_demands() {
            self.update_rate_limits(gossip).await;
        }
        let set = &mut self.active.set;
        let Some((origins, lines)) = set.reevaluate_refusals(&self.agent.refusal_checker()) else {
            return;
        };
        for line in lines {
            tracing::warn!("{line}");
        }
        let change = OriginChange::between(Some(&self.active.set.origins), &origins);
        send_origin_change(change, &self.active.set.origins, gossip).await;
        self.active.set.origins = origins;
    }

    /// Returns a read-only handle to the DNS results.
    pub(crate) fn names_view(&self) -> NamesView {
        self.names.view()
    }

    /// Persists the resolved addresses of host names for the next start.
    pub(crate) fn persist_resolved_names(&mut self) {
        self.names.persist_addresses();
    }

    /// Applies `changes`, which specify for each check whether the resolver must keep its host name
    /// resolved.
    pub(crate) fn set_name_demand(&self, changes: &[(CheckId, NameDemand)]) {
        self.names.set_demand(changes, &self.active.set.origins);
    }

    /// Applies the resolver's results to the checks.
    pub(crate) async fn apply_name_changes(&mut self, gossip: &CommandSender) {
        let origins = &mut self.active.set.origins;
        let change = self.names.apply_changes(origins, &self.agent);
        self.send_address_change(change, gossip).await;
    }

    async fn send_address_change(&mut self, change: Option<OriginChange>, gossip: &CommandSender) {
        if let Some(change) = change {
            self.addresses_changed = true;
            if change.alternates.len() >= HEAP_TRIM_ORIGINS {
                self.release_free_memory();
            }
            send_origin_change(change, &self.active.set.origins, gossip).await;
        }
    }

    pub(crate) fn expects_announcements(&self) -> bool {
        self.names.has_subscriptions()
    }

    pub(crate) async fn apply_announcements(&mut self, gossip: &CommandSender) {
        let origins = &mut self.active.set.origins;
        let change = self.names.apply_announcements(origins, &self.agent);
        self.send_template_marks(gossip).await;
        self.send_address_change(change, gossip).await;
    }

    /// Handles the announcements that are overdue or have expired. Call it once a second.
    pub(crate) async fn review_announcements(&mut self, gossip: &CommandSender) {
        self.names.tick();
        self.apply_announcements(gossip).await;
    }

    async fn send_template_marks(&mut self, gossip: &CommandSender) {
        let marks = self.names.take_marks();
        if !marks.is_empty() {
            gossip.send(Command::Announced(marks)).await;
        }
    }

    /// Removes the address entries that are Down, and that DNS no longer returns.
    pub(crate) async fn forget_withdrawn_addresses(&self, gossip: &CommandSender) {
        if !self.active.set.origins.alternates.is_empty()
            && let Some(failing) = gossip.send_and_await_reply(Command::FailingAddresses).await
            && !failing.is_empty()
        {
            self.names.forget_withdrawn(&failing);
        }
    }

    /// Waits for the running read to finish. Never returns if no read is running.
    ///
    /// # Errors
    ///
    /// Fails if the read task was lost, after which no further read is possible.
    pub(crate) async fn wait_for_read(&mut self) -> Result<FinishedRead, String> {
        self.readings.wait_for_read().await
    }

    /// Applies or rejects the result of a read, answers the waiting requests and starts the next
    /// read.
    pub(crate) async fn on_read_finished(&mut self, ended: FinishedRead, gossip: &CommandSender) {
        match ended {
            FinishedRead::Interrupted => return self.readings.start_next_read(&self.agent),
            FinishedRead::Planned(result, replies) => {
                for reply in replies {
                    let _ = reply.send(match &result {
                        Ok(reading) => Ok(compute_diff(&self.agent, &self.active, reading)),
                        Err(errors) => Err(errors.to_string()),
                    });
                }
            }
            FinishedRead::Read(result, mode, asked) => {
                let answer = match result {
                    Ok(reading) => self.apply_reading(reading, mode, gossip).await,
                    Err(errors) => Err(self.record_rejection(errors, mode)),
                };
                for (scope, reply) in asked {
                    let answer = match scope {
                        ReloadScope::All { .. } => answer.clone(),
                        ReloadScope::File(file) => self.reload_result_for_file(&file),
                    };
                    // If the requester has stopped waiting, the result is still in the log.
                    let _ = reply.send(answer);
                }
            }
        }
        self.readings.start_next_read(&self.agent);
    }

    /// Returns the result of the last read for `file`, ignoring the errors of other origins files.
    fn reload_result_for_file(&self, file: &Path) -> Result<String, String> {
        let held = self.held_origins.iter().find(|held| held.file == file);
        let error = held.map(std::slice::from_ref).and_then(format_file_errors);
        match error.or_else(|| self.refused.clone()) {
            Some(error) => Err(error),
            None => Ok("the change is active".to_owned()),
        }
    }

    fn record_rejection(&mut self, errors: ConfigErrors, mode: ReadMode) -> String {
        let error = errors.to_string();
        // A background poll logs the same error only once.
        if mode != ReadMode::Poll || self.refused.as_ref() != Some(&error) {
            tracing::error!("rejected the new configuration and kept the previous one: {error}");
        }
        self.refused = Some(error.clone());
        self.state
            .send_modify(|state| state.error = Some(error.clone()));
        error
    }

    /// Applies `reading`, and returns a summary or the errors for the operator. The returned text
    /// contains nothing that was not also logged.
    async fn apply_reading(
        &mut self,
        reading: Reading,
        mode: ReadMode,
        gossip: &CommandSender,
    ) -> Result<String, String> {
        let mut restart = Vec::new();
        let took = reading.read.is_some() || mode != ReadMode::Poll;
        let mut generated = None;
        self.apply_gossip_keys(reading.keys, gossip).await;
        self.apply_trusted_roots(reading.trust, gossip).await;
        // This comes first, so that the addresses of names are validated against the new policy.
        if matches!(mode, ReadMode::Reload { .. }) {
            restart = restart::keys_needing_restart(&self.agent, &reading.agent);
            self.apply_agent_config(reading.agent, gossip).await;
        }
        let mut waiting = Vec::new();
        let mut summary = None;
        let mut held = reading.held;
        // A read has only the origins that its change can affect.
        let mut sets = vec![&self.active.set];
        sets.extend(reading.read.as_ref().map(|read| &read.origins));
        let mut briefing = reading.briefing;
        briefing.find_taken_names(&sets);
        let has_new_checks = std::mem::replace(&mut self.briefing, briefing) != self.briefing;
        let mut unconfirmed = has_new_checks.then(|| self.publish_checks());
        self.names.subscribe(self.briefing.subscriptions());
        if let Some(read) = reading.read {
            waiting = read.waiting;
            (gossip.send(Command::Departed(read.generated.list_departed()))).await;
            generated = Some(read.generated);
            self.held_origins = read.held;
            self.usage = read.usage;
            let applied = self.apply_origins(read.origins, read.scope, read.files, gossip);
            summary = Some(applied.await);
        }
        if self.briefing.find_taken_names(&[&self.active.set]) {
            unconfirmed = Some(self.publish_checks());
        }
        if let Some(unconfirmed) = unconfirmed {
            self.confirm_checks(unconfirmed, gossip).await;
        }
        if took {
            self.send_trigger_quotas(gossip).await;
        }
        held.extend(self.held_origins.iter().cloned());
        let errors = format_file_errors(&held);
        self.state.send_modify(|state| {
            if took {
                state.loaded_ms = crate::clock::wall_ms();
            }
            state.error.clone_from(&errors);
            state.held = held;
            state.snapshots = reading.snapshots;
            if let Some(generated) = generated {
                state.generated = generated;
            }
        });
        self.refused = None;
        let Some(mut summary) = summary else {
            return Ok("nothing has changed".into());
        };
        if !restart.is_empty() {
            summary += &format!("; restart the agent to apply: {}", restart.join(", "));
        }
        tracing::info!(summary, "configuration read");
        if !waiting.is_empty() {
            let names = waiting.iter().map(|path| path.display().to_string());
            let names = names.collect::<Vec<_>>().join(", ");
            return Err(format!(
                "{names}: still being written; the agent will load each file after the writer \
                 closes it\n  \
                 help: wait for the writer to finish; all other changes were applied: {summary}"
            ));
        }
        match errors {
            None => Ok(summary),
            Some(errors) => Err(format!(
                "{errors}\n  all other changes were applied: {summary}"
            )),
        }
    }

    /// Applies `origins`, which are the merged `scope` of `files`, and returns a summary.
    async fn apply_origins(
        &mut self,
        mut origins: OriginSet,
        scope: Scope,
        files: ExaminedFiles,
        gossip: &CommandSender,
    ) -> String {
        self.labels.set_files(&files);
        let previous = self.active.select(&scope, &files);
        self.names
            .register_origins(&previous.origins, &mut origins.origins, &self.agent);
        let change = OriginChange::between(Some(&previous.origins), &origins.origins);
        let set = change.names_set.iter();
        let set = set.filter(|(name, _)| !origins.is_group(name)).count();
        let removed = change.names_removed.iter();
        let removed = removed.filter(|name| !previous.is_group(name)).count();
        let examined = previous.origins.names.len() + origins.origins.names.len();
        origins.log_denied(Some(&previous), |line| tracing::warn!("{line}"));
        self.send_template_marks(gossip).await;
        if !change.is_empty() {
            send_origin_change(change, &previous.origins, gossip).await;
        }
        if self.active.replace(previous, origins, &files) || self.addresses_changed {
            self.update_rate_limits(gossip).await;
        }
        if examined >= HEAP_TRIM_ORIGINS {
            self.release_free_memory();
        }
        let (origins, checks) = (self.active.origin_count, self.active.check_count);
        if origins == 0 && removed > 0 {
            tracing::warn!("the reload removed all origins; this agent has nothing to probe");
        }
        let summary = format!(
            "{origins} origins, {checks} checks: {set} added or changed, {removed} removed"
        );
        match self.active.set.origins.refused.len() {
            0 => summary,
            refused => format!("{summary}, {refused} checks cannot be probed by this agent"),
        }
    }

    /// Returns the memory that a large change has freed to the operating system, in the background.
    fn release_free_memory(&mut self) {
        let task = tokio::spawn(async {
            for delay in HEAP_TRIM_DELAYS {
                tokio::time::sleep(delay).await;
                let _ = spawn_blocking(heap::release_free_pages).await;
            }
        });
        if let Some(previous) = self.heap_trim.replace(task) {
            previous.abort();
        }
    }

    async fn apply_gossip_keys(&mut self, keys: Option<Sealing>, gossip: &CommandSender) {
        let Some(keys) = keys else { return };
        let words = describe_key_ids(&keys);
        if self.key_ids.as_ref() != Some(&words) {
            tracing::info!("the gossip keys have changed: {words}");
        }
        self.key_ids = Some(words);
        gossip.send(Command::Keys(keys)).await;
    }

    async fn apply_trusted_roots(&mut self, trust: Option<TrustedRoots>, gossip: &CommandSender) {
        let Some(trust) = trust else { return };
        if self.trust.as_ref().is_some_and(|old| old.is_same(&trust)) {
            return;
        }
        tracing::info!(
            certificates = trust.count(),
            "reloaded the trusted CA certificates; probes use them for new TLS handshakes"
        );
        self.trust = Some(trust.clone());
        gossip.send(Command::Trust(trust)).await;
    }

    async fn apply_agent_config(&mut self, agent: AgentConfig, gossip: &CommandSender) {
        if agent.capacity != self.agent.capacity {
            gossip.send(Command::Capacity(agent.capacity)).await;
        }
        self.origin_sources.reconfigure(&agent);
        self.addresses_changed |= agent.probe.rate_limits() != self.agent.probe.rate_limits();
        restart::apply_reloadable_settings(&mut self.agent, agent);
        self.links.declarations.configure(&self.agent);
    }
}

/// Sends `change` to the gossip thread in small steps, so that it can answer other members in
/// between.
async fn send_origin_change(change: OriginChange, old: &Origins, gossip: &CommandSender) {
    for step in change.split_into_steps(old, CHANGES_PER_TURN) {
        gossip.send(Command::Origins(Box::new(step))).await;
    }
}

/// Formats the errors of all rejected files in `held`. Returns `None` if there are none.
fn format_file_errors(held: &[HeldFile]) -> Option<String> {
    let errors: Vec<_> = held.iter().flat_map(|held| held.errors.clone()).collect();
    (!errors.is_empty()).then(|| ConfigErrors(errors).to_string())
}

/// Describes `keys` by their IDs only, so that no key material is logged.
fn describe_key_ids(keys: &Sealing) -> String {
    match keys {
        Sealing::Insecure => "gossip is not encrypted".into(),
        Sealing::Sealed(ring) => {
            let ids = ring.ids().map(|id| id.to_string());
            format!(
                "encrypting with key {}, accepting keys {}",
                ring.primary().0,
                ids.collect::<Vec<_>>().join(", ")
            )
        }
    }
}
