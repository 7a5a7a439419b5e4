//! Polls the tables of the demo's agents as a proxy would, and records when each verdict appears.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use watchfire_daemon::clock;
use watchfire_table::{Changes, Reader, Server, TableVerdict, Tracker};

/// The interval at which every table is polled while a change is pending.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The interval at which the tables are polled while no change is pending.
const IDLE_INTERVAL: Duration = Duration::from_millis(100);

/// A failure or recovery (flip) of one origin, with the time at which each table first showed it.
#[derive(Clone, Debug)]
pub(crate) struct WatchedFlip {
    /// The index of the origin that changed.
    pub(crate) origin: u32,
    /// The time at which the demo changed the origin's state, in microseconds.
    pub(crate) set_us: u64,
    /// The verdict that the tables are expected to show.
    pub(crate) to: TableVerdict,
    /// For each table, the time at which it first showed the expected verdict, in microseconds.
    pub(crate) seen_us: Vec<Option<u64>>,
}

impl WatchedFlip {
    /// Returns the time at which the last table showed the change, or `None` if a table has not
    /// shown it yet.
    pub(crate) fn seen_by_all_us(&self) -> Option<u64> {
        let mut times = self.seen_us.iter();
        times.try_fold(0, |last: u64, us| us.map(|us| us.max(last)))
    }
}

/// The state that the watcher thread shares with the demo's main thread.
#[derive(Debug, Default)]
pub(crate) struct WatchState {
    /// The verdict that matches the real state of each origin. It is `None` before the agents have
    /// converged, and while a change of the origin propagates.
    pub(crate) expected: Vec<Option<TableVerdict>>,
    /// The origin state changes that at least one table does not show yet.
    pub(crate) waiting: Vec<WatchedFlip>,
    /// The origin state changes that every table has shown.
    pub(crate) seen: Vec<WatchedFlip>,
    /// The origins that had a wrong verdict, each with a description of the latest occurrence.
    pub(crate) wrong: BTreeMap<u32, String>,
    /// For each table, whether to skip it because its agent was killed.
    pub(crate) skip: Vec<bool>,
    /// The numbers of Up, Down and other origins in each table.
    pub(crate) tallies: Vec<[u64; 3]>,
}

/// A handle to a thread that continuously polls the tables of all agents.
pub(crate) struct Watcher {
    state: Arc<Mutex<WatchState>>,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Watcher {
    /// Starts a thread that polls `readers` for the origins in `names`.
    pub(crate) fn start(readers: Vec<Reader>, names: Vec<String>) -> Self {
        let state = Arc::new(Mutex::new(WatchState {
            expected: vec![None; names.len()],
            skip: vec![false; readers.len()],
            tallies: vec![[0, 0, names.len() as u64]; readers.len()],
            ..WatchState::default()
        }));
        let stop = Arc::new(AtomicBool::new(false));
        let thread = {
            let (state, stop) = (state.clone(), stop.clone());
            thread::spawn(move || run_watcher(readers, &names, &state, &stop))
        };
        Self {
            state,
            stop,
            thread: Some(thread),
        }
    }

    /// Locks the shared state. The thread polls no table while the guard exists.
    pub(crate) fn state(&self) -> MutexGuard<'_, WatchState> {
        lock(&self.state)
    }
}

fn lock(state: &Mutex<WatchState>) -> MutexGuard<'_, WatchState> {
    let locked = state.lock();
    locked.expect("no thread panics while it holds the lock")
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // The thread returns no result, because all its findings are in the shared state.
            let _ = thread.join();
        }
    }
}

/// Returns the verdict of each origin in `names` from the table at `path`.
pub(crate) fn read_verdicts(
    path: &std::path::Path,
    names: &[String],
) -> Result<Vec<TableVerdict>, String> {
    let reader = Reader::open(path).map_err(|e| e.to_string())?;
    let verdicts = names.iter().map(|name| lookup_verdict(&reader, name));
    Ok(verdicts.collect())
}

fn lookup_verdict(reader: &Reader, name: &str) -> TableVerdict {
    let found = reader.get(name.as_bytes(), clock::now_ns());
    found.entry().map(|entry| entry.verdict).unwrap_or_default()
}

/// A copy of one table's verdicts, for which only the written entries are read again.
struct Mirror {
    reader: Reader,
    tracker: Tracker,
    verdicts: Vec<TableVerdict>,
}

impl Mirror {
    fn new(reader: Reader, names: &[String]) -> Self {
        let mut tracker = Tracker::default();
        for (origin, name) in names.iter().enumerate() {
            let server = Server::new(b"", b"", b"").with_origin(name.as_bytes());
            tracker.watch(origin, [server]);
        }
        Self {
            reader,
            tracker,
            verdicts: vec![TableVerdict::Unknown; names.len()],
        }
    }

    /// Returns the origins whose entries may have changed since the last call.
    fn update(&mut self, names: &[String]) -> Vec<usize> {
        let mut changed = Vec::new();
        let record = |origin| changed.push(origin);
        if self.tracker.poll(&self.reader, clock::now_ns(), record) == Changes::All {
            changed = (0..names.len()).collect();
        }
        for &origin in &changed {
            self.verdicts[origin] = lookup_verdict(&self.reader, &names[origin]);
        }
        changed
    }
}

fn run_watcher(
    readers: Vec<Reader>,
    names: &[String],
    state: &Mutex<WatchState>,
    stop: &AtomicBool,
) {
    let mut mirrors = Vec::from_iter(readers.into_iter().map(|reader| Mirror::new(reader, names)));
    let mut pause = IDLE_INTERVAL;
    while !stop.load(Ordering::Relaxed) {
        thread::sleep(pause);
        let mut state = lock(state);
        for (table, mirror) in mirrors.iter_mut().enumerate() {
            if !state.skip[table] {
                let changed = mirror.update(names);
                state.record_changes(table, &mirror.verdicts, &changed);
            }
        }
        pause = if state.waiting.is_empty() {
            IDLE_INTERVAL
        } else {
            POLL_INTERVAL
        };
    }
}

impl WatchState {
    /// Records the flips and the wrong verdicts among the `changed` origins of one `table`.
    fn record_changes(&mut self, table: usize, verdicts: &[TableVerdict], changed: &[usize]) {
        if changed.is_empty() {
            return;
        }
        for flip in &mut self.waiting {
            if verdicts[flip.origin as usize] == flip.to {
                flip.seen_us[table].get_or_insert(clock::now().as_micros());
            }
        }
        self.seen.extend(
            self.waiting
                .extract_if(.., |flip| flip.seen_by_all_us().is_some()),
        );
        for &origin in changed {
            if let (Some(TableVerdict::Up), TableVerdict::Down)
            | (Some(TableVerdict::Down), TableVerdict::Up) =
                (self.expected[origin], verdicts[origin])
            {
                self.record_wrong(table, origin, verdicts[origin]);
            }
        }
        let count = |wanted| verdicts.iter().filter(|it| **it == wanted).count() as u64;
        let (up, down) = (count(TableVerdict::Up), count(TableVerdict::Down));
        self.tallies[table] = [up, down, verdicts.len() as u64 - up - down];
    }

    /// Records that `table` shows the wrong `verdict` for `origin`.
    pub(crate) fn record_wrong(&mut self, table: usize, origin: usize, verdict: TableVerdict) {
        let number = table + 1;
        let message = format!("the table of edge-{number} shows the wrong verdict \"{verdict}\"");
        self.wrong.insert(origin as u32, message);
    }
}
