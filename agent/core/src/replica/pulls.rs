//! The requester's state: missing updates, pending pulls and partially received replies.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use smallvec::SmallVec;
use watchfire_wire::message::replica::{Claim, Cover, Delta, Floor, Replica};
use watchfire_wire::{Actor, NodeId, Time};

use super::context::Ctx;
use super::output::{Peer, ReplicaOutput};
use super::store::Store;
use crate::budget::Class;
use crate::io::ConnId;
use crate::limits;

/// An update to a log that a peer has announced and that this node has not received yet.
#[derive(Clone, Debug)]
pub(super) struct MissingUpdate {
    pub(super) seq: u64,
    /// Whether this node must pass the update on.
    pub(super) relays: bool,
    /// Whether to fetch the log even at an equal sequence number, because the local copy differs
    /// from a peer's.
    pub(super) repair: bool,
    /// The peers that have announced the update, most recently added last.
    pub(super) sources: SmallVec<NodeId, { limits::SOURCES }>,
    pub(super) failures: u8,
    /// The ID of the pull that currently requests the update.
    pub(super) pull_id: Option<u64>,
}

impl MissingUpdate {
    pub(super) fn add_source(&mut self, source: NodeId) {
        if self.sources.contains(&source) {
            return;
        }
        if self.sources.len() == limits::SOURCES {
            self.sources.remove(0);
        }
        self.sources.push(source);
    }

    /// Iterates over the sources that are live members, most recently added first.
    fn live_sources(&self, ctx: &Ctx<'_>) -> impl Iterator<Item = Peer> {
        let sources = self.sources.iter().rev();
        sources.filter_map(|&node| ctx.find_live_peer(node))
    }
}

/// A replication request that is waiting for its reply.
#[derive(Clone, Debug)]
pub(super) struct Pull {
    pub(super) peer: Peer,
    pub(super) claims: Vec<Claim>,
    pub(super) cover: Option<Cover>,
    /// The traffic class, which sets the request's priority when the send budget is low.
    pub(super) class: Class,
    pub(super) sent: Time,
    /// The time of the latest transmission. It equals `sent` until the pull is retransmitted.
    last_sent: Time,
    pub(super) deadline: Time,
    /// The time at which to retransmit the pull before its deadline, if the send budget is then
    /// nearly full.
    early_repeat: Time,
    early_repeats: u8,
    pub(super) tries: u8,
    pub(super) conn: Option<ConnId>,
    /// Whether the pull belongs to a [pull round](super::rounds) over TCP.
    pub(super) is_round: bool,
    /// Whether the pull has timed out for the last time. A late reply is still accepted.
    pub(super) timed_out: bool,
    /// The actors whose deltas are dropped from the reply because they have too many slots to be
    /// valid.
    pub(super) refused: BTreeSet<Actor>,
    stage: ReplyBuffer,
}

/// The parts of one reply that have arrived so far.
#[derive(Clone, Debug, Default)]
struct ReplyBuffer {
    answer: u64,
    parts: Vec<Option<Vec<Delta>>>,
    missing: usize,
    slots: usize,
    /// The amount received so far of each actor's log.
    by_actor: BTreeMap<Actor, ReceivedLog>,
    floors: Vec<Floor>,
}

/// The amount of one actor's log that has arrived in a partial reply.
#[derive(Clone, Copy, Debug, Default)]
struct ReceivedLog {
    slots: usize,
    /// The last sequence number that the received deltas declare.
    hi: u64,
}

/// The result of buffering one part of a reply.
#[derive(Debug, PartialEq)]
pub(super) enum ReplyProgress {
    /// More parts are needed to complete the reply.
    Waiting,
    /// The reply is complete, and consists of these reassembled deltas and floors.
    Complete(Vec<Delta>, Vec<Floor>),
    /// The part exceeds a limit or contradicts earlier parts.
    Malformed,
}

impl Pull {
    pub(super) fn new(
        peer: Peer,
        claims: Vec<Claim>,
        cover: Option<Cover>,
        class: Class,
        sent: Time,
        deadline: Time,
    ) -> Self {
        Self {
            peer,
            claims,
            cover,
            class,
            sent,
            last_sent: sent,
            deadline,
            early_repeat: Time::NEVER,
            early_repeats: 0,
            tries: 1,
            conn: None,
            is_round: false,
            timed_out: false,
            refused: BTreeSet::new(),
            stage: ReplyBuffer::default(),
        }
    }

    /// Sends or retransmits this pull in a datagram, and schedules an early retransmission based on
    /// `mean`, the mean reply time.
    pub(super) fn send_datagram(&mut self, ctx: &mut Ctx<'_>, id: u64, mean: Duration) {
        self.last_sent = ctx.now;
        let again = ctx.now + (mean * 4).max(limits::PULL_EARLY_REPEAT);
        let may = again < self.deadline && self.early_repeats < limits::PULL_EARLY_REPEATS;
        self.early_repeat = if may { again } else { Time::NEVER };
        ctx.counters.pulls += 1;
        ctx.spare.force_spend();
        let floors = ctx.store.floors();
        let floors = self.cover.map_or_else(Vec::new, |cover| {
            floors.floors_in_range(cover, limits::FLOORS_PER_PULL)
        });
        ctx.out.push(ReplicaOutput::Send {
            class: self.class,
            to: self.peer.addr,
            body: Replica::Pull {
                pull: id,
                claims: self.claims.clone(),
                cover: self.cover,
                floors,
            },
        });
    }

    /// Returns the round-trip sample for a reply that arrives at `now`.
    ///
    /// After a retransmission, the sample is ambiguous (Karn and Partridge 1987), and the first
    /// attempt is the safer assumption. However, a reply that closely follows a retransmission is
    /// attributed to it. Otherwise every loss would count as a slow reply and lengthen the next
    /// timeout.
    pub(super) fn round_trip_sample(&self, now: Time) -> Duration {
        let (first, last) = (
            now.saturating_duration_since(self.sent),
            now.saturating_duration_since(self.last_sent),
        );
        if last < first / 8 { last } else { first }
    }

    /// Returns whether this pull counts against the concurrency limits. Timed-out pulls do not, and
    /// pull rounds have a separate limit.
    const fn counts_toward_concurrency_limit(&self) -> bool {
        !self.timed_out && !self.is_round
    }

    /// Returns whether a part of the reply has recently arrived over TCP.
    pub(super) fn is_receiving(&self, ctx: &Ctx<'_>) -> bool {
        // Each part restarts the timeout.
        let silence = ctx
            .config
            .bulk_timeout
            .saturating_sub(self.deadline.saturating_duration_since(ctx.now));
        self.conn.is_some()
            && !self.stage.parts.is_empty()
            && silence < limits::TRANSFER_TIMEOUT / 2
    }

    pub(super) fn has_claim_for(&self, actor: Actor) -> bool {
        self.claims
            .binary_search_by_key(&actor, |claim| claim.actor)
            .is_ok()
    }

    /// Returns whether this pull requests the log of `actor`, either explicitly or as part of a
    /// range of actors.
    pub(super) fn requests_log_of(&self, actor: Actor) -> bool {
        self.has_claim_for(actor)
            || self
                .cover
                .is_some_and(|cover| (cover.first..=cover.last).contains(&actor))
    }

    /// Returns the actors for which more than `limit` slots have arrived, each with the last
    /// sequence number of its delta.
    pub(super) fn logs_larger_than(&self, limit: usize) -> Vec<(Actor, u64)> {
        let all = self.stage.by_actor.iter();
        all.filter(|(_, received)| received.slots > limit)
            .map(|(&actor, received)| (actor, received.hi))
            .collect()
    }

    /// Discards the buffered deltas of `actors`, and drops their deltas from later parts of the
    /// reply.
    pub(super) fn discard_deltas_of(&mut self, actors: BTreeSet<Actor>) {
        for part in self.stage.parts.iter_mut().flatten() {
            part.retain(|delta| !actors.contains(&delta.actor));
        }
        for actor in &actors {
            let received = self.stage.by_actor.remove(actor).unwrap_or_default();
            self.stage.slots -= received.slots;
        }
        self.refused.extend(actors);
    }

    /// Buffers part `index` of the `count` parts of the reply with ID `answer`. Ignores a duplicate
    /// part.
    pub(super) fn buffer_reply_part(
        &mut self,
        answer: u64,
        index: u16,
        count: u16,
        mut deltas: Vec<Delta>,
        floors: Vec<Floor>,
    ) -> ReplyProgress {
        deltas.retain(|delta| !self.refused.contains(&delta.actor));
        let max = if self.conn.is_some() {
            limits::BULK_FRAMES
        } else {
            limits::PARTS
        };
        let (index, count) = (usize::from(index), usize::from(count));
        if count == 0 || count > max || index >= count {
            return ReplyProgress::Malformed;
        }
        let stage = &mut self.stage;
        if stage.parts.is_empty() || stage.answer != answer {
            // A duplicated pull is answered from two snapshots, whose parts must not be mixed. Keep
            // only the reply that arrived last.
            *stage = ReplyBuffer {
                answer,
                parts: vec![None; count],
                missing: count,
                ..ReplyBuffer::default()
            };
        }
        if stage.parts.len() != count {
            return ReplyProgress::Malformed;
        }
        if stage.parts[index].is_some() {
            return ReplyProgress::Waiting;
        }
        for delta in &deltas {
            stage.slots += delta.slots.len();
            let received = stage.by_actor.entry(delta.actor).or_default();
            received.slots += delta.slots.len();
            received.hi = received.hi.max(delta.hi);
        }
        if stage.slots > limits::SLOTS {
            return ReplyProgress::Malformed;
        }
        stage.floors.extend(floors);
        stage.floors.truncate(limits::FLOORS_PER_PULL);
        stage.parts[index] = Some(deltas);
        stage.missing -= 1;
        if stage.missing > 0 {
            return ReplyProgress::Waiting;
        }
        let stage = core::mem::take(&mut self.stage);
        let mut whole: Vec<Delta> = Vec::new();
        for mut delta in stage.parts.into_iter().flatten().flatten() {
            match whole.last_mut() {
                Some(last) if last.actor == delta.actor => {
                    let same = (last.lo, last.hi, last.trim, last.snapshot)
                        == (delta.lo, delta.hi, delta.trim, delta.snapshot);
                    if !same {
                        return ReplyProgress::Malformed;
                    }
                    last.slots.append(&mut delta.slots);
                }
                _ => whole.push(delta),
            }
        }
        ReplyProgress::Complete(whole, stage.floors)
    }
}

/// The pending pulls by ID, and the missing updates by actor.
#[derive(Clone, Debug, Default)]
pub(super) struct Pulls {
    pub(super) open: BTreeMap<u64, Pull>,
    pub(super) wanted: BTreeMap<Actor, MissingUpdate>,
}

impl Pulls {
    pub(super) fn in_flight_count_for_peer(&self, node: NodeId) -> usize {
        self.open
            .values()
            .filter(|pull| pull.peer.actor.node == node && pull.counts_toward_concurrency_limit())
            .count()
    }

    /// Returns the number of pulls that count against the concurrency limit.
    pub(super) fn in_flight_count(&self) -> usize {
        self.open
            .values()
            .filter(|pull| pull.counts_toward_concurrency_limit())
            .count()
    }

    /// Selects the peer and the logs for the next pull over UDP. Discards missing updates that have
    /// no live source.
    pub(super) fn select_next_pull(&mut self, ctx: &Ctx<'_>) -> Option<(Peer, Vec<Actor>)> {
        let limit = limits::claims_per_pull(ctx.config.datagram_bytes);
        let mut chosen: Option<Peer> = None;
        let mut actors = Vec::new();
        let mut orphans = Vec::new();
        for (&actor, want) in &self.wanted {
            if want.pull_id.is_some() || actors.len() >= limit {
                continue;
            }
            if let Some(peer) = chosen {
                if want.sources.contains(&peer.actor.node) {
                    actors.push(actor);
                }
                continue;
            }
            let mut living = want.live_sources(ctx).peekable();
            if living.peek().is_none() {
                orphans.push(actor);
                continue;
            }
            chosen = living.find(|peer| {
                self.in_flight_count_for_peer(peer.actor.node) < limits::PULLS_PER_PEER
            });
            if chosen.is_some() {
                actors.push(actor);
            }
        }
        for actor in orphans {
            self.wanted.remove(&actor);
        }
        Some((chosen?, actors))
    }

    /// Retransmits unanswered pulls before their deadline, if the POP is nearly idle. In that
    /// state, a missing reply indicates packet loss rather than a busy peer, and a whole subtree of
    /// the broadcast tree is waiting. `mean` is the mean reply time.
    pub(super) fn retransmit_before_deadline(&mut self, ctx: &mut Ctx<'_>, mean: Duration) {
        let now = ctx.now;
        let open = self.open.iter_mut();
        for (&id, pull) in open.filter(|(_, pull)| pull.early_repeat <= now) {
            pull.early_repeat = Time::NEVER;
            if pull.conn.is_none()
                && !pull.timed_out
                && ctx.spare.is_nearly_full()
                && !ctx.is_mass_event()
            {
                pull.early_repeats += 1;
                pull.send_datagram(ctx, id, mean);
            }
        }
    }

    /// Returns whether the next pull round must wait for the replies to earlier rounds.
    pub(super) fn should_delay_round(&self, now: Time) -> bool {
        let rounds = || self.open.values().filter(|pull| pull.is_round);
        // A new round would fetch the same slots as a reply that is still arriving.
        let is_coming = |pull: &Pull| {
            let slots = u32::try_from(pull.stage.slots).unwrap_or(u32::MAX);
            now.saturating_duration_since(pull.sent)
                < limits::ROUND_TIMEOUT + limits::ROUND_TIMEOUT_PER_SLOT * slots
        };
        rounds().any(is_coming) || rounds().count() >= limits::PULLS
    }

    /// Updates the missing updates after the reply to pull `id` was applied. Removes those that
    /// `store` now has, and those that repeated replies did not contain.
    pub(super) fn on_reply_applied(&mut self, id: u64, store: &Store) {
        for want in self.wanted.values_mut().filter(|it| it.pull_id == Some(id)) {
            // The reply is complete, so a repair is done. If the peer announced a head and did
            // not deliver it, the log is below the peer's floor.
            (want.pull_id, want.repair, want.failures) = (None, false, want.failures + 1);
        }
        self.wanted.retain(|_, it| it.failures < MAX_UNDELIVERED);
        self.forget_held_updates(store);
    }

    pub(super) fn forget_held_updates(&mut self, store: &Store) {
        let held_seq = |actor| store.log_seq_and_digest(actor).map(|(seq, _)| seq);
        (self.wanted).retain(|&actor, want| want.repair || held_seq(actor) < Some(want.seq));
    }

    /// Stops waiting for pull `id`, but keeps it open for a late reply. If that makes more than
    /// [`limits::PULLS_LAPSED`] such pulls, removes the oldest of the others.
    pub(super) fn mark_timed_out(&mut self, id: u64) {
        let timed_out = self.open.iter().filter(|(_, pull)| pull.timed_out);
        let oldest = timed_out.clone().min_by_key(|(_, pull)| pull.sent);
        if timed_out.clone().count() >= limits::PULLS_LAPSED
            && let Some((&oldest, _)) = oldest
        {
            self.open.remove(&oldest);
        }
        if let Some(pull) = self.open.get_mut(&id) {
            pull.timed_out = true;
            pull.deadline = Time::NEVER;
        }
    }

    pub(super) fn next_timeout(&self) -> Time {
        self.open
            .values()
            .map(|pull| pull.deadline.min(pull.early_repeat))
            .min()
            .unwrap_or(Time::NEVER)
    }

    pub(super) fn find_pull_by_conn(&self, conn: ConnId) -> Option<u64> {
        self.open
            .iter()
            .find(|(_, pull)| pull.conn == Some(conn))
            .map(|(&id, _)| id)
    }

    /// Makes the updates of the failed pull `id` available for a new pull. Removes `peer` as a
    /// source of each update that has another source.
    pub(super) fn requeue_missing_updates(&mut self, id: u64, peer: NodeId) {
        self.wanted.retain(|_, want| {
            if want.pull_id == Some(id) {
                want.pull_id = None;
                want.failures += 1;
                if want.sources.len() > 1 {
                    want.sources.retain(|source| *source != peer);
                }
            }
            want.failures < MAX_FAILURES
        });
    }
}

/// The number of failed pulls after which a missing update is abandoned. A later digest comparison
/// finds it again.
const MAX_FAILURES: u8 = 5;

/// The number of failures after which a missing update is abandoned when a reply arrives without
/// it.
const MAX_UNDELIVERED: u8 = 3;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::test_actor;

    fn test_pull() -> Pull {
        let peer = Peer {
            actor: test_actor(1),
            addr: ([127, 0, 0, 1], 1).into(),
        };
        let claim = Claim {
            actor: test_actor(5),
            seq: 0,
            digest: 0,
        };
        Pull::new(
            peer,
            vec![claim],
            None,
            Class::Pull,
            Time::ZERO,
            Time::NEVER,
        )
    }

    #[test]
    fn reply_right_after_a_retransmission_is_timed_from_it() {
        let mut pull = test_pull();
        let took = |pull: &Pull, ms| pull.round_trip_sample(Time::from_millis(ms)).as_millis();
        assert_eq!(took(&pull, 90), 90);
        pull.last_sent = Time::from_millis(100);
        assert_eq!([101, 150].map(|ms| took(&pull, ms)), [1, 150]);
    }

    #[test]
    fn pull_that_times_out_last_stays_open_although_it_is_the_oldest() {
        let mut pulls = Pulls::default();
        for id in (0..=limits::PULLS_LAPSED as u64).rev() {
            let mut pull = test_pull();
            pull.sent = Time::from_millis(id);
            pulls.open.insert(id, pull);
            pulls.mark_timed_out(id);
        }
        assert_eq!(pulls.open.len(), limits::PULLS_LAPSED);
        assert!(pulls.open.contains_key(&0) && !pulls.open.contains_key(&1));
    }

    fn empty_snapshot(node: u64, hi: u64) -> Delta {
        Delta {
            actor: test_actor(node),
            lo: 0,
            hi,
            trim: 0,
            snapshot: true,
            slots: Vec::new(),
        }
    }

    #[test]
    fn reply_completes_when_all_parts_arrive_in_any_order() {
        let mut pull = test_pull();
        let stage = |pull: &mut Pull, index| {
            pull.buffer_reply_part(7, index, 3, vec![empty_snapshot(5, 9)], vec![])
        };
        assert_eq!(stage(&mut pull, 2), ReplyProgress::Waiting);
        assert_eq!(stage(&mut pull, 0), ReplyProgress::Waiting);
        assert_eq!(
            stage(&mut pull, 0),
            ReplyProgress::Waiting,
            "a repeated part"
        );
        let whole = ReplyProgress::Complete(vec![empty_snapshot(5, 9)], vec![]);
        assert_eq!(stage(&mut pull, 1), whole);
    }

    #[test]
    fn parts_of_two_snapshots_never_mix() {
        let mut pull = test_pull();
        let first = pull.buffer_reply_part(7, 0, 2, vec![empty_snapshot(5, 9)], vec![]);
        assert_eq!(first, ReplyProgress::Waiting);
        let other = pull.buffer_reply_part(8, 1, 2, vec![empty_snapshot(5, 10)], vec![]);
        assert_eq!(other, ReplyProgress::Waiting);
        let rest = pull.buffer_reply_part(8, 0, 2, vec![empty_snapshot(5, 10)], vec![]);
        assert_eq!(
            rest,
            ReplyProgress::Complete(vec![empty_snapshot(5, 10)], vec![])
        );
    }

    #[test]
    fn inconsistent_reply_parts_are_rejected() {
        let staged = |index, count| test_pull().buffer_reply_part(7, index, count, vec![], vec![]);
        let too_many = u16::try_from(limits::PARTS + 1).expect("small");
        for (index, count) in [(0, 0), (2, 2), (0, too_many)] {
            assert_eq!(staged(index, count), ReplyProgress::Malformed);
        }
        let mut pull = test_pull();
        assert_eq!(
            pull.buffer_reply_part(7, 0, 2, vec![], vec![]),
            ReplyProgress::Waiting
        );
        assert_eq!(
            pull.buffer_reply_part(7, 1, 3, vec![], vec![]),
            ReplyProgress::Malformed
        );
        let mut split = super::tests::test_pull();
        split.buffer_reply_part(7, 0, 2, vec![empty_snapshot(5, 9)], vec![]);
        let other_end = split.buffer_reply_part(7, 1, 2, vec![empty_snapshot(5, 8)], vec![]);
        assert_eq!(other_end, ReplyProgress::Malformed);
    }

    #[test]
    fn pull_requests_claimed_logs_and_logs_in_its_range() {
        let mut pull = test_pull();
        assert!(pull.requests_log_of(test_actor(5)));
        assert!(!pull.requests_log_of(test_actor(6)));
        pull.cover = Some(Cover {
            first: test_actor(6),
            last: test_actor(8),
        });
        assert!(pull.requests_log_of(test_actor(8)) && !pull.requests_log_of(test_actor(9)));
    }
}
