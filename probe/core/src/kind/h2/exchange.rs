//! The state machine of one HTTP/2 probe.

use watchfire_wire::Reason;

use super::spec::Spec;
use crate::http2::{Http2Client, ResponseHandler};
use crate::kind::contract::{Exchange, Next};
use crate::kind::http::{self, BodyPrefix, HeadMatcher, HeadMatches, Method, RuleMatcher};

/// The state of one HTTP/2 probe. It is boxed, because its outgoing bytes must not move while they
/// are being sent.
#[derive(Debug)]
pub(crate) struct H2Exchange(Box<State>);

#[derive(Debug)]
struct State {
    client: Http2Client,
    seen: HeadMatches,
    body: Body,
}

/// The stored beginning of a response body, with the count of bytes received and the read limit.
#[derive(Debug)]
struct Body {
    kept: BodyPrefix,
    /// The number of content bytes received so far.
    length: u64,
    /// The number of content bytes after which the probe stops reading.
    limit_bytes: u64,
}

impl Body {
    fn new(spec: &http::Spec) -> Self {
        let (keep, limit_bytes) = spec.body_read_limits();
        Self {
            kept: BodyPrefix::new(keep),
            length: 0,
            limit_bytes,
        }
    }
}

impl H2Exchange {
    pub(super) fn new(spec: &http::Spec, reuses: bool) -> Self {
        Self(Box::new(State {
            client: Http2Client::new(spec.method == Method::Head, spec.body_sent_bytes(), reuses),
            seen: HeadMatches::default(),
            body: Body::new(spec),
        }))
    }
}

impl Exchange for H2Exchange {
    type Spec = Spec;

    fn on_connected(&mut self, _spec: &Spec) -> Next {
        self.0.client.on_connected();
        Next::Send
    }

    fn receive(&mut self, spec: &Spec, bytes: &[u8]) -> Next {
        let State { client, seen, body } = &mut *self.0;
        let spec = &spec.http;
        let matcher = RuleMatcher { spec, seen };
        let progress = client.feed_bytes(bytes, &mut H2Handler { matcher, body });
        client.next_step(progress, || spec.verify_body(&body.kept))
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

    fn restart(&mut self, spec: &Spec, prepared: &[u8]) -> bool {
        self.0.client.open_next_stream(prepared);
        self.0.seen = HeadMatches::default();
        self.0.body = Body::new(&spec.http);
        true
    }

    fn has_answered(&self) -> bool {
        self.0.client.has_answered()
    }

    fn status(&self) -> Option<u16> {
        let status = self.0.client.status();
        (status != 0).then_some(status)
    }

    fn is_degraded(&self, spec: &Spec, first_byte_us: u32) -> bool {
        self.0.seen.is_degraded(&spec.http, first_byte_us)
    }

    fn is_down_at_once(&self) -> bool {
        self.0.seen.down_at_once
    }
}

/// Passes an HTTP/2 response to the check's head matcher and body collector.
struct H2Handler<'a> {
    matcher: RuleMatcher<'a>,
    body: &'a mut Body,
}

impl ResponseHandler for H2Handler<'_> {
    fn on_header(&mut self, name: &[u8], value: &[u8]) {
        self.matcher.on_header(name, value);
    }

    fn discard_headers(&mut self) {
        self.matcher.discard_headers();
    }

    fn on_status(&mut self, status: u16) -> Result<(), Reason> {
        self.body.kept.set_codings(self.matcher.content_codings());
        self.matcher.evaluate_status(status)
    }

    fn on_body(&mut self, content: &[u8]) -> bool {
        let body = &mut *self.body;
        body.length += content.len() as u64;
        body.kept.append(content);
        body.length >= body.limit_bytes || body.kept.is_full()
    }
}
