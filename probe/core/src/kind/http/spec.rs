//! What one request asks, and what is expected of its response.

use core::net::SocketAddr;

use watchfire_wire::Reason;

use super::content::BodyPrefix;
use super::extra::Extra;
use super::host::host_of;
use super::status::StatusSet;
use crate::limits::{BODY_READ_BYTES, BODY_READ_KEPT_BYTES, BODY_SEEN_BYTES};

/// An HTTP/1.1 request and what to expect of its response.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Spec {
    /// The request's method.
    pub method: Method,
    /// The request's target in origin form: starts with `/`.
    pub path: String,
    /// The Host header.
    pub host: String,
    /// The expected status codes.
    pub expect: StatusSet,
    /// Keep the connection open from one probe to the next.
    pub reuse: bool,
    /// What most checks leave at its default.
    pub extra: Option<Box<Extra>>,
}

/// Methods that a health check may use. Only GET, HEAD and OPTIONS are safe by
/// their definition; what the others do is the origin's business.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Method {
    /// GET.
    #[default]
    Get,
    /// HEAD; there is no body.
    Head,
    /// OPTIONS.
    Options,
    /// POST.
    Post,
    /// PUT.
    Put,
    /// PATCH.
    Patch,
    /// DELETE.
    Delete,
}

impl Method {
    /// Every method; its place is its number in canonical bytes.
    pub const ALL: [Self; 7] = [
        Self::Get,
        Self::Head,
        Self::Options,
        Self::Post,
        Self::Put,
        Self::Patch,
        Self::Delete,
    ];

    /// As it is written in a request.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Get => "GET",
            Self::Head => "HEAD",
            Self::Options => "OPTIONS",
            Self::Post => "POST",
            Self::Put => "PUT",
            Self::Patch => "PATCH",
            Self::Delete => "DELETE",
        }
    }
}

impl Spec {
    /// How long a body it sends.
    pub(super) fn body_sent_bytes(&self) -> usize {
        self.extra.as_ref().map_or(0, |extra| extra.body.len())
    }

    /// GET `path`, expecting 200 to 299; the Host is the target's address.
    #[must_use]
    pub fn get(target: &SocketAddr, path: &str) -> Self {
        Self {
            method: Method::Get,
            path: path.to_owned(),
            host: host_of(target),
            expect: StatusSet::success(),
            reuse: false,
            extra: None,
        }
    }

    /// What it expects beyond a status, for people.
    pub(crate) fn extra_words(&self) -> String {
        let extra = self.extra.as_ref();
        extra.map(ToString::to_string).unwrap_or_default()
    }

    /// How much of a body's content is kept, and how much of it is enough.
    pub(crate) fn reads(&self) -> (u32, u64) {
        match &self.extra {
            Some(extra) if !extra.expect_body.is_empty() => (BODY_SEEN_BYTES, u64::MAX),
            _ if self.reuse => (0, BODY_READ_KEPT_BYTES),
            _ => (0, BODY_READ_BYTES),
        }
    }

    /// Matches the body rules against `body`, and returns the reason if the probe fails.
    pub(crate) fn verify_body(&self, body: &BodyPrefix) -> Result<(), Reason> {
        let Some(extra) = &self.extra else {
            return Ok(());
        };
        body.verify(|content| extra.expect_body.iter().all(|rule| rule.holds(content)))
    }
}
