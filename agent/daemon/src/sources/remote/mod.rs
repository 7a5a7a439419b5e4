//! Fetches origins from a control plane (`[origins.remote]`).

mod fetch;
mod groups;
pub mod list;
mod response;
pub mod target;
#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};

use watchfire_api::{RemoteStatus, Status};
use watchfire_config::AgentConfig;

use self::fetch::RemoteFetcher;
use super::poller::Poller;
use super::source::{ActiveFile, OriginSource};

/// The origins that `[origins.remote]` provides.
pub(super) struct RemoteSource(Poller<RemoteFetcher>);

impl RemoteSource {
    pub(super) fn new(agent: &AgentConfig) -> Self {
        let file = agent.state_dir.join(format!("{}.remote.toml", agent.name));
        Self(Poller::new(file))
    }
}

impl OriginSource for RemoteSource {
    fn kind_key(&self) -> &'static str {
        "remote"
    }

    fn generated_files(&self, agent: &AgentConfig) -> Vec<PathBuf> {
        Vec::from_iter(
            agent
                .remote
                .as_ref()
                .map(|_| self.0.output_path().to_owned()),
        )
    }

    fn is_polled(&self) -> bool {
        true
    }

    fn configure(&self, agent: &AgentConfig) -> io::Result<()> {
        self.0.configure(agent.remote.as_ref(), &agent.defaults)
    }

    fn source_label(&self, _file: &Path) -> Option<String> {
        self.0.provider_address()
    }

    fn add_to_status(&self, active: &ActiveFile, status: &mut Status) {
        status.origins_remote = self.0.add_to_status(active, status).map(|it| RemoteStatus {
            url: it.source.clone(),
            origins: it.origins,
            answered_ms: it.answered_ms,
        });
    }
}
