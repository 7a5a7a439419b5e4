//! What the probes of a check show of the path to it.

use core::time::Duration;

use watchfire_wire::{Cause, Reason, Time};

/// The state of this node's network path to one address family, according to all of its checks.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PathSigns {
    /// Nearly all checks are failing, in several networks.
    pub(crate) sees_nothing: bool,
    /// Several checks have recently failed and recovered before they became Down.
    pub(crate) loses_packets: bool,
}

/// What a probe of a check showed of the path to it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PathState {
    /// The last outcome was a failure that may be the path's.
    pub(crate) failing: bool,
    /// When the probe began that was the last to fail while the check was good.
    pub(crate) failed_at: Option<Time>,
    /// How long that took to show.
    pub(crate) took: Duration,
    /// When such a failure was last none a moment later.
    pub(crate) recovered_at: Option<Time>,
    /// It failed all through a hold that ended because what fails does fail: until
    /// it passes, that is no news.
    pub(crate) believed: bool,
    /// Until this time, the next outcome is that of a probe that was brought forward.
    pub(crate) expedited_until: Option<Time>,
    /// A failure report, and not the brake, brought the last such probe forward.
    pub(crate) is_reported: bool,
    /// When the Down of the last outcome began to wait for evidence about the uplink.
    pub(crate) deferred_at: Option<Time>,
    /// An early probe found the failure of `failed_at`, so that failure is not a random sample.
    pub(crate) was_triggered: bool,
}

impl PathState {
    pub(crate) fn is_expedited(&self, now: Time) -> bool {
        self.expedited_until.is_some_and(|until| now <= until)
    }

    /// A measured outcome of a check, good until then or not. True if it is the
    /// first failure of a good one.
    pub(crate) fn see(&mut self, now: Time, good: bool, reason: Cause, took: Duration) -> bool {
        let is_triggered = self.is_expedited(now);
        self.expedited_until = None;
        self.deferred_at = None;
        if reason == Reason::Silent.cause() {
            self.failing = false;
            return false;
        }
        let fails = !reason.reason().is_some_and(Reason::is_answer);
        let first = fails && !self.failing && good;
        if first {
            self.failed_at = Some(now - took);
            self.took = took;
            self.was_triggered = is_triggered;
        }
        if self.failing && !fails && good && self.failed_at.is_some() {
            self.recovered_at = Some(now);
        }
        self.failing = fails;
        self.believed &= fails;
        first
    }
}
