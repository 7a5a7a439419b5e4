//! Builds and queues the replies to pulls. A small reply is split into numbered datagrams. A large
//! reply is sent over TCP, after the requester presents a single-use token.

use std::collections::VecDeque;

use watchfire_wire::message::replica::{Claim, Cover, Delta, Floor, Replica, Slot};
use watchfire_wire::{Actor, Time};

use super::delta::PullReply;
use super::output::Peer;
use crate::io::ConnId;
use crate::limits;

/// A peer's replication request that is queued for a reply.
#[derive(Clone, Debug)]
pub(super) struct WaitingPull {
    pub(super) at: Time,
    pub(super) from: Peer,
    pub(super) pull: u64,
    pub(super) claims: Vec<Claim>,
    pub(super) cover: Option<Cover>,
}

/// One frame of a replication reply that is sent over TCP.
#[derive(Clone, Debug, PartialEq)]
pub struct Frame {
    /// The connection on which to send the frame.
    pub conn: ConnId,
    /// The replication message that the frame carries.
    pub body: Replica,
    /// Whether this is the reply's last frame, after which the connection is closed.
    pub last: bool,
}

/// The queued reply frames of each TCP connection. Each reply is built from one snapshot of the
/// store when its request is accepted.
#[derive(Clone, Debug, Default)]
pub(crate) struct ServedStreams(VecDeque<(ConnId, VecDeque<Replica>)>);

impl ServedStreams {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn has_frames(&self) -> bool {
        !self.0.is_empty()
    }

    pub(crate) fn is_serving(&self, conn: ConnId) -> bool {
        self.0.iter().any(|(other, _)| *other == conn)
    }

    pub(super) fn queue_reply(&mut self, conn: ConnId, parts: Vec<Replica>) {
        if !parts.is_empty() {
            self.0.push_back((conn, parts.into()));
        }
    }

    pub(super) fn remove(&mut self, conn: ConnId) {
        self.0.retain(|(other, _)| *other != conn);
    }

    /// Removes and returns the next frame. Connections are served in round-robin order.
    pub(crate) fn next_frame(&mut self) -> Option<Frame> {
        let (conn, mut parts) = self.0.pop_front()?;
        let body = parts.pop_front()?;
        let last = parts.is_empty();
        if !last {
            self.0.push_back((conn, parts));
        }
        Some(Frame { conn, body, last })
    }
}

/// An offer to send a pull's reply over TCP, which waits for the requester to connect and present
/// `token`.
#[derive(Clone, Debug)]
pub(super) struct Offer {
    pub(super) to: Actor,
    pub(super) pull: u64,
    pub(super) token: u64,
    pub(super) claims: Vec<Claim>,
    pub(super) cover: Option<Cover>,
    pub(super) expires: Time,
}

/// The pending offers of TCP replies, oldest first.
#[derive(Clone, Debug, Default)]
pub(super) struct Offers(VecDeque<Offer>);

impl Offers {
    /// Stores `offer` and removes expired offers. At the per-peer limit, withdraws that peer's
    /// oldest offer. At the total limit, withdraws the oldest offer of all.
    pub(super) fn insert(&mut self, now: Time, offer: Offer) {
        self.0.retain(|old| old.expires > now);
        let mut others = self.0.iter().filter(|old| old.to == offer.to).count();
        self.0.retain(|old| {
            let withdraw = old.to == offer.to && others >= limits::OFFERS_PER_PEER;
            others -= usize::from(withdraw);
            !withdraw
        });
        if self.0.len() >= limits::OFFERS {
            self.0.pop_front();
        }
        self.0.push_back(offer);
    }

    /// Removes and returns the offer with `token`, if it has not expired and was issued to the
    /// actor `by` for `pull`. A token can therefore be used only once.
    pub(super) fn redeem_token(
        &mut self,
        now: Time,
        by: Actor,
        pull: u64,
        token: u64,
    ) -> Option<Offer> {
        let at = self.0.iter().position(|offer| {
            offer.token == token && offer.pull == pull && offer.to == by && offer.expires > now
        })?;
        self.0.remove(at)
    }
}

/// Splits `answer` into numbered parts that carry the reply ID `id`. Returns `None` if it needs
/// more than `max_parts` parts.
pub(super) fn split_reply_into_parts(
    pull: u64,
    id: u64,
    answer: PullReply,
    slots_per_part: usize,
    max_parts: usize,
) -> Option<Vec<Replica>> {
    let slots: usize = answer.deltas.iter().map(|delta| delta.slots.len()).sum();
    if slots.div_ceil(slots_per_part) > max_parts {
        return None;
    }
    let mut bodies: Vec<Vec<Delta>> = vec![Vec::new()];
    let budget = slots_per_part * limits::SLOT_BYTES + limits::DELTA_BYTES;
    let mut room = budget;
    for delta in answer.deltas {
        let mut rest: &[Slot] = &delta.slots;
        loop {
            if room < limits::DELTA_BYTES + limits::SLOT_BYTES {
                bodies.push(Vec::new());
                room = budget;
            }
            room -= limits::DELTA_BYTES;
            let fit = rest.len().min(room / limits::SLOT_BYTES);
            let (now, later) = rest.split_at(fit);
            room -= fit * limits::SLOT_BYTES;
            bodies
                .last_mut()
                .expect("`bodies` starts with one part")
                .push(Delta {
                    slots: now.to_vec(),
                    ..delta
                });
            rest = later;
            if rest.is_empty() {
                break;
            }
        }
    }
    if bodies.len() > max_parts {
        return None;
    }
    let count = u16::try_from(bodies.len()).ok()?;
    let mut floors: Vec<Floor> = answer.floors;
    floors.truncate(limits::FLOORS_PER_PULL);
    Some(
        bodies
            .into_iter()
            .zip(0..count)
            .map(|(deltas, index)| Replica::Part {
                pull,
                answer: id,
                index,
                count,
                deltas,
                floors: if room >= floors.len() * 16 && index + 1 == count {
                    core::mem::take(&mut floors)
                } else {
                    Vec::new()
                },
            })
            .collect(),
    )
}

#[cfg(test)]
mod tests {
    use watchfire_wire::{CheckId, NodeId};

    use super::*;
    use crate::fixtures::{test_actor, up_slot};

    fn test_offer(to: u64, token: u64, expires: Time) -> Offer {
        Offer {
            to: test_actor(to),
            pull: token,
            token,
            claims: Vec::new(),
            cover: None,
            expires,
        }
    }

    #[test]
    fn token_is_single_use_expires_and_is_bound_to_its_peer() {
        let now = Time::from_millis(10);
        let late = Time::from_millis(20);
        let mut offers = Offers::default();
        offers.insert(now, test_offer(1, 5, late));
        assert!(
            offers.redeem_token(now, test_actor(2), 5, 5).is_none(),
            "another peer"
        );
        assert!(
            offers.redeem_token(now, test_actor(1), 6, 5).is_none(),
            "another pull"
        );
        assert!(
            offers.redeem_token(now, test_actor(1), 5, 6).is_none(),
            "a wrong token"
        );
        assert!(
            offers.redeem_token(late, test_actor(1), 5, 5).is_none(),
            "too late"
        );
        assert!(offers.redeem_token(now, test_actor(1), 5, 5).is_some());
        assert!(
            offers.redeem_token(now, test_actor(1), 5, 5).is_none(),
            "once"
        );
    }

    #[test]
    fn offers_stay_within_their_limits() {
        let now = Time::ZERO;
        let mut offers = Offers::default();
        for token in 0..10 {
            offers.insert(now, test_offer(1, token, Time::NEVER));
        }
        assert_eq!(offers.0.len(), limits::OFFERS_PER_PEER);
        assert!(
            offers.redeem_token(now, test_actor(1), 9, 9).is_some(),
            "the newest"
        );
        for peer in 0..2 * limits::OFFERS as u64 {
            offers.insert(now, test_offer(peer + 2, 100 + peer, Time::NEVER));
        }
        assert_eq!(offers.0.len(), limits::OFFERS);
    }

    #[test]
    fn reply_parts_contain_every_slot_once_and_in_order() {
        let slot = |seq| up_slot(CheckId([1; 16]), seq, NodeId(1));
        let delta = |node: u64, slots: u64| Delta {
            actor: test_actor(node),
            lo: 0,
            hi: slots,
            trim: 0,
            snapshot: true,
            slots: (1..=slots).map(slot).collect(),
        };
        let sizes = [0, 3, 40, 1, 1, 25];
        let answer = PullReply {
            deltas: (1..).zip(sizes).map(|(node, n)| delta(node, n)).collect(),
            ..PullReply::default()
        };
        let bodies = split_reply_into_parts(9, 4, answer.clone(), 10, 10)
            .expect("the reply fits in ten parts");
        assert!(bodies.len() >= 7);
        let mut slots: std::collections::BTreeMap<Actor, Vec<u64>> = Default::default();
        for (at, body) in (0..).zip(&bodies) {
            let Replica::Part {
                pull,
                answer,
                index,
                count,
                deltas,
                ..
            } = body
            else {
                panic!("not a part")
            };
            assert_eq!((*pull, *answer, *index), (9, 4, at));
            assert_eq!(usize::from(*count), bodies.len());
            let bytes: usize = deltas
                .iter()
                .map(|delta| limits::DELTA_BYTES + delta.slots.len() * limits::SLOT_BYTES)
                .sum();
            assert!(bytes <= 10 * limits::SLOT_BYTES + limits::DELTA_BYTES);
            for delta in deltas {
                let seqs = delta.slots.iter().map(|slot| slot.seq);
                slots.entry(delta.actor).or_default().extend(seqs);
            }
        }
        for (node, n) in (1..).zip(sizes) {
            assert_eq!(slots[&test_actor(node)], (1..=n).collect::<Vec<_>>());
        }
        assert!(
            split_reply_into_parts(9, 4, answer, 10, 3).is_none(),
            "too large for three parts"
        );
    }
}
