//! Keeps the ranks of a client's pools in line with the table. A change only marks the pools that it
//! affects. Each is evaluated by its next pick, or else by a tick.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use super::ClientState;
use super::declaration::{Head, Record};
use super::declarer::{Declarer, RecordKey};
use super::health::Health;
use super::options::{PoolOptions, Rules};
use super::pool::PoolState;
use super::rotation::Servers;
use super::server::AddressText;
use crate::limits::POOLS_PER_TICK;
use crate::link::pools::entry_tag;
use crate::routing::missing_path::PathKey;
use crate::routing::ranking::{self, Evaluation, Ranking};
use crate::{Changes, Rank, Reader, Removals, TableVerdict, Tracker, Usage};

#[derive(Debug, Default)]
pub(super) struct Registry {
    /// The pools by their IDs.
    entries: Vec<Option<PoolEntry>>,
    unused_ids: Vec<usize>,
    tracker: Tracker,
    /// The IDs of the pools that the next tick evaluates. It has room for all of them.
    pending: Vec<usize>,
    /// The number of IDs that no tick has visited since all pools became outdated.
    unvisited: usize,
    /// The buffers for an evaluation, which must not allocate because a request can cause it.
    ranked: Vec<ranking::Member>,
    usages: Vec<Usage>,
    pub(super) declarer: Declarer,
    /// The number of servers in all pools, and of those that match an origin. A server with a check counts only once
    /// it has an entry, because some pool has always just changed, and a refused one has its own
    /// [problem](Self::find_refusal).
    pub(super) servers: usize,
    pub(super) matched: usize,
}

#[derive(Debug)]
struct PoolEntry {
    pool: Arc<PoolState>,
    rules: Rules,
    head: Arc<Head>,
    record: Option<RecordKey>,
    removals: Removals,
    servers: u32,
    matched: u32,
    is_pending: bool,
}

impl Registry {
    /// Adds the pool that `create` returns for an unused ID.
    pub(super) fn add(
        &mut self,
        name: &str,
        options: &PoolOptions,
        create: impl FnOnce(usize) -> PoolState,
    ) -> Arc<PoolState> {
        let id = self.unused_ids.pop().unwrap_or_else(|| {
            self.entries.push(None);
            self.entries.len() - 1
        });
        self.pending
            .reserve(self.entries.len() - self.pending.len());
        let pool = Arc::new(create(id));
        self.entries[id] = Some(PoolEntry {
            pool: Arc::clone(&pool),
            rules: Rules::new(options),
            head: Head::new(name, options, &mut self.declarer.texts).into(),
            record: None,
            removals: Removals::default(),
            servers: 0,
            matched: 0,
            is_pending: false,
        });
        pool
    }

    pub(super) fn remove(&mut self, id: usize) {
        let Some(entry) = self.entries[id].take() else {
            return;
        };
        self.tracker.watch(id, []);
        if let Some(record) = entry.record {
            self.declarer.remove(record);
        }
        if entry.is_pending {
            self.pending.retain(|pending| *pending != id);
        }
        self.servers -= entry.servers as usize;
        self.matched -= entry.matched as usize;
        self.unused_ids.push(id);
    }

    /// Replaces the options of the pool `id`. Its declaration changes with the next [`watch`](Self::watch).
    pub(super) fn set_options(&mut self, id: usize, options: &PoolOptions) {
        if let Some(entry) = &mut self.entries[id] {
            entry.rules = Rules::new(options);
            entry.head = Head::new(&entry.pool.name, options, &mut self.declarer.texts).into();
        }
    }

    /// Returns the reason why the agent does not apply the declaration of the pool `id` completely.
    pub(super) fn find_refusal(&self, id: usize) -> Option<String> {
        self.declarer
            .find_refusal(self.entries[id].as_ref()?.record?)
    }

    /// Declares `servers`, which are about to become those of `pool`, and prepares their evaluations.
    pub(super) fn watch(&mut self, pool: &PoolState, servers: &mut Servers) {
        if let Some(entry) = &mut self.entries[pool.id] {
            for member in &mut servers.members {
                let host = member.server.host.as_deref();
                member.tag = entry.head.check_hash.map(|hash| entry_tag(hash, host));
            }
            let record = Record::new(&entry.head, &servers.members);
            let record = record.map(|record| self.declarer.insert(&pool.name, record));
            if let Some(previous) = std::mem::replace(&mut entry.record, record) {
                self.declarer.remove(previous);
            }
        }
        let members = servers.members.iter();
        let addresses = Vec::from_iter(
            members
                .clone()
                .map(|member| AddressText::new(member.server.address)),
        );
        let names = members
            .zip(&addresses)
            .flat_map(|(member, text)| member.describe(&pool.name, text));
        self.tracker.watch(pool.id, names);
        self.ranked.clear();
        self.ranked.reserve(servers.members.len());
        self.usages.clear();
        self.usages.reserve(servers.members.len());
    }

    /// Marks the pools that have changed in `table`, or increases `epoch` if any may have.
    pub(super) fn poll(&mut self, table: &Reader, epoch: &AtomicU64, now_ns: u64) {
        let changes = self.tracker.poll(table, now_ns, |id| {
            if let Some(entry) = &mut self.entries[id] {
                entry.pool.mark_outdated();
                entry.schedule(&mut self.pending);
            }
        });
        if changes == Changes::All {
            epoch.fetch_add(1, Relaxed);
            self.unvisited = self.entries.len();
        }
    }

    /// Ranks the `servers` of the pool `id`.
    pub(super) fn evaluate(
        &mut self,
        client: &ClientState,
        id: usize,
        servers: &Servers,
        now_ns: u64,
    ) -> Option<Evaluation> {
        let entry = self.entries[id].as_mut()?;
        let pool = &*entry.pool;
        pool.begin_evaluation(client.epoch.load(Relaxed));
        let table = client.table.opened();
        let ranking = Ranking {
            rule: entry.rules.pool,
            paths: Some(client.shared.paths()),
            removals: Some(&mut entry.removals),
            returning_downs: entry.rules.returning_downs,
            avoids: entry.rules.avoids,
            ejects: true,
            has_failed_try: false,
            has_own_panic_mode: false,
        };
        let freshness = table.map(|table| table.freshness(now_ns));
        let find = |index: usize| servers.members[index].find_origin(&pool.name, table, now_ns);
        let is_up = |index: usize| {
            let entry = find(index).and_then(|found| found.lookup.entry());
            entry.is_some_and(|entry| entry.verdict == TableVerdict::Up)
        };
        self.ranked.clear();
        self.ranked
            .extend(servers.members.iter().enumerate().map(|(index, member)| {
                let key = PathKey::from_hash(member.key);
                let is_allowed = !entry.rules.requires_up || is_up(index);
                let weight = if is_allowed { member.server.weight } else { 0 };
                ranking::Member::new(key, weight, member.server.is_backup)
            }));
        let outcomes = client.shared.outcomes();
        let find_try_state =
            |index: usize| outcomes.find(servers.members[index].key).try_state(now_ns);
        let result = ranking.rank(
            &mut self.ranked,
            freshness,
            now_ns,
            &mut self.usages,
            find,
            find_try_state,
        );
        let is_down = |index: usize| {
            let found = find(index).filter(|it| it.lookup.freshness().fresh && !it.is_unverified);
            let entry = found.and_then(|found| found.lookup.entry());
            entry.is_some_and(|entry| entry.verdict == TableVerdict::Down)
        };
        let usable = self.ranked.iter().enumerate();
        let usable = usable.filter(|(_, it)| it.weight > 0 && it.rank < Rank::LastResort);
        let health = usable.map(|(index, member)| match member.is_avoided() {
            _ if (result.is_in_panic || result.returned > 0) && is_down(index) => Health::Down,
            true if entry.rules.avoids => Health::Suspect,
            _ => Health::Healthy,
        });
        pool.end_evaluation(&result, health.min().unwrap_or(Health::Down));
        for (member, ranked) in servers.members.iter().zip(&self.ranked) {
            let rank = match ranked.weight {
                0 => Rank::Unused,
                _ => ranked.rank,
            };
            member.set_results(rank, ranked.try_state);
        }
        servers.update_schedule();

        let counted = match entry.head.check_hash {
            Some(_) => result.matched,
            None => servers.members.len(),
        };
        self.servers = self.servers + counted - entry.servers as usize;
        self.matched = self.matched + result.matched - entry.matched as usize;
        entry.servers = counted as u32;
        entry.matched = result.matched as u32;
        if result.is_temporary || result.needs_statuses {
            entry.schedule(&mut self.pending);
        }
        Some(result)
    }

    /// Evaluates the pools whose ranks depend on the time, and outdated ones that have had no request, so
    /// that the heartbeat counts their matches.
    pub(super) fn evaluate_pending(&mut self, client: &ClientState, now_ns: u64) {
        // A pool that must be evaluated again joins the end of the list.
        let count = self.pending.len().min(POOLS_PER_TICK);
        for id in Vec::from_iter(self.pending.drain(..count)) {
            if let Some(entry) = &mut self.entries[id] {
                entry.is_pending = false;
            }
            if let Some(result) = self.evaluate_current(client, id, now_ns)
                && let Some(entry) = &self.entries[id]
            {
                let (servers, reason) = (result.returned, result.return_reason);
                client
                    .table
                    .note_return(&entry.pool.name, servers, reason, now_ns);
            }
        }
        let remaining = self.unvisited.saturating_sub(POOLS_PER_TICK - count);
        for id in remaining..std::mem::replace(&mut self.unvisited, remaining) {
            self.evaluate_current(client, id, now_ns);
        }
    }

    pub(super) fn evaluate_current(
        &mut self,
        client: &ClientState,
        id: usize,
        now_ns: u64,
    ) -> Option<Evaluation> {
        let servers = self.entries[id].as_ref()?.pool.servers.load();
        self.evaluate(client, id, &servers, now_ns)
    }

    /// Returns the pools in which a [counted](Self::servers) server matched no origin at the last evaluation.
    pub(super) fn incomplete_pools(&self) -> impl Iterator<Item = &PoolState> {
        let entries = self.entries.iter().flatten();
        let entries = entries.take_while(|_| self.matched < self.servers);
        entries
            .filter(|entry| entry.matched < entry.servers)
            .map(|entry| &*entry.pool)
    }

    /// Returns the origin name that one server without a check looks for, if no server matches.
    pub(super) fn find_name_if_nothing_matches(&self) -> Option<String> {
        if self.matched > 0 || self.unvisited > 0 {
            return None;
        }
        let entries = self.entries.iter().flatten();
        entries
            .filter(|entry| entry.head.check_hash.is_none())
            .find_map(|entry| {
                let address = entry.pool.servers.load().members.first()?.server.address;
                Some(format!("{}/{address}", entry.pool.name))
            })
    }
}

impl PoolEntry {
    fn schedule(&mut self, pending: &mut Vec<usize>) {
        if !std::mem::replace(&mut self.is_pending, true) {
            pending.push(self.pool.id);
        }
    }
}
