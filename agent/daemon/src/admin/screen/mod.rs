//! Serves live updates to the status page and `watchfire top`: a full snapshot first, then only
//! the changes.
//!
//! Origins come from the table, and transitions come from the recorder. However many clients are
//! connected, the gossip thread is queried at most once per [`SUMMARY_REFRESH_INTERVAL`], and the table is
//! read at most twice per [`LONG_POLL_CHECK_INTERVAL`].

mod mirror;

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};
use watchfire_api::{AgentSummary, Latency, Overview, RowRef, Rows, Screen, ScreenQuery};
use watchfire_table::{Entry, Reader};

use self::mirror::TableMirror;
use super::inspector::Inspector;
use crate::clock;
use crate::gossip::command::{Command, CommandSender};
use crate::gossip::status::{Snapshot, summarize_latency};
use crate::history::Query;
use crate::limits::{
    LONG_POLL_CHECK_INTERVAL, LONG_POLL_CLIENTS, LONG_POLL_RETRY_DELAY, LONG_POLL_TIMEOUT,
    SCREEN_CACHE_IDLE_TIMEOUT, SCREEN_EVENTS, SUMMARY_REFRESH_INTERVAL,
};
use crate::overview::{LISTED, summarize};

/// The shared state from which `/v1/screen` requests of the status page and `watchfire top` are
/// answered.
pub(crate) struct ScreenService {
    instance_id: String,
    gossip: CommandSender,
    inspector: Arc<Inspector>,
    long_poll_slots: Semaphore,
    state: Mutex<MirrorState>,
    pop_summary: tokio::sync::Mutex<Option<(Instant, Arc<AgentSummary>)>>,
}

/// The table mirror, and the state that determines when it is refreshed or freed.
#[derive(Default)]
struct MirrorState {
    mirror: TableMirror,
    /// Whether clients have polled recently, in which case the idle cleanup task is running.
    is_active: bool,
    /// The table's write counter at the last scan.
    writes: u64,
    last_refresh: Option<Instant>,
    /// The time of the most recent client request.
    last_request: Option<Instant>,
    lateness: Latency,
}

impl ScreenService {
    pub(crate) fn new(instance_id: u64, gossip: CommandSender, inspector: Arc<Inspector>) -> Self {
        Self {
            instance_id: format!("{instance_id:016x}"),
            gossip,
            inspector,
            long_poll_slots: Semaphore::new(LONG_POLL_CLIENTS),
            state: Mutex::default(),
            pop_summary: tokio::sync::Mutex::default(),
        }
    }

    /// Returns the changes since the response that `request` identifies, or `None` if the agent is
    /// shutting down.
    ///
    /// If `request.follow` is set and a long-polling slot is free, waits up to [`LONG_POLL_TIMEOUT`] for
    /// a change. `status` is awaited only if the summary has expired.
    pub(crate) async fn poll_screen(
        self: &Arc<Self>,
        request: &ScreenQuery,
        status: impl Future<Output = Option<Box<Snapshot>>>,
    ) -> Option<Screen> {
        let deadline = Instant::now() + LONG_POLL_TIMEOUT;
        let permit = self
            .long_poll_slots
            .try_acquire()
            .ok()
            .filter(|_| request.follow);
        let has_permit = permit.is_some();
        let is_same_instance = request.instance.as_deref() == Some(&self.instance_id);
        loop {
            self.refresh_mirror();
            let has_update = !is_same_instance || self.has_changes_for(request);
            let is_expiring = Instant::now() + LONG_POLL_CHECK_INTERVAL > deadline;
            if has_update || is_expiring || !has_permit {
                break;
            }
            sleep(LONG_POLL_CHECK_INTERVAL).await;
        }
        let pop_summary = self.cached_pop_summary(status).await?;
        let pop = (*pop_summary).clone();
        let mut screen =
            self.lock_state()
                .build_screen(request, is_same_instance, pop, &self.inspector);
        screen.instance.clone_from(&self.instance_id);
        if request.follow && !has_permit {
            screen.again_ms = u64::try_from(LONG_POLL_RETRY_DELAY.as_millis()).unwrap_or(u64::MAX);
        }
        Some(screen)
    }

    fn lock_state(&self) -> MutexGuard<'_, MirrorState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Scans the table into the mirror, unless the mirror was refreshed very recently or the table
    /// has not changed.
    fn refresh_mirror(self: &Arc<Self>) {
        let now = Instant::now();
        let mut state = self.lock_state();
        let was_idle = !std::mem::replace(&mut state.is_active, true);
        if was_idle {
            spawn_idle_cleanup(Arc::clone(self));
        }
        state.last_request = Some(now);
        let recent = |at: Instant, period: Duration| now.duration_since(at) < period;
        if !was_idle
            && state
                .last_refresh
                .is_some_and(|at| recent(at, LONG_POLL_CHECK_INTERVAL / 2))
        {
            return;
        }
        state.last_refresh = Some(now);
        let table = &self.inspector.table;
        // If the table cannot be reopened, keep the old mapping and retry on the next refresh.
        let moved = table.refresh().unwrap_or(false);
        let writes = table.writes();
        if !was_idle && !moved && writes == state.writes {
            return;
        }
        // Record the counter before the scan, so that a concurrent write triggers another scan.
        state.writes = writes;
        state.mirror.apply_scan(table.entries());
    }

    fn has_changes_for(&self, request: &ScreenQuery) -> bool {
        self.lock_state().mirror.version() != request.version
            || self
                .inspector
                .recorder
                .lock_journal()
                .last_sequence_number()
                != request.last
    }

    /// Returns the gossip thread's summary of the POP, which is cached for [`SUMMARY_REFRESH_INTERVAL`].
    /// Returns `None` if the agent is shutting down.
    async fn cached_pop_summary(
        &self,
        status: impl Future<Output = Option<Box<Snapshot>>>,
    ) -> Option<Arc<AgentSummary>> {
        // The lock is held during the query, so that concurrent requests share one reply.
        let mut cached = self.pop_summary.lock().await;
        if let Some((at, pop_summary)) = &*cached
            && at.elapsed() < SUMMARY_REFRESH_INTERVAL
        {
            return Some(Arc::clone(pop_summary));
        }
        let mut pop_summary = self.gossip.send_and_await_reply(Command::Summary).await?;
        let snapshot = status.await?;
        pop_summary.local.overview = Some(summarize_table(&snapshot, &self.inspector.table));
        self.lock_state().mirror.set_groups(snapshot.groups);
        let pop_summary: Arc<AgentSummary> = pop_summary.into();
        *cached = Some((Instant::now(), Arc::clone(&pop_summary)));
        self.lock_state().lateness =
            summarize_latency(&self.inspector.statistics.sum().lateness_us);
        Some(pop_summary)
    }
}

/// Spawns a task that frees the table mirror once no client has polled for [`SCREEN_CACHE_IDLE_TIMEOUT`].
fn spawn_idle_cleanup(screens: Arc<ScreenService>) {
    tokio::spawn(async move {
        loop {
            sleep(SCREEN_CACHE_IDLE_TIMEOUT).await;
            let mut state = screens.lock_state();
            if state
                .last_request
                .is_none_or(|at| at.elapsed() >= SCREEN_CACHE_IDLE_TIMEOUT)
            {
                state.mirror.clear();
                state.is_active = false;
                return;
            }
        }
    });
}

impl MirrorState {
    fn build_screen(
        &self,
        request: &ScreenQuery,
        is_same_instance: bool,
        pop: AgentSummary,
        inspector: &Inspector,
    ) -> Screen {
        let table = &inspector.table;
        let mut screen = Screen {
            pop,
            lateness: self.lateness,
            is_table_fresh: table.freshness(clock::now_ns()).fresh,
            now_ms: clock::wall_ms(),
            ..Screen::default()
        };
        let changes = self
            .mirror
            .changes_since(is_same_instance.then_some(request.version));
        screen.version = self.mirror.version();
        screen.left_out = self.mirror.omitted_count();
        screen.is_complete = changes.is_full_snapshot;
        screen.origins = rows_to_columns(&changes.rows, table);
        screen.pop.local.groups = self.mirror.find_groups(&changes.rows);
        screen.removed = changes.removed.into_iter().map(str::to_owned).collect();
        let journal = inspector.recorder.lock_journal();
        (screen.events, screen.last) = journal.find_records(&Query {
            after: if is_same_instance { request.last } else { 0 },
            limit: SCREEN_EVENTS,
            ..Query::default()
        });
        screen
    }
}

/// Summarizes the status in `snapshot` and the current entries of `table`.
pub(super) fn summarize_table(snapshot: &Snapshot, table: &Reader) -> Overview {
    // If the table cannot be reopened, the old mapping remains.
    let _ = table.refresh();
    let entries = table.entries();
    let rows = entries.iter().filter_map(|(name, entry)| {
        Some(RowRef {
            name: str::from_utf8(name).ok()?,
            verdict: entry.verdict,
            flags: entry.flags,
            reason: entry.reason.key(),
            // The summary names no owners.
            owner: "",
            since_ms: entry.since_ms,
            latency_us: entry.latency_us,
        })
    });
    let groups = snapshot.groups.iter().map(|name| &**name).collect();
    summarize(&snapshot.status, rows, &groups, LISTED)
}

fn rows_to_columns(rows: &[(&str, &Entry)], table: &Reader) -> Rows {
    let mut columns = Rows::default();
    let mut reasons = HashMap::new();
    let mut owners = HashMap::new();
    for (name, entry) in rows {
        columns.name.push((*name).to_owned());
        columns.verdict.push(entry.verdict as u8);
        columns.flags.push(entry.flags.0);
        columns.reason.push(intern_string(
            &mut reasons,
            entry.reason,
            &mut columns.reasons,
            || entry.reason.key().to_owned(),
        ));
        columns.owner.push(intern_string(
            &mut owners,
            entry.owner,
            &mut columns.owners,
            || {
                entry.owner.map_or_else(String::new, |owner| {
                    table.owner_name(owner).unwrap_or_else(|| owner.to_string())
                })
            },
        ));
        columns.since_ms.push(entry.since_ms);
        columns.latency_us.push(entry.latency_us);
    }
    columns
}

/// Returns the index of `key`'s string in `strings`, and appends the result of `make_string` if
/// `key` is new.
///
/// A `u16` index is sufficient, because a reason is one byte and the table can name only a limited
/// number of owners.
fn intern_string<K: std::hash::Hash + Eq>(
    indices: &mut HashMap<K, u16>,
    key: K,
    strings: &mut Vec<String>,
    make_string: impl FnOnce() -> String,
) -> u16 {
    *indices.entry(key).or_insert_with(|| {
        strings.push(make_string());
        u16::try_from(strings.len() - 1).unwrap_or(u16::MAX)
    })
}
