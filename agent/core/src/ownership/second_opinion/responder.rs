//! Answers other members' requests for a second opinion, with one probe per request.

use core::time::Duration;
use std::collections::BTreeMap;

use watchfire_wire::message::replica::{Opinion, ProbeRequest};
use watchfire_wire::timing::{Deadlines, TokenBucket};
use watchfire_wire::{Actor, CheckId, NodeId, Time, Vote};

use crate::limits;

/// Serves peers' second-opinion requests. A request causes one probe, however often it is resent.
/// Probes are rate-limited, and this node abstains beyond the limit.
#[derive(Clone, Debug)]
pub(crate) struct Responder {
    pending: BTreeMap<u64, Pending>,
    /// The accepted requests, each with its vote once there is one. Entries are kept beyond the
    /// request's deadline, to recognize retries and delayed duplicates.
    known: BTreeMap<(Actor, u64), Option<Vote>>,
    /// The highest expired request number of each requester's current instance. Numbers increase,
    /// so a request up to this number is late or replayed, and is ignored.
    expired: BTreeMap<NodeId, (Actor, u64)>,
    /// The probe ID, requester and request number of each entry of `known`, by expiry time.
    by_time: Deadlines<(u64, Actor, u64)>,
    next: u64,
    rate: TokenBucket,
    /// The replies that are waiting to be sent, by requester.
    answers: BTreeMap<Actor, Vec<Opinion>>,
}

#[derive(Clone, Copy, Debug)]
struct Pending {
    /// The requester and its request number.
    requester: (Actor, u64),
    check: CheckId,
}

/// The result of handling a vote request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum VoteAdmission {
    /// The request was accepted, and its check must be probed once with this probe ID.
    Probe(u64),
    /// The request is a duplicate or has expired, so it needs no probe.
    Known,
    /// The request was answered with an abstention.
    Refused,
}

impl Default for Responder {
    fn default() -> Self {
        Self {
            pending: BTreeMap::new(),
            known: BTreeMap::new(),
            expired: BTreeMap::new(),
            by_time: Deadlines::default(),
            next: 0,
            rate: TokenBucket::new(limits::OPINIONS_PER_S, limits::OPINIONS_BURST),
            answers: BTreeMap::new(),
        }
    }
}

impl Responder {
    pub(crate) fn next_timeout(&self) -> Time {
        self.by_time.next()
    }

    /// Sets the limit on probes to `per_s`, or to [`limits::OPINIONS_PER_S`] if that is higher.
    pub(crate) fn raise_rate_limit(&mut self, per_s: u32) {
        self.rate
            .scale_to_rate(per_s.max(limits::OPINIONS_PER_S).into());
    }

    /// Handles a vote request from the live member `from`. `able` is whether this node can probe
    /// the check, and `linger` is how long the request is remembered after it expires.
    pub(crate) fn on_vote_request(
        &mut self,
        now: Time,
        from: Actor,
        question: ProbeRequest,
        able: bool,
        linger: Duration,
    ) -> VoteAdmission {
        let ProbeRequest {
            request_id, check, ..
        } = question;
        match self.known.get(&(from, request_id)) {
            Some(Some(answer)) => {
                let answer = *answer;
                self.queue_reply(from, request_id, check, answer);
                return VoteAdmission::Known;
            }
            Some(None) => return VoteAdmission::Known,
            None if self.is_expired(from, request_id) => return VoteAdmission::Known,
            None => {}
        }
        let full = self.known.len() >= limits::OPINIONS;
        if !able || full || !self.rate.try_acquire(now) {
            self.queue_reply(from, request_id, check, Vote::Abstain);
            return VoteAdmission::Refused;
        }
        self.next += 1;
        let (id, requester) = (self.next, (from, request_id));
        // The number may expire only when no request with a lower number can be in transit.
        let until = now + question.wait() + linger;
        self.known.insert(requester, None);
        self.by_time.insert((id, from, request_id), until);
        self.pending.insert(id, Pending { requester, check });
        VoteAdmission::Probe(id)
    }

    /// Returns the check of the pending probe `id`.
    pub(crate) fn pending_check(&self, id: u64) -> Option<CheckId> {
        self.pending.get(&id).map(|pending| pending.check)
    }

    /// Records the result of the probe `id`, and queues the reply. Returns `false` if the request
    /// has expired.
    pub(crate) fn on_probe_result(&mut self, id: u64, answer: Vote) -> bool {
        let Some(Pending { requester, check }) = self.pending.remove(&id) else {
            return false;
        };
        self.known.insert(requester, Some(answer));
        self.queue_reply(requester.0, requester.1, check, answer);
        true
    }

    pub(crate) fn has_replies(&self) -> bool {
        !self.answers.is_empty()
    }

    /// Removes and returns the queued votes, grouped by requester.
    pub(crate) fn take_replies(&mut self) -> BTreeMap<Actor, Vec<Opinion>> {
        core::mem::take(&mut self.answers)
    }

    /// Returns whether more than [`limits::REQUESTERS`] requesters are remembered.
    pub(crate) fn has_too_many_requesters(&self) -> bool {
        self.expired.len() > limits::REQUESTERS
    }

    /// Removes the requests that have expired by `now`.
    pub(crate) fn tick(&mut self, now: Time) {
        while let Some((id, requester, request_id)) = self.by_time.pop_due(now) {
            self.pending.remove(&id);
            self.known.remove(&(requester, request_id));
            self.mark_expired(requester, request_id);
        }
    }

    /// Returns whether `request_id` is at most the highest expired request number of `requester`.
    fn is_expired(&self, requester: Actor, request_id: u64) -> bool {
        let expired = self.expired.get(&requester.node);
        expired.is_some_and(|&(actor, last)| actor == requester && request_id <= last)
    }

    fn mark_expired(&mut self, requester: Actor, request_id: u64) {
        let expired = self
            .expired
            .entry(requester.node)
            .or_insert((requester, request_id));
        if expired.0 == requester {
            expired.1 = expired.1.max(request_id);
        } else {
            *expired = (requester, request_id);
        }
    }

    /// Removes the expired request numbers of nodes that are no longer members.
    pub(crate) fn forget_non_members(&mut self, is_member: impl Fn(NodeId) -> bool) {
        self.expired.retain(|&node, _| is_member(node));
    }

    fn queue_reply(&mut self, to: Actor, request_id: u64, check: CheckId, answer: Vote) {
        let opinion = Opinion {
            request_id,
            check,
            answer,
        };
        self.answers.entry(to).or_default().push(opinion);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::test_actor as actor;

    const CHECK: CheckId = CheckId([3; 16]);
    const LINGER: Duration = Duration::from_secs(2);

    fn vote_request(request_id: u64) -> ProbeRequest {
        ProbeRequest::new(request_id, CHECK, Duration::from_millis(500))
    }

    #[test]
    fn a_repeated_request_is_probed_once() {
        let mut responder = Responder::default();
        let mut probes = Vec::new();
        let mut answered = Vec::new();
        for at_ms in [0, 100, 300, 499, 600, 5_000] {
            let now = Time::from_millis(at_ms);
            responder.tick(now);
            if let VoteAdmission::Probe(id) =
                responder.on_vote_request(now, actor(2), vote_request(7), true, LINGER)
            {
                probes.push(at_ms);
                assert!(responder.on_probe_result(id, Vote::Pass));
            }
            if !responder.take_replies().is_empty() {
                answered.push(at_ms);
            }
        }
        assert_eq!(probes, [0], "one probe");
        assert_eq!(answered, [0, 100, 300, 499, 600], "an answer may be lost");
        let now = Time::from_millis(6_000);
        let taken = responder.on_vote_request(now, actor(2), vote_request(8), true, LINGER);
        std::assert_matches!(taken, VoteAdmission::Probe(_));
    }

    #[test]
    fn a_node_abstains_if_it_cannot_probe_or_is_rate_limited() {
        let mut responder = Responder::default();
        let now = Time::from_millis(1_000);
        let taken = responder.on_vote_request(now, actor(2), vote_request(1), false, LINGER);
        assert_eq!(taken, VoteAdmission::Refused);
        let answers = responder.take_replies();
        assert_eq!(answers[&actor(2)][0].answer, Vote::Abstain);
        let probes = (2..5_000)
            .filter(|&request_id| {
                let taken = responder.on_vote_request(
                    now,
                    actor(2),
                    vote_request(request_id),
                    true,
                    LINGER,
                );
                matches!(taken, VoteAdmission::Probe(_))
            })
            .count();
        assert_eq!(probes, limits::OPINIONS_BURST as usize);
    }
}
