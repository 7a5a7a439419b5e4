//! Decides which host names this member resolves. The three highest-ranked members for a check
//! refresh its name continuously. Any other member resolves the name only when it has to probe the
//! check.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::Duration;

use watchfire_core::io::Proximity;
use watchfire_core::node::Node;
use watchfire_wire::{CheckId, ProbeTag, Time};

/// How long a host name keeps being refreshed after a call to `request_name`, even if this member
/// does not probe the check that uses the name.
const LEASE: Duration = Duration::from_secs(30);

/// The number of checks that one step of the periodic DNS demand scan evaluates. Such a step takes
/// about a millisecond.
const CHECKS_PER_STEP: usize = 4_096;

/// The pause between two steps of the periodic scan that decides which host names to resolve.
const STEP_PAUSE: Duration = Duration::from_millis(100);

/// The pause between two DNS demand scans while the POP's members or checks are changing.
const BUSY_PAUSE: Duration = Duration::from_secs(1);

/// How long scans use [`BUSY_PAUSE`] after members or checks have changed.
const BUSY_FOR: Duration = Duration::from_secs(10);

/// The pause between two DNS demand scans while the POP's members and checks are stable.
const QUIET_PAUSE: Duration = Duration::from_secs(30);

/// The maximum number of one-off probes that wait for name resolution. Further probes are reported
/// as not measured.
const WAITING_PROBES: usize = 4_096;

/// How urgently this member needs a host name resolved. The variants are in ascending order of
/// urgency.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum NameDemand {
    /// This member does not need the host name, and sends no queries for it.
    #[default]
    Idle,
    /// The highest-ranked members cannot probe the check, so this member may have to. The name is
    /// refreshed, with backoff if lookups fail.
    Fallback,
    /// This member is among the highest-ranked members for the check. The name is refreshed as its
    /// TTL expires.
    Standby,
    /// This member probes the check or is about to. The name is queried before others.
    Needed,
}

/// Tracks how urgently this member needs the host name of each check that has one.
#[derive(Debug, Default)]
pub(crate) struct NameDemands {
    checks: BTreeMap<CheckId, Tracked>,
    /// The new DNS demand of each check whose demand changed since the last `poll_changes` call.
    changes: BTreeMap<CheckId, NameDemand>,
    /// The last check that the current DNS demand scan evaluated, or `None` between scans.
    cursor: Option<CheckId>,
    last_step: Option<Time>,
    busy_until: Time,
    /// The total number of deferred one-off probes, across all checks.
    waiting: usize,
}

#[derive(Debug, Default)]
struct Tracked {
    reported: Option<NameDemand>,
    leased_until: Time,
    /// The IDs of the one-off probes that wait for the check's name to be resolved.
    waiting: Vec<ProbeTag>,
}

impl NameDemands {
    pub(crate) fn track_check(&mut self, now: Time, check: CheckId) {
        self.checks.entry(check).or_default();
        self.speed_up_scans(now);
    }

    pub(crate) fn untrack_check(&mut self, check: CheckId) {
        self.take_deferred_probes(check);
        self.checks.remove(&check);
        self.changes.remove(&check);
    }

    /// Reevaluates which host names to resolve more often for the next [`BUSY_FOR`], because this
    /// member's ownership rank for some checks may have changed.
    pub(crate) fn speed_up_scans(&mut self, now: Time) {
        self.busy_until = now + BUSY_FOR;
    }

    /// Requests that the host name of `check` be resolved at once, and be refreshed for the
    /// duration of [`LEASE`].
    pub(crate) fn request_name(&mut self, now: Time, check: CheckId) {
        if let Some(tracked) = self.checks.get_mut(&check) {
            tracked.leased_until = now + LEASE;
            if tracked.reported.replace(NameDemand::Needed) != Some(NameDemand::Needed) {
                self.changes.insert(check, NameDemand::Needed);
            }
        }
    }

    /// Defers the one-off probe `tag` until the host name of `check` is resolved. Returns `false`
    /// if the check is not tracked or too many probes are waiting.
    pub(crate) fn defer_probe(&mut self, check: CheckId, tag: ProbeTag) -> bool {
        let tracked = self.checks.get_mut(&check);
        let Some(tracked) = tracked.filter(|_| self.waiting < WAITING_PROBES) else {
            return false;
        };
        tracked.waiting.push(tag);
        self.waiting += 1;
        true
    }

    /// Removes and returns the one-off probes that wait for the name of `check`.
    pub(crate) fn take_deferred_probes(&mut self, check: CheckId) -> Vec<ProbeTag> {
        let tracked = self.checks.get_mut(&check);
        let asks = tracked.map_or_else(Vec::new, |it| std::mem::take(&mut it.waiting));
        self.waiting -= asks.len();
        asks
    }

    /// Continues the periodic scan that derives each check's DNS demand from this member's
    /// ownership rank, if a step is due. Returns the checks whose demand has changed since the last
    /// call.
    pub(crate) fn poll_changes(&mut self, now: Time, node: &Node) -> Vec<(CheckId, NameDemand)> {
        // A node that has not joined yet ranks first for everything.
        if !self.checks.is_empty() && node.is_ready() {
            let pause = match self.cursor {
                Some(_) => STEP_PAUSE,
                None if now < self.busy_until || !node.all_members_have_same_checks() => BUSY_PAUSE,
                None => QUIET_PAUSE,
            };
            if self.last_step.is_none_or(|at| now >= at + pause) {
                self.last_step = Some(now);
                self.scan_next_batch(now, node);
            }
        }
        std::mem::take(&mut self.changes).into_iter().collect()
    }

    fn scan_next_batch(&mut self, now: Time, node: &Node) {
        let start = self.cursor.take().map_or(Bound::Unbounded, Bound::Excluded);
        for (done, (&check, tracked)) in (1..).zip(self.checks.range_mut((start, Bound::Unbounded)))
        {
            let is_reference = || node.check_meta(check).is_some_and(|meta| meta.reference);
            let demand = match node.proximity_to_probing(now, check) {
                _ if now < tracked.leased_until || node.is_scheduled(check) => NameDemand::Needed,
                Some(Proximity::Ranked) => NameDemand::Standby,
                // Every member resolves reference checks, because its brake needs their address
                // family.
                _ if is_reference() => NameDemand::Standby,
                Some(Proximity::Distant) => NameDemand::Idle,
                // This also covers a check whose addresses are denied, for which this member has no
                // rank.
                _ => NameDemand::Fallback,
            };
            if tracked.reported.replace(demand) != Some(demand) {
                self.changes.insert(check, demand);
            }
            if done == CHECKS_PER_STEP {
                self.cursor = Some(check);
                break;
            }
        }
    }
}
