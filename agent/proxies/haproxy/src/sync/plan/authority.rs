//! Lets the arbiter choose between the verdicts and HAProxy's own checks, and schedules the reading
//! of those checks' results and of the addresses from DNS.

use std::collections::BTreeMap;
use std::ops::Range;

use watchfire_table::arbiter::{Arbiter, Ruling};

use super::{Planner, ServerState, is_same_backend};
use crate::sync::limits::{RECONCILE_INTERVAL_PER_SERVER, RESULT_POLL_MS, RESULTS_PER_MS};
use crate::sync::servers::{Health, Server};
use crate::sync::target::{Member, Rule};

/// A backend that must be planned again even if the table does not change.
#[derive(Debug)]
struct Pending {
    /// The indexes of its servers.
    servers: Range<usize>,
    due_ms: u64,
    /// Whether it has no usable server, so that other backends must not delay it.
    is_urgent: bool,
}

#[derive(Debug, Default)]
pub(in crate::sync) struct Authority {
    pub(in crate::sync) arbiter: Arbiter,
    /// The monotonic time of the current step.
    pub(in crate::sync) now_ms: u64,
    /// The pending backends by their index.
    pending: BTreeMap<usize, Pending>,
    /// The number of servers in the backends whose addresses DNS can change.
    named_servers: u64,
}

fn has_host_name(servers: &[Server]) -> bool {
    servers.iter().any(|server| !server.host.is_empty())
}

impl Authority {
    pub(super) fn replace_backends(&mut self, servers: &[Server]) {
        self.pending.clear();
        let named = servers
            .chunk_by(is_same_backend)
            .filter(|servers| has_host_name(servers));
        self.named_servers = named.flatten().count() as u64;
    }

    /// Releases those `members` of a backend whose own checks must run. The first argument has the
    /// indexes of the backend and of its first server.
    pub(super) fn arbitrate(
        &mut self,
        (backend, first): (usize, usize),
        servers: &[Server],
        states: &mut [ServerState],
        members: &mut [Member],
        rule: Rule,
    ) {
        self.pending.remove(&backend);
        // Panic mode keeps a pool in use whatever the verdicts are.
        let mut is_serving = rule.pool.at_least > 0 || rule.pool.share_percent > 0;
        let mut candidates = Vec::new();
        for ((server, state), member) in servers.iter().zip(&*states).zip(&*members) {
            let is_fixed = state.candidate.is_none() || member.is_forced();
            is_serving |= is_fixed && member.is_primary() && member.can_serve();
            if let Some(mut candidate) = state.candidate {
                candidate
                    .verdict
                    .take_if(|_| !member.has_entry() || server.in_maintenance);
                candidate.own_result = state.own_check.fresh_result(server, candidate.check());
                candidate.is_up = server.health != Health::Down;
                candidate.is_primary = member.is_primary() && !is_fixed;
                candidates.push(candidate);
            }
        }
        let due_ms = match candidates.is_empty() {
            true => None,
            false => self.arbiter.decide(
                servers[0].backend().as_bytes(),
                &mut candidates,
                is_serving,
                self.now_ms,
            ),
        };
        let arbitrated = states
            .iter_mut()
            .zip(&mut *members)
            .filter(|(state, _)| state.candidate.is_some());
        for ((state, member), candidate) in arbitrated.zip(candidates) {
            state.candidate = Some(candidate);
            // The operator's policy for a stale table can keep a Down that has already applied.
            let stays_down = member.has_stale_down() && state.is_claimed;
            match candidate.ruling {
                _ if member.is_forced() || stays_down => {}
                Ruling::Watchfire => {}
                Ruling::Proxy => member.release(candidate.is_up),
                ruling => member.release(ruling == Ruling::Restore),
            }
        }
        let is_urgent = !members
            .iter()
            .any(|member| member.is_primary() && member.can_serve());
        // HAProxy does not signal a new address. Polling for one costs at most as much as reconciling.
        let pause_ms = self.named_servers * RECONCILE_INTERVAL_PER_SERVER.as_millis() as u64;
        let poll_ms = has_host_name(servers).then_some(self.now_ms + pause_ms);
        let due_ms = due_ms.into_iter().chain(poll_ms).min();
        let servers = first..first + servers.len();
        self.pending.extend(due_ms.map(|due_ms| {
            (
                backend,
                Pending {
                    servers,
                    due_ms,
                    is_urgent,
                },
            )
        }));
    }
}

impl Planner {
    /// Returns the index and the name of each backend whose servers must be read and planned now.
    pub(in crate::sync) fn due_backends(&self) -> Vec<(usize, String)> {
        let Authority {
            pending, now_ms, ..
        } = &self.authority;
        let mut waiting = [0; 2];
        for backend in pending.values().filter(|backend| backend.due_ms <= *now_ms) {
            waiting[usize::from(backend.is_urgent)] += backend.servers.len() as u64;
        }
        let due = pending.iter().filter_map(|(index, backend)| {
            let pause_ms =
                RESULT_POLL_MS.max(waiting[usize::from(backend.is_urgent)] / RESULTS_PER_MS);
            let server = &self.servers[backend.servers.start];
            (backend.due_ms + pause_ms <= *now_ms && server.has_valid_name())
                .then(|| (*index, server.backend().to_owned()))
        });
        due.collect()
    }

    /// Replaces the `servers` of a due `backend`. Returns `false` if its names have
    /// changed, which needs a full [`load`](Self::load).
    pub(in crate::sync) fn update_backend(&mut self, backend: usize, servers: Vec<Server>) -> bool {
        let range = self.authority.pending[&backend].servers.clone();
        let is_same = |(old, new): (&Server, &Server)| old.id == new.id;
        if range.len() != servers.len()
            || !self.servers[range.clone()]
                .iter()
                .zip(&servers)
                .all(is_same)
        {
            return false;
        }
        for (index, server) in range.zip(servers) {
            self.states[index]
                .own_check
                .observe(&server, self.authority.now_ms);
            self.servers[index] = server;
        }
        true
    }

    pub(in crate::sync) fn disputed_servers(&self) -> impl Iterator<Item = &Server> {
        let entries = self
            .entries()
            .filter(|(_, state)| state.candidate.is_some_and(|server| server.is_disputed));
        entries.map(|(server, _)| server)
    }
}
