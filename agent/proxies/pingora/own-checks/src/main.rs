//! The example's control in benchmarks: a Pingora load balancer with its own health check and no retries.
//!
//! usage: `pingora-own-checks FALL LISTEN_ADDRESS SERVER...`
//!
//! It requests `/health` every 2 s. With a `FALL` of 1, both thresholds are Pingora's defaults.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use pingora::lb::health_check::HttpHealthCheck;
use pingora::prelude::*;

const TIMEOUT: Duration = Duration::from_secs(1);
const INTERVAL: Duration = Duration::from_secs(2);
const CANDIDATES_MAX: usize = 256;

struct Proxy(Arc<LoadBalancer<RoundRobin>>);

#[async_trait]
impl ProxyHttp for Proxy {
    type CTX = ();

    fn new_ctx(&self) {}

    async fn upstream_peer(&self, _: &mut Session, (): &mut ()) -> Result<Box<HttpPeer>> {
        let backend = self.0.select(b"", CANDIDATES_MAX);
        let backend =
            backend.ok_or_else(|| Error::explain(HTTPStatus(502), "no healthy server"))?;
        let mut peer = HttpPeer::new(backend, false, String::new())?;
        peer.options.connection_timeout = Some(TIMEOUT);
        peer.options.read_timeout = Some(TIMEOUT);
        Ok(Box::new(peer))
    }
}

fn main() -> std::result::Result<(), Box<dyn std::error::Error>> {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    let [fall, listen, servers @ ..] = &arguments[..] else {
        return Err("usage: pingora-own-checks FALL LISTEN_ADDRESS SERVER...".into());
    };
    let mut check = HttpHealthCheck::new("shop", false);
    check.req.set_uri("/health".parse()?);
    check.consecutive_failure = fall.parse()?;
    check.consecutive_success = check.consecutive_failure.min(2);
    let mut balancer = LoadBalancer::try_from_iter(servers)?;
    balancer.set_health_check(Box::new(check));
    balancer.health_check_frequency = Some(INTERVAL);
    balancer.parallel_health_check = true;
    let checks = background_service("health check", balancer);

    let mut server = Server::new(None)?;
    server.bootstrap();
    let mut service = http_proxy_service(&server.configuration, Proxy(checks.task()));
    service.add_tcp(listen);
    server.add_service(service);
    server.add_service(checks);
    server.run_forever()
}
