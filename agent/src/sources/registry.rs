//! The list of an agent's sources of origins.

use std::sync::Arc;

use watchfire_config::AgentConfig;

use super::added::AddedFile;
use super::patterns::FilePatterns;
use super::proxy::FollowedProxies;
use super::remote::RemoteSource;
use super::source::OriginSources;

/// Creates every source of origins, without starting their background work.
pub(crate) fn all_sources(agent: &AgentConfig) -> OriginSources {
    OriginSources::new(vec![
        Arc::new(FilePatterns),
        Arc::new(RemoteSource::new(agent)),
        Arc::new(FollowedProxies::new(agent)),
        Arc::new(AddedFile::new(agent)),
    ])
}
