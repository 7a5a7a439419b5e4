//! Schedules anti-entropy rounds for a mass event, in which so many logs change that announcing
//! each one costs more than requesting all of them.
//!
//! In each round, a node sends all of its claims to one member over TCP and receives the slots that
//! it lacks. In round `r`, that member is `2^r` positions ahead in node ID order. Each member thus
//! answers one request per round, and every update reaches all `n` members after any `log2(n)`
//! consecutive rounds (the dissemination pattern of Hensgen, Finkel and Manber 1988). The round
//! number derives from POP time. Differing clocks or views, or a missed round, add a few rounds.

use core::time::Duration;

use watchfire_wire::{NodeId, Time};

use super::output::Peer;
use crate::limits::{ROUND_MIN, ROUND_PER_DOUBLING, ROUNDS_UNANSWERED};

/// The number of anti-entropy rounds for which a mass event (many logs changing at once) counts as
/// ongoing after it was last detected.
const MASS_EVENT_ROUNDS: u32 = 2;

/// The schedule of this node's anti-entropy rounds over TCP, which run while many logs change at
/// once (a mass event).
#[derive(Clone, Copy, Debug)]
pub(super) struct PullRounds {
    /// The current POP time, in milliseconds since 1970.
    pub(super) pop_ms: u64,
    mass_until: Time,
    /// The time at which rounds stop. It is late enough for all writes of the mass event to reach
    /// this node.
    until: Time,
    next: Time,
    /// The number of rounds started since the last reply.
    unanswered: u32,
}

impl PullRounds {
    pub(super) const fn new() -> Self {
        Self {
            pop_ms: 0,
            mass_until: Time::ZERO,
            until: Time::ZERO,
            next: Time::NEVER,
            unanswered: 0,
        }
    }

    /// Starts or extends the rounds because a mass event was detected. `peers` is the number of
    /// other live members.
    pub(super) fn on_mass_event(&mut self, now: Time, peers: usize) {
        self.mass_until = now + round_duration(peers) * MASS_EVENT_ROUNDS;
        self.until = self.mass_until + round_duration(peers) * rounds_to_reach_all(peers);
        // Without peers, a round would end at once and be scheduled again for the same instant.
        if self.next == Time::NEVER && peers > 0 {
            self.next = now;
        }
    }

    /// Returns whether a mass event is ongoing and rounds are being answered. In that state, rounds
    /// replace individual pulls and forwarded notifications.
    pub(super) fn is_mass_mode_active(&self, now: Time) -> bool {
        now < self.mass_until && self.unanswered <= ROUNDS_UNANSWERED
    }

    pub(super) const fn on_reply_received(&mut self) {
        self.unanswered = 0;
    }

    pub(super) const fn next_timeout(&self) -> Time {
        self.next
    }

    /// Postpones the next round to `until`, and extends the schedule by the same delay so that no
    /// round is lost.
    pub(super) fn postpone_next_round(&mut self, until: Time) {
        self.until += until.saturating_duration_since(self.next);
        self.next = self.next.max(until);
    }

    /// Schedules the following round, and returns the peer to pull from in the round that is due.
    /// Returns `None` if the rounds have ended.
    pub(super) fn start_round(&mut self, now: Time, me: NodeId, peers: &[Peer]) -> Option<Peer> {
        if now >= self.until || peers.is_empty() {
            self.next = Time::NEVER;
            return None;
        }
        self.unanswered = self.unanswered.saturating_add(1);
        let length_ms = u64::try_from(round_duration(peers.len()).as_millis()).unwrap_or(u64::MAX);
        // Stagger the nodes by ID, but leave a quarter of the round for the reply.
        let own_ms = self.pop_ms.saturating_sub(me.0 % (length_ms * 3 / 4));
        self.next = now + Duration::from_millis(length_ms - own_ms % length_ms);
        let distance = 1 << (own_ms / length_ms % u64::from(rounds_to_reach_all(peers.len())));
        let successor = peers.partition_point(|peer| peer.actor.node < me);
        Some(peers[(successor + distance - 1) % peers.len()])
    }
}

/// Returns the number of rounds that an update needs to reach all members: `ceil(log2(peers + 1))`.
const fn rounds_to_reach_all(peers: usize) -> u32 {
    usize::BITS - peers.leading_zeros()
}

fn round_duration(peers: usize) -> Duration {
    (ROUND_PER_DOUBLING * rounds_to_reach_all(peers)).max(ROUND_MIN)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::replica::tests::test_peer;

    /// Returns the peer that the node `me` selects in each round after a mass event at `begin_ms`.
    fn peers_selected_by(me: u64, members: u64, begin_ms: u64) -> Vec<usize> {
        let peers: Vec<Peer> = (0..members).filter(|&it| it != me).map(test_peer).collect();
        let mut rounds = PullRounds::new();
        rounds.on_mass_event(Time(begin_ms * 1_000), peers.len());
        let requested = core::iter::from_fn(|| {
            let now = rounds.next_timeout();
            rounds.pop_ms = now.0 / 1_000;
            rounds.start_round(now, NodeId(me), &peers)
        });
        requested.map(|it| it.actor.node.0 as usize).collect()
    }

    #[test]
    fn unanswered_rounds_end_mass_mode() {
        let (mut rounds, now) = (PullRounds::new(), Time::ZERO);
        rounds.on_mass_event(now, 1);
        for _ in 0..=ROUNDS_UNANSWERED {
            assert!(rounds.is_mass_mode_active(now));
            assert_eq!(
                rounds.start_round(now, NodeId(0), &[test_peer(1)]),
                Some(test_peer(1))
            );
        }
        assert!(!rounds.is_mass_mode_active(now));
        rounds.on_reply_received();
        assert!(rounds.is_mass_mode_active(now));
    }

    #[test]
    fn no_round_is_scheduled_without_peers() {
        let mut rounds = PullRounds::new();
        rounds.on_mass_event(Time::ZERO, 0);
        assert_eq!(rounds.next_timeout(), Time::NEVER);
    }

    #[test]
    fn updates_spread_in_log2_rounds_with_one_request_per_member() {
        for members in [2, 3, 4, 5, 16, 17, 168] {
            for first in 1..=8 {
                let begin_ms = round_duration(members - 1).as_millis() as u64 * first - 1;
                let of = |me| peers_selected_by(me as u64, members as u64, begin_ms);
                let requested: Vec<_> = (0..members).map(of).collect();
                let mut has: Vec<_> = (0..members).map(|me| BTreeSet::from([me])).collect();
                for round in 0..rounds_to_reach_all(members - 1) as usize {
                    let peers = || requested.iter().map(|by_round| by_round[round]);
                    assert_eq!(peers().collect::<BTreeSet<_>>().len(), members);
                    has = peers()
                        .zip(&has)
                        .map(|(peer, own)| own | &has[peer])
                        .collect();
                }
                assert!(has.iter().all(|it| it.len() == members), "{members}");
            }
        }
    }
}
