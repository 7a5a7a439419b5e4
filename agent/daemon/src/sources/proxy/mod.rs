//! Follows the servers of running proxies (`[[origins.proxy]]`). Each proxy has its own polling
//! thread and origins file, so an unreachable proxy does not affect the others.

mod envoy;
mod fetch;
mod haproxy;
mod servers;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use watchfire_api::Status;
use watchfire_config::AgentConfig;
use watchfire_config::proxy_source::ProxySource;

use self::fetch::ProxyFetcher;
use super::poller::Poller;
use super::source::{ActiveFile, OriginSource};

/// The source of origins that polls the server list of each proxy in `[[origins.proxy]]`.
pub(super) struct FollowedProxies {
    state_dir: PathBuf,
    node: String,
    /// The poller of each configured proxy, by the path of its file.
    pollers: Mutex<BTreeMap<PathBuf, Poller<ProxyFetcher>>>,
}

impl FollowedProxies {
    pub(super) fn new(agent: &AgentConfig) -> Self {
        Self {
            state_dir: agent.state_dir.clone(),
            node: agent.name.clone(),
            pollers: Mutex::default(),
        }
    }

    /// Returns the path of the origins file that is generated for `proxy`. The path does not depend
    /// on the order of the `[[origins.proxy]]` sections.
    fn origins_file_path(&self, proxy: &ProxySource) -> PathBuf {
        let hash = xxhash_rust::xxh3::xxh3_64(proxy.socket_text.as_bytes());
        let name = format!("{}.{}-{hash:016x}.toml", self.node, proxy.kind.key());
        self.state_dir.join(name)
    }

    fn lock_pollers(&self) -> MutexGuard<'_, BTreeMap<PathBuf, Poller<ProxyFetcher>>> {
        self.pollers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl OriginSource for FollowedProxies {
    fn kind_key(&self) -> &'static str {
        "proxy"
    }

    fn generated_files(&self, agent: &AgentConfig) -> Vec<PathBuf> {
        let proxies = agent.proxy_sources.iter();
        proxies.map(|proxy| self.origins_file_path(proxy)).collect()
    }

    fn is_polled(&self) -> bool {
        true
    }

    fn configure(&self, agent: &AgentConfig) -> io::Result<()> {
        let mut pollers = self.lock_pollers();
        let files = self.generated_files(agent);
        for (_, removed) in pollers.iter().filter(|(file, _)| !files.contains(file)) {
            removed.configure(None, &agent.defaults)?;
        }
        pollers.retain(|file, _| files.contains(file));
        for (file, proxy) in files.into_iter().zip(&agent.proxy_sources) {
            let poller = pollers.entry(file);
            let poller = poller.or_insert_with_key(|file| Poller::new(file.clone()));
            poller.configure(Some(proxy), &agent.defaults)?;
        }
        Ok(())
    }

    fn source_label(&self, file: &Path) -> Option<String> {
        self.lock_pollers().get(file)?.provider_address()
    }

    fn add_to_status(&self, active: &ActiveFile, status: &mut Status) {
        if let Some(poller) = self.lock_pollers().get(&active.path) {
            poller.add_to_status(active, status);
        }
    }
}
