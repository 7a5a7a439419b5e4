//! Adapters and deprecated aliases for the released functions of this module.

use std::sync::Arc;

use watchfire_core::overrides::{Decided, Decision, DecisionError, DecisionRequest};
use watchfire_core::query::TooManyQueries;
use watchfire_probe_core::crowd::ThrottledDestinations;
use watchfire_probe_core::engine::Report;
use watchfire_table::Storage;
use watchfire_wire::{CheckId, Time};

use super::Host;
use crate::origins::change::OriginChange;

impl<H: Storage> Host<H> {
    /// Handles a [notification](Self::handle_probe_notification) in the form of a report.
    pub fn handle_probe_report(&mut self, now: Time, report: Report) {
        self.handle_probe_notification(now, report.into());
    }

    #[deprecated(note = "renamed to `handle_probe_report`")]
    #[doc(hidden)]
    pub fn report(&mut self, now: Time, report: Report) {
        self.handle_probe_report(now, report);
    }

    #[deprecated(note = "renamed to `start_pop_query`")]
    #[doc(hidden)]
    pub fn query(&mut self, now: Time, check: CheckId) -> Result<u64, TooManyQueries> {
        self.start_pop_query(now, check)
    }

    #[deprecated(note = "renamed to `configure_origins`")]
    #[doc(hidden)]
    pub fn configure(&mut self, now: Time, change: &OriginChange) {
        self.configure_origins(now, change);
    }

    #[deprecated(note = "renamed to `set_destination_limits`")]
    #[doc(hidden)]
    pub fn share_out(&mut self, now: Time, crowds: Arc<ThrottledDestinations>) {
        self.set_destination_limits(now, crowds);
    }

    #[deprecated(note = "renamed to `set_prober_healthy`")]
    #[doc(hidden)]
    pub fn prober_healthy(&mut self, now: Time, healthy: bool) -> bool {
        self.set_prober_healthy(now, healthy)
    }

    #[deprecated(note = "renamed to `submit_override`")]
    #[doc(hidden)]
    pub fn decide(
        &mut self,
        now: Time,
        request: DecisionRequest,
    ) -> Result<Decided, DecisionError> {
        self.submit_override(now, request)
    }

    #[deprecated(note = "renamed to `active_override`")]
    #[doc(hidden)]
    #[must_use]
    pub fn override_of(&self, name: &str) -> Option<&Arc<Decision>> {
        self.active_override(name)
    }

    #[deprecated(note = "renamed to `active_freeze`")]
    #[doc(hidden)]
    #[must_use]
    pub const fn frozen(&self) -> Option<&Arc<Decision>> {
        self.active_freeze()
    }

    #[deprecated(note = "renamed to `write_heartbeat`")]
    #[doc(hidden)]
    pub fn heartbeat(&mut self, now_ns: u64) {
        self.write_heartbeat(now_ns);
    }
}
