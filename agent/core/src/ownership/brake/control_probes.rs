//! Control probes: a test of this node's network path when the schedule is too slow to provide one.
//!
//! With a long interval, or after a failure report, a check can reach Down before the schedule has
//! probed any other check. The failure ratio then cannot show an uplink failure. The owner
//! therefore brings the next probes of a few other checks forward, and requires one response.

use core::time::Duration;

use watchfire_wire::Time;

use super::rules::family_of;
use crate::limits::{CONTROL_PROBE_PERIOD, CONTROL_PROBES};
use crate::ownership::checks::{Check, CheckIx, Checks};

/// The minimum wait for a control probe's response before a pending Down verdict is re-evaluated.
const RECHECK_MIN: Duration = Duration::from_millis(10);

/// The state of one address family's control probes: early probes of passing checks, which test
/// this node's uplink before it marks another check Down.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ControlProbes {
    /// The start time of the latest probe, of any kind, that received a response.
    answered_at: Option<Time>,
    /// The start time of the last round of control probes.
    started_at: Option<Time>,
    /// The last check that was selected for a control probe. Selection is round-robin.
    last: CheckIx,
}

impl ControlProbes {
    /// Records that a probe which started at `started_at` has received a response.
    pub(crate) fn record_response(&mut self, started_at: Time) {
        self.answered_at = self.answered_at.max(Some(started_at));
    }

    /// Returns whether a probe that started at or after `since` has received a response.
    pub(super) fn has_response(&self, since: Time) -> bool {
        self.answered_at >= Some(since)
    }

    /// Selects passing checks to probe as a test of the uplink, before the check `down` is marked
    /// Down. Each is in a different network. Returns an empty list if the last round was too
    /// recent.
    pub(crate) fn start_round(&mut self, now: Time, checks: &Checks, down: &Check) -> Vec<CheckIx> {
        let mut selected = Vec::new();
        if (self.started_at).is_some_and(|at| now.since(at) < CONTROL_PROBE_PERIOD) {
            return selected;
        }
        self.started_at = Some(now);
        let (family, last) = (family_of(down.meta.network), self.last);
        let mut networks = vec![down.meta.network];
        let later = checks.probed_checks().filter(|check| check.ix > last);
        for check in later.chain(checks.probed_checks().filter(|check| check.ix <= last)) {
            let network = check.meta.network;
            let is_idle = check.probing().is_some_and(|it| !it.path.is_expedited(now));
            if family_of(network) != family || networks.contains(&network) {
                continue;
            }
            if is_idle && check.is_passing() && !check.is_silent_pass() {
                networks.push(network);
                selected.push(check.ix);
                self.last = check.ix;
            }
            if selected.len() == CONTROL_PROBES {
                break;
            }
        }
        selected
    }

    /// Returns when to re-evaluate a Down verdict that waits for a control probe's response. The
    /// wait doubles until the next round of control probes is due.
    pub(crate) fn recheck_at(&self, now: Time) -> Time {
        let started_at = self.started_at.unwrap_or(now);
        let doubled = now + now.since(started_at).max(RECHECK_MIN);
        doubled.min(started_at + CONTROL_PROBE_PERIOD)
    }
}
