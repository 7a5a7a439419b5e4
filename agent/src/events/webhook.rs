//! Events as requests of HTTP: a batch is a JSON array that is POSTed. Any answer of
//! 2xx takes it; after any other, or none, it comes again.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::http::{Request, header};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_rustls::TlsConnector;

use super::carrier::{Carrier, tls};
use crate::config;
use crate::limits::{DELIVERY_ANSWER, DELIVERY_ASKED_MOST};

/// See the module.
pub(super) struct Webhook {
    config: config::WebhookConfig,
    /// It asked to be left alone until then.
    not_before: Option<Instant>,
}

/// Why it did not take a batch, and for how long it wants none.
struct Refused(String, Option<Duration>);

impl From<String> for Refused {
    fn from(why: String) -> Self {
        Self(why, None)
    }
}

impl Webhook {
    pub(super) const fn new(config: config::WebhookConfig) -> Self {
        Self {
            config,
            not_before: None,
        }
    }

    async fn post(&self, body: String) -> Result<(), Refused> {
        let (host, port) = self.config.host_and_port();
        let connected = TcpStream::connect((host, port)).await;
        let stream = connected.map_err(|error| format!("no connection: {error}"))?;
        if !self.config.is_tls() {
            return self.ask(stream, body).await;
        }
        let config = tls(self.config.ca_file.as_deref())?;
        let name = ServerName::try_from(host.to_owned()).map_err(|error| error.to_string())?;
        let shaken = TlsConnector::from(Arc::new(config)).connect(name, stream);
        let stream = shaken.await.map_err(|error| format!("TLS: {error}"))?;
        self.ask(stream, body).await
    }

    async fn ask<S>(&self, stream: S, body: String) -> Result<(), Refused>
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let words = |error: hyper::Error| format!("no answer: {error}");
        let url = &self.config.url;
        let path = url.path_and_query().map_or("/", |path| path.as_str());
        let mut request = Request::post(path);
        let headers = request.headers_mut().expect("a path of a parsed address");
        headers.extend(self.config.headers.clone());
        let request = request
            .header(header::HOST, url.authority().map_or("", |it| it.as_str()))
            .header(header::CONTENT_TYPE, "application/json")
            .header(header::CONNECTION, "close")
            .header(
                header::USER_AGENT,
                concat!("watchfire/", env!("CARGO_PKG_VERSION")),
            )
            .body(Body::from(Bytes::from(body)))
            .map_err(|error| error.to_string())?;
        let shaken = http1::handshake(TokioIo::new(stream)).await;
        let (mut sender, connection) = shaken.map_err(words)?;
        let connection = tokio::spawn(connection);
        let answer = sender.send_request(request).await;
        connection.abort();
        let answer = answer.map_err(words)?;
        let status = answer.status();
        if status.is_success() {
            return Ok(());
        }
        let after = answer.headers().get(header::RETRY_AFTER);
        let after = after.and_then(|it| it.to_str().ok()?.trim().parse().ok());
        let after = after.map(|seconds| Duration::from_secs(seconds).min(DELIVERY_ASKED_MOST));
        Err(Refused(format!("it answers {status}"), after))
    }
}

impl Carrier for Webhook {
    async fn carry(&mut self, events: &[String]) -> Result<(), String> {
        let body = format!("[{}]", events.join(","));
        if let Some(not_before) = self.not_before.take() {
            sleep_until(not_before).await;
        }
        let posted = timeout(DELIVERY_ANSWER, self.post(body)).await;
        let posted = posted.unwrap_or_else(|_| Err("no answer in time".to_owned().into()));
        posted.map_err(|Refused(why, after)| {
            self.not_before = after.map(|after| Instant::now() + after);
            why
        })
    }
}
