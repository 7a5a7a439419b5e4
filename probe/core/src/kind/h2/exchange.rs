//! The state machine of one HTTP/2 probe.

use watchfire_wire::Reason;

use super::spec::Spec;
use crate::http2::{Hears, Http2Client, StreamProgress};
use crate::kind::contract::{Exchange, Next};
use crate::kind::http::{self, BodyPrefix, Expected, HeadMatches, Method, Plain, Wanted};

/// The state of one HTTP/2 probe. It is boxed, because its outgoing bytes must not move while they
/// are being sent.
#[derive(Debug)]
pub(crate) struct H2Exchange(Box<State>);

#[derive(Debug)]
struct State {
    client: Http2Client,
    /// The results of the header rules, or `None` if the check has only default settings.
    seen: Option<Box<HeadMatches>>,
    body: Body,
}

/// The state of the response body.
#[derive(Debug)]
struct Body {
    kept: BodyPrefix,
    /// The number of content bytes received so far.
    length: u64,
    /// The number of content bytes after which the probe stops reading.
    enough: u64,
}

impl H2Exchange {
    pub(super) fn new(spec: &http::Spec) -> Self {
        let (keep, enough) = spec.reads();
        let body_sent = spec.extra.as_ref().map_or(0, |extra| extra.body.len());
        Self(Box::new(State {
            client: Http2Client::new(spec.method == Method::Head, body_sent),
            seen: HeadMatches::of(spec),
            body: Body {
                kept: BodyPrefix::new(keep),
                length: 0,
                enough,
            },
        }))
    }
}

impl Exchange for H2Exchange {
    type Spec = Spec;

    fn connected(&mut self, _spec: &Spec) -> Next {
        self.0.client.connected();
        Next::Send
    }

    fn receive(&mut self, spec: &Spec, bytes: &[u8]) -> Next {
        let State { client, seen, body } = &mut *self.0;
        let spec = &spec.http;
        let progress = match (&spec.extra, seen) {
            (Some(extra), Some(seen)) => {
                let wanted = Expected { spec, extra, seen };
                client.feed(bytes, &mut Hearing { wanted, body })
            }
            _ => {
                let wanted = Plain(spec);
                client.feed(bytes, &mut Hearing { wanted, body })
            }
        };
        match progress {
            StreamProgress::More if client.has_to_send() => Next::Send,
            StreamProgress::More => Next::More,
            StreamProgress::Done => match spec.verify_body(&self.0.body.kept) {
                Ok(()) => Next::Pass { keep: false },
                Err(reason) => Next::Fail(reason),
            },
            StreamProgress::Failed(reason) => Next::Fail(reason),
        }
    }

    fn ended(&mut self, _spec: &Spec) -> Next {
        Next::Fail(Reason::ClosedEarly)
    }

    fn flushed(&mut self) {
        self.0.client.flushed();
    }

    fn outgoing<'a>(&'a self, prepared: &'a [u8]) -> &'a [u8] {
        self.0.client.outgoing(prepared)
    }

    fn has_answered(&self) -> bool {
        self.0.client.has_answered()
    }

    fn status(&self) -> Option<u16> {
        let status = self.0.client.status();
        (status != 0).then_some(status)
    }

    fn is_degraded(&self, spec: &Spec, first_byte_us: u32) -> bool {
        http::is_degraded(&spec.http, self.0.seen.as_deref(), first_byte_us)
    }

    fn is_down_at_once(&self) -> bool {
        let seen = self.0.seen.as_ref();
        seen.is_some_and(|seen| seen.is_down_at_once())
    }
}

/// Passes an HTTP/2 response to the check's head matcher and body collector.
struct Hearing<'a, W> {
    wanted: W,
    body: &'a mut Body,
}

impl<W: Wanted> Hears for Hearing<'_, W> {
    fn header(&mut self, name: &[u8], value: &[u8]) {
        self.wanted.header(name, value);
    }

    fn again(&mut self) {
        self.wanted.again();
    }

    fn head(&mut self, status: u16) -> Result<(), Reason> {
        self.body.kept.set_codings(self.wanted.codings());
        self.wanted.judge(status)
    }

    fn content(&mut self, content: &[u8]) -> bool {
        let body = &mut *self.body;
        body.length += content.len() as u64;
        body.kept.append(content);
        body.length >= body.enough || body.kept.is_full()
    }
}
