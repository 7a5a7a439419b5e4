//! The settings of an HTTP/2 check.

use crate::kind::http;

/// The request of an HTTP/2 check and the expected response.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Spec {
    /// The request and expectations, shared with the `http` kind. Its `reuse` is always unset.
    pub(crate) http: http::Spec,
}

impl Spec {
    /// Creates an HTTP/2 check with the request and expectations of `http`, without keep-alive.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn new(http: http::Spec) -> Self {
        Self {
            http: http::Spec {
                reuse: false,
                ..http
            },
        }
    }

    /// Returns the custom request headers.
    pub(super) fn custom_headers(&self) -> &[(String, String)] {
        let extra = self.http.extra.as_ref();
        extra.map_or(&[], |extra| &extra.headers)
    }
}
