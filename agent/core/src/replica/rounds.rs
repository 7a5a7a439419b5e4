//! Anti-entropy in rounds, for when so many logs grow that telling of each costs more than
//! asking about all.
//!
//! In each round a node shows all its claims to one member, on a stream, and gets what it lacks.
//! In round r that is the member 2^r places on in the order of ids, so everybody is asked by one
//! other, and what any has all have after log2(n) rounds, whichever was the first (the
//! dissemination pattern of Hensgen, Finkel and Manber 1988). Rounds are counted in POP time.
//! Where clocks or views differ, or a round is missed, it takes some rounds more.

use core::time::Duration;

use watchfire_wire::{NodeId, Time};

use super::output::Peer;
use crate::limits::{ROUND_LEAST, ROUND_PER_DOUBLING, ROUNDS_UNANSWERED};

/// For so many rounds after its last sign a mass event counts as going on.
const MASS_LASTS: u32 = 2;

/// When this node has its rounds.
#[derive(Clone, Copy, Debug)]
pub(super) struct PullRounds {
    /// POP time now, milliseconds.
    pub(super) pop_ms: u64,
    mass_until: Time,
    /// Rounds go on until all that was written in the mass event has come here.
    until: Time,
    next: Time,
    /// Rounds since the last answer.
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

    /// There is a sign of a mass event, among this node and so many peers.
    pub(super) fn note_mass(&mut self, now: Time, peers: usize) {
        self.mass_until = now + length(peers) * MASS_LASTS;
        self.until = self.mass_until + length(peers) * doublings(peers);
        // Without peers, a round would end at once and be scheduled again for the same instant.
        if self.next == Time::NEVER && peers > 0 {
            self.next = now;
        }
    }

    /// Rounds carry everything: nothing is asked for or told on beside them.
    pub(super) fn is_mass(&self, now: Time) -> bool {
        now < self.mass_until && self.unanswered <= ROUNDS_UNANSWERED
    }

    pub(super) const fn answered(&mut self) {
        self.unanswered = 0;
    }

    pub(super) const fn next_timeout(&self) -> Time {
        self.next
    }

    /// The next round is not before this, and none is lost by it.
    pub(super) fn put_off(&mut self, until: Time) {
        self.until += until.since(self.next);
        self.next = self.next.max(until);
    }

    /// Whom to ask in the round that is due; nobody if rounds are over.
    pub(super) fn take(&mut self, now: Time, me: NodeId, peers: &[Peer]) -> Option<Peer> {
        if now >= self.until || peers.is_empty() {
            self.next = Time::NEVER;
            return None;
        }
        self.unanswered = self.unanswered.saturating_add(1);
        let length_ms = u64::try_from(length(peers.len()).as_millis()).unwrap_or(u64::MAX);
        // Not all at one moment, and each early enough to be answered within the round.
        let own_ms = self.pop_ms.saturating_sub(me.0 % (length_ms * 3 / 4));
        self.next = now + Duration::from_millis(length_ms - own_ms % length_ms);
        let places = 1 << (own_ms / length_ms % u64::from(doublings(peers.len())));
        let successor = peers.partition_point(|peer| peer.actor.node < me);
        Some(peers[(successor + places - 1) % peers.len()])
    }
}

/// Rounds until all have what one has.
const fn doublings(peers: usize) -> u32 {
    usize::BITS - peers.leading_zeros()
}

fn length(peers: usize) -> Duration {
    (ROUND_PER_DOUBLING * doublings(peers)).max(ROUND_LEAST)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::replica::tests::peer;

    /// Whom a node asks in the rounds after one sign of a mass event, by the number of the round.
    fn asked_by(me: u64, members: u64, begin_ms: u64) -> Vec<usize> {
        let peers: Vec<Peer> = (0..members).filter(|&it| it != me).map(peer).collect();
        let mut rounds = PullRounds::new();
        rounds.note_mass(Time(begin_ms * 1_000), peers.len());
        let asked = core::iter::from_fn(|| {
            let now = rounds.next_timeout();
            rounds.pop_ms = now.0 / 1_000;
            rounds.take(now, NodeId(me), &peers)
        });
        asked.map(|it| it.actor.node.0 as usize).collect()
    }

    #[test]
    fn rounds_that_nobody_answers_are_not_relied_on() {
        let (mut rounds, now) = (PullRounds::new(), Time::ZERO);
        rounds.note_mass(now, 1);
        for _ in 0..=ROUNDS_UNANSWERED {
            assert!(rounds.is_mass(now));
            assert_eq!(rounds.take(now, NodeId(0), &[peer(1)]), Some(peer(1)));
        }
        assert!(!rounds.is_mass(now));
        rounds.answered();
        assert!(rounds.is_mass(now));
    }

    #[test]
    fn no_round_is_scheduled_without_peers() {
        let mut rounds = PullRounds::new();
        rounds.note_mass(Time::ZERO, 0);
        assert_eq!(rounds.next_timeout(), Time::NEVER);
    }

    #[test]
    fn all_have_everything_after_log2_rounds_and_each_is_asked_once_in_each() {
        for members in [2, 3, 4, 5, 16, 17, 168] {
            for first in 1..=8 {
                let begin_ms = length(members - 1).as_millis() as u64 * first - 1;
                let of = |me| asked_by(me as u64, members as u64, begin_ms);
                let asked: Vec<_> = (0..members).map(of).collect();
                let mut has: Vec<_> = (0..members).map(|me| BTreeSet::from([me])).collect();
                for round in 0..doublings(members - 1) as usize {
                    let peers = || asked.iter().map(|by_round| by_round[round]);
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
