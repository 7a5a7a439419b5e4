//! The settings of an HTTP check.

use core::net::SocketAddr;

use watchfire_wire::Reason;

use super::content::BodyPrefix;
use super::extra::Extra;
use super::host::host_header_for;
use super::status::StatusSet;
use crate::limits::{BODY_READ_BYTES, BODY_READ_KEPT_BYTES, BODY_SEEN_BYTES};

/// The request of an HTTP check and the expected response.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Spec {
    /// The HTTP method of the request.
    pub method: Method,
    /// The request target in origin form, which starts with `/`, or `*` for the method OPTIONS.
    pub path: String,
    /// The value of the `Host` header.
    pub host: String,
    /// The expected status codes.
    pub expect: StatusSet,
    /// Whether to keep the connection alive from one probe to the next.
    pub reuse: bool,
    /// The optional settings, or `None` if all have their defaults.
    pub extra: Option<Box<Extra>>,
}

/// The HTTP methods that a check may use. Only GET, HEAD and OPTIONS are defined as safe; the
/// others may have side effects at the origin.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Method {
    /// The `GET` method, which is the default.
    #[default]
    Get,
    /// The `HEAD` method, whose response has no body.
    Head,
    /// The `OPTIONS` method.
    Options,
    /// The `POST` method.
    Post,
    /// The `PUT` method.
    Put,
    /// The `PATCH` method.
    Patch,
    /// The `DELETE` method.
    Delete,
}

impl Method {
    /// All methods. The index of a method is its value in the canonical encoding of a check.
    pub(crate) const ALL: [Self; 7] = [
        Self::Get,
        Self::Head,
        Self::Options,
        Self::Post,
        Self::Put,
        Self::Patch,
        Self::Delete,
    ];

    /// Returns the method's name as it appears in a request.
    #[must_use]
    pub(crate) const fn as_str(self) -> &'static str {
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
    /// Returns the length of the request body, in bytes.
    pub(crate) fn body_sent_bytes(&self) -> usize {
        self.extra.as_ref().map_or(0, |extra| extra.body.len())
    }

    /// Creates a `GET` request for `path` that expects a 2xx status. The `Host` header is the
    /// address `target`.
    #[must_use]
    pub fn get(target: &SocketAddr, path: &str) -> Self {
        Self {
            method: Method::Get,
            path: path.to_owned(),
            host: host_header_for(target),
            expect: StatusSet::success(),
            reuse: false,
            extra: None,
        }
    }

    /// Formats the method and the URL for display.
    pub(crate) fn describe_request(&self, scheme: &str, target: &str) -> String {
        let method = self.method.as_str();
        match self.path.as_str() {
            "*" => format!("{method} * {scheme}://{target}"),
            path => format!("{method} {scheme}://{target}{path}"),
        }
    }

    /// Formats the header and body expectations for display.
    pub(crate) fn describe_expectations(&self) -> String {
        let extra = self.extra.as_ref();
        extra.map(ToString::to_string).unwrap_or_default()
    }

    /// Returns the number of content bytes to store for body rules, and the number of body bytes
    /// after which a probe stops reading.
    pub(crate) fn body_read_limits(&self) -> (u32, u64) {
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
        body.verify(|content| {
            extra
                .expect_body
                .iter()
                .all(|rule| rule.is_satisfied_by(content))
        })
    }
}
