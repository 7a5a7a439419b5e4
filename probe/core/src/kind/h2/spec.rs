//! What one HTTP/2 request asks, and what is expected of its response.

use crate::kind::http;

/// An HTTP/2 request and what to expect of its response.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Spec {
    /// What `http` would ask and expect; its connection is never kept.
    pub(crate) http: http::Spec,
}

impl Spec {
    /// HTTP/2 for what an `http` check asks and expects.
    #[must_use]
    pub fn new(http: http::Spec) -> Self {
        Self {
            http: http::Spec {
                reuse: false,
                ..http
            },
        }
    }

    /// The headers that it names.
    pub(super) fn headers(&self) -> &[(String, String)] {
        let extra = self.http.extra.as_ref();
        extra.map_or(&[], |extra| &extra.headers)
    }
}
