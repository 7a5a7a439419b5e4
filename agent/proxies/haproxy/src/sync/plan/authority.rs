//! Lets the arbiter choose between the verdicts and HAProxy's own checks, and schedules the reading
//! of those checks' results and of the addresses from DNS.

use std::collections::BTreeMap;
use std::ops::Range;

use watchfire_table::PoolRule;
use watchfire_table::arbiter::{Arbiter, Candidate, Found, Ruling};

use super::{BlockReason, ServerState, is_same_backend, needs_health_restored};
use crate::sync::limits::{CONNECTION_REPLY_MS, RECONCILE_INTERVAL_PER_SERVER};
use crate::sync::servers::{Check, Health, Server};
use crate::sync::target::{Exception, Member, pin_stale};

/// A backend that must be planned again even if the table does not change.
#[derive(Debug)]
pub(super) struct Pending {
    /// The indexes of its servers.
    pub(super) servers: Range<usize>,
    pub(super) due_ms: u64,
    /// Whether it has no usable server, so that other backends must not delay it.
    pub(super) is_urgent: bool,
}

#[derive(Debug, Default)]
pub(in crate::sync) struct Authority {
    pub(in crate::sync) arbiter: Arbiter,
    /// The monotonic time of the current step.
    pub(in crate::sync) now_ms: u64,
    /// The pending backends by their index.
    pub(super) pending: BTreeMap<usize, Pending>,
    /// The number of servers in the backends that are [polled](is_polled).
    polled_servers: u64,
    /// Whether a server has begun to wait for the test of a connection since the driver last asked.
    pub(super) has_new_tests: bool,
}

/// Returns whether the backend of `servers` awaits a change that HAProxy does not signal: a new address
/// from DNS, or the end of a maintenance, after which a disabled check must resume.
fn is_polled(servers: &[Server]) -> bool {
    let is_unchecked = |server: &Server| server.in_maintenance && server.check == Check::Disabled;
    servers
        .iter()
        .any(|server| !server.host.is_empty() || is_unchecked(server))
}

/// Records why `server` is left to HAProxy, if it is, and describes it to the arbiter.
fn classify(
    server: &Server,
    state: &mut ServerState,
    found: Option<&Found>,
    rule: PoolRule,
) -> Candidate {
    let keywords = state.keywords.unwrap_or_default();
    state.exception = match found {
        _ if server.is_malformed => Some(Exception::Malformed),
        None => Some(Exception::Unmatched),
        Some(_) if state.obstacle == Some(BlockReason::Name) => Some(Exception::Uncontrollable),
        Some(found) => Exception::of(server, keywords, found.address),
    };
    let is_controllable = state.obstacle.is_none()
        && !matches!(
            state.exception,
            Some(Exception::Malformed | Exception::Uncontrollable)
        );
    let found = if is_controllable { found } else { None };
    let has_check = server.check != Check::Absent;
    let mut candidate = Candidate::classify(server.id.as_bytes(), found, has_check);
    if state.exception.is_some() {
        candidate.verdict = None;
    } else if let Some(found) = found
        // A stale verdict of a converted check can stay in place, but cannot take a server over.
        && (state.is_claimed || !has_check || found.check.is_none())
    {
        candidate.pinned = candidate.pinned.or(pin_stale(rule, server, found));
    }
    candidate.own_result = state
        .own_check
        .fresh_result(server, found.and_then(|found| found.check));
    candidate.is_up = server.health != Health::Down || needs_health_restored(server, state);
    candidate.is_primary = !(server.in_maintenance || server.is_drained || keywords.is_backup);
    candidate.is_in_maintenance = server.in_maintenance && !server.is_empty_slot();
    candidate
}

impl Authority {
    pub(super) fn replace_backends(&mut self, servers: &[Server]) {
        self.pending.clear();
        let polled = servers
            .chunk_by(is_same_backend)
            .filter(|servers| is_polled(servers));
        self.polled_servers = polled.flatten().count() as u64;
    }

    /// Decides who controls each of the `servers` of one backend, whose table entries are `entries`.
    /// Returns them as members, and the time at which to decide again.
    pub(super) fn arbitrate(
        &mut self,
        servers: &[Server],
        states: &mut [ServerState],
        entries: &[Option<Found>],
        rule: PoolRule,
    ) -> (Vec<Member>, Option<u64>) {
        let mut candidates = Vec::from_iter(
            (0..servers.len())
                .map(|at| classify(&servers[at], &mut states[at], entries[at].as_ref(), rule)),
        );
        for (at, candidate) in candidates.iter_mut().enumerate() {
            let result = entries[at].and_then(|found| found.accepts_connection);
            if let Some(deadline_ms) = states[at].connection_deadline_ms
                && !result.unwrap_or(self.now_ms < deadline_ms)
            {
                candidate.confirm_down();
            }
        }
        // Panic mode keeps a pool in use whatever the verdicts are.
        let is_serving = rule.has_panic_mode();
        let name = servers[0].backend().as_bytes();
        let due_ms = self
            .arbiter
            .decide(name, &mut candidates, is_serving, self.now_ms);
        self.test_fresh_starts(&candidates, states);
        let members = candidates
            .iter()
            .zip(states)
            .enumerate()
            .map(|(at, (candidate, state))| {
                state.ruling = candidate.ruling;
                state.is_disputed = candidate.is_disputed;
                let stays_out = match candidate.ruling {
                    Ruling::Verify => true,
                    Ruling::Restore => false,
                    _ => !candidate.is_up,
                };
                let mut member =
                    Member::new(&servers[at], state.keywords.unwrap_or_default(), stays_out);
                if let (Ruling::Watchfire, Some(found)) = (candidate.ruling, &entries[at]) {
                    member.apply(found, state.exception.is_some(), rule);
                }
                member
            });
        (members.collect(), due_ms)
    }

    /// Makes each fresh start depend on a connection to the origin, if a backup can serve meanwhile.
    /// HAProxy's own first check of a dead server can take an interval and a timeout.
    fn test_fresh_starts(&mut self, candidates: &[Candidate], states: &mut [ServerState]) {
        let has_backup = candidates.iter().zip(&*states).any(|(candidate, state)| {
            state.keywords.is_some_and(|keywords| keywords.is_backup)
                && !candidate.is_in_maintenance
                && candidate
                    .pinned
                    .or(candidate.verdict)
                    .unwrap_or(candidate.is_up)
        });
        for (candidate, state) in candidates.iter().zip(states) {
            if candidate.has_fresh_start()
                && (has_backup || candidate.check().has_fallback)
                && state.connection_deadline_ms.is_none()
            {
                state.connection_deadline_ms = Some(self.now_ms + CONNECTION_REPLY_MS);
                self.has_new_tests = true;
            }
        }
    }

    /// Returns the time of the next poll of a backend. All polls cost at most as much as reconciling.
    pub(super) fn next_poll_ms(&self, servers: &[Server]) -> Option<u64> {
        let pause_ms = self.polled_servers * RECONCILE_INTERVAL_PER_SERVER.as_millis() as u64;
        is_polled(servers).then_some(self.now_ms + pause_ms)
    }

    /// Sets the time at which a backend is read again. The first argument has its index and its servers'.
    pub(super) fn schedule(
        &mut self,
        (backend, servers): (usize, Range<usize>),
        due_ms: Option<u64>,
        is_urgent: bool,
    ) {
        match due_ms {
            Some(due_ms) => self.pending.insert(
                backend,
                Pending {
                    servers,
                    due_ms,
                    is_urgent,
                },
            ),
            None => self.pending.remove(&backend),
        };
    }
}
