//! The interface between the delivery loop and a destination's protocol.

use std::time::Duration;

/// Sends events to one destination.
pub(super) trait Transport {
    /// Sends `events`, each a JSON object. Returns the events that the destination rejected
    /// permanently. All other events were accepted.
    ///
    /// # Errors
    ///
    /// Fails if some events may not have arrived. The caller must then send the whole batch again.
    async fn send_batch(&mut self, events: &[String]) -> Result<Vec<Rejection>, DeliveryFailure>;
}

/// An event that is permanently undeliverable, with the reason.
#[derive(Debug)]
pub(super) struct Rejection {
    pub(super) event: String,
    pub(super) reason: String,
}

/// A failed attempt to deliver a batch.
#[derive(Debug)]
pub(super) struct DeliveryFailure {
    pub(super) reason: String,
    pub(super) size: SizeFault,
    /// The delay that the destination requested before the next delivery attempt.
    pub(super) retry_after: Option<Duration>,
}

/// Whether a delivery failed because the batch of events was too large.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SizeFault {
    Unrelated,
    /// The request timed out or was interrupted, so a smaller batch might succeed.
    Possible,
    /// The destination refused the whole batch as too large.
    Certain,
}

impl From<String> for DeliveryFailure {
    fn from(reason: String) -> Self {
        Self {
            reason,
            size: SizeFault::Unrelated,
            retry_after: None,
        }
    }
}

/// Adds `"again":true` to `event`, which marks it as a possible duplicate.
pub(crate) fn mark_as_possible_duplicate(event: &mut String) {
    const AGAIN: &str = ",\"again\":true}";
    if !event.ends_with(AGAIN) && event.pop().is_some() {
        event.push_str(AGAIN);
    }
}

/// The fields of an event's JSON that the delivery code parses to identify the event.
#[derive(serde::Deserialize)]
pub(super) struct EventKey {
    #[cfg_attr(not(feature = "nats"), expect(dead_code, reason = "only validated"))]
    pub(super) id: String,
    pub(super) origin: String,
}
