//! Finds the pools that the table's recent writes have affected, from the table's change log.

use std::collections::{BTreeSet, HashMap};

use crate::limits::NAME_BYTES;
use crate::routing::reader::Reader;
use crate::routing::server::Server;
use crate::storage::layout::{H_ADOPTED, H_WRITES, hash_name};
use crate::storage::view::View;

/// The number of logged writes per watched name above which evaluating all pools is cheaper than
/// reading the log.
const WRITES_PER_NAME: u64 = 8;

/// The result of [`Tracker::poll`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Changes {
    /// No watched pool is affected.
    None,
    /// Only the reported pools are affected.
    Listed,
    /// Any lookup may have changed, so every pool must be evaluated again.
    All,
}

/// Reports which of a proxy's pools must be evaluated again, at a cost that depends on the number
/// of writes and not on the number of servers.
///
/// The caller identifies each pool by a number of its choice. To miss no change, watch a pool and
/// poll the tracker before evaluating the pool, with the same `now_ns`.
#[derive(Debug, Default)]
pub struct Tracker {
    position: Option<Position>,
    /// The hash of each name that a watched server can match, with the server's pool.
    pools_by_name: BTreeSet<(u64, u64)>,
    names_by_pool: HashMap<u64, Box<[u64]>>,
    /// The pools that the current poll has found. It has room for each pool twice, so a poll does not allocate.
    affected: Vec<u64>,
}

/// The state of the table at a poll.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Position {
    /// The file's seed and generation, its adoption and its freshness. Each affects every lookup.
    context: [u64; 4],
    writes: u64,
}

impl Tracker {
    /// Sets the `servers` of `pool`, and replaces its earlier ones. Without servers, the tracker
    /// forgets the pool.
    pub fn watch<'a>(&mut self, pool: usize, servers: impl IntoIterator<Item = Server<'a>>) {
        self.watch_id(pool as u64, servers);
    }

    /// Works like [`watch`](Self::watch), with an ID that has 64 bits on every platform.
    pub(crate) fn watch_id<'a>(
        &mut self,
        pool: u64,
        servers: impl IntoIterator<Item = Server<'a>>,
    ) {
        let mut names = Vec::new();
        for server in servers {
            let candidates = server.candidate_names();
            names.extend(candidates.map(|it| hash_name(0, it.as_bytes())));
        }
        if self
            .names_by_pool
            .get(&pool)
            .is_some_and(|it| **it == names)
        {
            return;
        }
        for name in self.names_by_pool.remove(&pool).unwrap_or_default() {
            self.pools_by_name.remove(&(name, pool));
        }
        if !names.is_empty() {
            (self.pools_by_name).extend(names.iter().map(|name| (*name, pool)));
            self.names_by_pool.insert(pool, names.into());
            self.affected.reserve(2 * self.names_by_pool.len());
        }
    }

    /// Reads the writes to `table` since the last poll. If the result is [`Changes::Listed`], calls
    /// `report` once for each affected pool.
    ///
    /// The result is [`Changes::All`] at the first poll, after a restart of the agent, a move to
    /// another file or a change of freshness, and if the tracker has fallen behind the log. It is
    /// also the result after any write to a table whose change log is absent or damaged.
    pub fn poll(&mut self, table: &Reader, now_ns: u64, mut report: impl FnMut(usize)) -> Changes {
        self.poll_ids(table, now_ns, |id| report(id as usize))
    }

    /// Works like [`poll`](Self::poll), for the IDs of [`watch_id`](Self::watch_id).
    pub(crate) fn poll_ids(
        &mut self,
        table: &Reader,
        now_ns: u64,
        report: impl FnMut(u64),
    ) -> Changes {
        let before = self.position;
        let read = table.read_consistent(|view| {
            let is_fresh = table.check_freshness_and_follow(view, now_ns).fresh;
            let adopted = view.load_word(H_ADOPTED);
            let now = Position {
                context: [view.seed(), view.generation(), adopted, is_fresh.into()],
                writes: view.load_word(H_WRITES),
            };
            self.affected.clear();
            let before = before.filter(|it| it.context == now.context);
            let read = before.and_then(|it| self.read_log(view, it.writes, now.writes));
            (now, read.is_some())
        });
        self.position = read.map(|(now, _)| now);
        match read {
            Some((_, true)) if self.affected.is_empty() => Changes::None,
            Some((_, true)) => {
                self.affected.sort_unstable();
                self.affected.dedup();
                self.affected.drain(..).for_each(report);
                Changes::Listed
            }
            _ => Changes::All,
        }
    }

    /// Collects the pools that the writes after number `first` and up to number `last` affected.
    /// Returns `None` if they are not known.
    fn read_log(&mut self, view: &View<'_>, first: u64, last: u64) -> Option<()> {
        if first == last {
            return Some(());
        }
        if last.checked_sub(first)? > WRITES_PER_NAME * self.pools_by_name.len() as u64 {
            return None;
        }
        let (extension, mut buffer) = (view.extension().ok()?, [0; NAME_BYTES]);
        for write in first + 1..=last {
            let slot = extension.changed_slot(view.slot_count(), write)?;
            let length = view.copy_name(view.slots().get(slot)?, &mut buffer)?;
            let name = &buffer[..length];
            let plain = str::from_utf8(name)
                .ok()
                .and_then(crate::EntryName::strip_tag);
            let name = plain.map_or(name, str::as_bytes);
            // A server can match any entry `NAME/ADDRESS` of the origin `NAME`.
            let origin = crate::storage::entry_name::split_last(name);
            for name in std::iter::once(name).chain(origin.map(|(origin, _)| origin.as_bytes())) {
                let hash = hash_name(0, name);
                let pools = self.pools_by_name.range((hash, 0)..=(hash, u64::MAX));
                for &(_, pool) in pools {
                    if self.affected.len() == self.affected.capacity() {
                        self.affected.sort_unstable();
                        self.affected.dedup();
                    }
                    self.affected.push(pool);
                }
            }
        }
        Some(())
    }
}
