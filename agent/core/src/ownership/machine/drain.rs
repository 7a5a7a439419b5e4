//! Tracks the progress of this node's drain.

use watchfire_wire::Time;

use super::Ownership;
use crate::ownership::checks::Check;
use crate::ownership::config::OwnershipConfig;
use crate::ownership::placement::holders::AWAITED_PROBE_MAX;
use crate::ownership::placement::slot_view::declining_members;
use crate::replica::Store;

impl Ownership {
    /// See [`Node::count_checks_to_hand_over`](crate::node::Node::count_checks_to_hand_over).
    pub(crate) fn count_checks_to_hand_over(
        &self,
        now: Time,
        store: &Store,
        config: &OwnershipConfig,
    ) -> Option<usize> {
        let drained = now.saturating_duration_since(self.draining_since?);
        if !self.has_successor() {
            return Some(self.probed_count());
        }
        let roster = &self.roster;
        let awaits_handover = |check: &&Check| {
            let measured = check.measured();
            let is_slow = measured
                .is_some_and(|last| u128::from(last.latency_us) > AWAITED_PROBE_MAX.as_micros());
            // Only a takeover shows that another member has an announced check.
            if check.is_announced() || is_slow {
                return drained < roster.longest_handover(check, config);
            }
            let declined = declining_members(check, store, roster);
            let is_candidate =
                |node| !declined.contains(&node) && roster.may_hold(node, check, now, config);
            roster
                .ranks
                .highest_ranked(check.ix, is_candidate)
                .is_some()
        };
        Some(self.checks.probed_checks().filter(awaits_handover).count())
    }
}
