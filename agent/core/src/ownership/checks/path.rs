//! Tracks what the probes of a check show about the network path to its origin.

use core::time::Duration;

use watchfire_wire::{Cause, Reason, Time};

/// The signs of a fault in this node's own network for one address family, from all its checks.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PathSigns {
    /// Whether nearly all checks on this node are failing, in several networks.
    pub(crate) is_path_dead: bool,
    /// Whether several checks have recently failed and then recovered before they became Down.
    pub(crate) loses_packets: bool,
}

/// The state of the network path to one origin, according to the check's probes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PathState {
    /// Whether the last probe failed without a response, so that the path may be the cause.
    pub(crate) failing: bool,
    /// Whether the last two reported probes both failed without a response.
    pub(crate) has_failed_again: bool,
    /// Whether the last probe before a restart of probing failed, and no probe has ended since.
    failed_before_restart: bool,
    /// The start time of the latest failure streak that began while the check was not Down.
    pub(crate) failed_at: Option<Time>,
    /// The duration of the probe that started at `failed_at`.
    pub(crate) took: Duration,
    /// The last time that a failure streak ended before the check became Down.
    pub(crate) recovered_at: Option<Time>,
    /// Whether the check was failing when the brake released and concluded that the origins had
    /// really failed. The brake then ignores the check until it gets a response again.
    pub(crate) is_accepted: bool,
    /// The deadline for the result of a requested early (expedited) probe, if one is pending.
    pub(crate) expedited_until: Option<Time>,
    /// Whether the last early probe was requested by a proxy's failure report and not by the brake.
    pub(crate) is_reported: bool,
    /// The time at which the check's Down verdict began to wait for proof that the uplink works.
    pub(crate) deferred_at: Option<Time>,
    /// Whether an early probe found the failure at `failed_at`. Such a failure is not a random
    /// sample, and would bias the brake's failure ratio.
    pub(crate) was_triggered: bool,
}

impl PathState {
    pub(crate) fn is_expedited(&self, now: Time) -> bool {
        self.expedited_until.is_some_and(|until| now <= until)
    }

    /// Returns the state for a restart of probing, which discards failures. Recoveries still count,
    /// because the first origins to respond after an outage have not passed steadily.
    pub(crate) fn restarted(&self) -> Self {
        Self {
            recovered_at: self.recovered_at,
            failed_before_restart: self.failing || self.failed_before_restart,
            ..Self::default()
        }
    }

    /// Records a measured probe. `good` is `false` if the check is already Down. Returns `true` if
    /// the probe begins a failure streak of a check that is not Down.
    pub(crate) fn on_probe(&mut self, now: Time, good: bool, cause: Cause, took: Duration) -> bool {
        let is_triggered = self.is_expedited(now);
        self.expedited_until = None;
        self.deferred_at = None;
        if cause == Reason::Silent.cause() {
            self.failing = false;
            return false;
        }
        let fails = !cause.reason().is_some_and(Reason::is_answer);
        let first = fails && !self.failing && good;
        if first {
            self.failed_at = Some(now - took);
            self.took = took;
            self.was_triggered = is_triggered;
        }
        let was_failing = core::mem::take(&mut self.failed_before_restart)
            || self.failing && self.failed_at.is_some();
        if was_failing && !fails && good {
            self.recovered_at = Some(now);
        }
        self.has_failed_again = self.failing && fails;
        self.failing = fails;
        self.is_accepted &= fails;
        first
    }
}
