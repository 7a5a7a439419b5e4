//! The observer: reads all tables of the POP as proxies do, through the C library, every millisecond
//! while something is waited for.
//!
//! It shares the processors with what it watches and goes before it, so no look is long. A
//! table whose count of writes stands still is not looked into, and only origins that are waited
//! for are looked up at once. All others are swept one table at a time: all 168 at once take a
//! sixth of a second, in which agents are late and no change is seen.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use watchfire_table::answer::BUSY;
use watchfire_table::{TableVerdict, monotonic_ns};
use watchfire_table_caller::CTable;

use crate::canary;
use crate::clock::{self, Us};
use crate::homes::origin_name;
use crate::procs;

/// The observer's priority among real-time threads.
const PRIORITY: &str = "10";

/// Pause between two looks while something is waited for.
const PAUSE: Duration = Duration::from_millis(1);

/// Pause while nothing is.
const IDLE: Duration = Duration::from_millis(10);

/// Lookups that a look for what is waited for may take. Of more origins only the last table is
/// found, see [`Awaited::first`].
const LOOKUPS: usize = 20_000;

/// Pause between two looks for so many.
const PAUSE_FOR_MANY: Duration = Duration::from_millis(20);

/// How many times longer than the sweep of a table the pause until the next one is.
const REST: Us = 30;

/// From one sweep of a table to its next, at least.
const SWEEP: Us = 250_000;

/// How often a table that is not there yet is looked for.
const OPEN: Us = 50_000;

/// What the tables show, and what is waited for.
#[derive(Debug, Default)]
pub(crate) struct Board {
    /// What each origin does.
    pub(crate) truth: Vec<Truth>,
    /// Tables that are not looked into: their agents do not run.
    pub(crate) skip: Vec<bool>,
    /// Changes that are waited for, in the order in which they were asked for.
    pub(crate) awaited: Vec<Awaited>,
    /// Origins that answer and are Down in a table, with the first such moment
    /// and table.
    pub(crate) false_downs: BTreeMap<u32, (Us, usize)>,
    /// Origins whose verdict a table had and lost, though nothing changed.
    pub(crate) lost: BTreeMap<u32, (Us, usize)>,
    /// Per table, origins that it shows otherwise than they are, as of its last
    /// sweep; nothing if origins or agents have changed since.
    pub(crate) wrong: Vec<Option<u32>>,
    /// Per table, origins by verdict: up, down, anything else.
    pub(crate) tally: Vec<[u32; 3]>,
    /// Something new is waited for, which tables may show without being written.
    again: bool,
}

/// What an origin does, and so what a table may say of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Truth {
    /// Whether it is configured at all.
    pub(crate) configured: bool,
    /// Whether it answers.
    pub(crate) good: bool,
    /// Whether it has done so for long enough that all tables must show it.
    pub(crate) settled: bool,
}

/// A change of one origin, and when tables showed it.
#[derive(Clone, Debug)]
pub(crate) struct Awaited {
    /// Which origin.
    pub(crate) origin: u32,
    /// What the tables are to show.
    pub(crate) to: TableVerdict,
    /// When the first one did, unless many origins are waited for.
    pub(crate) first: Option<Us>,
    /// When all had.
    pub(crate) last: Option<Us>,
    /// Tables that were not seen to.
    missing: Vec<usize>,
}

/// The thread that looks, and what it saw.
pub(crate) struct TableWatcher {
    board: Arc<Mutex<Board>>,
    stop: Arc<AtomicBool>,
    cpu_ns: Arc<AtomicU64>,
    thread: Option<JoinHandle<()>>,
}

impl TableWatcher {
    /// Begins to look at these tables, whether they are there yet or not.
    pub(crate) fn start(paths: Vec<PathBuf>, origins: usize) -> Self {
        let unsettled = Truth {
            configured: true,
            good: true,
            settled: true,
        };
        let tables = paths.len();
        let board = Arc::new(Mutex::new(Board {
            truth: vec![unsettled; origins],
            skip: vec![true; tables],
            wrong: vec![None; tables],
            tally: vec![[0; 3]; tables],
            ..Board::default()
        }));
        let stop = Arc::new(AtomicBool::new(false));
        let cpu_ns = Arc::new(AtomicU64::new(0));
        let thread = {
            let (board, stop, cpu_ns) = (board.clone(), stop.clone(), cpu_ns.clone());
            thread::spawn(move || look(paths, origins, &board, &stop, &cpu_ns))
        };
        Self {
            board,
            stop,
            cpu_ns,
            thread: Some(thread),
        }
    }

    /// What was seen so far.
    pub(crate) fn board(&self) -> MutexGuard<'_, Board> {
        self.board.lock().expect("the observer does not panic")
    }

    /// CPU that looking took so far, nanoseconds.
    pub(crate) fn cpu_ns(&self) -> u64 {
        self.cpu_ns.load(Ordering::Relaxed)
    }
}

impl Drop for TableWatcher {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // It has nothing to tell that the board does not say.
            let _ = thread.join();
        }
    }
}

impl Board {
    /// Waits for these origins to be shown like this by every table that is
    /// looked into. What was waited for before is forgotten.
    pub(crate) fn await_change(&mut self, origins: &[usize], to: TableVerdict) {
        let tables: Vec<usize> = (0..self.skip.len()).filter(|&t| !self.skip[t]).collect();
        self.awaited = origins
            .iter()
            .map(|&origin| Awaited {
                origin: origin as u32,
                to,
                first: None,
                last: None,
                missing: tables.clone(),
            })
            .collect();
        self.again = true;
    }

    /// Whether every table has shown everything that is waited for.
    pub(crate) fn all_shown(&self) -> bool {
        self.awaited
            .iter()
            .all(|awaited| awaited.missing.is_empty())
    }

    /// Says what origins do from now on.
    pub(crate) fn set_truth(&mut self, origins: impl IntoIterator<Item = usize>, truth: Truth) {
        for origin in origins {
            self.truth[origin] = truth;
        }
        self.wrong.fill(None);
    }

    /// Records that exactly the origins in `configured` are configured. An origin that stays
    /// configured keeps its expected verdict, so a false Down during a reload is still detected.
    pub(crate) fn set_configured(&mut self, configured: std::ops::Range<usize>) {
        for (origin, truth) in self.truth.iter_mut().enumerate() {
            truth.settled &= truth.configured && configured.contains(&origin);
            truth.configured = configured.contains(&origin);
        }
        self.wrong.fill(None);
    }

    /// Says which agents run, and so which tables count.
    pub(crate) fn set_running(&mut self, running: &[usize]) {
        for (table, skip) in self.skip.iter_mut().enumerate() {
            *skip = !running.contains(&table);
        }
        self.wrong.fill(None);
    }

    /// Whether every table that counts was looked into and shows what every
    /// origin does.
    pub(crate) fn all_right(&self) -> bool {
        let counted = self
            .wrong
            .iter()
            .zip(&self.skip)
            .filter(|(_, skip)| !**skip);
        counted.into_iter().all(|(wrong, _)| *wrong == Some(0))
    }

    /// The one change that is waited for has just begun to show: a sweep would hold it up.
    fn is_spreading(&self, now: Us) -> bool {
        matches!(self.awaited[..], [Awaited { first: Some(first), last: None, .. }] if now < first + SWEEP)
    }

    fn awaits_many(&self) -> bool {
        self.awaited.len() * self.skip.len() > LOOKUPS
    }

    /// Looks for what is waited for.
    fn note(&mut self, tables: &[Option<Table>], names: &Names) {
        let (many, now_ns) = (self.awaits_many(), monotonic_ns());
        let again = std::mem::take(&mut self.again);
        for awaited in self.awaited.iter_mut().filter(|it| it.last.is_none()) {
            let (origin, to) = (awaited.origin as usize, Some(awaited.to));
            let shows = |table: usize| {
                let open = tables[table].as_ref();
                let open = open.filter(|open| open.written || again || many);
                open.is_some_and(|open| names.look_up(&open.reader, origin, now_ns) == to)
            };
            let before = awaited.missing.len();
            if many {
                // As long as one table lacks it the others do not matter.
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

    /// Sweeps the table that has waited longest for it, if one does.
    fn sweep_one(&mut self, tables: &mut [Option<Table>], names: &Names) {
        let now = clock::now();
        let open = tables.iter_mut().enumerate();
        let due = open
            .filter_map(|(table, open)| Some((table, open.as_mut()?)))
            .filter(|(table, _)| !self.skip[*table])
            .filter(|(table, open)| {
                self.wrong[*table].is_none() || open.dirty && now > open.swept + SWEEP
            });
        if let Some((table, open)) = due.min_by_key(|(_, open)| open.swept) {
            (open.dirty, open.swept) = (false, now);
            self.sweep(table, open, names);
        }
    }

    /// Looks everything up in one table.
    fn sweep(&mut self, table: usize, open: &mut Table, names: &Names) {
        let (now, now_ns) = (clock::now(), monotonic_ns());
        let mut wrong = 0;
        let mut tally = [0; 3];
        for (origin, before) in open.shown.iter_mut().enumerate() {
            let truth = self.truth[origin];
            let shown = names.look_up(&open.reader, origin, now_ns);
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

/// The origins' names.
struct Names(Vec<String>);

impl Names {
    fn of(origins: usize) -> Self {
        Self((0..origins).map(origin_name).collect())
    }

    /// What a table says of an origin; nothing if it is not in it.
    fn look_up(&self, reader: &CTable, origin: usize, now_ns: u64) -> Option<TableVerdict> {
        let name = &self.0[origin];
        loop {
            match reader.lookup(name, now_ns).verdict {
                BUSY => {}
                code => return TableVerdict::from_code(code),
            }
        }
    }
}

/// One table that is open.
struct Table {
    reader: CTable,
    writes: u64,
    /// Written since the last look.
    written: bool,
    /// Written since the last sweep.
    dirty: bool,
    /// When that was.
    swept: Us,
    /// What it showed at the last sweep, as places in a tally.
    shown: Vec<usize>,
}

fn look(
    paths: Vec<PathBuf>,
    origins: usize,
    board: &Mutex<Board>,
    stop: &AtomicBool,
    cpu_ns: &AtomicU64,
) {
    canary::hurry(PRIORITY);
    let names = Names::of(origins);
    let mut tables: Vec<Option<Table>> = paths.iter().map(|_| None).collect();
    let mut opened = 0;
    let mut next_sweep = 0;
    while !stop.load(Ordering::Relaxed) {
        let now = clock::now();
        if now > opened + OPEN {
            opened = now;
            open_new(&paths, &mut tables, origins);
            cpu_ns.store(procs::own_thread_ns(), Ordering::Relaxed);
        }
        for open in tables.iter_mut().flatten() {
            let writes = open.reader.writes();
            open.written = std::mem::replace(&mut open.writes, writes) != writes;
            open.dirty |= open.written;
        }
        let mut held = board.lock().expect("no holder panics");
        held.note(&tables, &names);
        let begun = clock::now();
        if begun >= next_sweep && !held.is_spreading(begun) {
            held.sweep_one(&mut tables, &names);
            next_sweep = begun + clock::now().saturating_sub(begun) * REST;
        }
        let pause = match (held.all_shown(), held.awaits_many()) {
            (true, _) => IDLE,
            (false, true) => PAUSE_FOR_MANY,
            (false, false) => PAUSE,
        };
        drop(held);
        thread::sleep(pause);
    }
}

fn open_new(paths: &[PathBuf], tables: &mut [Option<Table>], origins: usize) {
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
    fn what_is_waited_for_counts_running_tables_only() {
        let mut board = Board {
            skip: vec![false, true, false],
            ..Board::default()
        };
        board.await_change(&[4, 5], TableVerdict::Down);
        assert_eq!(board.awaited[1].missing, [0, 2]);
        assert!(!board.all_shown());
    }
}
