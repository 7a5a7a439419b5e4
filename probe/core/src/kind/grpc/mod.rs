//! The `grpc` check, which calls `grpc.health.v1.Health/Check` and passes if the service is
//! SERVING. It uses HTTP/2 with prior knowledge, or TLS with the ALPN protocol `h2`.

mod exchange;
mod spec;
#[cfg(test)]
mod tests;

use core::fmt;
use core::net::SocketAddr;

pub(crate) use exchange::GrpcExchange;
pub use spec::Spec;

use super::contract::{CheckKind, ProbeParams, Transport};
use super::h2;
use super::http::{
    host_header_for, read_close_fin, read_headers, strip_port, validate_headers, validate_host,
};
use crate::encoding::CanonicalWriter;
use crate::http2::{self, Http2Request};
use crate::keys::{self, KeyError, Keys};
use crate::limits::GRPC_SERVICE_BYTES;
use crate::stream::TlsSpec;

impl CheckKind for Spec {
    const NAMES: &'static [&'static str] = &["grpc", "grpc-tls"];
    const TAG: u8 = 4;
    const KEYS: &'static [&'static [&'static str]] = &[
        http2::CONNECTION_KEYS,
        &[
            "service",
            "host",
            "headers",
            "headers_file",
            "degraded_after",
            "close",
        ],
    ];
    const ALPN: Option<&'static str> = Some(http2::ALPN);
    const HAS_HTTP_HEADERS: bool = true;
    type Exchange = GrpcExchange;

    fn from_keys(keys: &mut dyn Keys, target: &SocketAddr) -> Result<Self, KeyError> {
        Ok(Self {
            service: keys::text(keys, "service")?.unwrap_or_default(),
            host: keys::text(keys, "host")?.unwrap_or_else(|| host_header_for(target)),
            headers: read_headers(keys)?,
            degraded_after: keys::duration(keys, "degraded_after")?,
            close_fin: read_close_fin(keys)?,
        })
    }

    fn validate(&self) -> Result<(), KeyError> {
        validate_host(&self.host)?;
        if self.service.len() > GRPC_SERVICE_BYTES || self.service.contains(char::is_control) {
            return Err(KeyError::new(
                "service",
                format!("{:?} is not a valid gRPC service name", self.service),
                format!(
                    "use a name of at most {GRPC_SERVICE_BYTES} bytes, such as \
                     \"shop.v1.Cart\", or remove the key to check the whole server"
                ),
            ));
        }
        validate_headers(&self.headers)?;
        h2::validate_headers(&self.headers)?;
        let own = |name: &str| {
            name.eq_ignore_ascii_case("content-type")
                || name.len() > 4 && name.as_bytes()[..5].eq_ignore_ascii_case(b"grpc-")
        };
        match self.headers.iter().find(|(name, _)| own(name)) {
            None => Ok(()),
            Some((name, _)) => Err(KeyError::new(
                "headers",
                format!("the header {name} is reserved by gRPC"),
                "remove the header",
            )),
        }
    }

    fn write_canonical(&self, tls: Option<&TlsSpec>, out: &mut CanonicalWriter) {
        out.write_str(&self.service);
        out.write_str(&self.host);
        out.write_headers(&self.headers);
        out.write_optional_duration(self.degraded_after);
        out.write_byte(u8::from(self.close_fin));
        out.write_tls(tls);
    }

    fn transport(&self, _tls: bool) -> Transport {
        Transport::Stream {
            keep: false,
            origin_first: false,
            fin: self.close_fin,
        }
    }

    fn prepare_request(&self, user_agent: &str, tls: bool) -> Box<[u8]> {
        let request = Http2Request {
            method: "POST",
            tls,
            path: "/grpc.health.v1.Health/Check",
            authority: &self.host,
            user_agent,
            plain: &[("te", "trailers"), ("content-type", "application/grpc")],
            own: &self.headers,
            body: &self.encode_request(),
        };
        request.build()
    }

    fn new_exchange(&self, params: ProbeParams) -> GrpcExchange {
        GrpcExchange::new(self.encode_request().len(), params.reuses_http2)
    }

    fn describe(&self, tls: bool, target: &str, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = Self::NAMES[usize::from(tls)];
        let service = match self.service.as_str() {
            "" => "the whole server",
            service => service,
        };
        write!(
            f,
            "health of {service} at {name}://{target} (host {})",
            self.host
        )
    }

    fn to_readable(bytes: &[u8]) -> Option<Vec<u8>> {
        Some(http2::to_readable(bytes))
    }

    fn server_name(&self) -> Option<&str> {
        Some(strip_port(&self.host))
    }
}
