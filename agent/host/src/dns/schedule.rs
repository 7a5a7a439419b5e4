//! The state of each question, and the order and rate in which queries are sent.

use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use smallvec::SmallVec;
use watchfire_probe_core::HostName;
use watchfire_wire::Time;
use watchfire_wire::timing::Backoff;

use super::fair_queue::QuestionQueue;
use super::records::{DnsAnswer, DnsQuestion, RecordKind};
use super::resolve::ResolveConfig;
use super::rotation::RecordSet;

/// The maximum number of concurrent DNS queries from each of the [`LANES`] query queues. A queue at
/// the limit waits for answers.
const IN_FLIGHT: usize = 128;

/// The number of separate query queues (lanes): one for A and SRV queries, one for AAAA queries,
/// and one for retries. Each has its own concurrency limit, so queries that time out do not hold up
/// the others.
const LANES: usize = 3;

/// The burst allowance of the rate limit. After an idle period, the queries allowed in this much
/// time may be sent at once.
const BURST: Duration = Duration::from_millis(20);

/// The delay before a DNS query is repeated to detect whether the server rotates its records.
const SAMPLE_DELAY: Duration = Duration::from_millis(20);

/// The time added to a TTL before the next query. A caching resolver counts in whole seconds, and
/// would answer a query at the moment of expiry with the old records and a TTL of 0.
const EXPIRY_MARGIN: Duration = Duration::from_secs(1);

/// The cached answer and the query schedule of one DNS question.
#[derive(Debug, Default)]
pub(super) struct QuestionState {
    /// The records of the last successful query.
    pub(super) records: RecordSet,
    /// The TTL of `records`, clamped to the configured bounds. `None` until a query has succeeded.
    pub(super) ttl: Option<Duration>,
    /// Whether the last successful query returned NXDOMAIN.
    pub(super) is_nxdomain: bool,
    /// The result of the last query, if it failed.
    pub(super) failure: Option<DnsAnswer>,
    /// Whether the DNS question has no result yet, or has possibly outdated records that a new
    /// query must confirm.
    pub(super) is_pending: bool,
    /// The names whose lookup depends on this question.
    pub(super) users: SmallVec<HostName, 1>,
    failures: u8,
    tenant: Arc<str>,
    /// The queue index and due time of the next query, or `None` while a query is in flight.
    queued: Option<(usize, Time)>,
}

/// The state and query schedule of every DNS question that a host name depends on.
#[derive(Debug)]
pub(super) struct Questions {
    states: HashMap<DnsQuestion, QuestionState>,
    lanes: [QuestionQueue<DnsQuestion>; LANES],
    next_lane: usize,
    times: ResolveConfig,
    /// The interval between two DNS queries when they are sent at the maximum permitted rate.
    pace: Duration,
    next_query: Time,
}

impl Questions {
    pub(super) fn new(times: ResolveConfig, queries_per_s: u32) -> Self {
        Self {
            states: HashMap::new(),
            lanes: std::array::from_fn(|_| QuestionQueue::with_limit(IN_FLIGHT)),
            next_lane: 0,
            times,
            pace: Duration::from_secs(1) / queries_per_s.max(1),
            next_query: Time::ZERO,
        }
    }

    pub(super) fn get(&self, question: &DnsQuestion) -> Option<&QuestionState> {
        self.states.get(question)
    }

    /// Registers the host name `user` as depending on `question`. If the question is new, schedules
    /// its first query at `due`.
    pub(super) fn subscribe(
        &mut self,
        question: &DnsQuestion,
        user: &HostName,
        tenant: &Arc<str>,
        due: Time,
    ) {
        if let Some(state) = self.states.get_mut(question) {
            state.users.push(user.clone());
            return;
        }
        let state = QuestionState {
            is_pending: true,
            users: SmallVec::from([user.clone()]),
            tenant: Arc::clone(tenant),
            ..QuestionState::default()
        };
        self.states.insert(question.clone(), state);
        self.schedule_query(question, due);
    }

    /// Removes `user` from `question`, and drops the question if no name depends on it.
    pub(super) fn unsubscribe(&mut self, question: &DnsQuestion, user: &HostName) {
        let Some(state) = self.states.get_mut(question) else {
            return;
        };
        state.users.retain(|other| other != user);
        if state.users.is_empty() {
            if let Some((lane, due)) = state.queued {
                self.lanes[lane].unschedule(&state.tenant, due, question.clone());
            }
            self.states.remove(question);
        }
    }

    /// Brings the next query for `question` forward to `due`. Does nothing if the query is in
    /// flight or already due earlier.
    pub(super) fn expedite_query(&mut self, question: &DnsQuestion, due: Time) {
        let queued = self.states.get(question).and_then(|state| state.queued);
        if queued.is_some_and(|(_, at)| at > due) {
            self.schedule_query(question, due);
        }
    }

    fn schedule_query(&mut self, question: &DnsQuestion, due: Time) {
        let Some(state) = self.states.get_mut(question) else {
            return;
        };
        let lane = match question.kind {
            _ if state.failures > 0 => 2,
            RecordKind::Aaaa => 1,
            RecordKind::A | RecordKind::Srv => 0,
        };
        if let Some((lane, due)) = state.queued.replace((lane, due)) {
            self.lanes[lane].unschedule(&state.tenant, due, question.clone());
        }
        self.lanes[lane].schedule(&state.tenant, due, question.clone());
    }

    /// Returns the next question to send, if one is due and the limits allow it.
    pub(super) fn poll_query(&mut self, now: Time) -> Option<DnsQuestion> {
        if self.next_query > now {
            return None;
        }
        let question = (0..LANES).find_map(|_| {
            self.next_lane = (self.next_lane + 1) % LANES;
            self.lanes[self.next_lane].start_due_query(now)
        })?;
        if let Some(state) = self.states.get_mut(&question) {
            state.queued = None;
        }
        self.next_query = self.next_query.max(now - BURST) + self.pace;
        Some(question)
    }

    pub(super) fn next_timeout(&self) -> Time {
        let due = self.lanes.iter().filter_map(QuestionQueue::next_due).min();
        due.map_or(Time::NEVER, |due| due.max(self.next_query))
    }

    /// Applies `answer` and schedules the next query. A negative answer is valid for at least
    /// `negative_ttl_min`. Returns whether the lookups that depend on `question` may be affected.
    pub(super) fn apply_answer(
        &mut self,
        now: Time,
        question: &DnsQuestion,
        answer: DnsAnswer,
        negative_ttl_min: Duration,
    ) -> bool {
        // `any` stops at the lane that has the query in flight.
        _ = self.lanes.iter_mut().any(|it| it.finish_query(question));
        let (ttl_min, ttl_max) = (self.times.ttl_min, self.times.ttl_max);
        let Some(state) = self.states.get_mut(question) else {
            return false;
        };
        let was_unsettled = std::mem::take(&mut state.is_pending) | state.failure.take().is_some();
        let (records, ttl, is_nxdomain) = match answer {
            DnsAnswer::Records(records, ttl) => (records, ttl, false),
            DnsAnswer::NoSuchName(ttl) => (Vec::new(), ttl, true),
            failure @ (DnsAnswer::Error(_) | DnsAnswer::NoResponse(_)) => {
                let delay = Backoff::new(ttl_min, ttl_max).delay(state.failures.min(16).into());
                state.failures = state.failures.saturating_add(1);
                state.failure = Some(failure);
                self.schedule_query(question, now + delay);
                return true;
            }
        };
        let had_records = !state.records.is_empty();
        let has_changed = state.records.apply_answer(now, records);
        let is_negative = state.records.is_empty();
        let ttl = if is_negative {
            ttl.max(negative_ttl_min)
        } else {
            ttl
        };
        let ttl = ttl.min(ttl_max).max(ttl_min);
        (state.ttl, state.is_nxdomain, state.failures) = (Some(ttl), is_nxdomain, 0);
        let delay = if state.records.wants_sample() {
            SAMPLE_DELAY
        } else if ttl > ttl_min {
            ttl + EXPIRY_MARGIN
        } else {
            ttl
        };
        self.schedule_query(question, now + delay);
        if had_records && is_negative {
            self.confirm_other_family(now, question);
        }
        has_changed || was_unsettled || is_negative
    }

    /// Applies [`RecordSet::forget_withdrawn`] to every question. Returns the affected names.
    pub(super) fn forget_withdrawn(
        &mut self,
        now: Time,
        failing: &BTreeSet<IpAddr>,
    ) -> Vec<HostName> {
        let changed = self.states.values_mut().filter_map(|state| {
            let has_changed = state.records.forget_withdrawn(now, failing);
            has_changed.then(|| state.users.clone())
        });
        changed.flatten().collect()
    }

    /// Schedules an immediate AAAA query if `question` is of type A, and vice versa. When one
    /// record type disappears, the whole name may have been removed.
    fn confirm_other_family(&mut self, now: Time, question: &DnsQuestion) {
        let kind = match question.kind {
            RecordKind::A => RecordKind::Aaaa,
            RecordKind::Aaaa => RecordKind::A,
            RecordKind::Srv => return,
        };
        let name = Arc::clone(&question.name);
        let other = DnsQuestion { name, kind };
        if let Some(state) = self.states.get_mut(&other)
            && !state.records.is_empty()
        {
            state.is_pending = true;
            self.expedite_query(&other, now);
        }
    }
}
