//! The interface between the delivery loop and a destination's protocol.

use std::time::Duration;

/// Sends events to one destination.
pub(super) trait Transport {
    /// Sends `events`, each a JSON object. Returns those that the destination can never
    /// accept; it has accepted all the others.
    ///
    /// # Errors
    ///
    /// Some events may not have arrived, and all of them must be sent again.
    async fn send_batch(&mut self, events: &[String]) -> Result<Vec<Rejection>, DeliveryFailure>;
}

/// An event that no retry can deliver.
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
    /// The delay that the destination requested.
    pub(super) retry_after: Option<Duration>,
}

/// Whether the size of a batch caused its failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SizeFault {
    Unrelated,
    /// The request timed out or was cut off, and a smaller one might succeed.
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

/// The fields of an event that delivery depends on.
#[derive(serde::Deserialize)]
pub(super) struct EventKey {
    #[cfg_attr(not(feature = "nats"), expect(dead_code, reason = "only validated"))]
    pub(super) id: String,
    pub(super) origin: String,
}
