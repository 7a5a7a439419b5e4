//! POP-wide probe queries. At an operator's request, every living member probes a check once and
//! returns the detailed result. A query never changes a verdict.

use core::time::Duration;
use std::collections::{BTreeMap, VecDeque};

use watchfire_wire::message::replica::{ProbeRequest, ProbeSummary};
use watchfire_wire::timing::TokenBucket;
use watchfire_wire::{Actor, CheckId, NodeId, Time, Unmeasured};

use crate::limits::{
    QUERIES, QUERIES_ANSWERED, QUERIES_BURST, QUERIES_PER_S, QUERY_GAP, QUERY_GRACE_PERIOD,
    QUERY_RETRY_INTERVAL,
};

/// The error that is returned if a POP-wide probe query cannot be started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TooManyQueries {
    /// This node is already running the maximum number of concurrent queries.
    #[error(
        "{QUERIES} POP-wide probe queries are already running, which is the limit; retry when one has finished"
    )]
    AtOnce,
}

/// The probe result of each queried member. The result is `None` if the member did not answer.
pub type QueryResults = Vec<(NodeId, Option<ProbeSummary>)>;

/// The POP-wide probe queries that this node has started, and the requests that it serves for other
/// members.
#[derive(Clone, Debug)]
pub(crate) struct PopQueries {
    running: BTreeMap<u64, RunningQuery>,
    next: u64,
    /// The accepted probe requests, oldest first. Their results are cached, because a request is
    /// repeated if the reply is lost.
    accepted: VecDeque<AcceptedRequest>,
    rate: TokenBucket,
    /// The replies that wait to be sent, as (requester, query ID, check, result).
    answers: Vec<(Actor, u64, CheckId, ProbeSummary)>,
    send_at: Time,
}

#[derive(Clone, Debug)]
struct RunningQuery {
    check: CheckId,
    deadline: Time,
    results: QueryResults,
    /// The index in `results` of the next member to query. It wraps around while results are
    /// missing.
    next_member: usize,
    /// The earliest time at which the current pass over the members may send requests.
    next_pass_at: Time,
}

#[derive(Clone, Copy, Debug)]
struct AcceptedRequest {
    number: u64,
    /// The member that requested the probe, or `None` if this node started the query.
    requester: Option<Actor>,
    query: u64,
    check: CheckId,
    expires: Time,
    summary: Option<ProbeSummary>,
}

impl PopQueries {
    /// Creates an empty set of queries whose IDs follow `first`. No other agent instance may use
    /// the same IDs.
    pub(crate) const fn with_ids_after(first: u64) -> Self {
        Self {
            running: BTreeMap::new(),
            next: first,
            accepted: VecDeque::new(),
            rate: TokenBucket::new(QUERIES_PER_S, QUERIES_BURST),
            answers: Vec::new(),
            send_at: Time::ZERO,
        }
    }

    /// Starts a query in which `me` and `others` each probe `check`. Returns the query ID and the
    /// request ID for this node's own probe.
    pub(crate) fn start_query(
        &mut self,
        now: Time,
        check: CheckId,
        timeout: Duration,
        me: NodeId,
        others: impl Iterator<Item = NodeId>,
    ) -> Result<(u64, u64), TooManyQueries> {
        if self.running.len() >= QUERIES {
            return Err(TooManyQueries::AtOnce);
        }
        self.next += 1;
        let query = self.next;
        let mut results: QueryResults = vec![(me, None)];
        results.extend(others.map(|node| (node, None)));
        // The deadline leaves time for two paced passes over all members.
        let pass_duration = QUERY_GAP * u32::try_from(results.len()).unwrap_or(u32::MAX);
        let deadline = now + timeout * 2 + QUERY_GRACE_PERIOD + pass_duration * 2;
        let round = RunningQuery {
            check,
            deadline,
            results,
            next_member: 1,
            next_pass_at: now,
        };
        self.running.insert(query, round);
        self.send_at = now;
        Ok((
            query,
            self.accept_request(now, None, query, check, deadline),
        ))
    }

    /// Handles a probe request from the living member `from`. `able` is whether this node can probe
    /// the check. Returns a request ID if a probe must be started, and `None` if the request is a
    /// duplicate or is refused.
    pub(crate) fn on_request_received(
        &mut self,
        now: Time,
        from: Actor,
        question: ProbeRequest,
        able: bool,
    ) -> Option<u64> {
        let (query, check) = (question.request_id, question.check);
        self.remove_expired_requests(now);
        let known = self
            .accepted
            .iter()
            .find(|it| it.requester == Some(from) && it.query == query);
        if let Some(known) = known {
            if let Some(summary) = known.summary {
                self.answers.push((from, query, check, summary));
            }
            return None;
        }
        let refused = if !able {
            Some(Unmeasured::NotYet)
        } else if self.accepted.len() >= QUERIES_ANSWERED || !self.rate.try_acquire(now) {
            Some(Unmeasured::RateCapped)
        } else {
            None
        };
        if let Some(reason) = refused {
            self.answers
                .push((from, query, check, ProbeSummary::from_cause(reason.cause())));
            return None;
        }
        let wait = question.wait().min(QUERY_GRACE_PERIOD * 10);
        Some(self.accept_request(now, Some(from), query, check, now + wait))
    }

    /// Records the result of the local probe with the request ID `number`, and queues the reply if
    /// another member requested the probe.
    pub(crate) fn on_probe_finished(&mut self, number: u64, summary: ProbeSummary) {
        let Some(accepted) = self.accepted.iter_mut().find(|it| it.number == number) else {
            return;
        };
        accepted.summary = Some(summary);
        let (query, check) = (accepted.query, accepted.check);
        if let Some(requester) = accepted.requester {
            self.answers.push((requester, query, check, summary));
        } else if let Some(round) = self.running.get_mut(&query) {
            round.results[0].1 = Some(summary);
        }
    }

    /// Records the result that the member `from` returned for `query`.
    pub(crate) fn on_reply_received(
        &mut self,
        from: NodeId,
        query: u64,
        check: CheckId,
        summary: ProbeSummary,
    ) {
        let round = self.running.get_mut(&query);
        if let Some(round) = round.filter(|round| round.check == check)
            && let Some((_, result)) = round.results.iter_mut().skip(1).find(|it| it.0 == from)
        {
            result.get_or_insert(summary);
        }
    }

    /// Removes and returns the queries that are fully answered or have timed out.
    pub(crate) fn take_finished(&mut self, now: Time) -> Vec<(u64, QueryResults)> {
        if self.running.is_empty() {
            return Vec::new();
        }
        let finished = self.running.extract_if(.., |_, round| {
            round.deadline <= now || round.results.iter().all(|(_, summary)| summary.is_some())
        });
        let results = finished.map(|(query, round)| (query, round.results));
        results.collect()
    }

    /// Returns the next probe request and its recipient, if one is due. Requests are at least
    /// [`QUERY_GAP`] apart.
    pub(crate) fn take_due_request(&mut self, now: Time) -> Option<(NodeId, ProbeRequest)> {
        if now < self.send_at {
            return None;
        }
        self.send_at = now + QUERY_GAP;
        for (&query, round) in &mut self.running {
            while round.next_pass_at <= now {
                let at = round.next_member % round.results.len();
                round.next_member = at + 1;
                if at == 0 {
                    // Index 0 is this node, which needs no request. It marks the end of a pass.
                    round.next_pass_at = now.max(round.next_pass_at + QUERY_RETRY_INTERVAL);
                    continue;
                }
                let (node, summary) = round.results[at];
                if summary.is_none() {
                    let wait = round.deadline.saturating_duration_since(now);
                    let question = ProbeRequest::new(query, round.check, wait);
                    return Some((node, question));
                }
            }
        }
        None
    }

    pub(crate) fn take_pending_replies(&mut self) -> Vec<(Actor, u64, CheckId, ProbeSummary)> {
        core::mem::take(&mut self.answers)
    }

    pub(crate) fn next_timeout(&self) -> Time {
        let running = self.running.values();
        let next = running.map(|round| round.deadline.min(round.next_pass_at.max(self.send_at)));
        next.min().unwrap_or(Time::NEVER)
    }

    fn accept_request(
        &mut self,
        now: Time,
        requester: Option<Actor>,
        query: u64,
        check: CheckId,
        expires: Time,
    ) -> u64 {
        self.remove_expired_requests(now);
        self.next += 1;
        let number = self.next;
        self.accepted.push_back(AcceptedRequest {
            number,
            requester,
            query,
            check,
            expires,
            summary: None,
        });
        number
    }

    fn remove_expired_requests(&mut self, now: Time) {
        self.accepted.retain(|it| it.expires > now);
    }
}

#[cfg(test)]
mod tests {
    use watchfire_wire::Cause;

    use super::*;

    const CHECK: CheckId = CheckId([7; 16]);

    fn make_actor(node: u64) -> Actor {
        Actor {
            node: NodeId(node),
            epoch: 1,
            boot: 1,
        }
    }

    fn time_from_ms(ms: u64) -> Time {
        Time::from_millis(ms)
    }

    fn start_test_query(queries: &mut PopQueries) -> (u64, u64) {
        let others = [NodeId(2), NodeId(3)].into_iter();
        let second = Duration::from_secs(1);
        queries
            .start_query(time_from_ms(0), CHECK, second, NodeId(1), others)
            .unwrap()
    }

    #[test]
    fn requests_are_retried_and_silent_members_have_no_result() {
        let mut queries = PopQueries::with_ids_after(0);
        let (query, own) = start_test_query(&mut queries);
        let mut requested = Vec::new();
        let mut now = time_from_ms(0);
        while requested.len() < 4 {
            now = now.max(queries.next_timeout());
            requested.extend(queries.take_due_request(now).map(|(node, _)| node.0));
        }
        assert_eq!(requested, [2, 3, 2, 3], "requests are retried");
        assert!(now >= time_from_ms(500), "retries are paced: {now:?}");
        queries.on_probe_finished(own, ProbeSummary::from_cause(Cause::from_code(0)));
        queries.on_reply_received(
            NodeId(3),
            query,
            CHECK,
            ProbeSummary::from_cause(Cause::from_code(5)),
        );
        queries.on_reply_received(
            NodeId(9),
            query,
            CHECK,
            ProbeSummary::from_cause(Cause::from_code(5)),
        );
        queries.on_reply_received(
            NodeId(2),
            query,
            CheckId([8; 16]),
            ProbeSummary::from_cause(Cause::from_code(5)),
        );
        assert_eq!(queries.take_finished(now), []);
        let deadline = time_from_ms(60_000);
        let results = vec![
            (
                NodeId(1),
                Some(ProbeSummary::from_cause(Cause::from_code(0))),
            ),
            (NodeId(2), None),
            (
                NodeId(3),
                Some(ProbeSummary::from_cause(Cause::from_code(5))),
            ),
        ];
        assert_eq!(queries.take_finished(deadline), [(query, results)]);
        assert_eq!(queries.next_timeout(), Time::NEVER, "no timer remains");
    }

    #[test]
    fn a_repeated_request_is_answered_again_but_probed_once() {
        let mut queries = PopQueries::with_ids_after(0);
        let question = ProbeRequest::new(5, CHECK, Duration::from_millis(3_000));
        let number = queries
            .on_request_received(time_from_ms(0), make_actor(2), question, true)
            .unwrap();
        assert_eq!(
            queries.on_request_received(time_from_ms(1), make_actor(2), question, true),
            None
        );
        assert_eq!(queries.take_pending_replies(), []);
        queries.on_probe_finished(number, ProbeSummary::from_cause(Cause::from_code(0)));
        queries.on_request_received(time_from_ms(2), make_actor(2), question, true);
        let answer = (
            make_actor(2),
            5,
            CHECK,
            ProbeSummary::from_cause(Cause::from_code(0)),
        );
        assert_eq!(queries.take_pending_replies(), [answer, answer]);
    }

    #[test]
    fn probes_and_stored_queries_are_bounded() {
        let mut queries = PopQueries::with_ids_after(0);
        let mut probes = 0;
        for request_id in 0..10_000 {
            let question = ProbeRequest::new(request_id, CHECK, Duration::MAX);
            let now = time_from_ms(request_id * 10);
            probes += usize::from(
                queries
                    .on_request_received(now, make_actor(2), question, true)
                    .is_some(),
            );
            let _ = queries.take_pending_replies();
            assert!(queries.accepted.len() <= QUERIES_ANSWERED);
        }
        let most = QUERIES_BURST as usize + 100 * QUERIES_PER_S as usize;
        assert!(probes <= most, "{probes}");
        let mut queries = PopQueries::with_ids_after(0);
        for _ in 0..QUERIES {
            start_test_query(&mut queries);
        }
        let none = core::iter::empty();
        let refused = queries.start_query(time_from_ms(0), CHECK, Duration::ZERO, NodeId(1), none);
        assert_eq!(refused, Err(TooManyQueries::AtOnce));
    }
}
