//! Keeps the ranks of a client's pools in line with the table. A change only marks the pools that it
//! affects. Each is evaluated by its next pick, or else by a tick.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::ClientState;
use super::declaration::{Head, Record};
use super::declarer::{Declarer, RecordKey};
use super::evaluation::{Buffers, Evaluator};
use super::options::{PoolOptions, Rules};
use super::pool::PoolState;
use super::rotation::Servers;
use super::server::{Member, format_address};
use super::surplus::{LARGE_POOL, Surplus};
use crate::limits::POOLS_PER_TICK;
use crate::link::pools::entry_tag;
use crate::routing::ranking::Evaluation;
use crate::{Changes, Reader, Removals, Tracker};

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
    buffers: Buffers,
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
    surplus: Option<Surplus>,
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
            surplus: None,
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
        self.track(&entry.pool, &[]);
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
            entry.surplus = None;
            if !entry.rules.slow_start.is_zero() {
                let previous = pool.servers.load();
                let ramps = HashMap::<_, _>::from_iter(
                    previous.members.iter().map(|it| (it.key, &it.ramp)),
                );
                for member in &servers.members {
                    if let Some(ramp) = ramps.get(&member.key) {
                        member.ramp.inherit(ramp);
                    }
                }
            }
            for member in &mut servers.members {
                let host = member.server.host.as_deref();
                member.check_tag = entry.head.check_hash.map(|hash| entry_tag(hash, host));
            }
            let record = Record::new(&entry.head, &servers.members);
            let record = record.map(|record| self.declarer.insert(&pool.name, record));
            if let Some(previous) = std::mem::replace(&mut entry.record, record) {
                self.declarer.remove(previous);
            }
        }
        self.track(pool, &servers.members);
        self.buffers.reserve(servers.members.len());
    }

    /// Watches the names of `members` instead of the current servers of `pool`. The upper half of a tracked ID is the
    /// index of a server in a large pool, and 0 in a small one.
    fn track(&mut self, pool: &PoolState, members: &[Member]) {
        let group_size = |servers: usize| if servers < LARGE_POOL { LARGE_POOL } else { 1 };
        let previous = pool.servers.load().members.len();
        let mut groups = members.chunks(group_size(members.len()));
        for index in 0..groups.len().max(previous.div_ceil(group_size(previous))) {
            let group = groups.next().unwrap_or_default().iter();
            let addresses =
                Vec::from_iter(group.clone().map(|it| format_address(it.server.address)));
            let names =
                (group.zip(&addresses)).flat_map(|(it, text)| it.describe(&pool.name, text));
            (self.tracker).watch_id((index as u64) << 32 | pool.id as u64, names);
        }
    }

    /// Applies the changes in `table` to large pools, and marks other affected pools as outdated. Increases the
    /// client's epoch if any pool may have changed.
    pub(super) fn poll(&mut self, client: &ClientState, table: &Reader, now_ns: u64) {
        let changes = self.tracker.poll_ids(table, now_ns, |id| {
            let Some(entry) = &mut self.entries[id as u32 as usize] else {
                return;
            };
            entry.surplus = entry.surplus.and_then(|surplus| {
                let evaluator = Evaluator {
                    client,
                    name: &entry.pool.name,
                    rules: &entry.rules,
                    servers: &entry.pool.servers.load(),
                    now_ns,
                };
                evaluator.rank_one((id >> 32) as usize, surplus, &mut self.buffers)
            });
            if entry.surplus.is_none() {
                entry.pool.mark_outdated();
            }
            entry.schedule(&mut self.pending);
        });
        if changes == Changes::All {
            client.epoch.fetch_add(1, Relaxed);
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
        let evaluator = Evaluator {
            client,
            name: &pool.name,
            rules: &entry.rules,
            servers,
            now_ns,
        };
        let (result, health, surplus) = evaluator.rank_all(&mut entry.removals, &mut self.buffers);
        pool.end_evaluation(&result, health);
        entry.surplus = surplus;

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
