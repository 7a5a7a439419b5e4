//! Follows the servers of running proxies (`[[origins.proxy]]`). Each proxy has its own polling
//! thread and origins file, so an unreachable proxy does not affect the others.

mod envoy;
mod haproxy;
mod servers;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;

use watchfire_api::Status;
use watchfire_config::AgentConfig;
use watchfire_config::generated::GeneratedFile;
use watchfire_config::proxy_source::{ProxyKind, ProxySource};

use super::notices::Notices;
use super::poller::{FetchError, Fetcher, Poller};
use super::source::{ActiveFile, OriginSource, lock};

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
}

impl OriginSource for FollowedProxies {
    fn kind_key(&self) -> &'static str {
        "proxy"
    }

    fn generated_files(&self, agent: &AgentConfig) -> Vec<PathBuf> {
        let proxies = agent.proxy_sources.iter();
        proxies.map(|proxy| self.origins_file_path(proxy)).collect()
    }

    fn configure(&self, agent: &AgentConfig) -> io::Result<()> {
        let mut pollers = lock(&self.pollers);
        let files = self.generated_files(agent);
        for (_, removed) in pollers.extract_if(.., |file, _| !files.contains(file)) {
            removed.configure(None, &agent.defaults)?;
        }
        for (file, proxy) in files.into_iter().zip(&agent.proxy_sources) {
            let poller = pollers.entry(file);
            let poller = poller.or_insert_with_key(|file| Poller::new(file.clone()));
            poller.configure(Some(proxy), &agent.defaults)?;
        }
        Ok(())
    }

    fn source_label(&self, file: &Path) -> Option<String> {
        lock(&self.pollers).get(file)?.provider_address()
    }

    fn add_to_status(&self, active: &ActiveFile, status: &mut Status) {
        if let Some(poller) = lock(&self.pollers).get(&active.path) {
            poller.add_to_status(active, status);
        }
    }
}

#[derive(Default)]
struct ProxyFetcher {
    /// The server list from which the current origins file was generated.
    previous: Option<Vec<servers::Server>>,
}

impl Fetcher for ProxyFetcher {
    type Settings = ProxySource;
    const THREAD: &'static str = "origins-proxy";
    const PROVIDER: &'static str = "the proxy";

    fn kind_and_address(proxy: &ProxySource) -> (&'static str, String) {
        (proxy.kind.key(), proxy.to_string())
    }

    fn poll_interval(proxy: &ProxySource) -> Duration {
        proxy.every
    }

    fn invalidate_cache(&mut self) {
        self.previous = None;
    }

    fn fetch(
        &mut self,
        proxy: &ProxySource,
        file: &mut GeneratedFile<'_>,
    ) -> Result<Option<Notices>, FetchError> {
        let mut servers = match proxy.kind {
            ProxyKind::Haproxy => haproxy::list_servers(proxy)?,
            ProxyKind::Envoy => envoy::list_servers(&proxy.socket)?,
        };
        servers.sort_unstable();
        if self.previous.as_ref() == Some(&servers) {
            return Ok(None);
        }
        let notices = servers::convert_to_origins(&servers, &proxy.pools, file)?;
        self.previous = Some(servers);
        Ok(Some(notices))
    }
}
