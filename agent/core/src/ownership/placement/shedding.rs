//! Paces the rate at which an overloaded (late) node gives up checks to other members.

use std::collections::BTreeMap;

use watchfire_wire::message::replica::Hold;
use watchfire_wire::{CheckId, NodeId, Time};

use super::members::Candidates;
use crate::ownership::checks::CheckIx;
use crate::ownership::config::OwnershipConfig;
use crate::ownership::context::{Ctx, Load};

/// Tracks how long this node has been overloaded, and when it may give up another check.
#[derive(Clone, Debug, Default)]
pub(crate) struct LoadShedder {
    /// The time from which the current overload counts as persistent, or `None` without overload.
    persistent_from: Option<Time>,
    /// The earliest time at which this node may give up another check while it is overloaded.
    give_up_at: Time,
    /// The check that this node has last given up because of overload, and the time of that.
    given_up: Option<(CheckId, Time)>,
    /// The index after which the search for the next check to shed starts.
    last: CheckIx,
    /// The time at which each other member last declined a check while this node was overloaded.
    peer_declines: BTreeMap<NodeId, Time>,
}

impl LoadShedder {
    /// Returns the time at which an overloaded node should next consider giving up a check.
    pub(crate) fn next_timeout(&self) -> Time {
        let at = self.persistent_from;
        at.map_or(Time::NEVER, |at| at.max(self.give_up_at))
    }

    /// Returns whether this node has been overloaded for `config.shed_after` without interruption.
    pub(crate) fn is_persistent(&self, now: Time, load: Load, config: &OwnershipConfig) -> bool {
        self.persistent_from(now, load, config)
            .is_some_and(|at| at <= now)
    }

    /// Records the current `load`. Returns `true` if this node should shed a check now.
    pub(crate) fn should_shed(&mut self, ctx: &Ctx<'_>, members: &Candidates) -> bool {
        self.persistent_from = self.persistent_from(ctx.now, ctx.load, ctx.config);
        self.is_persistent(ctx.now, ctx.load, ctx.config) && self.try_give_up(ctx, members)
    }

    /// Records the other members that have just declined one of the `changed` checks.
    pub(crate) fn record_peer_declines(&mut self, ctx: &Ctx<'_>, changed: &[CheckId]) {
        if !ctx.load.late {
            return;
        }
        for actor in changed
            .iter()
            .flat_map(|&check| ctx.store.declining_actors(check))
        {
            if actor.node != ctx.local_id() {
                self.peer_declines.insert(actor.node, ctx.now);
            }
        }
    }

    /// Returns whether most other members have declined a check during this node's overload. They
    /// are then probably overloaded too, and the handovers of shedding would prolong that.
    fn is_overload_pop_wide(&mut self, load: Load, members: &Candidates) -> bool {
        self.peer_declines.retain(|&peer, at| {
            *at >= load.behind_since && members.get(peer).is_some_and(|view| view.living)
        });
        2 * self.peer_declines.len() > members.live_count().saturating_sub(1)
    }

    /// Returns the time from which the current overload counts as persistent, or `None` without
    /// overload. The stored time is only a lower bound, because it may be from an earlier overload.
    fn persistent_from(&self, now: Time, load: Load, config: &OwnershipConfig) -> Option<Time> {
        let noted = self.persistent_from.unwrap_or(now + config.shed_after);
        load.late
            .then(|| noted.max(load.behind_since + config.shed_after))
    }

    /// Returns whether this node may give up a check now.
    ///
    /// While it is overloaded, it gives up only one check per `late_pace`, and only after another member
    /// has taken the previous one. A POP that is short of CPU time as a whole then moves few checks.
    pub(crate) fn try_give_up(&mut self, ctx: &Ctx<'_>, members: &Candidates) -> bool {
        if !ctx.load.late {
            return true;
        }
        if self.give_up_at > ctx.now {
            return false;
        }
        self.give_up_at = ctx.now + ctx.config.late_pace;
        let previous = self.given_up.filter(|(_, at)| *at >= ctx.load.behind_since);
        let previous = previous.and_then(|(check, _)| ctx.store.winning_slot(check));
        let is_pending = previous.is_some_and(|winner| {
            winner.actor == ctx.store.local_actor() && winner.slot.hold == Hold::Declined
        });
        !is_pending && !self.is_overload_pop_wide(ctx.load, members)
    }

    /// Records that this node has given up `check`, which it still has, because of overload.
    pub(crate) const fn record_given_up(&mut self, check: CheckId, now: Time) {
        self.given_up = Some((check, now));
    }

    /// Stops waiting for the takeover of `check`, which this node no longer has.
    pub(crate) fn forget(&mut self, check: CheckId) {
        self.given_up.take_if(|(given_up, _)| *given_up == check);
    }

    /// Advances the round-robin cursor over `many` checks, and returns the new index.
    pub(crate) const fn advance_cursor(&mut self, many: CheckIx) -> CheckIx {
        self.last = (self.last + 1) % many;
        self.last
    }
}
