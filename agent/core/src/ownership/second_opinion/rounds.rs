//! Runs second-opinion rounds: before a check turns Down, the next-ranked members probe it once.
//!
//! Each check has at most one round. A peer that abstains is replaced by the next rank, and a tie
//! adds one more peer. Requests are rate-limited. A round that cannot send any request waits, and
//! eventually counts as unanswered. The votes are evaluated in `tally`.

use core::time::Duration;
use std::collections::BTreeMap;

use smallvec::SmallVec;
use watchfire_wire::message::replica::{Opinion, ProbeRequest};
use watchfire_wire::timing::{Deadlines, TokenBucket};
use watchfire_wire::{CheckId, NodeId, Time, Vote};

use crate::limits;
use crate::ownership::checks::CheckIx;
use crate::ownership::config::OwnershipConfig;

/// The number of simultaneous rounds from which requests and votes may wait for a batch. Each round
/// then has the longer deadline of an overloaded node.
const BATCHED_ROUNDS: usize = 8;

/// The second-opinion rounds that are in progress.
#[derive(Clone, Debug)]
pub(crate) struct OpinionRounds {
    rounds: BTreeMap<CheckIx, Round>,
    /// The results of the rounds that ended before this node's deciding probe.
    pub(crate) early: BTreeMap<CheckIx, RoundResult>,
    by_request: BTreeMap<u64, CheckIx>,
    by_time: Deadlines<CheckIx>,
    last_request_id: u64,
    rate: TokenBucket,
    /// The time until which rounds have the longer deadline, because a vote has missed its round.
    congested_until: Time,
    /// The requests that are waiting to be sent, by peer.
    questions: BTreeMap<NodeId, Vec<ProbeRequest>>,
}

/// The failing check on which peers vote in a second opinion.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Subject {
    pub(crate) ix: CheckIx,
    pub(crate) check: CheckId,
    pub(crate) timeout: Duration,
    /// The time at which votes on this failure were first requested, possibly in an earlier round.
    pub(crate) since: Time,
    /// The number of peers, in rank order, that this round skips because they did not reply in
    /// earlier rounds. A partly isolated node thereby finds the peers that it can still reach.
    pub(crate) skip: usize,
}

/// The result of an attempt to start a second-opinion round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RoundStart {
    /// A round for the check is in progress.
    Running {
        /// Whether this attempt started the round.
        new: bool,
    },
    /// No peer is available to vote.
    NoPeers,
}

/// The votes of a finished second-opinion round.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RoundResult {
    pub(crate) ix: CheckIx,
    pub(crate) agreed: u8,
    pub(crate) dissented: u8,
    /// Whether all requested peers replied.
    pub(super) complete: bool,
    pub(super) requested_at: Time,
    /// The time at which votes on this failure were first requested, possibly in an earlier round.
    pub(crate) since: Time,
    /// The requested peers, each with its vote if it replied.
    pub(crate) votes: Vec<(NodeId, Option<Vote>)>,
    /// The number of peers that the next round skips.
    pub(super) skip: usize,
}

impl RoundResult {
    /// Returns the result of a round on `ix` that ends at once, because no peer can vote.
    pub(super) const fn without_peers(ix: CheckIx, now: Time) -> Self {
        Self {
            ix,
            agreed: 0,
            dissented: 0,
            complete: true,
            requested_at: now,
            since: now,
            skip: 0,
            votes: Vec::new(),
        }
    }
}

/// The current time, settings and voter selection that second-opinion rounds need.
#[derive(Clone, Copy)]
pub(crate) struct RoundEnv<'a> {
    pub(crate) now: Time,
    pub(crate) config: &'a OwnershipConfig,
    /// Whether this node is overloaded. Replies are then late too, so the round waits longer and
    /// resends less often, because retries would add to the delay.
    pub(crate) late: bool,
    pub(crate) peers: Peers<'a>,
}

/// A function that selects further voters for a check, in order of preference. Its arguments are
/// the check, a predicate for the peers that were already requested, and the maximum count.
pub(crate) type Peers<'a> = &'a dyn Fn(CheckIx, &dyn Fn(NodeId) -> bool, usize) -> Vec<NodeId>;

#[derive(Clone, Debug)]
struct Round {
    subject: Subject,
    /// The requested peers, each with its vote if it has replied.
    peers: SmallVec<(NodeId, Option<Vote>), { limits::VOTERS }>,
    /// The request number sent to each of `peers`. A peer ignores numbers up to the highest one
    /// that it has seen expire, so a peer that is added late in a long round needs a new number.
    request_ids: SmallVec<u64, { limits::VOTERS }>,
    requested_at: Time,
    ends: Time,
    due: Time,
}

impl Round {
    fn count_votes(&self, vote: Vote) -> usize {
        let cast = self.peers.iter().filter(|(_, cast)| *cast == Some(vote));
        cast.count()
    }

    /// Returns whether all peers have replied, and the fail and pass votes are tied.
    fn is_tied(&self) -> bool {
        let (agreed, dissented) = (self.count_votes(Vote::Fail), self.count_votes(Vote::Pass));
        agreed > 0 && agreed == dissented && !self.awaits_votes()
    }

    fn awaits_votes(&self) -> bool {
        self.peers.iter().any(|(_, cast)| cast.is_none())
    }

    fn to_result(&self) -> RoundResult {
        let count = |vote| u8::try_from(self.count_votes(vote)).unwrap_or(u8::MAX);
        RoundResult {
            ix: self.subject.ix,
            agreed: count(Vote::Fail),
            dissented: count(Vote::Pass),
            complete: !self.awaits_votes(),
            requested_at: self.requested_at,
            since: self.subject.since,
            skip: self.subject.skip + self.peers.iter().filter(|it| it.1.is_none()).count(),
            votes: self.peers.to_vec(),
        }
    }
}

/// The maximum time between retries, as a multiple of [`OwnershipConfig::opinion_repeat`].
const MAX_RETRY_FACTOR: u32 = 4;

impl OpinionRounds {
    /// Creates an empty set of rounds, with request numbers that count up from `first`. Agent
    /// instances must use distinct ranges, so that a reply to one is never accepted by another.
    pub(crate) fn with_first_request_id(first: u64) -> Self {
        Self {
            rounds: BTreeMap::new(),
            early: BTreeMap::new(),
            by_request: BTreeMap::new(),
            by_time: Deadlines::default(),
            last_request_id: first,
            rate: TokenBucket::new(limits::VOTE_REQUESTS_PER_S, limits::VOTE_REQUESTS_BURST),
            questions: BTreeMap::new(),
            congested_until: Time::ZERO,
        }
    }

    pub(crate) fn next_timeout(&self) -> Time {
        self.by_time.next()
    }

    /// Sets the limit on requests to `per_s`, or to [`limits::VOTE_REQUESTS_PER_S`] if that is higher.
    pub(crate) fn raise_rate_limit(&mut self, per_s: u32) {
        self.rate
            .scale_to_rate(per_s.max(limits::VOTE_REQUESTS_PER_S).into());
    }

    /// Queues a request to `peer` that belongs to no round and is not repeated. `build` creates the
    /// request from its ID, which is also returned.
    pub(crate) fn queue_single_request(
        &mut self,
        peer: NodeId,
        build: impl FnOnce(u64) -> ProbeRequest,
    ) -> u64 {
        self.last_request_id += 1;
        self.questions
            .entry(peer)
            .or_default()
            .push(build(self.last_request_id));
        self.last_request_id
    }

    /// Starts collecting peers' votes on `subject`, unless a round for it is already in progress.
    pub(crate) fn start_round(&mut self, env: RoundEnv<'_>, subject: Subject) -> RoundStart {
        if self.rounds.contains_key(&subject.ix) {
            return RoundStart::Running { new: false };
        }
        let RoundEnv { now, config, .. } = env;
        let mut round = Self::new_round(now, subject, config.opinion_bound, config);
        if !self.add_voters(env, &mut round) {
            return RoundStart::NoPeers;
        }
        self.insert_round(round);
        RoundStart::Running { new: true }
    }

    /// Schedules another round on `subject` shortly, after one that had too few votes.
    pub(super) fn schedule_retry(&mut self, now: Time, subject: Subject, config: &OwnershipConfig) {
        if !self.rounds.contains_key(&subject.ix) {
            let round = Self::new_round(now, subject, config.opinion_repeat, config);
            self.insert_round(round);
        }
    }

    /// Cancels the round for `ix`, if one is running.
    pub(crate) fn cancel_round(&mut self, ix: CheckIx) {
        let _ = self.remove_round(ix);
        self.early.remove(&ix);
    }

    /// Records a vote from the peer `from`. Returns the round's result if the vote completes it.
    pub(crate) fn on_vote_received(
        &mut self,
        env: RoundEnv<'_>,
        from: NodeId,
        opinion: Opinion,
    ) -> Option<RoundResult> {
        let Some(&ix) = self.by_request.get(&opinion.request_id) else {
            if opinion.answer == Vote::Fail {
                self.congested_until = env.now + env.config.opinion_bound;
            }
            return None;
        };
        if self.rounds.get(&ix)?.subject.check != opinion.check {
            return None;
        }
        self.record_vote(env, ix, from, opinion.answer)
    }

    /// Counts the departed `node` as abstaining, and returns the rounds that this completes.
    pub(crate) fn on_peer_departed(&mut self, env: RoundEnv<'_>, node: NodeId) -> Vec<RoundResult> {
        let waits = |round: &Round| round.peers.contains(&(node, None));
        let rounds = self.rounds.iter().filter(|(_, round)| waits(round));
        let waiting: Vec<CheckIx> = rounds.map(|(&ix, _)| ix).collect();
        waiting
            .into_iter()
            .filter_map(|ix| self.record_vote(env, ix, node, Vote::Abstain))
            .collect()
    }

    /// Resends unanswered requests, and returns the rounds that have ended.
    pub(crate) fn tick(&mut self, env: RoundEnv<'_>) -> Vec<RoundResult> {
        let RoundEnv { now, config, .. } = env;
        let mut over = Vec::new();
        while let Some(ix) = self.by_time.first_due(now)
            && let Some(mut round) = self.remove_round(ix)
        {
            // A stall of this node does not count towards the wait for an unconfirmed Down.
            round.subject.since += now.saturating_duration_since(round.due);
            if round.peers.is_empty() {
                let found = self.add_voters(env, &mut round);
                if !found || round.peers.is_empty() && round.ends <= now {
                    // A round in which the rate limit allowed no request counts as unanswered.
                    let complete = !found;
                    over.push(RoundResult {
                        complete,
                        ..round.to_result()
                    });
                } else {
                    self.insert_round(round);
                }
                continue;
            }
            if self.rounds.len() >= BATCHED_ROUNDS || now < self.congested_until {
                let deadline = config.opinion_deadline(round.subject.timeout, true);
                round.ends = round.ends.max(round.requested_at + deadline);
            }
            if round.ends <= now || !round.awaits_votes() {
                over.push(round.to_result());
                continue;
            }
            // A hanging probe yields a vote only when it times out. Back off until then, because in
            // a mass failure the retries would take bandwidth from slot replication.
            let waited = now.saturating_duration_since(round.requested_at);
            let most = config.opinion_repeat * MAX_RETRY_FACTOR;
            let wait = waited.clamp(config.opinion_repeat, most);
            round.due = round.ends.min(now + wait);
            self.queue_requests(now, &round, 0);
            self.insert_round(round);
        }
        over
    }

    pub(crate) fn has_requests(&self) -> bool {
        !self.questions.is_empty()
    }

    /// Removes and returns the queued vote requests, grouped by peer.
    pub(crate) fn take_requests(&mut self) -> BTreeMap<NodeId, Vec<ProbeRequest>> {
        core::mem::take(&mut self.questions)
    }

    fn new_round(now: Time, subject: Subject, lasts: Duration, config: &OwnershipConfig) -> Round {
        Round {
            subject,
            request_ids: SmallVec::new(),
            peers: SmallVec::new(),
            requested_at: now,
            ends: now + lasts,
            due: now + config.opinion_repeat.min(lasts),
        }
    }

    fn remove_round(&mut self, ix: CheckIx) -> Option<Round> {
        let round = self.rounds.remove(&ix)?;
        for request_id in &round.request_ids {
            self.by_request.remove(request_id);
        }
        self.by_time.reschedule(ix, round.due, Time::NEVER);
        Some(round)
    }

    fn insert_round(&mut self, round: Round) {
        let ix = round.subject.ix;
        self.by_request
            .extend(round.request_ids.iter().map(|&request_id| (request_id, ix)));
        self.by_time.insert(ix, round.due);
        self.rounds.insert(ix, round);
    }

    /// Requests votes from further peers until `round` has enough. Returns `false` if no peer is
    /// available. If the rate limit allows no request, the round waits.
    fn add_voters(&mut self, env: RoundEnv<'_>, round: &mut Round) -> bool {
        let RoundEnv {
            now,
            config,
            peers,
            late,
        } = env;
        let wanted = config.opinions.min(limits::VOTERS) + usize::from(round.is_tied());
        let before = round.peers.len();
        let silent = round.count_votes(Vote::Abstain);
        let room = wanted
            .saturating_sub(before - silent)
            .min(limits::VOTERS_CONTACTED - before);
        let requested = |node| round.peers.iter().any(|&(peer, _)| peer == node);
        let mut found = peers(round.subject.ix, &requested, round.subject.skip + room);
        if found.len() <= round.subject.skip {
            round.subject.skip = 0;
        }
        found.drain(..round.subject.skip);
        found.truncate(room);
        if found.is_empty() {
            return false;
        }
        for peer in found {
            if self.rate.try_acquire(now) {
                round.peers.push((peer, None));
            }
        }
        if round.peers.len() == before {
            round.due = (now + config.opinion_repeat).min(round.ends);
            return true;
        }
        if before == 0 {
            round.requested_at = now;
        }
        self.last_request_id += 1;
        round
            .request_ids
            .resize(round.peers.len(), self.last_request_id);
        let timeout = round.subject.timeout;
        let late = late || self.rounds.len() >= BATCHED_ROUNDS;
        round.ends = (now + config.opinion_deadline(timeout, late))
            .min(round.requested_at + config.round_deadline(timeout));
        let times = if late { MAX_RETRY_FACTOR } else { 1 };
        round.due = (now + config.opinion_repeat * times).min(round.ends);
        self.queue_requests(now, round, before);
        true
    }

    /// Records the vote of `from`, and adds a peer after an abstention or a tie. Returns the
    /// round's result if no vote is outstanding.
    fn record_vote(
        &mut self,
        env: RoundEnv<'_>,
        ix: CheckIx,
        from: NodeId,
        answer: Vote,
    ) -> Option<RoundResult> {
        let mut round = self.remove_round(ix)?;
        for (peer, cast) in &mut round.peers {
            if *peer == from && cast.is_none() {
                *cast = Some(answer);
            }
        }
        if answer == Vote::Abstain || round.is_tied() {
            let _ = self.add_voters(env, &mut round);
        }
        if round.awaits_votes() {
            self.insert_round(round);
            return None;
        }
        Some(round.to_result())
    }

    /// Queues a request to each peer of `round` that has not replied, starting at index `from`.
    fn queue_requests(&mut self, now: Time, round: &Round, from: usize) {
        for (&(peer, cast), &request_id) in round.peers.iter().zip(&round.request_ids).skip(from) {
            if cast.is_none() {
                let question = ProbeRequest::new(
                    request_id,
                    round.subject.check,
                    round.ends.saturating_duration_since(now),
                );
                let questions = self.questions.entry(peer).or_default();
                // Replace a queued copy of the request, so that it is not sent twice.
                questions.retain(|other| other.request_id != question.request_id);
                questions.push(question);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SUBJECT: Subject = Subject {
        skip: 0,
        ix: 7,
        check: CheckId([1; 16]),
        timeout: Duration::from_millis(500),
        since: Time::ZERO,
    };

    fn peer_selector(of: u64) -> impl Fn(CheckIx, &dyn Fn(NodeId) -> bool, usize) -> Vec<NodeId> {
        move |_, requested, room| {
            let all = (1..=of).map(NodeId);
            all.filter(|&node| !requested(node)).take(room).collect()
        }
    }

    const fn round_env<'a>(
        now: Time,
        config: &'a OwnershipConfig,
        peers: Peers<'a>,
    ) -> RoundEnv<'a> {
        RoundEnv {
            now,
            config,
            late: false,
            peers,
        }
    }

    fn latest_reply(rounds: &OpinionRounds, answer: Vote) -> Opinion {
        Opinion {
            request_id: rounds.last_request_id,
            check: SUBJECT.check,
            answer,
        }
    }

    /// An abstention or a tie adds a voter. Otherwise, a round ends with too few votes.
    #[test]
    fn an_abstention_or_a_tie_adds_another_voter() {
        let config = OwnershipConfig::default();
        let mut rounds = OpinionRounds::with_first_request_id(0);
        let now = Time::from_millis(1_000);
        let peers = peer_selector(5);
        let take_vote = |rounds: &mut OpinionRounds, node, answer| {
            let opinion = latest_reply(rounds, answer);
            let result =
                rounds.on_vote_received(round_env(now, &config, &peers), NodeId(node), opinion);
            let requested: Vec<u64> = rounds.take_requests().keys().map(|node| node.0).collect();
            (result, requested)
        };
        let requested = rounds.start_round(round_env(now, &config, &peers), SUBJECT);
        assert_eq!(requested, RoundStart::Running { new: true });
        let first: Vec<u64> = rounds.take_requests().keys().map(|node| node.0).collect();
        assert_eq!(first, [1, 2]);
        assert_eq!(take_vote(&mut rounds, 1, Vote::Abstain), (None, vec![3]));
        assert_eq!(take_vote(&mut rounds, 2, Vote::Fail), (None, vec![]));
        assert_eq!(take_vote(&mut rounds, 3, Vote::Pass), (None, vec![4]));
        let (result, _) = take_vote(&mut rounds, 4, Vote::Fail);
        let result = result.expect("all peers have voted");
        assert_eq!((result.agreed, result.dissented), (2, 1));
        assert_eq!(rounds.next_timeout(), Time::NEVER);
    }

    /// Rounds of votes are longer under overload, or after a late vote. Otherwise, in a mass
    /// failure, every vote misses its round.
    #[test]
    fn a_late_node_waits_for_late_answers() {
        let (config, peers) = (OwnershipConfig::default(), peer_selector(5));
        for (timeout_ms, late, waits_ms) in [
            (500, false, 650),
            (500, true, 2_000),
            (10_000, false, 10_150),
            (10_000, true, 11_500),
        ] {
            let timeout = Duration::from_millis(timeout_ms);
            let env_at = |now| RoundEnv {
                late,
                ..round_env(now, &config, &peers)
            };
            let (mut rounds, mut now) = (OpinionRounds::with_first_request_id(0), Time::ZERO);
            rounds.start_round(env_at(now), Subject { timeout, ..SUBJECT });
            while rounds.tick(env_at(now)).is_empty() {
                now = rounds.next_timeout();
            }
            assert_eq!(now, Time::from_millis(waits_ms));
        }
    }

    #[test]
    fn a_tie_breaker_gets_a_whole_timeout_and_a_number_that_has_not_expired() {
        let (config, peers) = (OwnershipConfig::default(), peer_selector(5));
        let at = |ms| round_env(Time::from_millis(ms), &config, &peers);
        let timeout = Duration::from_secs(10);
        let mut rounds = OpinionRounds::with_first_request_id(0);
        rounds.start_round(at(0), Subject { timeout, ..SUBJECT });
        let (pass, fail) = (
            latest_reply(&rounds, Vote::Pass),
            latest_reply(&rounds, Vote::Fail),
        );
        rounds.start_round(at(1), Subject { ix: 8, ..SUBJECT });
        let short_round = rounds.last_request_id;
        assert_eq!(rounds.on_vote_received(at(5), NodeId(1), pass), None);
        assert_eq!(rounds.on_vote_received(at(10_000), NodeId(2), fail), None);
        let question = rounds.take_requests()[&NodeId(3)][0];
        assert_eq!(question.wait(), Duration::from_millis(10_150));
        assert!(question.request_id > short_round);
        let last = latest_reply(&rounds, Vote::Pass);
        let result = rounds
            .on_vote_received(at(19_000), NodeId(3), last)
            .unwrap();
        assert_eq!((result.agreed, result.dissented), (1, 2));
    }

    #[test]
    fn rate_limited_rounds_wait_and_then_count_as_unanswered() {
        let config = OwnershipConfig::default();
        let mut rounds = OpinionRounds::with_first_request_id(0);
        let mut now = Time::from_millis(1_000);
        let peers = peer_selector(5);
        for ix in 0..10_000 {
            let subject = Subject { ix, ..SUBJECT };
            assert_eq!(
                rounds.start_round(round_env(now, &config, &peers), subject),
                RoundStart::Running { new: true }
            );
        }
        let questions: usize = rounds.take_requests().values().map(Vec::len).sum();
        assert_eq!(questions, limits::VOTE_REQUESTS_BURST as usize);
        let mut over = 0;
        let mut questions = 0;
        while rounds.next_timeout() <= Time::from_millis(8_000) {
            now = rounds.next_timeout();
            over += rounds.tick(round_env(now, &config, &peers)).len();
            let repeats: usize = rounds.take_requests().values().map(Vec::len).sum();
            questions += repeats;
        }
        assert_eq!(over, 10_000);
        // Each request is resent a few times within its timeout of half a second.
        assert!(
            questions < 8 * limits::VOTE_REQUESTS_BURST as usize,
            "{questions}"
        );
    }

    #[test]
    fn a_round_without_peers_ends_without_votes() {
        let config = OwnershipConfig::default();
        let mut rounds = OpinionRounds::with_first_request_id(0);
        let now = Time::from_millis(1_000);
        assert_eq!(
            rounds.start_round(round_env(now, &config, &peer_selector(0)), SUBJECT),
            RoundStart::NoPeers
        );
        rounds.schedule_retry(now, SUBJECT, &config);
        let later = rounds.next_timeout();
        assert_eq!(later, now + config.opinion_repeat);
        let result = rounds.tick(round_env(later, &config, &peer_selector(0)));
        assert_eq!(result.len(), 1);
        assert!(result[0].votes.is_empty());
    }
}
