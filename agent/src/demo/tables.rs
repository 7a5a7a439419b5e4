//! Polls the tables of the demo's agents as a proxy would, and records when each verdict appears.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use watchfire_table::{Reader, TableVerdict};

use crate::clock;

/// The interval at which every table is polled for the origins with a pending change.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The number of polls between two full scans of the tables for wrong verdicts.
const SWEEP_EVERY: u32 = 50;

/// The real state of a test origin, which determines the verdicts that a table may show for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FarmState {
    /// The origin is healthy, so a Down verdict is wrong.
    Good,
    /// The origin is failing and the failure has had time to propagate, so an Up verdict is wrong.
    Bad,
    /// The origin's state has just changed, so both Up and Down are acceptable.
    Changing,
}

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
        self.seen_us
            .iter()
            .copied()
            .collect::<Option<Vec<_>>>()?
            .into_iter()
            .max()
    }
}

/// The state that the watcher thread shares with the demo's main thread.
#[derive(Debug, Default)]
pub(crate) struct WatchState {
    /// The real state of each origin, or `None` before the agents have converged.
    pub(crate) expected_state: Vec<Option<FarmState>>,
    /// The origin state changes that at least one table does not show yet.
    pub(crate) waiting: Vec<WatchedFlip>,
    /// The origin state changes that every table has shown.
    pub(crate) seen: Vec<WatchedFlip>,
    /// The origins that had a wrong verdict, each with a description of the latest occurrence.
    pub(crate) wrong: BTreeMap<u32, String>,
    /// For each table, whether to skip it because its agent was killed.
    pub(crate) skip: Vec<bool>,
    /// The numbers of Up, Down and other origins in the first running agent's table, for the
    /// progress bar.
    pub(crate) tally: [u64; 3],
}

/// A handle to a thread that continuously polls the tables of all agents.
pub(crate) struct Watcher {
    state: Arc<Mutex<WatchState>>,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Watcher {
    /// Starts a thread that polls the tables at `paths` for the origins in `names`.
    pub(crate) fn start(paths: Vec<PathBuf>, names: Vec<String>) -> Self {
        let state = Arc::new(Mutex::new(WatchState {
            expected_state: vec![None; names.len()],
            skip: vec![false; paths.len()],
            ..WatchState::default()
        }));
        let stop = Arc::new(AtomicBool::new(false));
        let thread = {
            let (state, stop) = (state.clone(), stop.clone());
            thread::spawn(move || run_watcher(&paths, &names, &state, &stop))
        };
        Self {
            state,
            stop,
            thread: Some(thread),
        }
    }

    /// Locks the shared state and calls `with` on it.
    pub(crate) fn with_state<T>(&self, with: impl FnOnce(&mut WatchState) -> T) -> T {
        with(
            &mut self
                .state
                .lock()
                .expect("no thread panics while it holds the lock"),
        )
    }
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
    Ok(names
        .iter()
        .map(|name| lookup_verdict(&reader, name).unwrap_or_default())
        .collect())
}

fn lookup_verdict(reader: &Reader, name: &str) -> Option<TableVerdict> {
    let found = reader.get(name.as_bytes(), clock::now_ns());
    Some(found.entry()?.verdict)
}

fn run_watcher(paths: &[PathBuf], names: &[String], state: &Mutex<WatchState>, stop: &AtomicBool) {
    let mut readers: Vec<Option<Reader>> = paths.iter().map(|_| None).collect();
    let mut round = 0u32;
    while !stop.load(Ordering::Relaxed) {
        thread::sleep(POLL_INTERVAL);
        round = round.wrapping_add(1);
        for (reader, path) in readers.iter_mut().zip(paths) {
            if reader.is_none() {
                *reader = Reader::open(path).ok();
            }
        }
        let mut state = state
            .lock()
            .expect("no thread panics while it holds the lock");
        poll_pending_flips(&mut state, &readers, names);
        if round.is_multiple_of(SWEEP_EVERY) {
            scan_for_wrong_verdicts(&mut state, &readers, names);
        }
    }
}

fn poll_pending_flips(state: &mut WatchState, readers: &[Option<Reader>], names: &[String]) {
    let skip = state.skip.clone();
    for flip in &mut state.waiting {
        let name = &names[flip.origin as usize];
        for (table, reader) in readers.iter().enumerate() {
            if flip.seen_us[table].is_some() || skip[table] {
                continue;
            }
            let verdict = reader
                .as_ref()
                .and_then(|reader| lookup_verdict(reader, name));
            if verdict == Some(flip.to) {
                flip.seen_us[table] = Some(clock::now().as_micros());
            }
        }
    }
    let (seen, waiting) = std::mem::take(&mut state.waiting)
        .into_iter()
        .partition(|flip: &WatchedFlip| flip.seen_by_all_us().is_some());
    state.waiting = waiting;
    state.seen.extend::<Vec<WatchedFlip>>(seen);
}

/// Records every verdict in any table that contradicts the origin's real state, and updates the
/// verdict counts for the progress bar.
fn scan_for_wrong_verdicts(state: &mut WatchState, readers: &[Option<Reader>], names: &[String]) {
    let mut counted = false;
    let mut tally = [0; 3];
    for (table, reader) in readers.iter().enumerate() {
        let Some(reader) = reader.as_ref().filter(|_| !state.skip[table]) else {
            continue;
        };
        for (origin, name) in names.iter().enumerate() {
            let verdict = lookup_verdict(reader, name).unwrap_or_default();
            let wrong = matches!(
                (state.expected_state[origin], verdict),
                (Some(FarmState::Good), TableVerdict::Down)
                    | (Some(FarmState::Bad), TableVerdict::Up)
            );
            if wrong {
                let message = format!(
                    "the table of edge-{} shows the wrong verdict \"{verdict}\"",
                    table + 1
                );
                state.wrong.insert(origin as u32, message);
            }
            if !counted {
                tally[match verdict {
                    TableVerdict::Up => 0,
                    TableVerdict::Down => 1,
                    _ => 2,
                }] += 1;
            }
        }
        if !counted {
            state.tally = tally;
        }
        counted = true;
    }
}
