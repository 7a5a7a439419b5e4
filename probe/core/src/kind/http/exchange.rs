//! The state machine of one HTTP/1 probe.

use watchfire_wire::Reason;

use super::judge::{self, Expected, HeadMatches, Plain};
use super::response::{Progress, Response};
use super::spec::{Method, Spec};
use crate::kind::contract::{Exchange, Next};

/// The state of one HTTP/1 probe.
#[derive(Debug)]
pub(crate) struct HttpExchange {
    response: Response,
    /// The results of the header rules, or `None` if the check has only default settings.
    seen: Option<Box<HeadMatches>>,
}

impl HttpExchange {
    pub(super) fn new(spec: &Spec) -> Self {
        let (keep, enough) = spec.reads();
        Self {
            response: Response::new(matches!(spec.method, Method::Head), keep, enough),
            seen: HeadMatches::of(spec),
        }
    }

    fn next(&mut self, spec: &Spec, progress: Progress) -> Next {
        match progress {
            Progress::More => Next::More,
            Progress::Done { keep_alive, .. } => match spec.verify_body(self.response.kept()) {
                Ok(()) => Next::Pass { keep: keep_alive },
                Err(reason) => Next::Fail(reason),
            },
            // Status 408 (Request Timeout) may mean that the origin was closing an idle connection.
            Progress::Failed(Reason::BadStatus) if self.response.status() == 408 => {
                Next::Stale(Reason::BadStatus)
            }
            Progress::Failed(reason) => Next::Fail(reason),
        }
    }
}

impl Exchange for HttpExchange {
    type Spec = Spec;

    fn connected(&mut self, _spec: &Spec) -> Next {
        Next::Send
    }

    fn receive(&mut self, spec: &Spec, bytes: &[u8]) -> Next {
        let progress = match (&spec.extra, &mut self.seen) {
            (Some(extra), Some(seen)) => {
                let mut wanted = Expected { spec, extra, seen };
                self.response.feed(bytes, &mut wanted)
            }
            _ => self.response.feed(bytes, &mut Plain(spec)),
        };
        self.next(spec, progress)
    }

    fn ended(&mut self, spec: &Spec) -> Next {
        let progress = self.response.eof();
        self.next(spec, progress)
    }

    fn outgoing<'a>(&'a self, prepared: &'a [u8]) -> &'a [u8] {
        prepared
    }

    fn status(&self) -> Option<u16> {
        let status = self.response.status();
        (status != 0).then_some(status)
    }

    fn is_degraded(&self, spec: &Spec, first_byte_us: u32) -> bool {
        judge::is_degraded(spec, self.seen.as_deref(), first_byte_us)
    }

    fn is_down_at_once(&self) -> bool {
        self.seen
            .as_ref()
            .is_some_and(|seen| seen.is_down_at_once())
    }
}
