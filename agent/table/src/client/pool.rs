//! Picks the servers of one pool, and records their tries.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64};

use arc_swap::ArcSwap;

use super::ClientState;
use super::options::{PoolOptions, TryRules};
use super::server::{Member, PoolServer, ServerStatus};
use super::tried::{Picked, Tried, Try};
use crate::routing::last_resort::needs_last_resort;
use crate::routing::missing_path::PathKey;
use crate::routing::ranking::Evaluation;
use crate::{
    Finding, Outcomes, Rank, TimedTry, Tries, TryState, coarse_monotonic_ns, monotonic_ns,
};

/// A set of servers that can replace each other. Threads share it by reference, or in an [`Arc`].
///
/// No method on the path of a request waits for a lock or allocates. A pick makes a system call only to
/// follow the table to a new file, and a record only to report a failure. A thread's first call may
/// allocate once.
#[derive(Debug)]
pub struct Pool {
    client: Arc<ClientState>,
    state: Arc<PoolState>,
}

// Every pick writes the cursor. It is in the middle, so that its cache line holds nothing of another
// allocation. An alignment would achieve the same with half as much memory again.
#[derive(Debug)]
#[repr(C)]
pub(super) struct PoolState {
    pub(super) id: usize,
    pub(super) name: Box<str>,
    pub(super) servers: ArcSwap<Servers>,
    /// The client's epoch at the last evaluation, or 0 if a change has affected this pool since.
    evaluated_in: AtomicU64,
    /// The position in the rotation over the weights.
    cursor: AtomicU64,
    rules: TryRules,
    needs_statuses: AtomicBool,
    watches_tries: AtomicBool,
    _padding: [u8; 22],
}

// An `Arc` puts 16 bytes before the state.
#[cfg(target_pointer_width = "64")]
const _: () = {
    let cursor = std::mem::offset_of!(PoolState, cursor);
    assert!(16 + cursor >= 56 && size_of::<PoolState>() - cursor >= 64);
};

/// One version of a pool's list of servers.
#[derive(Debug, Default)]
pub(super) struct Servers {
    pub(super) members: Box<[Member]>,
    /// The step of the rotation. It is coprime to the total weight and near its golden section, so a
    /// server gets exactly its share of each cycle, spread evenly.
    stride: AtomicU64,
    /// The best rank among the members.
    best_rank: AtomicU8,
}

impl Pool {
    pub(super) fn register(client: Arc<ClientState>, name: &str, options: &PoolOptions) -> Self {
        let state = client.lock_registry().add(name, options, |id| PoolState {
            id,
            name: name.into(),
            rules: TryRules::default(),
            servers: ArcSwap::default(),
            cursor: AtomicU64::new(0),
            evaluated_in: AtomicU64::new(0),
            needs_statuses: AtomicBool::new(false),
            watches_tries: AtomicBool::new(false),
            _padding: [0; 22],
        });
        state.rules.set(options);
        Self { client, state }
    }

    /// Returns the pool's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.state.name
    }

    /// Replaces the pool's servers. Those that keep their address and names keep the history of their tries.
    /// Running requests continue, and this call may wait briefly for a lock.
    pub fn set_servers(&self, servers: impl IntoIterator<Item: Into<PoolServer>>) {
        self.replace(servers, None);
    }

    /// Replaces the pool's servers and options together, like [`set_servers`](Self::set_servers). If the check
    /// changes, each server keeps its verdict until the new check has one.
    pub fn update(
        &self,
        servers: impl IntoIterator<Item: Into<PoolServer>>,
        options: &PoolOptions,
    ) {
        self.replace(servers, Some(options));
    }

    /// Returns the reason why the agent has refused the pool's check or does not probe one of its servers. The
    /// pool then keeps its last valid check. The reason arrives within two ticks of a change.
    #[must_use]
    pub fn problem(&self) -> Option<String> {
        self.client.lock_registry().find_refusal(self.state.id)
    }

    fn replace(
        &self,
        servers: impl IntoIterator<Item: Into<PoolServer>>,
        options: Option<&PoolOptions>,
    ) {
        let members = servers
            .into_iter()
            .map(|server| Member::new(self.name(), server.into()));
        let mut servers = Servers {
            members: members.collect(),
            ..Servers::default()
        };
        let mut registry = self.client.lock_registry();
        let now_ns = monotonic_ns();
        if let Some(options) = options {
            self.state.rules.set(options);
            registry.set_options(self.state.id, options);
        }
        registry.watch(&self.state, &mut servers);
        self.client.poll_table(&mut registry, now_ns);
        registry.evaluate(&self.client, self.state.id, &servers, now_ns);
        self.state.servers.store(Arc::new(servers));
    }

    /// Returns the server for the next try of a request, by weighted round robin among the untried ones
    /// with the best [`Rank`].
    ///
    /// Returns `None` if no server is left, or after 15 tries. The proxy should then pass on the last
    /// response that it has received, if any. After [`Try::NoResponse`], the pick skips the servers that are
    /// unusually late or failing, because the repetition would deepen their overload.
    #[inline]
    pub fn pick(&self, tried: &mut Tried) -> Option<Picked> {
        self.refresh();
        let servers = self.state.servers.load();
        if tried.count() == 0
            && let Some(index) = servers.rotate(&self.state.cursor)
        {
            return Some(self.start_try(&servers, index, tried));
        }
        // A retry must not advance the rotation, or a failing server could get every first try.
        let draw =
            (self.state.cursor.load(Relaxed) ^ tried.count() as u64).wrapping_mul(GOLDEN_RATIO);
        let is_candidate = |member: &Member| self.is_candidate(member, tried);
        let index = servers.draw(tried, is_candidate, draw >> 16)?;
        Some(self.start_try(&servers, index, tried))
    }

    /// Returns the server for the next try like [`pick`](Self::pick), for a proxy with its own balancing.
    ///
    /// `order` has indexes into the list of servers, in the order of the proxy's preference, such as that of
    /// a consistent hash. The result is the first of them with the best rank. Omit a server that is full.
    /// The iteration stops early only at an untried server with the pool's best rank, so `order` must be finite.
    pub fn pick_in_order(
        &self,
        tried: &mut Tried,
        order: impl IntoIterator<Item = usize>,
    ) -> Option<Picked> {
        self.refresh();
        let servers = self.state.servers.load();
        let mut best: Option<(Rank, usize)> = None;
        for index in order {
            let Some(member) = servers
                .members
                .get(index)
                .filter(|member| self.is_candidate(member, tried))
            else {
                continue;
            };
            let rank = member.rank();
            if best.is_none_or(|(best, _)| rank < best) {
                best = Some((rank, index));
            }
            if rank as u8 <= servers.best_rank.load(Relaxed) {
                break;
            }
        }
        let (rank, index) = best?;
        if !servers.allows_try(rank, tried) {
            return None;
        }
        Some(self.start_try(&servers, index, tried))
    }

    /// Records the `outcome` of the request's last try, and reports a failure to the agent if that is due.
    /// Call it as soon as the response header has arrived. Further calls for the same try have no effect.
    #[inline]
    pub fn record(&self, tried: &mut Tried, outcome: Try) {
        let Some(key) = tried.finish(outcome) else {
            return;
        };
        let shared = &self.client.shared;
        shared.note_record();
        if let Try::Status(status) = outcome
            && self.state.needs_statuses.load(Relaxed)
            && shared
                .paths()
                .record_status(PathKey::from_hash(key), status)
        {
            self.state.mark_outdated();
        }
        let failure = match outcome {
            Try::StaleConnection => return,
            Try::Status(status) if self.state.rules.is_failure(status) => Some(Tries::new(0, 1, 0)),
            Try::Status(_) | Try::Succeeded | Try::Cancelled => None,
            Try::ConnectFailed => Some(Tries::new(0, 0, 1)),
            Try::Closed | Try::NoResponse => Some(Tries::new(0, 1, 0)),
        };
        let (outcomes, now_ns) = (shared.outcomes().find(key), coarse_monotonic_ns());
        let has_failed = (outcome != Try::Cancelled).then_some(failure.is_some());
        if let Some(tries) = failure {
            self.record_failure(key, outcomes, tries, now_ns);
        } else if has_failed.is_some() {
            outcomes.record_successes(1);
        }
        let ended = TimedTry {
            duration_ms: tried.duration_ms(now_ns),
            timeout_ms: self.state.rules.timeout_ms(),
            has_failed,
        };
        let try_state = outcomes.record_duration(ended, now_ns);
        if self.state.watches_tries.load(Relaxed) {
            self.compare_try_state(key, tried.last_index(), try_state);
        }
    }

    /// Writes the rank of each server to `ranks`, in the order of the list. Returns the number of servers,
    /// which may exceed the length of `ranks`.
    pub fn ranks(&self, ranks: &mut [Rank]) -> usize {
        self.refresh();
        let servers = self.state.servers.load();
        for (rank, member) in ranks.iter_mut().zip(&servers.members) {
            *rank = member.rank();
        }
        servers.members.len()
    }

    /// Returns the state of the server at `index` in the list, if there is one. This call allocates.
    #[must_use]
    pub fn status(&self, index: usize) -> Option<ServerStatus> {
        self.refresh();
        let servers = self.state.servers.load();
        let member = servers.members.get(index)?;
        let found = member.find_origin(self.name(), self.client.table.opened(), monotonic_ns());
        Some(ServerStatus {
            address: member.server.address,
            rank: member.rank(),
            origin: found
                .map(|found| String::from_utf8_lossy(found.origin.as_bytes()).into_owned()),
            lookup: found.map(|found| found.lookup),
            is_avoided: found.is_some_and(|found| found.is_avoided),
        })
    }

    #[inline]
    fn refresh(&self) {
        if self.client.has_unread_changes() || self.is_outdated() {
            self.evaluate_if_unlocked();
        }
    }

    #[inline]
    fn is_outdated(&self) -> bool {
        self.state.evaluated_in.load(Relaxed) != self.client.epoch.load(Relaxed)
    }

    #[cold]
    fn evaluate_if_unlocked(&self) {
        let Some(mut registry) = self.client.try_lock_registry() else {
            return;
        };
        let now_ns = monotonic_ns();
        self.client.poll_table(&mut registry, now_ns);
        if self.is_outdated() {
            registry.evaluate_current(&self.client, self.state.id, now_ns);
        }
    }

    #[inline]
    fn start_try(&self, servers: &Servers, index: usize, tried: &mut Tried) -> Picked {
        let member = &servers.members[index];
        self.client.shared.note_pick();
        let now_ns = coarse_monotonic_ns();
        tried.start(member.key, index, now_ns);
        if member.try_state() == TryState::DueForRetest {
            self.client
                .shared
                .outcomes()
                .find(member.key)
                .begin_retest(now_ns);
            self.state.mark_outdated();
        }
        Picked {
            address: member.server.address,
            index,
        }
    }

    /// Returns whether the request may try `member` next, if its rank allows that.
    fn is_candidate(&self, member: &Member, tried: &Tried) -> bool {
        let is_strained = || {
            let outcomes = self.client.shared.outcomes().find(member.key);
            outcomes.try_state(coarse_monotonic_ns()).is_unusual()
        };
        !(tried.contains(member.key) || tried.has_timed_out() && is_strained())
    }

    /// Marks the pool as outdated if its last evaluation had another `try_state` for the server `key`.
    fn compare_try_state(&self, key: u64, likely_index: usize, try_state: TryState) {
        let servers = self.state.servers.load();
        let mut members = servers
            .members
            .get(likely_index)
            .into_iter()
            .chain(&servers.members);
        let member = members.find(|member| member.key == key);
        if member.is_some_and(|member| member.try_state() != try_state) {
            self.state.mark_outdated();
        }
    }

    #[cold]
    fn record_failure(&self, key: u64, outcomes: &Outcomes, tries: Tries, now_ns: u64) {
        if let Some(finding) = outcomes.record(tries, now_ns) {
            self.send_report(key, outcomes, finding, now_ns);
        }
    }

    /// Reports `finding`, unless the server has left the pool or matches no origin.
    fn send_report(&self, key: u64, outcomes: &Outcomes, finding: Finding, now_ns: u64) {
        let servers = self.state.servers.load();
        if let Some(reporter) = &self.client.reporter
            && let Some(member) = servers.members.iter().find(|member| member.key == key)
            && let Some(found) = member.find_origin(self.name(), self.client.table.opened(), now_ns)
        {
            let result = reporter.report_finding(found.origin.as_bytes(), finding);
            self.client.shared.note_report(result, now_ns);
            if result.is_err() {
                outcomes.record_unsent(finding, now_ns);
            }
        }
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        self.client.lock_registry().remove(self.state.id);
    }
}

impl PoolState {
    pub(super) fn mark_outdated(&self) {
        self.evaluated_in.store(0, Relaxed);
    }

    pub(super) fn begin_evaluation(&self, epoch: u64) {
        self.evaluated_in.store(epoch, Relaxed);
    }

    pub(super) fn end_evaluation(&self, result: &Evaluation) {
        self.needs_statuses.store(result.needs_statuses, Relaxed);
        self.watches_tries.store(result.watches_tries, Relaxed);
    }
}

/// 2^64 divided by the golden ratio.
const GOLDEN_RATIO: u64 = 0x9e37_79b9_7f4a_7c15;

impl Servers {
    /// Rebuilds the rotation from the ranks.
    pub(super) fn update_schedule(&self) {
        let best = self.members.iter().map(Member::rank).min();
        self.best_rank
            .store(best.unwrap_or(Rank::Unused) as u8, Relaxed);
        let mut total = 0;
        for member in &self.members {
            if Some(member.rank()) == best && member.rank() < Rank::LastResort {
                total += u64::from(member.server.weight);
            }
            member.weight_so_far.store(total, Relaxed);
        }
        let mut stride = ((u128::from(total) * u128::from(GOLDEN_RATIO)) >> 64) as u64;
        while total > 0 && greatest_common_divisor(stride, total) != 1 {
            stride += 1;
        }
        self.stride.store(stride, Relaxed);
    }

    /// Returns the next index in the rotation, unless no server is usable or an evaluation interferes.
    #[inline]
    fn rotate(&self, cursor: &AtomicU64) -> Option<usize> {
        let total = self.members.last()?.weight_so_far.load(Relaxed);
        let position = cursor
            .fetch_add(self.stride.load(Relaxed), Relaxed)
            .checked_rem(total)?;
        let is_before = |member: &Member| member.weight_so_far.load(Relaxed) <= position;
        let index = self.members.partition_point(is_before);
        (self.members.get(index)?.rank() < Rank::LastResort).then_some(index)
    }

    /// Returns a candidate with the best rank. `draw` selects it in proportion to the weights.
    #[inline(never)]
    fn draw(
        &self,
        tried: &Tried,
        is_candidate: impl Fn(&Member) -> bool,
        draw: u64,
    ) -> Option<usize> {
        let untried = || {
            let members = self.members.iter().enumerate();
            members.filter(|(_, member)| is_candidate(member))
        };
        let (rank, first) = untried()
            .map(|(index, member)| (member.rank(), index))
            .min()?;
        if !self.allows_try(rank, tried) {
            return None;
        }
        let candidates = || untried().filter(|(_, member)| member.rank() == rank);
        let total = candidates()
            .map(|(_, member)| u64::from(member.server.weight))
            .sum();
        let mut position = draw.checked_rem(total).unwrap_or(0);
        for (index, member) in candidates() {
            match position.checked_sub(member.server.weight.into()) {
                Some(rest) => position = rest,
                None => return Some(index),
            }
        }
        // Another thread has changed the ranks meanwhile.
        Some(first)
    }

    /// Returns whether the request may try a server with `rank`, which is the best one that it has left.
    fn allows_try(&self, rank: Rank, tried: &Tried) -> bool {
        match rank {
            _ if tried.is_exhausted() => false,
            Rank::Unused => false,
            Rank::LastResort => {
                let usable = self
                    .members
                    .iter()
                    .filter(|member| member.rank() < Rank::LastResort);
                let remaining = usable.filter(|member| !tried.contains(member.key)).count();
                needs_last_resort(tried.is_unanswered().into(), remaining)
            }
            _ => true,
        }
    }
}

const fn greatest_common_divisor(mut first: u64, mut second: u64) -> u64 {
    while second != 0 {
        (first, second) = (second, first % second);
    }
    first
}
