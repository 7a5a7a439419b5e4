//! The state machine of one HTTP/1 probe.

use watchfire_wire::Reason;

use super::matcher::{HeadMatches, RuleMatcher};
use super::response::{Progress, Response};
use super::spec::{Method, Spec};
use crate::kind::contract::{Exchange, Next};

/// The state of one HTTP/1 probe.
#[derive(Debug)]
pub(crate) struct HttpExchange {
    response: Response,
    seen: HeadMatches,
}

impl HttpExchange {
    pub(super) fn new(spec: &Spec) -> Self {
        let (keep, enough) = spec.body_read_limits();
        Self {
            response: Response::new(matches!(spec.method, Method::Head), keep, enough),
            seen: HeadMatches::default(),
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

    fn receive(&mut self, spec: &Spec, bytes: &[u8]) -> Next {
        let seen = &mut self.seen;
        let progress = self
            .response
            .feed_bytes(bytes, &mut RuleMatcher { spec, seen });
        self.next_from_progress(spec, progress)
    }

    fn on_eof(&mut self, spec: &Spec) -> Next {
        let progress = self.response.on_eof();
        self.next_from_progress(spec, progress)
    }

    fn status(&self) -> Option<u16> {
        let status = self.response.status();
        (status != 0).then_some(status)
    }

    fn is_degraded(&self, spec: &Spec, first_byte_us: u32) -> bool {
        self.seen.is_degraded(spec, first_byte_us)
    }

    fn is_down_at_once(&self) -> bool {
        self.seen.down_at_once
    }
}
