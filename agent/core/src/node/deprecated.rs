//! Deprecated aliases that keep released names working.

use core::time::Duration;
use std::collections::BTreeMap;
use std::sync::Arc;

use watchfire_wire::{Actor, CheckId, NodeId, Time};

use super::{BlockedMember, Evictions, Node};
use crate::counters::Counter;
use crate::io::{CheckMeta, ConnId, Output, Published};
use crate::overrides::{Decided, Decision, DecisionError, DecisionRequest};
use crate::query::TooManyQueries;
use crate::swim::Membership;

#[deprecated(note = "renamed to `BlockedMember`")]
#[doc(hidden)]
pub type Bar = BlockedMember;

impl Node {
    #[deprecated(note = "renamed to `apply_override`")]
    #[doc(hidden)]
    pub fn decide(
        &mut self,
        now: Time,
        request: DecisionRequest,
    ) -> Result<Decided, DecisionError> {
        self.apply_override(now, request)
    }

    #[deprecated(note = "renamed to `start_pop_query`")]
    #[doc(hidden)]
    pub fn query(
        &mut self,
        now: Time,
        check: CheckId,
        timeout: Duration,
    ) -> Result<u64, TooManyQueries> {
        self.start_pop_query(now, check, timeout)
    }

    #[deprecated(note = "renamed to `pending_outputs`")]
    #[doc(hidden)]
    pub fn outputs(&self) -> impl Iterator<Item = &Output> {
        self.pending_outputs()
    }

    #[deprecated(note = "renamed to `is_serving_stream`")]
    #[doc(hidden)]
    #[must_use]
    pub fn serves(&self, conn: ConnId) -> bool {
        self.is_serving_stream(conn)
    }

    #[deprecated(note = "renamed to `live_member_count`")]
    #[doc(hidden)]
    #[must_use]
    pub const fn living(&self) -> usize {
        self.live_member_count()
    }

    #[deprecated(note = "renamed to `probed_check_count`")]
    #[doc(hidden)]
    #[must_use]
    pub const fn checks_probed(&self) -> usize {
        self.probed_check_count()
    }

    #[deprecated(note = "renamed to `probed_checks`")]
    #[doc(hidden)]
    pub fn checks_owned(&self) -> impl Iterator<Item = CheckId> + '_ {
        self.probed_checks()
    }

    #[deprecated(note = "renamed to `check_meta`")]
    #[doc(hidden)]
    #[must_use]
    pub fn meta(&self, check: CheckId) -> Option<CheckMeta> {
        self.check_meta(check)
    }

    #[deprecated(note = "renamed to `published_verdict`")]
    #[doc(hidden)]
    #[must_use]
    pub fn winner(&self, check: CheckId) -> Option<Published> {
        self.published_verdict(check)
    }

    #[deprecated(note = "renamed to `ranked_members`")]
    #[doc(hidden)]
    #[must_use]
    pub fn ranks(&self, check: CheckId) -> Vec<NodeId> {
        self.ranked_members(check)
    }

    #[deprecated(note = "renamed to `log_claims`")]
    #[doc(hidden)]
    pub fn claims(&self) -> impl Iterator<Item = (Actor, u64, u64)> + '_ {
        self.log_claims()
    }

    #[deprecated(note = "renamed to `brake_status`")]
    #[doc(hidden)]
    #[must_use]
    pub fn braked(&self, now: Time) -> Option<(Duration, usize)> {
        self.brake_status(now)
    }

    #[deprecated(note = "renamed to `membership`")]
    #[doc(hidden)]
    #[must_use]
    pub const fn swim(&self) -> &Membership {
        self.membership()
    }

    #[deprecated(note = "renamed to `counters_with_help`")]
    #[doc(hidden)]
    #[must_use]
    pub fn counted(&self) -> Vec<Counter> {
        self.counters_with_help()
    }

    #[deprecated(note = "renamed to `forged_frame_count`")]
    #[doc(hidden)]
    #[must_use]
    pub const fn forged(&self) -> u64 {
        self.forged_frame_count()
    }

    #[deprecated(note = "renamed to `is_behind_schedule`")]
    #[doc(hidden)]
    #[must_use]
    pub fn is_late(&self, now: Time) -> bool {
        self.is_behind_schedule(now)
    }
}

impl Evictions {
    #[deprecated(note = "renamed to `blocked_members`")]
    #[doc(hidden)]
    #[must_use]
    pub const fn others(&self) -> &BTreeMap<NodeId, BlockedMember> {
        self.blocked_members()
    }

    #[deprecated(note = "renamed to `own_eviction`")]
    #[doc(hidden)]
    #[must_use]
    pub const fn own(&self) -> Option<&Arc<Decision>> {
        self.own_eviction()
    }
}
