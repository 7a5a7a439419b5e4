//! Holds the active configuration and applies reloads to it. Each file is applied completely or
//! not at all, independently of the other files.

use std::path::Path;
use std::sync::Arc;

use tokio::sync::watch;
use watchfire_api::{Diff, Status};
use watchfire_config::{AgentConfig, ConfigErrors, OriginSet};
use watchfire_core::gate::Sealing;
use watchfire_host::limits::CHANGES_PER_TURN;
use watchfire_host::{NameDemand, OriginChange, Origins};
use watchfire_probe::{Crowds, Trust};
use watchfire_wire::CheckId;

use super::active::ActiveOrigins;
use super::files::{HeldFile, How, StoredFile};
use super::loader::{Reading, Sources};
use super::readings::{Ended, Readings};
use super::request::{DiffReply, ReloadScope, Reply};
use super::source::{Generated, OriginSources};
use super::{rate_caps, restart};
use crate::dns::{Names, NamesView};
use crate::gossip::command::{Command, CommandSender};

/// What is in force now and where it came from.
pub(crate) struct Configuration {
    agent: AgentConfig,
    active: ActiveOrigins,
    keys: Option<Sealing>,
    trust: Option<Trust>,
    state: watch::Sender<ConfigState>,
    readings: Readings,
    /// Why the last reading was refused as a whole.
    refused: Option<String>,
    /// Origins files that do not count as they are.
    held_origins: Vec<HeldFile>,
    names: Names,
    origin_sources: OriginSources,
    /// Where all checks ask for more than the POP may send.
    crowds: Arc<Crowds>,
    /// Names have moved since that was worked out.
    names_moved: bool,
}

/// What connections show of the configuration in force.
#[derive(Clone, Default)]
pub(crate) struct ConfigState {
    /// When it was read, milliseconds since 1970.
    pub(crate) loaded_ms: u64,
    /// Why the last attempt to read another was refused, in whole or in part.
    pub(crate) error: Option<String>,
    /// Files that do not count as they are.
    pub(crate) held: Vec<HeldFile>,
    /// The table's file.
    pub(crate) table: String,
    /// What is in force of the agent's own origins files.
    pub(crate) generated: Generated,
}

impl ConfigState {
    /// Adds the state of the configuration and of each source to `status`.
    pub(crate) fn report(&self, status: &mut Status) {
        status.table.clone_from(&self.table);
        status.config_loaded_ms = self.loaded_ms;
        status.config_error.clone_from(&self.error);
        status.files_held = self.held.iter().map(Into::into).collect();
        self.generated.report(status);
    }
}

impl Configuration {
    /// Takes what was read at the start, with the names in it.
    pub(crate) fn new(sources: Sources, reading: Reading, mut names: Names) -> Self {
        let (mut origins, files, held, generated) = match reading.read {
            Some(read) => (read.origins, read.files, read.held, read.generated),
            None => Default::default(),
        };
        let agent = reading.agent;
        names.open(&mut origins.origins, &agent.judge());
        let state = ConfigState {
            loaded_ms: crate::clock::wall_ms(),
            error: in_words(&held),
            table: agent.table.path.display().to_string(),
            held: held.clone(),
            generated,
        };
        Self {
            agent,
            active: ActiveOrigins::new(origins, files),
            keys: reading.keys,
            trust: reading.trust,
            state: watch::Sender::new(state),
            origin_sources: sources.origin_sources().clone(),
            readings: Readings::new(sources),
            refused: None,
            held_origins: held,
            names,
            crowds: Arc::default(),
            names_moved: false,
        }
    }

    /// What is known of names.
    pub(crate) fn names(&self) -> NamesView {
        self.names.view()
    }

    /// Keeps the addresses of names for the next start.
    pub(crate) fn keep_names(&mut self) {
        self.names.keep();
    }

    /// Sets which checks' names the resolver keeps fresh.
    pub(crate) fn set_name_demand(&self, changes: &[(CheckId, NameDemand)]) {
        self.names.set_demand(changes, &self.active.set.origins);
    }

    /// Applies the resolver's results to the checks.
    pub(crate) async fn apply_name_changes(&mut self, gossip: &CommandSender) {
        let origins = &mut self.active.set.origins;
        let change = self.names.apply_changes(origins, &self.agent.judge());
        self.move_names(change, gossip).await;
    }

    async fn move_names(&mut self, change: Option<OriginChange>, gossip: &CommandSender) {
        if let Some(change) = change {
            self.names_moved = true;
            tell(change, &self.active.set.origins, gossip).await;
        }
    }

    /// Shares out anew what the POP may send, where all checks ask for more.
    pub(crate) async fn share_out(&mut self, gossip: &CommandSender) {
        self.names_moved = false;
        let crowds = self.active.crowds(&self.agent.probe.limits());
        if crowds == *self.crowds {
            return;
        }
        for line in rate_caps::lines(&crowds, self.active.tenants()) {
            tracing::warn!("{line}");
        }
        self.crowds = Arc::new(crowds);
        let crowds = Arc::clone(&self.crowds);
        gossip.send(Command::Crowds(crowds)).await;
    }

    /// Sends the tenants' quotas for triggered probes to the gossip thread. An agent without a
    /// reports socket needs them too, because other members forward reports to it.
    async fn send_trigger_quotas(&self, gossip: &CommandSender) {
        let quotas = self.active.trigger_quotas(&self.agent.quotas);
        gossip.send(Command::TriggerQuotas(quotas)).await;
    }

    /// What connections show of it.
    pub(crate) fn state(&self) -> watch::Receiver<ConfigState> {
        self.state.subscribe()
    }

    /// How many origins there are.
    pub(crate) fn origins(&self) -> usize {
        self.active.count()
    }

    /// All there is at the start.
    pub(crate) fn first(&self) -> OriginChange {
        self.active
            .set
            .log_denied(None, |line| tracing::warn!("{line}"));
        OriginChange::between(None, &self.active.complete())
    }

    /// Somebody wants what is written to be read and in force.
    pub(crate) fn ask(&mut self, reply: Option<Reply>, for_what: ReloadScope) {
        self.readings.ask(reply, for_what, &self.agent);
    }

    /// Somebody wants to know what a reload would do.
    pub(crate) fn diff(&mut self, reply: DiffReply) {
        self.readings.plan(reply, &self.agent);
    }

    /// Sends the initial rate limits and quotas to the gossip thread, and starts watching the files
    /// if the configuration enables that.
    pub(crate) async fn start(&mut self, gossip: &CommandSender) {
        self.share_out(gossip).await;
        self.send_trigger_quotas(gossip).await;
        self.active.compact();
        self.readings.go_on(&self.agent);
    }

    /// Looks whether this server has gained or lost what checks need of it: an
    /// address, an interface.
    pub(crate) async fn look_at_ways(&mut self, gossip: &CommandSender) {
        let origins = &mut self.active.set.origins;
        let change = self.names.look_at_ways(origins, &self.agent.judge());
        self.move_names(change, gossip).await;
        if self.names_moved {
            self.share_out(gossip).await;
        }
        let judged = self.active.set.judged_again(&self.agent.judge());
        let Some((origins, lines)) = judged else {
            return;
        };
        for line in lines {
            tracing::warn!("{line}");
        }
        let change = OriginChange::between(Some(&self.active.set.origins), &origins);
        tell(change, &self.active.set.origins, gossip).await;
        self.active.set.origins = origins;
    }

    /// Waits for the reading that is going on; for ever, if there is none.
    ///
    /// # Errors
    ///
    /// There will be no other.
    pub(crate) async fn ended(&mut self) -> Result<Ended, String> {
        self.readings.ended().await
    }

    /// Puts what was read in force, or says why not.
    pub(crate) async fn finish(&mut self, ended: Ended, gossip: &CommandSender) {
        match ended {
            Ended::Interrupted => return self.readings.go_on(&self.agent),
            Ended::Planned(result, replies) => {
                for reply in replies {
                    let _ = reply.send(match &result {
                        Ok(reading) => Ok(planned(&self.agent, &self.active.complete(), reading)),
                        Err(errors) => Err(errors.to_string()),
                    });
                }
            }
            Ended::Read(result, how, asked) => {
                let answer = match result {
                    Ok(reading) => self.take(reading, how, gossip).await,
                    Err(errors) => Err(self.refuse(errors, how)),
                };
                for (for_what, reply) in asked {
                    let answer = match for_what {
                        ReloadScope::All { .. } => answer.clone(),
                        ReloadScope::File(file) => self.answer_of(&file),
                    };
                    // Whoever asked may be gone; the log has the answer too.
                    let _ = reply.send(answer);
                }
            }
        }
        self.active.compact();
        self.readings.go_on(&self.agent);
    }

    /// What has become of one file, whatever became of others.
    fn answer_of(&self, file: &Path) -> Result<String, String> {
        let held = self.held_origins.iter().find(|held| held.file == file);
        match (
            held.map(std::slice::from_ref).and_then(in_words),
            &self.refused,
        ) {
            (Some(error), _) => Err(error),
            (None, Some(refused)) => Err(refused.clone()),
            (None, None) => Ok("the change is active".to_owned()),
        }
    }

    fn refuse(&mut self, errors: ConfigErrors, how: How) -> String {
        let error = errors.to_string();
        // What nobody asked for is said once.
        if how != How::Look || self.refused.as_ref() != Some(&error) {
            tracing::error!("rejected the new configuration and kept the previous one: {error}");
        }
        self.refused = Some(error.clone());
        self.state
            .send_modify(|state| state.error = Some(error.clone()));
        error
    }

    /// The answer for people; nothing is in it that was not logged.
    async fn take(
        &mut self,
        reading: Reading,
        how: How,
        gossip: &CommandSender,
    ) -> Result<String, String> {
        let mut notes = Vec::new();
        let took = reading.read.is_some() || how != How::Look;
        let mut generated = None;
        self.take_keys(reading.keys, gossip).await;
        self.take_trust(reading.trust, gossip).await;
        // This comes first, so that the addresses of names are validated against the new policy.
        if matches!(how, How::Reload { .. }) {
            let restart = restart::waiting(&self.agent, &reading.agent);
            if !restart.is_empty() {
                notes.push(format!(
                    "restart the agent to apply: {}",
                    restart.join(", ")
                ));
            }
            self.take_agent(reading.agent, gossip).await;
        }
        let mut waiting = Vec::new();
        let mut summary = None;
        let mut held = reading.held;
        if let Some(read) = reading.read {
            waiting = read.waiting;
            generated = Some(read.generated);
            self.held_origins = read.held;
            summary = Some(self.take_origins(read.origins, read.files, gossip).await);
        }
        if took {
            self.send_trigger_quotas(gossip).await;
        }
        held.extend(self.held_origins.iter().cloned());
        let errors = in_words(&held);
        self.state.send_modify(|state| {
            if took {
                state.loaded_ms = crate::clock::wall_ms();
            }
            state.error = in_words(&held);
            state.held = held;
            if let Some(generated) = generated {
                state.generated = generated;
            }
        });
        self.refused = None;
        let Some(summary) = summary else {
            return Ok("nothing has changed".into());
        };
        let summary = std::iter::once(summary).chain(notes);
        let summary = summary.collect::<Vec<_>>().join("; ");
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

    async fn take_origins(
        &mut self,
        mut origins: OriginSet,
        files: Vec<Arc<StoredFile>>,
        gossip: &CommandSender,
    ) -> String {
        self.names.open(&mut origins.origins, &self.agent.judge());
        let previous = self.active.complete();
        let change = OriginChange::between(Some(&previous), &origins.origins);
        let mut summary = format!(
            "{} origins, {} checks: {} added or changed, {} removed",
            origins.origins.names.len(),
            origins.origins.checks.len(),
            change.names_set.len(),
            change.names_removed.len()
        );
        let refused = origins.origins.refused.len();
        if refused > 0 {
            summary.push_str(&format!(
                ", {refused} checks cannot be probed by this agent"
            ));
        }
        origins.log_denied(Some(&self.active.set), |line| tracing::warn!("{line}"));
        if origins.origins.names.is_empty() && !previous.names.is_empty() {
            tracing::warn!("the reload removed all origins; this agent has nothing to probe");
        }
        if !change.is_empty() {
            tell(change, &previous, gossip).await;
        }
        drop(previous);
        self.active.replace(origins, files);
        self.share_out(gossip).await;
        summary
    }

    async fn take_keys(&mut self, keys: Option<Sealing>, gossip: &CommandSender) {
        let Some(keys) = keys else { return };
        let words = key_words(&keys);
        let old = self.keys.as_ref().map(key_words);
        if old.as_ref() != Some(&words) {
            tracing::info!("the gossip keys have changed: {words}");
        }
        self.keys = Some(keys.clone());
        gossip.send(Command::Keys(keys)).await;
    }

    async fn take_trust(&mut self, trust: Option<Trust>, gossip: &CommandSender) {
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

    async fn take_agent(&mut self, agent: AgentConfig, gossip: &CommandSender) {
        if agent.capacity != self.agent.capacity {
            gossip.send(Command::Capacity(agent.capacity)).await;
        }
        self.origin_sources.reconfigure(&agent);
        restart::take(&mut self.agent, agent);
    }
}

/// What would change if that were in force.
fn planned(agent: &AgentConfig, origins: &Origins, reading: &Reading) -> Diff {
    let Some(read) = &reading.read else {
        return Diff::default();
    };
    let (old, new) = (&origins.names, &read.origins.origins.names);
    let change = OriginChange::between(Some(origins), &read.origins.origins);
    let set = change.names_set.iter().map(|(name, _)| name);
    let (changed, added): (Vec<_>, Vec<_>) = set.partition(|name| old.contains_key(*name));
    let names = |names: Vec<&Arc<str>>| names.into_iter().map(ToString::to_string).collect();
    let held = reading.held.iter().chain(&read.held);
    let waiting = read.waiting.iter();
    let waiting =
        waiting.map(|file| format!("{}: the file is still being written", file.display()));
    debug_assert!(
        change
            .names_removed
            .iter()
            .all(|name| !new.contains_key(name))
    );
    Diff {
        added: names(added),
        changed: names(changed),
        removed: names(change.names_removed.iter().collect()),
        refused: held
            .flat_map(|held| held.errors.iter().map(ToString::to_string))
            .chain(waiting)
            .collect(),
        after_restart: restart::waiting(agent, &reading.agent)
            .into_iter()
            .map(str::to_owned)
            .collect(),
    }
}

/// Tells the gossip thread of a change, step by step, so that it answers members meanwhile.
async fn tell(change: OriginChange, old: &Origins, gossip: &CommandSender) {
    for step in change.steps(old, CHANGES_PER_TURN) {
        gossip.send(Command::Origins(Box::new(step))).await;
    }
}

/// What is wrong with files, if anything is.
fn in_words(held: &[HeldFile]) -> Option<String> {
    let errors: Vec<_> = held.iter().flat_map(|held| held.errors.clone()).collect();
    (!errors.is_empty()).then(|| ConfigErrors(errors).to_string())
}

/// Which keys there are, by number and by nothing else.
fn key_words(keys: &Sealing) -> String {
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
