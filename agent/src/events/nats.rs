//! Events as messages of NATS, kept by a JetStream stream: each is acknowledged once it
//! is stored. The event's id is the message's, by which the stream drops what comes
//! again soon.

use std::collections::HashSet;
use std::time::Duration;

use async_nats::ConnectOptions;
use async_nats::jetstream::{self, Context, context, message::PublishMessage};
use serde::Deserialize;

use super::carrier::{Carrier, tls};
use crate::config;
use crate::limits::DELIVERY_ANSWER;

/// See the module.
pub(super) struct Nats {
    config: config::NatsConfig,
    /// While all goes well. After a failure it is made anew: an old one would still
    /// send what it had not, behind what comes next.
    stream: Option<Context>,
}

/// What of an event its message says outside.
#[derive(Deserialize)]
struct Named {
    id: String,
    origin: String,
}

impl Nats {
    pub(super) const fn new(config: config::NatsConfig) -> Self {
        Self {
            config,
            stream: None,
        }
    }

    async fn connect(&self) -> Result<Context, String> {
        let config = &self.config;
        let mut options = ConnectOptions::new()
            .name("watchfire")
            .connection_timeout(DELIVERY_ANSWER)
            // Idle most of the time: how soon a dead server is noticed matters to nobody.
            .ping_interval(Duration::from_secs(60));
        if let Some(file) = &config.credentials_file {
            let read = options.credentials_file(file).await;
            options = read.map_err(|error| format!("{}: {error}", file.display()))?;
        }
        if let Some((user, password)) = config.user() {
            options = options.user_and_password(user, password);
        }
        if config.is_tls() {
            options = options
                .require_tls(true)
                .tls_client_config(tls(config.ca_file.as_deref())?);
        }
        let connected = options.connect(config.servers.as_slice()).await;
        let client = connected.map_err(|error| error.to_string())?;
        let mut stream = jetstream::new(client);
        stream.set_timeout(DELIVERY_ANSWER);
        Ok(stream)
    }

    async fn publish(&self, stream: &Context, events: &[String]) -> Result<(), String> {
        let words = |error: context::PublishError| match error.kind() {
            context::PublishErrorKind::StreamNotFound => format!(
                "no stream takes {subject}: `nats stream add --subjects {subject}` makes one",
                subject = self.config.subject
            ),
            _ => error.to_string(),
        };
        let mut stored = Vec::new();
        let mut under_way = HashSet::new();
        for event in events {
            let named: Named = serde_json::from_str(event).map_err(|error| error.to_string())?;
            // Of two at once the second may be stored though the first is not.
            if !under_way.insert(named.origin.clone()) {
                for stored in stored.drain(..) {
                    let stored: context::PublishAckFuture = stored;
                    stored.await.map_err(words)?;
                }
                under_way = HashSet::from([named.origin]);
            }
            let message = PublishMessage::build()
                .payload(event.clone().into())
                .message_id(named.id);
            let sent = stream.send_publish(self.config.subject.clone(), message);
            stored.push(sent.await.map_err(words)?);
        }
        for stored in stored {
            stored.await.map_err(words)?;
        }
        Ok(())
    }
}

impl Carrier for Nats {
    async fn carry(&mut self, events: &[String]) -> Result<(), String> {
        let stream = match self.stream.take() {
            Some(stream) => stream,
            None => self.connect().await?,
        };
        self.publish(&stream, events).await?;
        self.stream = Some(stream);
        Ok(())
    }
}
