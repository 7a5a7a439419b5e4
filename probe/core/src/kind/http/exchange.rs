//! The state machine of one HTTP/1 probe.

use watchfire_wire::Reason;

use super::matcher::{self, HeadMatches, RuleMatcher, StatusMatcher};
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
        let (keep, enough) = spec.body_read_limits();
        Self {
            response: Response::new(matches!(spec.method, Method::Head), keep, enough),
            seen: HeadMatches::for_spec(spec),
        }
    }

    fn next_from_progress(&mut self, spec: &Spec, progress: Progress) -> Next {
        match progress {
            Progress::More => Next::More,
            Progress::Done { keep_alive, .. } => {
                match spec.verify_body(self.response.body_prefix()) {
                    Ok(()) => Next::Pass { keep: keep_alive },
                    Err(reason) => Next::Fail(reason),
                }
            }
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

    fn on_connected(&mut self, _spec: &Spec) -> Next {
        Next::Send
    }

    fn receive(&mut self, spec: &Spec, bytes: &[u8]) -> Next {
        let progress = match (&spec.extra, &mut self.seen) {
            (Some(extra), Some(seen)) => {
                let mut matcher = RuleMatcher { spec, extra, seen };
                self.response.feed_bytes(bytes, &mut matcher)
            }
            _ => self.response.feed_bytes(bytes, &mut StatusMatcher(spec)),
        };
        self.next_from_progress(spec, progress)
    }

    fn on_eof(&mut self, spec: &Spec) -> Next {
        let progress = self.response.on_eof();
        self.next_from_progress(spec, progress)
    }

    fn outgoing_bytes<'a>(&'a self, prepared: &'a [u8]) -> &'a [u8] {
        prepared
    }

    fn status(&self) -> Option<u16> {
        let status = self.response.status();
        (status != 0).then_some(status)
    }

    fn is_degraded(&self, spec: &Spec, first_byte_us: u32) -> bool {
        matcher::is_degraded(spec, self.seen.as_deref(), first_byte_us)
    }

    fn is_down_at_once(&self) -> bool {
        self.seen
            .as_ref()
            .is_some_and(|seen| seen.is_down_at_once())
    }
}
