//! The list of an agent's sources of origins.

use std::sync::Arc;

use watchfire_config::AgentConfig;

use super::added::AddedFile;
use super::follow::FollowedFiles;
use super::patterns::FilePatterns;
use super::proxy::FollowedProxies;
use super::remote::RemoteSource;
use super::source::{OriginSource, OriginSources};
use crate::sync_monitor::SyncMonitor;

/// Creates every source of origins, without starting their background work.
pub fn all_sources(agent: &AgentConfig) -> OriginSources {
    let sync_monitor = SyncMonitor::default();
    let all: Vec<Arc<dyn OriginSource>> = vec![
        Arc::new(FilePatterns),
        Arc::new(RemoteSource::new(agent)),
        Arc::new(FollowedFiles::new(agent, &sync_monitor)),
        Arc::new(FollowedProxies::new(agent)),
        Arc::new(AddedFile::new(agent)),
    ];
    OriginSources { all, sync_monitor }
}
