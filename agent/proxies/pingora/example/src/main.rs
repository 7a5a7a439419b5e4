//! A Pingora load balancer that selects its servers with Watchfire.
//!
//! usage: `watchfire-pingora-example TABLE LISTEN_ADDRESS SERVER...`
//!
//! | Environment variable | Meaning | Default |
//! | --- | --- | --- |
//! | `POOL` | The pool's name | `shop` |
//! | `REPORTS` | The agent's reports socket | That of the package |
//! | `TRIES` | The tries of one request | 3 |
//! | `TIMEOUT_MS` | The timeout of each phase of a try | 1000 |
//! | `RETRY_STATUS` | A status after which an idempotent request is repeated | None |
//! | `HTTP_VERSION` | The version that the servers speak, 1 or 2 | 1 |
//! | `CACHE` | Any value enables a cache in memory, with stale objects and background updates | |

use std::env;
use std::str::FromStr;
use std::sync::LazyLock;
use std::time::Duration;

use async_trait::async_trait;
use pingora::cache::cache_control::CacheControl;
use pingora::cache::lock::CacheLock;
use pingora::cache::{CacheKey, CacheMetaDefaults, MemCache, RespCacheable, filters};
use pingora::http::ResponseHeader;
use pingora::prelude::*;
use watchfire_pingora::{Balancer, Client, ClientOptions, PoolOptions, Tries};

static CACHE: LazyLock<Option<(MemCache, CacheLock)>> = LazyLock::new(|| {
    env::var_os("CACHE").map(|_| (MemCache::new(), CacheLock::new(Duration::from_secs(2))))
});

struct Proxy {
    balancer: Balancer<RoundRobin>,
    timeout: Duration,
    retry_status: u16,
    http_version: u8,
}

#[async_trait]
impl ProxyHttp for Proxy {
    type CTX = Tries;

    fn new_ctx(&self) -> Tries {
        Tries::default()
    }

    fn request_cache_filter(&self, session: &mut Session, _: &mut Tries) -> Result<()> {
        if let Some((storage, lock)) = &*CACHE {
            session.cache.enable(storage, None, None, Some(lock), None);
        }
        Ok(())
    }

    fn cache_key_callback(&self, session: &Session, _: &mut Tries) -> Result<CacheKey> {
        Ok(CacheKey::new(session.req_header().uri.to_string(), ""))
    }

    fn response_cache_filter(
        &self,
        session: &Session,
        response: &ResponseHeader,
        _: &mut Tries,
    ) -> Result<RespCacheable> {
        let control = CacheControl::from_resp_headers(response);
        let is_authorized = session.req_header().headers.contains_key("authorization");
        let defaults = CacheMetaDefaults::new(|_| None, 0, 0);
        Ok(filters::resp_cacheable(
            control.as_ref(),
            response.clone(),
            is_authorized,
            &defaults,
        ))
    }

    async fn upstream_peer(
        &self,
        session: &mut Session,
        tries: &mut Tries,
    ) -> Result<Box<HttpPeer>> {
        if session.cache.enabled() {
            self.balancer
                .admit(tries, session.cache.can_serve_stale_error())?;
        }
        let server = self.balancer.select(tries, b"")?;
        let mut peer = HttpPeer::new(server.address, false, String::new())?;
        peer.options
            .set_http_version(self.http_version, self.http_version);
        peer.options.connection_timeout = Some(self.timeout);
        peer.options.read_timeout = Some(self.timeout);
        Ok(Box::new(peer))
    }

    async fn upstream_response_filter(
        &self,
        session: &mut Session,
        response: &mut ResponseHeader,
        tries: &mut Tries,
    ) -> Result<()> {
        let status = response.status.as_u16();
        if status == self.retry_status {
            return self.balancer.retry_status(tries, session, status);
        }
        self.balancer.record_status(tries, status);
        Ok(())
    }

    fn should_serve_stale(
        &self,
        _: &mut Session,
        tries: &mut Tries,
        error: Option<&Error>,
    ) -> bool {
        // Without an error, Pingora asks whether to update the object in the background.
        error.is_none() || self.balancer.should_serve_stale(tries, error)
    }

    fn fail_to_connect(
        &self,
        _: &mut Session,
        _: &HttpPeer,
        tries: &mut Tries,
        error: Box<Error>,
    ) -> Box<Error> {
        self.balancer.fail_to_connect(tries, error)
    }

    fn error_while_proxy(
        &self,
        _: &HttpPeer,
        session: &mut Session,
        error: Box<Error>,
        tries: &mut Tries,
        is_reused: bool,
    ) -> Box<Error> {
        self.balancer
            .error_while_proxy(tries, session, error, is_reused)
    }
}

fn read_variable<T: FromStr>(name: &str, default: T) -> std::result::Result<T, T::Err> {
    env::var(name).map_or(Ok(default), |text| text.parse())
}

fn main() -> std::result::Result<(), Box<dyn std::error::Error>> {
    let arguments = Vec::from_iter(env::args().skip(1));
    let [table, listen, servers @ ..] = &arguments[..] else {
        return Err("usage: watchfire-pingora-example TABLE LISTEN_ADDRESS SERVER...".into());
    };
    let servers = servers.iter().map(|server| server.parse());
    let servers = servers.collect::<std::result::Result<_, _>>()?;
    let name = read_variable("POOL", "shop".to_owned())?;

    let mut options = ClientOptions::default();
    options.table = table.into();
    options.reports = env::var_os("REPORTS").map(Into::into).or(options.reports);
    let client = Client::with_options("pingora", &options)?;
    // A proxy that runs as a daemon must start this thread after its fork, such as in a background service.
    client.tick_in_background()?;
    let check = PoolOptions::with_check([("path", "/health"), ("interval", "2s")]);
    let balancer = Balancer::with_options(&client, &name, servers, &check);
    let proxy = Proxy {
        balancer: balancer.with_max_tries(read_variable("TRIES", 3)?),
        timeout: Duration::from_millis(read_variable("TIMEOUT_MS", 1_000)?),
        retry_status: read_variable("RETRY_STATUS", 0)?,
        http_version: read_variable("HTTP_VERSION", 1)?,
    };

    let mut server = Server::new(None)?;
    server.bootstrap();
    let mut service = http_proxy_service(&server.configuration, proxy);
    service.add_tcp(listen);
    server.add_service(service);
    server.run_forever()
}
