//! The table observer, which reads the verdict tables of all agents through the C library, as
//! proxies do. It polls every millisecond while a step waits for a change.
//!
//! The observer shares the CPUs with the agents and has a higher priority, so each poll must be
//! short. A poll skips tables whose write counter has not changed, and looks up only the origins
//! that a step waits for. All other origins are checked by a sweep, which is a full scan of one
//! table at a time. Scanning 168 tables at once would take a sixth of a second, during which agents
//! would be delayed and no change would be observed.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use watchfire_table::answer::BUSY;
use watchfire_table::{TableVerdict, monotonic_ns};
use watchfire_table_caller::CTable;

use crate::agent_dirs::origin_name;
use crate::canary;
use crate::clock::{self, Micros};
use crate::procs;

/// The real-time priority of the observer thread.
const PRIORITY: &str = "10";

/// The pause between two polls while a step waits for a change.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The pause between two polls while no step waits for a change.
const IDLE_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The maximum number of table lookups per poll, calculated as the number of watched origins times
/// the number of tables. Above this limit, the observer records only when a change reached the last
/// table, and [`AwaitedChange::first`] stays `None`.
const LOOKUPS_MAX: usize = 20_000;

/// The pause between two polls of the verdict tables while a poll would need more than
/// [`LOOKUPS_MAX`] lookups.
const BULK_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The pause after a full scan of a table, as a multiple of the time that the scan took.
const SCAN_PAUSE_FACTOR: Micros = 30;

/// The minimum time between two routine scans of the same table, in microseconds.
const SCAN_INTERVAL_MIN: Micros = 250_000;

/// The interval between attempts to open tables that do not exist yet, in microseconds.
const OPEN_RETRY_INTERVAL: Micros = 50_000;

/// The expected and observed verdicts of all tables, and the changes that a step waits for.
#[derive(Debug, Default)]
pub(crate) struct Observations {
    /// The actual state of each origin, against which the tables are compared.
    pub(crate) truth: Vec<OriginState>,
    /// For each table, whether it is ignored because its agent is not running.
    pub(crate) skip: Vec<bool>,
    /// The verdict changes that a step waits for, in the order in which the step listed the
    /// origins.
    pub(crate) awaited: Vec<AwaitedChange>,
    /// The healthy origins that a table showed as Down, each with the time and the table of the
    /// first occurrence.
    pub(crate) false_downs: BTreeMap<u32, (Micros, usize)>,
    /// The origins whose verdict disappeared from a table without cause, each with the time and the
    /// table of the first occurrence.
    pub(crate) lost: BTreeMap<u32, (Micros, usize)>,
    /// For each table, the number of incorrect verdicts at its last full scan. An entry is `None`
    /// if the origins' states or the running agents have changed since that scan.
    pub(crate) wrong: Vec<Option<u32>>,
    /// For each table, the number of origins that are Up, Down and neither.
    pub(crate) tally: Vec<[u32; 3]>,
    /// Whether the next poll must also read the tables that no agent has written to since the
    /// previous poll. Such a table may already show a verdict that a step has just started to wait
    /// for.
    read_unmodified: bool,
    /// Whether changes are added one by one, so that their number says nothing about the next poll.
    is_continuous: bool,
}

/// The actual state of an origin, which determines the verdict that tables should show.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OriginState {
    /// Whether the origin is in the agents' origins files.
    pub(crate) configured: bool,
    /// Whether tables should show the origin as Up.
    pub(crate) good: bool,
    /// Whether the origin has been in this state for so long that every agent's verdict table must
    /// reflect it.
    pub(crate) settled: bool,
}

/// An expected verdict change of one origin, and the times at which the tables showed it.
#[derive(Clone, Debug)]
pub(crate) struct AwaitedChange {
    /// The index of the origin.
    pub(crate) origin: u32,
    /// The verdict that the tables must show.
    pub(crate) to: TableVerdict,
    /// The time at which the first agent's table showed the expected verdict. It stays `None` if a
    /// poll would need more than [`LOOKUPS_MAX`] lookups.
    pub(crate) first: Option<Micros>,
    /// The time at which the last table showed the verdict.
    pub(crate) last: Option<Micros>,
    /// The tables that have not shown the verdict yet.
    missing: Vec<usize>,
}

/// The observer thread and its observations. The thread stops when this value is dropped.
pub(crate) struct TableWatcher {
    board: Arc<Mutex<Observations>>,
    stop: Arc<AtomicBool>,
    cpu_ns: Arc<AtomicU64>,
    thread: Option<JoinHandle<()>>,
}

impl TableWatcher {
    /// Starts observing the tables at `paths`, which need not exist yet. `origins` is the number of
    /// origins.
    pub(crate) fn start(paths: Vec<PathBuf>, origins: usize) -> Self {
        let unsettled = OriginState {
            configured: true,
            good: true,
            settled: true,
        };
        let tables = paths.len();
        let board = Arc::new(Mutex::new(Observations {
            truth: vec![unsettled; origins],
            skip: vec![true; tables],
            wrong: vec![None; tables],
            tally: vec![[0; 3]; tables],
            ..Observations::default()
        }));
        let stop = Arc::new(AtomicBool::new(false));
        let cpu_ns = Arc::new(AtomicU64::new(0));
        let thread = {
            let (board, stop, cpu_ns) = (board.clone(), stop.clone(), cpu_ns.clone());
            thread::spawn(move || observe_tables(paths, origins, &board, &stop, &cpu_ns))
        };
        Self {
            board,
            stop,
            cpu_ns,
            thread: Some(thread),
        }
    }

    /// Locks and returns the observations so far.
    pub(crate) fn lock_observations(&self) -> MutexGuard<'_, Observations> {
        self.board.lock().expect("the observer does not panic")
    }

    /// Returns the CPU time that the observer thread has used, in nanoseconds.
    pub(crate) fn cpu_ns(&self) -> u64 {
        self.cpu_ns.load(Ordering::Relaxed)
    }
}

impl Drop for TableWatcher {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // The thread returns no result.
            let _ = thread.join();
        }
    }
}

impl Observations {
    /// Starts tracking when the table of each running agent shows the verdict `to` for `origins`.
    /// Replaces any changes that were tracked before.
    pub(crate) fn track_change(&mut self, origins: &[usize], to: TableVerdict) {
        let tables: Vec<usize> = (0..self.skip.len()).filter(|&t| !self.skip[t]).collect();
        self.awaited = origins
            .iter()
            .map(|&origin| AwaitedChange {
                origin: origin as u32,
                to,
                first: None,
                last: None,
                missing: tables.clone(),
            })
            .collect();
        (self.read_unmodified, self.is_continuous) = (true, false);
    }

    /// Tracks one more change, in addition to the changes that are already tracked.
    pub(crate) fn track_another_change(&mut self, origin: usize, to: TableVerdict) {
        let mut earlier = std::mem::take(&mut self.awaited);
        self.track_change(&[origin], to);
        earlier.append(&mut self.awaited);
        (self.awaited, self.is_continuous) = (earlier, true);
    }

    /// Returns whether every table has shown every awaited verdict.
    pub(crate) fn are_all_changes_visible(&self) -> bool {
        self.awaited
            .iter()
            .all(|awaited| awaited.missing.is_empty())
    }

    /// Sets the actual state of `origins`, and invalidates the results of earlier table scans.
    pub(crate) fn set_origin_state(
        &mut self,
        origins: impl IntoIterator<Item = usize>,
        truth: OriginState,
    ) {
        for origin in origins {
            self.truth[origin] = truth;
        }
        self.wrong.fill(None);
    }

    /// Records that exactly the origins in `configured` are configured. An origin that stays
    /// configured keeps its expected verdict, so a false Down during a reload is still detected.
    pub(crate) fn set_configured(&mut self, configured: std::ops::Range<usize>) {
        for (origin, state) in self.truth.iter_mut().enumerate() {
            state.settled &= state.configured && configured.contains(&origin);
            state.configured = configured.contains(&origin);
        }
        self.wrong.fill(None);
    }

    /// Restricts the observation to the tables of the `running` agents.
    pub(crate) fn set_running(&mut self, running: &[usize]) {
        for (table, skip) in self.skip.iter_mut().enumerate() {
            *skip = !running.contains(&table);
        }
        self.wrong.fill(None);
    }

    /// Returns whether the table of every running agent has been scanned and shows the correct
    /// verdict for every origin.
    pub(crate) fn are_all_tables_correct(&self) -> bool {
        let counted = self
            .wrong
            .iter()
            .zip(&self.skip)
            .filter(|(_, skip)| !**skip);
        counted.into_iter().all(|(wrong, _)| *wrong == Some(0))
    }

    /// Returns whether a step waits for exactly one verdict change, which has recently reached some
    /// tables but not all. A full table scan at such a time would delay the change's propagation.
    fn is_change_propagating(&self, now: Micros) -> bool {
        matches!(self.awaited[..], [AwaitedChange { first: Some(first), last: None, .. }] if now < first + SCAN_INTERVAL_MIN)
    }

    fn exceeds_lookup_limit(&self) -> bool {
        self.is_continuous || self.awaited.len() * self.skip.len() > LOOKUPS_MAX
    }

    /// Looks up the awaited origins in `tables`, and records when the first and the last table show
    /// each change.
    fn poll_awaited_changes(&mut self, tables: &[Option<Table>], names: &Names) {
        let (many, now_ns) = (self.exceeds_lookup_limit(), monotonic_ns());
        let read_unmodified = std::mem::take(&mut self.read_unmodified);
        for awaited in self.awaited.iter_mut().filter(|it| it.last.is_none()) {
            let (origin, to) = (awaited.origin as usize, Some(awaited.to));
            let shows = |table: usize| {
                let open = tables[table].as_ref();
                let open = open.filter(|open| open.written || read_unmodified || many);
                self.skip[table]
                    || open.is_some_and(|it| names.lookup_verdict(&it.reader, origin, now_ns) == to)
            };
            let before = awaited.missing.len();
            if many {
                // Only the last table's time is needed, so the lookups stop at the first table that
                // lacks the verdict.
                while awaited.missing.pop_if(|table| shows(*table)).is_some() {}
            } else {
                awaited.missing.retain(|&table| !shows(table));
            }
            if awaited.missing.len() < before {
                let now = clock::now();
                awaited.first = awaited.first.or((!many).then_some(now));
                awaited.last = awaited.missing.is_empty().then_some(now);
            }
        }
    }

    /// Scans the table whose last scan is the oldest among those that are due, if there is one.
    fn scan_next_due_table(&mut self, tables: &mut [Option<Table>], names: &Names) {
        let now = clock::now();
        let open = tables.iter_mut().enumerate();
        let due = open
            .filter_map(|(table, open)| Some((table, open.as_mut()?)))
            .filter(|(table, _)| !self.skip[*table])
            .filter(|(table, open)| {
                self.wrong[*table].is_none() || open.dirty && now > open.swept + SCAN_INTERVAL_MIN
            });
        if let Some((table, open)) = due.min_by_key(|(_, open)| open.swept) {
            (open.dirty, open.swept) = (false, now);
            self.scan_table(table, open, names);
        }
    }

    /// Looks up every origin in one table, and records incorrect verdicts, false Downs and lost
    /// verdicts.
    fn scan_table(&mut self, table: usize, open: &mut Table, names: &Names) {
        let (now, now_ns) = (clock::now(), monotonic_ns());
        let mut wrong = 0;
        let mut tally = [0; 3];
        for (origin, before) in open.shown.iter_mut().enumerate() {
            let truth = self.truth[origin];
            let shown = names.lookup_verdict(&open.reader, origin, now_ns);
            let place = match shown {
                Some(TableVerdict::Up) => 0,
                Some(TableVerdict::Down) => 1,
                _ => 2,
            };
            if truth.configured {
                tally[place] += 1;
                let right = if truth.good { 0 } else { 1 };
                wrong += u32::from(place != right);
                if truth.settled && truth.good && place == 1 {
                    self.false_downs
                        .entry(origin as u32)
                        .or_insert((now, table));
                }
                if truth.settled && place == 2 && *before != 2 {
                    self.lost.entry(origin as u32).or_insert((now, table));
                }
            }
            *before = place;
        }
        self.wrong[table] = Some(wrong);
        self.tally[table] = tally;
    }
}

/// The names of the origins in the tables, by origin index.
struct Names(Vec<String>);

impl Names {
    fn new(origins: usize) -> Self {
        Self((0..origins).map(origin_name).collect())
    }

    /// Returns the verdict of `origin` in the table `reader`, or `None` if the table has no entry
    /// for it.
    fn lookup_verdict(&self, reader: &CTable, origin: usize, now_ns: u64) -> Option<TableVerdict> {
        let name = &self.0[origin];
        loop {
            match reader.lookup(name, now_ns).verdict {
                BUSY => {}
                code => return TableVerdict::from_code(code),
            }
        }
    }
}

/// An open verdict table and the state of its observation.
struct Table {
    reader: CTable,
    writes: u64,
    /// Whether the agent has written to the table since the previous poll.
    written: bool,
    /// Whether the agent has written to the table since the last full scan.
    dirty: bool,
    /// The time of the last full scan.
    swept: Micros,
    /// Each origin's verdict at the last full scan: 0 for Up, 1 for Down and 2 for neither.
    shown: Vec<usize>,
}

fn observe_tables(
    paths: Vec<PathBuf>,
    origins: usize,
    board: &Mutex<Observations>,
    stop: &AtomicBool,
    cpu_ns: &AtomicU64,
) {
    canary::set_realtime_priority(PRIORITY);
    let names = Names::new(origins);
    let mut tables: Vec<Option<Table>> = paths.iter().map(|_| None).collect();
    let mut opened = 0;
    let mut next_sweep = 0;
    while !stop.load(Ordering::Relaxed) {
        let now = clock::now();
        if now > opened + OPEN_RETRY_INTERVAL {
            opened = now;
            open_new_tables(&paths, &mut tables, origins);
            cpu_ns.store(procs::current_thread_cpu_ns(), Ordering::Relaxed);
        }
        for open in tables.iter_mut().flatten() {
            let writes = open.reader.writes();
            open.written = std::mem::replace(&mut open.writes, writes) != writes;
            open.dirty |= open.written;
        }
        let mut held = board.lock().expect("mutex is not poisoned");
        held.poll_awaited_changes(&tables, &names);
        let begun = clock::now();
        if begun >= next_sweep && !held.is_change_propagating(begun) {
            held.scan_next_due_table(&mut tables, &names);
            next_sweep = begun + clock::now().saturating_sub(begun) * SCAN_PAUSE_FACTOR;
        }
        let pause = match (held.are_all_changes_visible(), held.exceeds_lookup_limit()) {
            (true, _) => IDLE_POLL_INTERVAL,
            (false, true) => BULK_POLL_INTERVAL,
            (false, false) => POLL_INTERVAL,
        };
        drop(held);
        thread::sleep(pause);
    }
}

fn open_new_tables(paths: &[PathBuf], tables: &mut [Option<Table>], origins: usize) {
    for (path, table) in paths.iter().zip(tables) {
        if table.is_none()
            && let Ok(reader) = CTable::open(path)
        {
            *table = Some(Table {
                reader,
                writes: 0,
                written: true,
                dirty: true,
                swept: 0,
                shown: vec![2; origins],
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn awaited_changes_cover_only_running_agents() {
        let mut board = Observations {
            skip: vec![false, true, false],
            ..Observations::default()
        };
        board.track_change(&[4, 5], TableVerdict::Down);
        assert_eq!(board.awaited[1].missing, [0, 2]);
        assert!(!board.are_all_changes_visible());
    }
}
