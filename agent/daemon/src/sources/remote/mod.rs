//! Fetches origins from a control plane (`[origins.remote]`).

mod admission;
mod departed;
mod entries;
mod fetch;
mod groups;
mod labels;
pub mod list;
mod previous;
mod response;
mod size;
pub mod target;
#[cfg(test)]
mod tests;
mod update;
#[cfg(test)]
mod update_tests;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use watchfire_api::{RemoteStatus, Status};
use watchfire_config::{AgentConfig, QuotaUsage, StoredOrigins};

use self::fetch::{ListSettings, RemoteFetcher};
use self::previous::ActiveList;
use super::poller::Poller;
use super::source::{ActiveFile, OriginSource, lock};

/// The origins that `[origins.remote]` provides.
pub(super) struct RemoteSource {
    poller: Poller<RemoteFetcher>,
    /// The path of the table, which a reload does not change.
    table: PathBuf,
    active: Arc<Mutex<ActiveList>>,
}

impl RemoteSource {
    pub(super) fn new(agent: &AgentConfig) -> Self {
        let file = agent.state_dir.join(format!("{}.remote.toml", agent.name));
        Self {
            poller: Poller::new(file),
            table: agent.table.path.clone(),
            active: Arc::default(),
        }
    }
}

impl OriginSource for RemoteSource {
    fn kind_key(&self) -> &'static str {
        "remote"
    }

    fn generated_files(&self, agent: &AgentConfig) -> Vec<PathBuf> {
        let file = self.poller.output_path().to_owned();
        Vec::from_iter(agent.remote.is_some().then_some(file))
    }

    fn configure(&self, agent: &AgentConfig) -> io::Result<()> {
        let settings = agent.remote.clone().map(|remote| ListSettings {
            remote,
            quotas: Arc::new(agent.quotas.clone()),
            table: self.table.clone(),
            active: Arc::clone(&self.active),
        });
        self.poller.configure(settings.as_ref(), &agent.defaults)
    }

    fn set_active(&self, content: Option<&Arc<StoredOrigins>>, usage: &QuotaUsage) {
        let (content, usage) = (content.cloned(), usage.clone());
        *lock(&self.active) = ActiveList { content, usage };
    }

    fn source_label(&self, _file: &Path) -> Option<String> {
        self.poller.provider_address()
    }

    fn add_to_status(&self, active: &ActiveFile, status: &mut Status) {
        let source = self.poller.add_to_status(active, status);
        status.origins_remote = source.map(|it| RemoteStatus {
            url: it.source.clone(),
            origins: it.origins,
            answered_ms: it.answered_ms,
        });
    }
}
