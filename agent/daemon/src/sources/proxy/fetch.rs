//! Fetches the server list of one proxy.

use std::time::Duration;

use watchfire_config::generated::GeneratedFile;
use watchfire_config::proxy_source::{ProxyKind, ProxySource};

use super::{envoy, haproxy, servers};
use crate::sources::notices::Notices;
use crate::sources::poller::{FetchError, Fetcher};

#[derive(Default)]
pub(super) struct ProxyFetcher {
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
