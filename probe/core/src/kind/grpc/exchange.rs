//! The state machine of one gRPC health check call, which receives a message and then a status.

use watchfire_wire::Reason;

use super::spec::Spec;
use crate::http2::{Http2Client, ResponseHandler};
use crate::kind::contract::{Exchange, Next};
use crate::kind::http::exceeds_first_byte_limit;
use crate::limits::GRPC_MESSAGE_BYTES;

/// The state of one gRPC probe. It is boxed, because its outgoing bytes must not move while they
/// are being sent.
#[derive(Debug)]
pub(crate) struct GrpcExchange(Box<State>);

#[derive(Debug)]
struct State {
    client: Http2Client,
    response: GrpcResponse,
}

/// The parts of the gRPC response that have been received so far.
#[derive(Debug, Default)]
struct GrpcResponse {
    /// Whether the `content-type` header indicates gRPC.
    is_grpc: bool,
    /// The value of `grpc-status`, once it has been received.
    status: Option<u32>,
    /// Whether `grpc-status` was malformed or repeated, or the message exceeded its size limit.
    broken: bool,
    /// The length-prefixed message data, up to one byte more than the largest allowed message.
    message: Vec<u8>,
}

impl GrpcExchange {
    pub(super) fn new(body_sent: usize, reuses: bool) -> Self {
        Self(Box::new(State {
            client: Http2Client::new(false, body_sent, reuses),
            response: GrpcResponse::default(),
        }))
    }
}

impl Exchange for GrpcExchange {
    type Spec = Spec;

    fn on_connected(&mut self, _spec: &Spec) -> Next {
        self.0.client.on_connected();
        Next::Send
    }

    fn receive(&mut self, _spec: &Spec, bytes: &[u8]) -> Next {
        let State { client, response } = &mut *self.0;
        let progress = client.feed_bytes(bytes, response);
        client.next_step(progress, || response.evaluate_health())
    }

    fn on_sent(&mut self) {
        self.0.client.on_sent();
    }

    fn outgoing_bytes<'a>(&'a self, prepared: &'a [u8]) -> &'a [u8] {
        self.0.client.outgoing_bytes(prepared)
    }

    fn receive_while_idle(&mut self, bytes: &[u8]) -> bool {
        self.0.client.feed_while_idle(bytes)
    }

    fn prepare_idle_reply(&mut self, prepared: &[u8]) -> bool {
        self.0.client.prepare_idle_acks(prepared)
    }

    fn restart(&mut self, _spec: &Spec, prepared: &[u8]) -> bool {
        self.0.client.open_next_stream(prepared);
        self.0.response = GrpcResponse::default();
        true
    }

    fn has_answered(&self) -> bool {
        self.0.client.has_answered()
    }

    /// Returns the gRPC error status if the HTTP status is 200, and the HTTP status otherwise.
    fn status(&self) -> Option<u16> {
        let http = self.0.client.status();
        match self.0.response.status {
            Some(status @ 1..) if http == HTTP_OK => u16::try_from(status).ok(),
            _ => (http != 0).then_some(http),
        }
    }

    fn is_degraded(&self, spec: &Spec, first_byte_us: u32) -> bool {
        exceeds_first_byte_limit(spec.degraded_after, first_byte_us)
    }
}

/// The HTTP status of every valid gRPC response.
const HTTP_OK: u16 = 200;

// The gRPC status codes, from gRPC's `statuscodes.md`.
const OK: u32 = 0;
const NOT_FOUND: u32 = 5;
const UNIMPLEMENTED: u32 = 12;

/// The size of a gRPC message prefix: a compression flag and a four-byte length.
const MESSAGE_HEAD: usize = 5;

impl GrpcResponse {
    fn record_grpc_status(&mut self, name: &[u8], value: &[u8]) {
        if name == b"grpc-status" {
            let number = core::str::from_utf8(value).ok();
            let number = number.filter(|text| text.bytes().all(|byte| byte.is_ascii_digit()));
            let number = number.and_then(|text| text.parse().ok());
            self.broken |= number.is_none() || self.status.is_some();
            self.status = number;
        }
    }

    /// Evaluates the complete response. Succeeds only if the service is SERVING.
    fn evaluate_health(&self) -> Result<(), Reason> {
        if self.broken {
            return Err(Reason::GrpcBroken);
        }
        match self.status {
            Some(OK) => {}
            // The health checking protocol uses NOT_FOUND for an unknown service.
            Some(NOT_FOUND) => return Err(Reason::GrpcServiceUnknown),
            Some(UNIMPLEMENTED) => return Err(Reason::GrpcUnimplemented),
            Some(_) => return Err(Reason::GrpcStatus),
            None => return Err(Reason::GrpcBroken),
        }
        let (head, message) = self
            .message
            .split_at_checked(MESSAGE_HEAD)
            .ok_or(Reason::GrpcBroken)?;
        let length = head[1..]
            .iter()
            .fold(0, |length, &byte| length << 8 | usize::from(byte));
        if head[0] != 0 || length != message.len() {
            return Err(Reason::GrpcBroken);
        }
        match parse_serving_status(message).ok_or(Reason::GrpcBroken)? {
            1 => Ok(()),
            2 => Err(Reason::GrpcNotServing),
            3 => Err(Reason::GrpcServiceUnknown),
            _ => Err(Reason::GrpcUnknown),
        }
    }
}

impl ResponseHandler for GrpcResponse {
    fn on_header(&mut self, name: &[u8], value: &[u8]) {
        if name == b"content-type" {
            let rest = value.strip_prefix(b"application/grpc");
            self.is_grpc = matches!(rest, Some([] | [b'+' | b';', ..]));
        }
        self.record_grpc_status(name, value);
    }

    fn discard_headers(&mut self) {
        *self = Self::default();
    }

    fn on_status(&mut self, status: u16) -> Result<(), Reason> {
        if status != HTTP_OK {
            return Err(Reason::BadStatus);
        }
        if !self.is_grpc {
            return Err(Reason::GrpcBroken);
        }
        Ok(())
    }

    fn on_body(&mut self, content: &[u8]) -> bool {
        let most = MESSAGE_HEAD + GRPC_MESSAGE_BYTES + 1;
        let room = most - self.message.len();
        self.message
            .extend_from_slice(&content[..content.len().min(room)]);
        // An oversized message fails the probe, so there is no need to wait for the trailers.
        if self.message.len() == most {
            self.broken = true;
        }
        self.broken
    }

    fn on_trailer(&mut self, name: &[u8], value: &[u8]) {
        self.record_grpc_status(name, value);
    }
}

/// Parses the status (field 1) of a `HealthCheckResponse`, which defaults to 0. Returns `None` if
/// the message is malformed.
fn parse_serving_status(message: &[u8]) -> Option<u64> {
    let mut rest = message;
    let mut status = 0;
    while !rest.is_empty() {
        let key = read_varint(&mut rest)?;
        match (key >> 3, key & 7) {
            (0, _) => return None,
            (1, 0) => status = read_varint(&mut rest)?,
            (1, _) => return None,
            // Skip unknown fields, which a later protocol version may add.
            (_, 0) => drop(read_varint(&mut rest)?),
            (_, 1) => rest = rest.get(8..)?,
            (_, 2) => {
                let length = usize::try_from(read_varint(&mut rest)?).ok()?;
                rest = rest.get(length..)?;
            }
            (_, 5) => rest = rest.get(4..)?,
            _ => return None,
        }
    }
    Some(status)
}

fn read_varint(rest: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for group in 0..10 {
        let (&byte, after) = rest.split_first()?;
        *rest = after;
        value |= u64::from(byte & 0x7f) << (7 * group);
        if byte & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}
