//! The settings of a gRPC health check, and the encoding of its request message.

use core::time::Duration;

use crate::limits::GRPC_SERVICE_BYTES;

/// The settings of a gRPC health check.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Spec {
    /// The name of the service to check. An empty name checks the whole server.
    pub service: String,
    /// The `:authority` of the request.
    pub host: String,
    /// The custom metadata of the request, in order.
    pub headers: Vec<(String, String)>,
    /// The time to the first byte above which a serving origin is degraded.
    pub degraded_after: Option<Duration>,
    /// Whether to close with FIN, for origins that treat a TCP reset as an error.
    pub close_fin: bool,
}

impl Spec {
    /// Creates a check of the overall health of the server at `target`.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn whole_server(target: &core::net::SocketAddr) -> Self {
        Self {
            service: String::new(),
            host: crate::kind::http::host_header_for(target),
            headers: Vec::new(),
            degraded_after: None,
            close_fin: false,
        }
    }

    /// Encodes the length-prefixed `HealthCheckRequest`. An empty service name is omitted.
    pub(super) fn encode_request(&self) -> Vec<u8> {
        const SERVICE: u8 = 1 << 3 | 2;
        let mut message = Vec::new();
        if let (length @ 1.., text) = (self.service.len(), self.service.as_bytes()) {
            message.push(SERVICE);
            if length >= 0x80 {
                message.push(0x80 | (length & 0x7f) as u8);
                message.push((length >> 7) as u8);
            } else {
                message.push(length as u8);
            }
            message.extend_from_slice(text);
        }
        let mut framed = vec![0];
        framed.extend((message.len() as u32).to_be_bytes());
        framed.extend(message);
        framed
    }
}

const _: () = assert!(
    GRPC_SERVICE_BYTES < 1 << 14,
    "the length must fit a two-byte varint"
);
