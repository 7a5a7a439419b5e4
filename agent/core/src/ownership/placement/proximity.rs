//! Determines which members must be ready to probe a check, and so keep its host name resolved.

use watchfire_wire::Time;
use watchfire_wire::message::replica::Hold;

use super::roster::Roster;
use crate::io::Proximity;
use crate::limits::RANKS_WITHOUT_EVIDENCE;
use crate::ownership::checks::Check;
use crate::ownership::config::OwnershipConfig;
use crate::replica::Store;

/// Returns how likely this node is to have to probe `check`, based on its rank for the check.
pub(crate) fn compute_proximity(
    now: Time,
    check: &Check,
    roster: &Roster,
    store: &Store,
    config: &OwnershipConfig,
) -> Proximity {
    let (ranks, holdings) = (&roster.ranks, &roster.holdings);
    let rank_among = |counts: &dyn Fn(_) -> bool| {
        ranks.count_ranked_above(check.ix, roster.me, RANKS_WITHOUT_EVIDENCE, counts)
    };
    if rank_among(&|_| true) < RANKS_WITHOUT_EVIDENCE {
        return Proximity::Ranked;
    }
    if holdings.are_all_sets_identical() || now < roster.grace_deadline(now, check.added_at, config)
    {
        return Proximity::Distant;
    }
    let holds = |node| holdings.may_have_check(node, check.id);
    if rank_among(&holds) < RANKS_WITHOUT_EVIDENCE {
        return Proximity::Fallback;
    }
    // If the name does not resolve on the first ranks, all members try at once. Three at a time
    // would leave their sets of checks different for minutes in a large POP.
    let first_holder = ranks.highest_ranked(check.ix, holds);
    let above = |node| ranks.count_ranked_above(check.ix, node, RANKS_WITHOUT_EVIDENCE, |_| true);
    let is_probed = store.winning_slot(check.id).is_some_and(|winner| {
        winner.slot.hold == Hold::Live && roster.is_eligible_instance(winner.actor)
    });
    if !is_probed && first_holder.is_none_or(|node| above(node) >= RANKS_WITHOUT_EVIDENCE) {
        Proximity::Fallback
    } else {
        Proximity::Distant
    }
}
