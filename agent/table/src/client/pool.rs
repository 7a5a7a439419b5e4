//! Picks the servers of one pool, and records their tries.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64};
use std::time::Duration;

use arc_swap::ArcSwap;

use super::ClientState;
use super::health::{Health, Trials};
use super::options::{PoolOptions, TryRules};
use super::rotation::{self, Servers};
use super::server::{Member, PoolServer, ServerStatus};
use super::thread_state::{Cursor, draw_random};
use super::tried::{Picked, Tried, Try};
use crate::routing::last_resort::needs_last_resort;
use crate::routing::missing_path::PathKey;
use crate::routing::ranking::Evaluation;
use crate::storage::layout::hash_name;
use crate::{Outcomes, Rank, TimedTry, Tries, TryState, coarse_monotonic_ns, monotonic_ns};

/// The number of positions in the rotation that a pick examines before it scans the whole pool.
const ROTATION_ATTEMPTS: usize = 8;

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

// Picks write the cursor. It is in the middle, so that its cache line holds nothing of another
// allocation. An alignment would achieve the same with half as much memory again.
#[derive(Debug)]
#[repr(C)]
pub(super) struct PoolState {
    pub(super) id: usize,
    pub(super) name: Box<str>,
    pub(super) servers: ArcSwap<Servers>,
    /// The client's epoch at the last evaluation, or 0 if a change has affected this pool since.
    evaluated_in: AtomicU64,
    cursor: Cursor,
    rules: TryRules,
    needs_statuses: AtomicBool,
    watches_tries: AtomicBool,
    /// The [`Health`] that the verdicts alone give.
    verdicts: AtomicU8,
    _padding: [u8; 9],
}

// An `Arc` puts 16 bytes before the state.
#[cfg(target_pointer_width = "64")]
const _: () = {
    let cursor = std::mem::offset_of!(PoolState, cursor);
    assert!(16 + cursor >= 56 && size_of::<PoolState>() - cursor >= 64);
};

impl Pool {
    pub(super) fn register(client: Arc<ClientState>, name: &str, options: &PoolOptions) -> Self {
        let state = client.lock_registry().add(name, options, |id| PoolState {
            id,
            name: name.into(),
            rules: TryRules::default(),
            servers: ArcSwap::default(),
            cursor: Cursor::new(),
            evaluated_in: AtomicU64::new(0),
            needs_statuses: AtomicBool::new(false),
            watches_tries: AtomicBool::new(false),
            verdicts: AtomicU8::new(Health::Healthy as u8),
            _padding: [0; 9],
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
        let mut servers = Servers::new(members.collect());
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
    /// Returns `None` if no server is left, or after the pool's [`tries`](PoolOptions::tries). The proxy should then pass on the last
    /// response that it has received, if any. After [`Try::NoResponse`], the pick skips the servers that are
    /// unusually late or failing, because the repetition would deepen their overload.
    #[inline]
    pub fn pick(&self, tried: &mut Tried) -> Option<Picked> {
        self.refresh();
        let (servers, now_ns) = (self.state.servers.load(), coarse_monotonic_ns());
        // A retry must not advance the rotation, or a failing server could get every first try.
        let next = (tried.count() == 0).then(|| self.rotate(&servers, now_ns));
        let index = next.flatten().or_else(|| self.draw(&servers, tried))?;
        Some(self.start_try(&servers, index, tried, now_ns))
    }

    /// Returns whether a further pick would find a server, if the running try ended with `outcome`. Call it before
    /// you discard a response, because the client should get that rather than an error.
    #[must_use]
    pub fn can_retry(&self, tried: &Tried, outcome: Try) -> bool {
        self.refresh();
        let (servers, tried) = (self.state.servers.load(), tried.after(outcome));
        let mut best = Rank::Unused;
        let candidates = servers.members.iter();
        for member in candidates.filter(|member| self.is_candidate(member, &tried)) {
            best = best.min(member.rank());
            if best < Rank::LastResort {
                break;
            }
        }
        self.allows_try(&servers, best, &tried)
    }

    /// Returns a server for the next try, if the running one ended with `outcome`. The call changes nothing. To start
    /// that try later, pass the server's index to [`pick_in_order`](Self::pick_in_order).
    #[must_use]
    pub fn peek(&self, tried: &Tried, outcome: Try) -> Option<Picked> {
        self.refresh();
        let servers = self.state.servers.load();
        let index = self.draw(&servers, &tried.after(outcome))?;
        Some(Picked::new(&servers.members[index].server, index))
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
        let (servers, now_ns) = (self.state.servers.load(), coarse_monotonic_ns());
        let mut best: Option<((Rank, bool), usize)> = None;
        for index in order {
            let member = servers.members.get(index);
            let Some(member) = member.filter(|member| self.is_candidate(member, tried)) else {
                continue;
            };
            let order = (member.rank(), self.is_skipped(member, now_ns));
            if best.is_none_or(|(best, _)| order < best) {
                best = Some((order, index));
            }
            if (order.0 as u8, order.1) <= (servers.best_rank(), false) {
                break;
            }
        }
        let ((rank, _), index) = best?;
        if !self.allows_try(&servers, rank, tried) {
            return None;
        }
        Some(self.start_try(&servers, index, tried, now_ns))
    }

    /// Records the `outcome` of the request's last try, and reports a failure to the agent if that is due.
    /// Call it as soon as the response header has arrived. Further calls for the same try have no effect.
    ///
    /// Returns whether this call has recorded a failure.
    #[inline]
    pub fn record(&self, tried: &mut Tried, outcome: Try) -> bool {
        self.end_try(tried, outcome, None)
    }

    /// Works like [`record`](Self::record), for a proxy that cannot record a try at once. `duration` is the time that
    /// the try took until its response header.
    pub fn record_after(&self, tried: &mut Tried, outcome: Try, duration: Duration) -> bool {
        let duration_ms = duration.as_millis().try_into().unwrap_or(u32::MAX);
        self.end_try(tried, outcome, Some(duration_ms))
    }

    #[inline]
    fn end_try(&self, tried: &mut Tried, outcome: Try, duration_ms: Option<u32>) -> bool {
        let Some(key) = tried.finish(outcome) else {
            return false;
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
            Try::StaleConnection => return false,
            Try::Status(status) if self.state.rules.is_failure(status) => Some(Tries::new(0, 1, 0)),
            Try::Status(_) | Try::Succeeded | Try::Cancelled => None,
            Try::ConnectFailed => Some(Tries::new(0, 0, 1)),
            Try::Closed | Try::NoResponse => Some(Tries::new(0, 1, 0)),
        };
        let (outcomes, now_ns) = (shared.outcomes().find(key), coarse_monotonic_ns());
        let has_failed = (outcome != Try::Cancelled).then_some(failure.is_some());
        let ended = TimedTry {
            duration_ms: duration_ms.unwrap_or_else(|| tried.duration_ms(now_ns)),
            timeout_ms: self.state.rules.timeout_ms(),
            has_failed,
        };
        let try_state = if has_failed == Some(false) {
            if self.state.verdicts.load(Relaxed) != Health::Healthy as u8 {
                self.find_trials().record_success(now_ns);
            }
            outcomes.record_timed_success(ended, now_ns, || self.draw_random(now_ns))
        } else {
            if let Some(tries) = failure {
                self.record_failure(key, outcomes, tries, now_ns);
            }
            outcomes.record_duration(ended, now_ns)
        };
        if self.state.watches_tries.load(Relaxed) {
            self.compare_try_state(key, tried.last_index(), try_state);
        }
        failure.is_some()
    }

    /// Returns the state of the pool as a whole. [`admit`](Self::admit) applies it to a request.
    #[inline]
    #[must_use]
    pub fn health(&self) -> Health {
        self.refresh();
        match Health::ALL[usize::from(self.state.verdicts.load(Relaxed))] {
            Health::Healthy => Health::Healthy,
            verdicts => self.compare_with_tries(verdicts),
        }
    }

    /// Returns whether a request should contact the pool. If not, serve the stale object if the cache `has_stale`
    /// one, and otherwise respond with an error. A few trial requests are admitted in any [state](Health).
    #[inline]
    #[must_use]
    pub fn admit(&self, has_stale: bool) -> bool {
        match self.health() {
            Health::Healthy => true,
            Health::Suspect if !has_stale => true,
            _ => (self.find_trials()).try_begin(has_stale, coarse_monotonic_ns()),
        }
    }

    #[cold]
    fn compare_with_tries(&self, verdicts: Health) -> Health {
        let (servers, now_ns) = (self.state.servers.load(), coarse_monotonic_ns());
        if servers.best_rank() >= Rank::LastResort as u8 {
            return Health::Down;
        }
        if self.find_trials().has_recent_success(now_ns) {
            return Health::Healthy;
        }
        let outcomes = self.client.shared.outcomes();
        let mut usable = (servers.members.iter()).filter(|it| it.rank() < Rank::LastResort);
        match usable.all(|it| outcomes.find(it.key).try_state(now_ns).has_failed()) {
            true => verdicts,
            false => Health::Suspect,
        }
    }

    #[cold]
    fn find_trials(&self) -> Trials<'_> {
        let key = hash_name(0, self.name().as_bytes()).max(1);
        Trials::new(self.client.shared.outcomes().find(key))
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
            share_percent: 100 - member.ramp.skipped_percent(),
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
    fn start_try(&self, servers: &Servers, index: usize, tried: &mut Tried, now_ns: u64) -> Picked {
        let member = &servers.members[index];
        self.client.shared.note_pick();
        tried.start(member.key, index, now_ns);
        if member.try_state() == TryState::DueForRetest {
            let outcomes = self.client.shared.outcomes();
            outcomes.find(member.key).begin_retest(now_ns);
            self.state.mark_outdated();
        }
        Picked::new(&member.server, index)
    }

    /// Returns the server that has the next turn. Workers start at different servers.
    #[inline]
    fn rotate(&self, servers: &Servers, now_ns: u64) -> Option<usize> {
        for _ in 0..ROTATION_ATTEMPTS {
            let turn = self.state.cursor.take_turn(now_ns) + self.client.rotation_offset();
            let index = servers.find_by_turn(turn)?;
            if !self.is_skipped(&servers.members[index], now_ns) {
                return Some(index);
            }
        }
        None
    }

    /// Returns whether `member` passes a turn on, because of its slow start.
    #[inline]
    fn is_skipped(&self, member: &Member, now_ns: u64) -> bool {
        let percent = member.ramp.skipped_percent();
        percent > 0 && self.draw_random(now_ns) % 100 < percent.into()
    }

    #[inline]
    fn draw_random(&self, now_ns: u64) -> u64 {
        draw_random(now_ns ^ self.client.rotation_offset() << 32)
    }

    /// Returns a candidate with the best rank, in proportion to the weights.
    #[inline(never)]
    fn draw(&self, servers: &Servers, tried: &Tried) -> Option<usize> {
        let salt = coarse_monotonic_ns().wrapping_add(self.state.cursor.taken());
        let mut drawn =
            (0..ROTATION_ATTEMPTS).map_while(|_| servers.find_by_turn(self.draw_random(salt)));
        if let Some(index) = drawn.find(|it| self.is_candidate(&servers.members[*it], tried)) {
            return (tried.count() < self.state.rules.tries()).then_some(index);
        }
        let candidates = servers.members.iter().enumerate();
        let candidates = candidates.filter(|(_, member)| self.is_candidate(member, tried));
        let ranked = candidates.clone().map(|(index, it)| (it.rank(), index));
        let (rank, first) = ranked.min()?;
        if !self.allows_try(servers, rank, tried) {
            return None;
        }
        let best = candidates.filter(|(_, member)| member.rank() == rank);
        // Another thread may have changed the ranks meanwhile.
        Some(rotation::draw(best, self.draw_random(salt)).unwrap_or(first))
    }

    /// Returns whether the request may try a server with `rank`, which is the best one that it has left.
    fn allows_try(&self, servers: &Servers, rank: Rank, tried: &Tried) -> bool {
        match rank {
            _ if tried.count() >= self.state.rules.tries() => false,
            Rank::Unused => false,
            Rank::LastResort => {
                let usable = servers.members.iter();
                let usable = usable.filter(|member| member.rank() < Rank::LastResort);
                let remaining = usable.filter(|member| !tried.contains(member.key)).count();
                needs_last_resort(tried.is_unanswered().into(), remaining)
            }
            _ => true,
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
        let likely = servers.members.get(likely_index);
        let mut members = likely.into_iter().chain(&servers.members);
        let member = members.find(|member| member.key == key);
        if member.is_some_and(|member| member.try_state() != try_state) {
            self.state.mark_outdated();
        }
    }

    /// Records failed `tries`, and reports any finding, unless the server has left the pool or matches no origin.
    #[cold]
    fn record_failure(&self, key: u64, outcomes: &Outcomes, tries: Tries, now_ns: u64) {
        if let Some(finding) = outcomes.record(tries, now_ns)
            && let Some(reporter) = &self.client.reporter
            && let servers = self.state.servers.load()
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

    pub(super) fn end_evaluation(&self, result: &Evaluation, verdicts: Health) {
        self.verdicts.store(verdicts as u8, Relaxed);
        self.needs_statuses.store(result.needs_statuses, Relaxed);
        self.watches_tries.store(result.watches_tries, Relaxed);
    }
}
