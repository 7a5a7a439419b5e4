//! Publishes each event as a message to a JetStream stream, which acknowledges it once it
//! is stored. The event's id is the `Nats-Msg-Id`, so the stream drops duplicates within its
//! duplicate window. A duplicate that restores an origin's order gets a derived id.

mod connect;
mod positions;

use std::collections::HashSet;
use std::error::Error as _;
use std::path::Path;

use async_nats::jetstream::context::{PublishAckFuture, PublishError, PublishErrorKind};
use async_nats::jetstream::message::PublishMessage;
use async_nats::jetstream::{self, Context, ErrorCode};
use watchfire_config::NatsConfig;

use self::connect::NatsSession;
use self::positions::{Sequences, StreamPositions};
use super::transport::{
    DeliveryFailure, EventKey, Rejection, Transport, mark_as_possible_duplicate,
};

pub(super) struct Nats {
    config: NatsConfig,
    /// The open NATS connection, if any. It is dropped after a failed delivery, because it could
    /// otherwise send its buffered events after newer ones.
    session: Option<NatsSession>,
    positions: StreamPositions,
}

/// A published message that the stream has not acknowledged yet.
struct InFlight<'a> {
    key: EventKey,
    event: &'a str,
    ack: Result<PublishAckFuture, PublishError>,
}

/// The sequence numbers and rejections collected so far while a batch of events is published.
#[derive(Default)]
struct Progress {
    stored: Sequences,
    rejected: Vec<Rejection>,
}

impl Nats {
    /// Creates the NATS transport. It persists its highest stream sequence number in `folder`, the
    /// directory of the undelivered events.
    pub(super) fn new(config: NatsConfig, folder: &Path) -> Self {
        Self {
            config,
            session: None,
            positions: StreamPositions::open(folder),
        }
    }

    async fn publish_batch(
        &mut self,
        stream: &Context,
        events: &[String],
    ) -> Result<Progress, String> {
        let mut progress = Progress::default();
        let mut in_flight = Vec::new();
        let mut origins = HashSet::new();
        for event in events {
            let key: EventKey = serde_json::from_str(event).map_err(|error| error.to_string())?;
            // Of two messages in flight, the second may be stored although the first is not.
            if origins.contains(&key.origin) {
                self.await_acks(stream, &mut in_flight, &mut progress)
                    .await?;
                origins.clear();
            }
            origins.insert(key.origin.clone());
            let ack = match self.publish_event(stream, &key.id, event.clone()).await {
                Err(error) if !is_message_too_large(&error) => {
                    return Err(self.describe_publish_error(&error));
                }
                sent => sent,
            };
            in_flight.push(InFlight { key, event, ack });
        }
        self.await_acks(stream, &mut in_flight, &mut progress)
            .await?;
        Ok(progress)
    }

    /// Waits for the acknowledgements of `in_flight` and adds their results to `progress`.
    async fn await_acks(
        &mut self,
        stream: &Context,
        in_flight: &mut Vec<InFlight<'_>>,
        progress: &mut Progress,
    ) -> Result<(), String> {
        for message in in_flight.drain(..) {
            let event = message.event;
            match self
                .confirm_stored_in_order(stream, message, &mut progress.stored)
                .await
            {
                Ok(()) => {}
                Err(error) if is_message_too_large(&error) => progress.rejected.push(Rejection {
                    event: event.to_owned(),
                    reason: error.to_string(),
                }),
                Err(error) => return Err(self.describe_publish_error(&error)),
            }
        }
        Ok(())
    }

    /// Waits for the acknowledgement of `message`. If the stream dropped it as a duplicate of a
    /// message that precedes this agent's previous event for the same origin, publishes it again
    /// under a new ID to restore the order.
    async fn confirm_stored_in_order(
        &mut self,
        stream: &Context,
        message: InFlight<'_>,
        stored: &mut Sequences,
    ) -> Result<(), PublishError> {
        let InFlight { key, event, ack } = message;
        let mut ack = ack?.await?;
        let previous = stored.get(&key.origin).copied();
        let previous = previous.unwrap_or_else(|| self.positions.min_sequence_for(&key.origin));
        if ack.duplicate && ack.sequence < previous {
            let mut event = event.to_owned();
            mark_as_possible_duplicate(&mut event);
            // The id is deterministic, so the stream de-duplicates a retry of this message.
            let id = format!("{}-after-{previous}", key.id);
            ack = self.publish_event(stream, &id, event).await?.await?;
        }
        if !ack.duplicate {
            self.positions.reset_if_stream_recreated(ack.sequence);
        }
        stored.insert(key.origin, ack.sequence);
        Ok(())
    }

    async fn publish_event(
        &self,
        stream: &Context,
        id: &str,
        event: String,
    ) -> Result<PublishAckFuture, PublishError> {
        let message = PublishMessage::build().payload(event.into()).message_id(id);
        let subject = self.config.subject.clone();
        stream.send_publish(subject, message).await
    }

    fn describe_publish_error(&self, error: &PublishError) -> String {
        let subject = &self.config.subject;
        match error.kind() {
            PublishErrorKind::StreamNotFound => format!(
                "no JetStream stream stores the subject {subject}; create a stream with `nats \
                 stream add --subjects {subject}`"
            ),
            _ => error.to_string(),
        }
    }
}

/// Returns whether a message exceeds the server's `max_payload` or the stream's
/// `max_msg_size`.
fn is_message_too_large(error: &PublishError) -> bool {
    let refusal = error.source();
    let refusal = refusal.and_then(|source| source.downcast_ref::<jetstream::Error>());
    error.kind() == PublishErrorKind::MaxPayloadExceeded
        || refusal.is_some_and(|it| it.error_code() == ErrorCode::STREAM_MESSAGE_EXCEEDS_MAXIMUM)
}

impl Transport for Nats {
    async fn send_batch(&mut self, events: &[String]) -> Result<Vec<Rejection>, DeliveryFailure> {
        let session = match self.session.take().filter(NatsSession::is_connected) {
            Some(session) => session,
            None => NatsSession::open(&self.config).await?,
        };
        let published = self.publish_batch(&session.jetstream, events).await;
        let server_error = session.take_server_error();
        let progress = published.map_err(|error| match server_error {
            Some(cause) => format!("{error}; the server reported {cause}"),
            None => error,
        })?;
        self.positions.commit_batch(progress.stored);
        self.session = Some(session);
        Ok(progress.rejected)
    }
}
