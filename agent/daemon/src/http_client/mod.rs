//! The HTTP client for requests that the agent sends on its own behalf: to the webhook and
//! to `[origins.remote]`. Probes do not use it. `docs/operations/clients.md` specifies its behaviour.
//!
//! Redirects are followed here and not by ureq, which would send custom headers to any
//! host and drop `Authorization` even within one host.

mod proxy;
mod retry_after;
mod tls;

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, header};
use rustls::pki_types::CertificateDer;
use ureq::unversioned::resolver::DefaultResolver;
use ureq::{Agent, Body};
use watchfire_config::HttpUrl;

pub(crate) use self::retry_after::retry_after;
pub(crate) use self::tls::TlsFailure;

/// The maximum number of redirects that one request follows. A further redirect fails the request.
const REDIRECTS: usize = 3;

/// A blocking request: a POST if it has a body, otherwise a GET.
pub(crate) struct HttpRequest<'a> {
    pub(crate) url: &'a HttpUrl,
    /// The headers that the operator configured, which may contain credentials. They are sent only
    /// to the server of `url`, and take precedence over `headers` and over credentials in the URL.
    pub(crate) secret_headers: &'a HeaderMap,
    /// The headers that are sent with the first request and with every redirected request.
    pub(crate) headers: HeaderMap,
    pub(crate) body: Option<&'a [u8]>,
    /// The trusted CA certificates.
    pub(crate) roots: Arc<[CertificateDer<'static>]>,
    /// The time limit for the whole exchange, including redirects and the response body.
    pub(crate) timeout: Duration,
}

/// An error that prevented an HTTP request from getting a final response. The error messages never
/// contain credentials, the values of a query, or the path of a POST request.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HttpError {
    #[error("the request to {route} failed: {}", describe_cause(.cause))]
    Transport { route: String, cause: ureq::Error },
    #[error("the redirect ({status}) was not followed: {cause}")]
    Redirect { status: StatusCode, cause: String },
}

/// Returns the message of `error` without the prefix that ureq gives to a [`TlsFailure`].
fn describe_cause(error: &ureq::Error) -> String {
    match error {
        ureq::Error::Other(cause) => cause.to_string(),
        _ => error.to_string(),
    }
}

impl HttpError {
    /// Returns whether the request timed out or the server closed the connection early.
    pub(crate) fn is_interrupted(&self) -> bool {
        let Self::Transport { cause, .. } = self else {
            return false;
        };
        match cause {
            ureq::Error::Timeout(_) => true,
            ureq::Error::Io(error) => matches!(
                error.kind(),
                ErrorKind::BrokenPipe | ErrorKind::ConnectionReset | ErrorKind::UnexpectedEof
            ),
            _ => false,
        }
    }
}

impl HttpRequest<'_> {
    /// Sends the request, follows redirects and returns the final response of any status.
    pub(crate) fn send(&self) -> Result<Response<Body>, HttpError> {
        let deadline = Instant::now() + self.timeout;
        let mut secrets = self.secret_headers.clone();
        let mut url = self.url.clone();
        let mut redirects = 0;
        loop {
            if let Some(basic) = url.authorization() {
                let entry = secrets.entry(header::AUTHORIZATION);
                entry.or_insert_with(|| basic.clone());
            }
            let timeout = deadline.saturating_duration_since(Instant::now());
            let response = self.send_once(&url, &secrets, timeout)?;
            let status = response.status();
            if !matches!(status.as_u16(), 301..=303 | 307 | 308) {
                return Ok(response);
            }
            let target = self.resolve_redirect_target(&url, &response, redirects);
            let target = target.map_err(|cause| HttpError::Redirect { status, cause })?;
            // The secrets stay removed for all later hops, so that another server cannot direct an
            // authenticated request.
            if !url.shares_secrets_with(&target) {
                secrets.clear();
            }
            url = target;
            redirects += 1;
        }
    }

    /// Returns the URL that `response` redirects to, or the reason not to follow it.
    fn resolve_redirect_target(
        &self,
        url: &HttpUrl,
        response: &Response<Body>,
        followed: usize,
    ) -> Result<HttpUrl, String> {
        if followed == REDIRECTS {
            return Err(format!(
                "the agent follows at most {REDIRECTS} redirects per request"
            ));
        }
        let location = response.headers().get(header::LOCATION);
        let location = location.and_then(|value| str::from_utf8(value.as_bytes()).ok());
        let target = location.and_then(|location| url.join(location));
        let target = target.ok_or("the Location header is missing or is not an HTTP URL")?;
        // The path of a webhook is often its secret.
        let shown = match self.body {
            Some(_) => target.server(),
            None => target.to_string(),
        };
        if url.is_tls() && !target.is_tls() {
            return Err(format!("it leads from https to the unencrypted {shown}"));
        }
        // The success of a GET, such as a login page, would acknowledge a lost body.
        if self.body.is_some() && !matches!(response.status().as_u16(), 307 | 308) {
            return Err(format!(
                "following the redirect would turn the POST into a GET request to {shown}"
            ));
        }
        Ok(target)
    }

    fn send_once(
        &self,
        url: &HttpUrl,
        secrets: &HeaderMap,
        timeout: Duration,
    ) -> Result<Response<Body>, HttpError> {
        let proxy = proxy::select_proxy(url, |name| std::env::var(name).ok());
        let mut route = url.server();
        if let Some(proxy) = &proxy {
            route += &format!(" through the proxy {}:{}", proxy.host(), proxy.port());
        }
        let config = Agent::config_builder()
            .timeout_global(Some(timeout))
            .max_redirects(0)
            .http_status_as_error(false)
            .user_agent(concat!("watchfire/", env!("CARGO_PKG_VERSION")))
            .proxy(proxy)
            .build();
        let connector = tls::connector(Arc::clone(&self.roots), timeout);
        let agent = Agent::with_parts(config, connector, DefaultResolver::default());
        let mut request = Request::new(());
        *request.uri_mut() = url.uri().clone();
        let headers = request.headers_mut();
        headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
        headers.extend(self.headers.clone());
        headers.extend(secrets.clone());
        let response = match self.body {
            Some(body) => {
                *request.method_mut() = Method::POST;
                agent.run(request.map(|()| body))
            }
            None => agent.run(request),
        };
        response.map_err(|cause| HttpError::Transport { route, cause })
    }
}
