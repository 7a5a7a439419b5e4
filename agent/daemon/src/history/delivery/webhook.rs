//! Delivers a batch of events as a JSON array in an HTTP POST. Any 2xx status
//! acknowledges the batch.

use std::sync::Arc;

use http::{HeaderMap, HeaderValue, StatusCode, header};
use watchfire_config::WebhookConfig;
use watchfire_probe::load_ca_certificates;

use super::transport::{DeliveryFailure, Rejection, SizeFault, Transport};
use crate::http_client::{HttpError, HttpRequest, retry_after};
use crate::limits::DELIVERY_TIMEOUT;

pub(super) struct Webhook(pub(super) Arc<WebhookConfig>);

impl Transport for Webhook {
    async fn send_batch(&mut self, events: &[String]) -> Result<Vec<Rejection>, DeliveryFailure> {
        let (config, body) = (Arc::clone(&self.0), format!("[{}]", events.join(",")));
        // On another thread, so that shutdown does not wait for the request's timeout.
        let posted = tokio::task::spawn_blocking(move || post_json(&config, &body)).await;
        let Err(failure) = posted.map_err(|error| error.to_string())? else {
            return Ok(Vec::new());
        };
        // With `Retry-After`, a 413 is temporary (RFC 9110, section 15.5.14).
        match (events, failure.size, failure.retry_after) {
            ([event], SizeFault::Certain, None) => Ok(vec![Rejection {
                event: event.clone(),
                reason: failure.reason,
            }]),
            _ => Err(failure),
        }
    }
}

fn post_json(config: &WebhookConfig, body: &str) -> Result<(), DeliveryFailure> {
    // Read for each request, so that a renewed file needs no restart.
    let roots =
        load_ca_certificates(config.ca_file.as_deref()).map_err(|error| error.to_string())?;
    let json = HeaderValue::from_static("application/json");
    let request = HttpRequest {
        url: &config.url,
        secret_headers: &config.headers,
        headers: HeaderMap::from_iter([(header::CONTENT_TYPE, json)]),
        body: Some(body.as_bytes()),
        roots: roots.into(),
        timeout: DELIVERY_TIMEOUT,
    };
    let response = request.send().map_err(|error| match error {
        HttpError::Redirect { .. } => format!(
            "{error}; set events.webhook.url to the final URL, with https if the server has TLS"
        )
        .into(),
        // A server that closes the connection on a large body can make its 413 unreadable.
        _ if error.is_interrupted() => DeliveryFailure {
            size: SizeFault::Possible,
            ..error.to_string().into()
        },
        HttpError::Transport { .. } => error.to_string().into(),
    })?;
    let status = response.status();
    if status.is_success() {
        return Ok(());
    }
    Err(DeliveryFailure {
        reason: format!("the webhook responded with status {status}"),
        size: match status {
            StatusCode::PAYLOAD_TOO_LARGE => SizeFault::Certain,
            _ => SizeFault::Unrelated,
        },
        retry_after: retry_after(response.headers()),
    })
}
