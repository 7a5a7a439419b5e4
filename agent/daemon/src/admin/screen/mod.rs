//! Serves live updates to the status page and `watchfire top`: a full snapshot first, then only
//! the changes.
//!
//! Origins come from the table, and transitions come from the recorder. However many clients are
//! connected, the gossip thread is queried at most once per [`SUMMARY_REFRESH_INTERVAL`], and the table is
//! read at most twice per [`LONG_POLL_CHECK_INTERVAL`].

mod mirror;

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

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
use crate::threads::lock;

/// The shared state from which `/v1/screen` requests of the status page and `watchfire top` are
/// answered.
pub(crate) struct ScreenService {
    instance_id: String,
    long_poll_slots: Semaphore,
    state: Mutex<MirrorState>,
    pop_summary: tokio::sync::Mutex<Option<(Instant, AgentSummary)>>,
}

/// The table mirror, and the state that determines when it is refreshed or freed.
#[derive(Default)]
struct MirrorState {
    mirror: TableMirror,
    /// The table's write counter at the last scan.
    writes: u64,
    last_refresh: Option<Instant>,
    /// The time of the most recent client request. While it is set, the idle cleanup task is running.
    last_request: Option<Instant>,
    lateness: Latency,
}

impl ScreenService {
    pub(crate) fn new() -> Self {
        // The ID differs on every start. The PID distinguishes two starts in the same millisecond.
        let instance_id = clock::wall_ms() << 22 | u64::from(std::process::id());
        Self {
            instance_id: format!("{instance_id:016x}"),
            long_poll_slots: Semaphore::new(LONG_POLL_CLIENTS),
            state: Mutex::default(),
            pop_summary: tokio::sync::Mutex::default(),
        }
    }

    /// Returns the changes since the response that `request` identifies, or `None` if the agent is
    /// shutting down.
    ///
    /// If `request.follow` is set and a long-polling slot is free, waits up to [`LONG_POLL_TIMEOUT`] for
    /// a change. `status` is awaited only if the cached summary has expired.
    pub(crate) async fn poll_screen(
        self: &Arc<Self>,
        request: &ScreenQuery,
        gossip: &CommandSender,
        inspector: &Inspector,
        status: impl Future<Output = Option<Box<Snapshot>>>,
    ) -> Option<Screen> {
        let (table, recorder) = (&inspector.table, &inspector.recorder);
        let deadline = Instant::now() + LONG_POLL_TIMEOUT;
        let permit = self
            .long_poll_slots
            .try_acquire()
            .ok()
            .filter(|_| request.follow);
        let is_same_instance = request.instance.as_deref() == Some(&self.instance_id);
        loop {
            self.refresh_mirror(table);
            let has_update = !is_same_instance
                || lock(&self.state).mirror.version != request.version
                || recorder.lock_journal().last_sequence_number() != request.last;
            let is_expiring = Instant::now() + LONG_POLL_CHECK_INTERVAL > deadline;
            if has_update || is_expiring || permit.is_none() {
                break;
            }
            sleep(LONG_POLL_CHECK_INTERVAL).await;
        }
        let mut pop = self.cached_pop_summary(gossip, inspector, status).await?;
        let state = lock(&self.state);
        let changes = state
            .mirror
            .changes_since(is_same_instance.then_some(request.version));
        pop.local.groups = state.mirror.find_groups(&changes.rows);
        let (events, last) = recorder.lock_journal().find_records(&Query {
            after: if is_same_instance { request.last } else { 0 },
            limit: SCREEN_EVENTS,
            ..Query::default()
        });
        Some(Screen {
            instance: self.instance_id.clone(),
            version: state.mirror.version,
            is_complete: changes.is_full_snapshot,
            origins: rows_to_columns(&changes.rows, table),
            removed: changes.removed.into_iter().map(str::to_owned).collect(),
            left_out: state.mirror.omitted_count,
            is_table_fresh: table.freshness(clock::now_ns()).fresh,
            events,
            last,
            pop,
            lateness: state.lateness,
            now_ms: clock::wall_ms(),
            again_ms: match request.follow && permit.is_none() {
                true => LONG_POLL_RETRY_DELAY.as_millis() as u64,
                false => 0,
            },
        })
    }

    /// Scans the table into the mirror, unless the mirror was refreshed very recently or the table
    /// has not changed.
    fn refresh_mirror(self: &Arc<Self>, table: &Reader) {
        let now = Instant::now();
        let mut state = lock(&self.state);
        let was_idle = state.last_request.replace(now).is_none();
        if was_idle {
            spawn_idle_cleanup(Arc::clone(self));
        }
        let is_recent = |at: Instant| now - at < LONG_POLL_CHECK_INTERVAL / 2;
        if !was_idle && state.last_refresh.is_some_and(is_recent) {
            return;
        }
        state.last_refresh = Some(now);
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

    /// Returns the gossip thread's summary of the POP, which is cached for [`SUMMARY_REFRESH_INTERVAL`].
    /// Returns `None` if the agent is shutting down.
    async fn cached_pop_summary(
        &self,
        gossip: &CommandSender,
        inspector: &Inspector,
        status: impl Future<Output = Option<Box<Snapshot>>>,
    ) -> Option<AgentSummary> {
        // The lock is held during the query, so that concurrent requests share one reply.
        let mut cached = self.pop_summary.lock().await;
        if let Some((at, pop_summary)) = &*cached
            && at.elapsed() < SUMMARY_REFRESH_INTERVAL
        {
            return Some(pop_summary.clone());
        }
        let mut pop_summary = *gossip.send_and_await_reply(Command::Summary).await?;
        let snapshot = status.await?;
        pop_summary.local.overview = Some(summarize_table(&snapshot, &inspector.table));
        *cached = Some((Instant::now(), pop_summary.clone()));
        let mut state = lock(&self.state);
        state.mirror.set_groups(snapshot.groups);
        state.lateness = summarize_latency(&inspector.statistics.sum().lateness_us);
        Some(pop_summary)
    }
}

/// Spawns a task that frees the table mirror once no client has polled for [`SCREEN_CACHE_IDLE_TIMEOUT`].
fn spawn_idle_cleanup(screens: Arc<ScreenService>) {
    tokio::spawn(async move {
        loop {
            sleep(SCREEN_CACHE_IDLE_TIMEOUT).await;
            let mut state = lock(&screens.state);
            let is_idle = |at: &mut Instant| at.elapsed() >= SCREEN_CACHE_IDLE_TIMEOUT;
            if state.last_request.take_if(is_idle).is_some() {
                state.mirror.clear();
                return;
            }
        }
    });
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
        let reason = *reasons
            .entry(entry.reason)
            .or_insert_with(|| append_string(&mut columns.reasons, entry.reason.key().to_owned()));
        columns.reason.push(reason);
        let owner = *owners.entry(entry.owner).or_insert_with(|| {
            let name = entry
                .owner
                .map(|id| table.owner_name(id).unwrap_or_else(|| id.to_string()));
            append_string(&mut columns.owners, name.unwrap_or_default())
        });
        columns.owner.push(owner);
        columns.since_ms.push(entry.since_ms);
        columns.latency_us.push(entry.latency_us);
    }
    columns
}

/// Appends `text` to `strings`, and returns its index.
///
/// A `u16` index is sufficient, because a reason is one byte and the table can name only a limited
/// number of owners.
fn append_string(strings: &mut Vec<String>, text: String) -> u16 {
    strings.push(text);
    u16::try_from(strings.len() - 1).unwrap_or(u16::MAX)
}
