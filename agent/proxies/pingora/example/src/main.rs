//! A Pingora load balancer that selects its servers with Watchfire.
//!
//! usage: `watchfire-pingora-example TABLE LISTEN_ADDRESS SERVER...`
//!
//! The environment variables `POOL` and `TRIES` set the pool's name, which is `shop` by default, and the
//! tries of one request. `CACHE` enables a cache in memory, which serves stale objects during an outage.

use std::env;
use std::sync::LazyLock;
use std::time::Duration;

use async_trait::async_trait;
use pingora::cache::cache_control::CacheControl;
use pingora::cache::{CacheKey, CacheMetaDefaults, MemCache, RespCacheable, filters};
use pingora::http::ResponseHeader;
use pingora::prelude::*;
use watchfire_pingora::{Balancer, Client, ClientOptions, PoolOptions, Tries};

const TIMEOUT: Duration = Duration::from_secs(1);

static CACHE: LazyLock<Option<MemCache>> =
    LazyLock::new(|| env::var_os("CACHE").map(|_| MemCache::new()));

struct Proxy(Balancer<RoundRobin>);

#[async_trait]
impl ProxyHttp for Proxy {
    type CTX = Tries;

    fn new_ctx(&self) -> Tries {
        Tries::default()
    }

    fn request_cache_filter(&self, session: &mut Session, _: &mut Tries) -> Result<()> {
        if let Some(storage) = &*CACHE {
            session.cache.enable(storage, None, None, None, None);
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
            self.0.admit(tries, session.cache.can_serve_stale_error())?;
        }
        let server = self.0.select(tries, b"")?;
        let mut peer = HttpPeer::new(server.address, false, String::new())?;
        peer.options.connection_timeout = Some(TIMEOUT);
        peer.options.read_timeout = Some(TIMEOUT);
        Ok(Box::new(peer))
    }

    async fn upstream_response_filter(
        &self,
        _: &mut Session,
        response: &mut ResponseHeader,
        tries: &mut Tries,
    ) -> Result<()> {
        self.0.record_status(tries, response.status.as_u16());
        Ok(())
    }

    fn should_serve_stale(
        &self,
        _: &mut Session,
        tries: &mut Tries,
        error: Option<&Error>,
    ) -> bool {
        self.0.should_serve_stale(tries, error)
    }

    fn fail_to_connect(
        &self,
        _: &mut Session,
        _: &HttpPeer,
        tries: &mut Tries,
        error: Box<Error>,
    ) -> Box<Error> {
        self.0.fail_to_connect(tries, error)
    }

    fn error_while_proxy(
        &self,
        _: &HttpPeer,
        session: &mut Session,
        error: Box<Error>,
        tries: &mut Tries,
        is_reused: bool,
    ) -> Box<Error> {
        self.0.error_while_proxy(tries, session, error, is_reused)
    }
}

fn main() -> std::result::Result<(), Box<dyn std::error::Error>> {
    let arguments = Vec::from_iter(env::args().skip(1));
    let [table, listen, servers @ ..] = &arguments[..] else {
        return Err("usage: watchfire-pingora-example TABLE LISTEN_ADDRESS SERVER...".into());
    };
    let servers = servers.iter().map(|server| server.parse());
    let servers = servers.collect::<std::result::Result<_, _>>()?;
    let name = env::var("POOL").unwrap_or_else(|_| "shop".to_owned());
    let tries = env::var("TRIES").map_or(Ok(3), |tries| tries.parse())?;

    let mut options = ClientOptions::default();
    options.table = table.into();
    let client = Client::with_options("pingora", &options)?;
    // A proxy that runs as a daemon must start this thread after its fork, such as in a background service.
    client.tick_in_background()?;
    let check = PoolOptions::with_check([("path", "/health"), ("interval", "2s")]);
    let balancer = Balancer::with_options(&client, &name, servers, &check).with_max_tries(tries);

    let mut server = Server::new(None)?;
    server.bootstrap();
    let mut service = http_proxy_service(&server.configuration, Proxy(balancer));
    service.add_tcp(listen);
    server.add_service(service);
    server.run_forever()
}
