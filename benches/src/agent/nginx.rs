//! Runs nginx as the origin behind a link, and of HTTPS checks and reused connections on loopback.

use std::fs;

use super::Result;
use super::kind::Kind;
use super::metrics::fetch_text;
use crate::nginx_origin::NginxOrigin;

pub(super) const PORT: u16 = 443;
const STATUS_PORT: u16 = 949;
/// A gRPC message with the status `SERVING`.
const SERVING: &[u8] = b"\0\0\0\0\x02\x08\x01";

/// One nginx process on the calling thread's core, with TLS 1.3 and a P-256 certificate.
pub(super) struct Nginx {
    pub(super) origin: NginxOrigin,
    status_requests: u64,
}

impl Nginx {
    pub(super) fn start(kind: Kind) -> Result<Self> {
        let protocol = match kind {
            Kind::GrpcReuse => "http2",
            _ if kind.uses_tls() => "ssl",
            _ => "",
        };
        let http = format!(
            "access_log off; keepalive_requests 1000000000; open_file_cache max=9;\n\
             ssl_protocols TLSv1.3; ssl_certificate 0.pem; ssl_certificate_key 0.key;\n\
             server {{ listen {PORT} {protocol} backlog=4096; root .;\n\
             location = /health {{ return 200 ok; }}\n\
             location /grpc.health {{ error_page 418 =200 /serving; return 418; }}\n\
             location = /serving {{ default_type application/grpc; add_trailer grpc-status 0; }} }}\n\
             server {{ listen {STATUS_PORT}; location / {{ stub_status; }} }}"
        );
        let mut origin = NginxOrigin::start(1, "master_process off;", 16_000, &http)?;
        fs::write(origin.folder.path().join("serving"), SERVING)?;
        origin.process.await_port(STATUS_PORT)?;
        Ok(Self {
            origin,
            status_requests: 0,
        })
    }

    /// Returns the number of probes that nginx has received.
    pub(super) fn count_requests(&mut self) -> Result<u64> {
        let status = fetch_text(&format!("http://127.0.0.1:{STATUS_PORT}/"))?;
        self.status_requests += 1;
        let counters = status.lines().nth(2).unwrap_or_default();
        let requests = counters.split_ascii_whitespace().nth(2).unwrap_or_default();
        Ok(requests.parse::<u64>()? - self.status_requests)
    }
}
