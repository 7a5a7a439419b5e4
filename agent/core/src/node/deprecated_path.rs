//! Deprecated methods for a driver that tests the path itself.
// These methods return the deprecated `PathStatus`.
#![allow(deprecated)]

use std::collections::BTreeMap;

use watchfire_wire::{CheckId, Reason, Time, Verdict};

use super::Node;
use crate::io::Published;
use crate::ownership::{PathState, PathStatus};

#[doc(hidden)]
impl Node {
    #[deprecated(note = "use `path_states`")]
    pub fn path_status(&mut self, _now: Time) -> [PathStatus; 2] {
        let (states, is_held) = (
            self.path_states(),
            self.ownership.brake().engaged_families(),
        );
        [0, 1].map(|family| PathStatus {
            is_held: is_held[family],
            loses_packets: matches!(states[family], PathState::Lossy { .. }),
            may_be_dead: states[family].is_dead(),
        })
    }

    #[deprecated(note = "the node draws its own samples")]
    pub fn sample_up_checks(
        &mut self,
        family: usize,
        networks: usize,
        each: usize,
    ) -> Vec<Vec<CheckId>> {
        let seed = self.rng.next_u64();
        let mut drawn: BTreeMap<u64, Vec<CheckId>> = BTreeMap::new();
        for (network, check) in self.up_checks(family) {
            let rank = xxhash_rust::xxh3::xxh3_64_with_seed(&network.to_le_bytes(), seed);
            let checks = drawn.entry(rank).or_default();
            checks.extend((checks.len() < each).then_some(check));
        }
        drawn.into_values().take(networks).collect()
    }

    #[deprecated(note = "the node draws its own samples")]
    #[must_use]
    pub fn has_up_checks(&self, family: usize) -> bool {
        self.up_checks(family).next().is_some()
    }

    #[deprecated(note = "the node requests its own votes; use `is_blind`")]
    pub fn ask_whether_peer_reaches(&mut self, now: Time, check: CheckId) {
        self.with_ownership(now, |ownership, ctx| {
            ownership.request_single_vote(ctx, check)
        });
    }

    #[deprecated(note = "use `is_blind`")]
    #[must_use]
    pub const fn last_pass_vote(&self) -> Time {
        self.ownership.last_pass_vote()
    }

    fn up_checks(&self, family: usize) -> impl Iterator<Item = (u64, CheckId)> {
        let responds = |shown: Published| {
            shown.verdict == Verdict::Up && shown.reason != Reason::Silent.cause()
        };
        let usable = (self.ownership.checks().iter()).filter(move |check| {
            check.meta.able && !check.meta.unresolved && check.published.is_some_and(responds)
        });
        usable
            .map(|check| (check.meta.network, check.id))
            .filter(move |(network, _)| network >> 63 == family as u64)
    }
}
