//! Fetches the service discovery response from a control plane.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use http::{HeaderMap, HeaderValue, Response, header};
use watchfire_config::generated::{GeneratedFile, Validations};
use watchfire_config::{HttpUrl, Quotas, Remote, read_headers_file, to_sensitive_headers};

use super::departed::Departed;
use super::entries::Entries;
use super::labels::Rules;
use super::previous::ActiveList;
use super::update::Update;
use crate::clock;
use crate::http_client::{HttpError, HttpRequest, TlsFailure, retry_after};
use crate::limits::{DISCOVERY_RESPONSE_BYTES, DISCOVERY_TIMEOUT};
use crate::sources::notices::Notices;
use crate::sources::poller::{FetchError, Fetcher};
use crate::sources::source::lock;

/// The settings of the polling thread, and its access to the agent's state.
#[derive(Clone)]
pub(super) struct ListSettings {
    pub(super) remote: Remote,
    pub(super) quotas: Arc<Quotas>,
    pub(super) table: PathBuf,
    pub(super) active: Arc<Mutex<ActiveList>>,
}

/// A client that fetches origins from the control plane. It remembers the last response to detect
/// changes, and honours `Retry-After`.
#[derive(Default)]
pub(super) struct RemoteFetcher {
    /// The `ETag` of the response from which the current origins file was generated.
    tag: Option<HeaderValue>,
    /// The hash of the response body from which the current origins file was generated.
    body_hash: Option<u128>,
    validations: Validations,
    /// The targets that the current origins file has in addition to those of the response.
    departed: Departed,
    /// The URL whose server requested a delay with `Retry-After`, and the end of that delay.
    not_before: Option<(HttpUrl, Instant)>,
}

impl Fetcher for RemoteFetcher {
    type Settings = ListSettings;
    const THREAD: &'static str = "origins-url";
    const PROVIDER: &'static str = "the control plane";

    fn kind_and_address(ListSettings { remote, .. }: &ListSettings) -> (&'static str, String) {
        ("remote", remote.url.to_string())
    }

    fn poll_interval(ListSettings { remote, .. }: &ListSettings) -> Duration {
        remote.every
    }

    fn remaining_retry_delay(&self, ListSettings { remote, .. }: &ListSettings) -> Duration {
        match &self.not_before {
            Some((url, until)) if *url == remote.url => {
                until.saturating_duration_since(Instant::now())
            }
            _ => Duration::ZERO,
        }
    }

    fn invalidate_cache(&mut self) {
        (self.tag, self.body_hash) = (None, None);
        self.validations = Validations::default();
    }

    fn fetch(
        &mut self,
        settings: &ListSettings,
        file: &mut GeneratedFile<'_>,
    ) -> Result<Option<Notices>, FetchError> {
        let remote = &settings.remote;
        self.not_before = None;
        if !self.departed.is_empty()
            && (self.departed).has_expired_target(&Entries::open(&settings.table), clock::wall_ms())
        {
            (self.tag, self.body_hash) = (None, None);
        }
        let mut response = self.send_request(remote)?;
        match response.status().as_u16() {
            200 => {}
            304 if self.tag.is_some() => return Ok(None),
            status => {
                let delay = retry_after(response.headers());
                self.not_before = delay.map(|it| (remote.url.clone(), Instant::now() + it));
                return Err(status_error(status));
            }
        }
        let tag = response.headers().get(header::ETAG).cloned();
        let body = read_body(&mut response)?;
        let body_hash = Some(xxhash_rust::xxh3::xxh3_128(&body));
        let mut notices = None;
        if self.body_hash != body_hash {
            let active = lock(&settings.active).clone();
            let update = Update {
                rules: Rules::of(remote),
                quotas: &settings.quotas,
                active,
                entries: &Entries::open(&settings.table),
                now_ms: clock::wall_ms(),
            };
            let (found, departed) =
                file.reusing(&mut self.validations, |file| update.apply(&body, file))?;
            (notices, self.departed) = (Some(found), departed);
        }
        (self.tag, self.body_hash) = (tag, body_hash);
        Ok(notices)
    }
}

impl RemoteFetcher {
    fn send_request(&self, remote: &Remote) -> Result<Response<ureq::Body>, FetchError> {
        let roots = remote.load_trusted_roots();
        let roots =
            roots.map_err(|error| FetchError::new(error.to_string(), "correct probe.tls_roots"))?;
        let file = remote.headers_file.as_deref();
        let lines = file.map(read_headers_file).transpose();
        let lines = lines.map_err(|error| FetchError::new(error.message, error.hint))?;
        let secrets = to_sensitive_headers(lines.unwrap_or_default());
        let secrets = secrets
            .map_err(|message| FetchError::new(message, "write one \"Name: value\" per line"))?;
        let tag = self.tag.clone().map(|tag| (header::IF_NONE_MATCH, tag));
        let accept = (header::ACCEPT, HeaderValue::from_static("application/json"));
        let request = HttpRequest {
            url: &remote.url,
            secret_headers: &secrets,
            headers: HeaderMap::from_iter(tag.into_iter().chain([accept])),
            body: None,
            roots: roots.certificates(),
            timeout: DISCOVERY_TIMEOUT,
        };
        request.send().map_err(|error| {
            let hint = match &error {
                HttpError::Transport { cause, .. } => hint_for_transport_error(cause),
                HttpError::Redirect { .. } => {
                    "set origins.remote.url to the final URL, with https if the server has TLS"
                }
            };
            FetchError::new(error.to_string(), hint)
        })
    }
}

/// Sends one request to the control plane, and returns the body of its response.
pub(super) fn fetch_once(remote: &Remote) -> Result<Vec<u8>, FetchError> {
    let mut response = RemoteFetcher::default().send_request(remote)?;
    match response.status().as_u16() {
        200 => read_body(&mut response),
        status => Err(status_error(status)),
    }
}

fn read_body(response: &mut Response<ureq::Body>) -> Result<Vec<u8>, FetchError> {
    let body = response
        .body_mut()
        .with_config()
        .limit(DISCOVERY_RESPONSE_BYTES);
    body.read_to_vec().map_err(|error| {
        let message = format!("failed to read the response: {error}");
        FetchError::new(message, hint_for_transport_error(&error))
    })
}

fn status_error(status: u16) -> FetchError {
    let hint = match status {
        401 | 403 => {
            "check the credentials in origins.remote.headers_file or in the URL (credentials are \
             not sent after a redirect to another server)"
        }
        404 => "correct origins.remote.url",
        _ => "check the control plane's log",
    };
    FetchError::new(format!("the server responded with status {status}"), hint)
}

fn hint_for_transport_error(error: &ureq::Error) -> &'static str {
    match error {
        ureq::Error::Timeout(_) => "the server must complete its response within 20 s",
        ureq::Error::HostNotFound => {
            "check the host name in origins.remote.url and this server's DNS configuration"
        }
        ureq::Error::BodyExceedsLimit(_) => "reduce the response to 32 MiB or less",
        ureq::Error::ConnectProxyFailed(_) => {
            "check the proxy's credentials and that it allows CONNECT to this port, or add the \
             host to no_proxy"
        }
        ureq::Error::Other(cause) => match cause.downcast_ref() {
            Some(TlsFailure::Certificate(_)) => {
                "check the control plane's TLS certificate; if its issuer is unknown, add its CA \
                 to probe.tls_roots"
            }
            _ => "check that this port has TLS 1.2 or later, and needs no client certificate",
        },
        _ => "check that this server can reach the control plane",
    }
}
