//! A Pingora load balancer that skips the origins that Watchfire reports as Down. Each origin is
//! named after its address.
//!
//! `cargo run -- TABLE LISTEN_ADDRESS ORIGIN_ADDRESS...`

use async_trait::async_trait;
use pingora::lb::Backend;
use pingora::prelude::*;
use watchfire_table::{LazyReader, Usage, monotonic_ns};

/// The maximum number of candidates that one selection examines.
const CANDIDATES_MAX: usize = 256;

struct Proxy {
    balancer: LoadBalancer<RoundRobin>,
    table: LazyReader,
}

impl Proxy {
    fn select(&self) -> Option<Backend> {
        let now_ns = monotonic_ns();
        let select = |usage| {
            self.balancer
                .select_with(b"", CANDIDATES_MAX, |backend, is_healthy| {
                    let name = backend.addr.to_string();
                    is_healthy && self.table.usage(name.as_bytes(), now_ns) == usage
                })
        };
        // If every origin is Down, trying one is better than failing. This also uses origins that
        // an operator has drained; `Reader::pool` has the complete rule.
        (select(Usage::Use).or_else(|| select(Usage::TryLast)))
            .or_else(|| self.balancer.select(b"", CANDIDATES_MAX))
    }
}

#[async_trait]
impl ProxyHttp for Proxy {
    type CTX = ();

    fn new_ctx(&self) {}

    async fn upstream_peer(&self, _: &mut Session, (): &mut ()) -> Result<Box<HttpPeer>> {
        let backend = self.select();
        let backend = backend.ok_or_else(|| Error::explain(HTTPStatus(503), "no origin"))?;
        Ok(Box::new(HttpPeer::new(backend, false, String::new())))
    }
}

fn main() -> std::result::Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let [table, listen, origins @ ..] = &arguments[..] else {
        return Err("usage: TABLE LISTEN_ADDRESS ORIGIN_ADDRESS...".into());
    };
    let proxy = Proxy {
        balancer: LoadBalancer::try_from_iter(origins)?,
        table: LazyReader::new(table).with_observer(|error| match error {
            Some(error) => eprintln!("using every origin: {error}"),
            None => eprintln!("opened the table"),
        }),
    };
    let mut server = Server::new(None)?;
    server.bootstrap();
    let mut service = http_proxy_service(&server.configuration, proxy);
    service.add_tcp(listen);
    server.add_service(service);
    server.run_forever()
}
