//! The flight recorder. It stores the transitions and overrides of the whole POP for later
//! queries, writes and delivers events, and logs transitions.
//!
//! The gossip thread passes its observations through a bounded queue and never waits. The
//! recorder's own thread does the blocking work, and a further one writes the database. Observations
//! that do not fit in the queue are dropped and counted.

pub(crate) mod batch;
mod coverage;
mod deliveries;
mod delivery;
mod details;
mod journal;
mod log_limiter;
mod migration;
mod overrides;
mod packed;
mod probes;
mod query;
mod rotating_file;
mod spans;
mod store;
mod store_writer;
#[cfg(test)]
mod tests;
mod timeline;

use std::collections::{BTreeSet, HashMap};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::JoinHandle;
use std::time::Duration;

use crossbeam::channel::{Receiver, Sender, after, bounded, unbounded};
use crossbeam::select;
use smallvec::SmallVec;
use tokio::sync::oneshot;
use watchfire_api::{HistoryProblem, HistoryQuery, MemberVote, Record, ServerHistory, SpanKind};
use watchfire_config::AgentConfig;
use watchfire_wire::{Cause, CheckId, Verdict};

use self::deliveries::Deliveries;
use self::delivery::{DeliveryQueue, DeliveryThread};
pub(crate) use self::journal::{Journal, Query};
use self::log_limiter::LogLimiter;
pub(crate) use self::overrides::{OverrideHistory, OverrideRecord};
pub(crate) use self::probes::trace_to_api_records;
pub(crate) use self::query::Snapshot;
use self::rotating_file::RotatingFile;
pub(crate) use self::spans::Notes;
use self::spans::SpanLog;
use self::store_writer::{StoreWriter, append_suffix};
use self::timeline::Clocks;
pub(crate) use self::timeline::SpanChange;
use crate::clock;
use crate::labels::Labels;
use crate::limits::{
    FIRST_VERDICTS_PER_MINUTE, HISTORY_BYTES, HISTORY_HEARTBEAT, RECORDER_BATCH_MESSAGES,
    RECORDER_QUEUE_MESSAGES, RESEND_WINDOW_MS, STATE_FLUSH_TIMEOUT, TRANSITIONS,
};
use crate::threads::{join_within, lock};

/// The interval at which failed writes are retried, and the log summary is emitted.
const FLUSH_INTERVAL: Duration = Duration::from_millis(250);

/// A message to the recorder thread.
#[derive(Debug)]
pub(crate) enum RecorderMessage {
    /// The verdict of a check changed.
    Transition(Transition),
    /// This agent took over the check of these origins from a failed owner.
    TookOver(Vec<Arc<str>>),
    /// Events of these origins were delivered to a destination, possibly after a delay.
    Delivered(BTreeSet<String>),
    /// An operator made an override, on this agent or on another member.
    Override(OverrideRecord),
    /// A local verdict, an avoidance or the brake began or ended.
    Span(SpanChange),
    /// A round of second opinions on a check has finished.
    Opinions(Box<(CheckId, Vec<MemberVote>)>),
    /// Requests a reply once all earlier messages have been recorded in the journal.
    Barrier(oneshot::Sender<()>),
}

impl RecorderMessage {
    /// Returns whether the message may wait in a batch, because no event destination depends on it.
    const fn may_wait(&self) -> bool {
        match self {
            Self::Transition(transition) => !transition.mine,
            Self::Span(_) => true,
            _ => false,
        }
    }
}

/// A change of a check's verdict, and the origins that it affects.
#[derive(Debug)]
pub(crate) struct Transition {
    pub(crate) at_ms: u64,
    pub(crate) check: CheckId,
    pub(crate) origins: SmallVec<Arc<str>, 1>,
    /// The previous verdict, or `None` if this is the first verdict since the agent started or the
    /// check was defined. For `None` or Unknown, the recorder uses the last verdict in the journal.
    pub(crate) from: Option<Verdict>,
    pub(crate) to: Verdict,
    pub(crate) reason: Cause,
    pub(crate) since_ms: u64,
    pub(crate) latency_us: u32,
    pub(crate) owner: String,
    /// Whether this agent decided the verdict.
    pub(crate) mine: bool,
    /// The member whose failure report revealed the failure, as in [`Record::reported_by`].
    pub(crate) reported_by: Option<String>,
    /// The status code or error of a Down that this agent decided.
    pub(crate) detail: Option<String>,
    /// The time of the first failed probe or failure report that led to a Down.
    pub(crate) first_failure_ms: Option<u64>,
}

/// A handle for submitting transitions to the recorder and for querying its history.
#[derive(Clone, Debug)]
pub(crate) struct Recorder {
    sender: Sender<RecorderMessage>,
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    node: String,
    journal: Mutex<Journal>,
    spans: Mutex<SpanLog>,
    /// The database, and the file of the transitions.
    store_path: PathBuf,
    history_path: PathBuf,
    /// Whether the store has been opened, whether a query has found it damaged, and whether its next write is the last.
    is_loaded: AtomicBool,
    is_damaged: AtomicBool,
    is_stopping: AtomicBool,
    problem: Mutex<Option<HistoryProblem>>,
    /// The monotonic time of each recent request for details, by the origin and the start of its newest Down.
    detail_requests: Mutex<HashMap<(String, u64), u64>>,
    /// The number of messages that were dropped because the recorder's queue was full.
    lost: AtomicU64,
    /// The number of events that were dropped because the buffer of the events file was full.
    unwritten: AtomicU64,
    /// The queues of the network destinations, such as a webhook or NATS.
    posts: Vec<Arc<DeliveryQueue>>,
    labels: Labels,
}

/// The guard of the recorder thread. Dropping it writes all submitted records and stops the thread.
pub(crate) struct Recording {
    quit: Sender<()>,
    thread: Option<JoinHandle<()>>,
    /// The delivery threads, which are stopped after the recorder thread.
    _delivery_threads: Vec<DeliveryThread>,
}

impl Drop for Recording {
    fn drop(&mut self) {
        let _ = self.quit.try_send(());
        if let Some(thread) = self.thread.take() {
            join_within(thread, STATE_FLUSH_TIMEOUT);
        }
    }
}

impl Recorder {
    /// Starts the recorder and delivery threads, and loads the history that the previous run of
    /// this agent left in its state directory.
    pub(crate) fn start(config: &AgentConfig) -> std::io::Result<(Self, Recording)> {
        let (node, state_dir, events) = (&config.name, &config.state_dir, &config.events);
        let history = state_dir.join(format!("{node}.history"));
        // `submit` enforces the bound, because a bounded channel would allocate its 4 MB up front.
        let (sender, receiver) = unbounded();
        let on_delivered = {
            let sender = sender.clone();
            // Sending fails only during shutdown, when the recorder thread has exited.
            move |origins| drop(sender.send(RecorderMessage::Delivered(origins)))
        };
        let (posts, delivery_threads) =
            delivery::start_delivery_threads(node, state_dir, events, &on_delivered)?;
        let shared = Arc::new(Shared {
            node: node.to_owned(),
            posts,
            labels: Labels::new(config),
            store_path: state_dir.join(format!("{node}.db")),
            history_path: history.clone(),
            ..Shared::default()
        });
        let (quit, quits) = bounded(1);
        let (write_signal, write_signals) = bounded(1);
        let worker = RecorderWorker {
            shared: Arc::clone(&shared),
            history: RotatingFile::new(&history, HISTORY_BYTES, 1),
            events: events.file.as_ref().map(|file| {
                let lines = RotatingFile::new(&file.path, file.max_bytes, file.keep);
                (lines, file.all)
            }),
            write_signal,
            clocks: Clocks::read(),
            known_lost: 0,
            log_limiter: LogLimiter::default(),
            opinions: HashMap::new(),
            deliveries: Deliveries::default(),
            first_verdicts: (0, 0),
        };
        let (span_file, limits) = (state_dir.join(format!("{node}.spans")), config.history);
        let run = move || {
            let (shared, started_ms) = (&worker.shared, worker.clocks.wall_ms);
            let writer = StoreWriter::open(Arc::clone(shared), limits);
            shared.load_history(&span_file, started_ms);
            std::thread::scope(|scope| {
                let builder = std::thread::Builder::new().name("history".into());
                if let Err(error) = builder.spawn_scoped(scope, || writer.run(&write_signals)) {
                    tracing::error!(%error, "failed to start the thread that writes the history");
                }
                worker.run(&receiver, &quits);
            });
        };
        let thread = std::thread::Builder::new()
            .name("recorder".into())
            .spawn(run)?;
        let recording = Recording {
            quit,
            thread: Some(thread),
            _delivery_threads: delivery_threads,
        };
        Ok((Self { sender, shared }, recording))
    }

    /// Queues `message` for the recorder thread, or counts it as lost if the queue is full.
    pub(crate) fn submit(&self, message: RecorderMessage) {
        let records = u64::from(!matches!(message, RecorderMessage::Barrier(_)));
        if self.sender.len() >= RECORDER_QUEUE_MESSAGES || self.sender.send(message).is_err() {
            self.shared.lost.fetch_add(records, Ordering::Relaxed);
        }
    }

    /// Locks and returns the history of transitions.
    pub(crate) fn lock_journal(&self) -> MutexGuard<'_, Journal> {
        self.shared.journal()
    }

    /// Returns the recorded periods, without spans.
    pub(crate) fn list_periods(&self) -> ServerHistory {
        self.shared.list_periods(clock::wall_ms())
    }

    /// Calls `read` with the history that matches `query`, on a thread that may block.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        query: HistoryQuery,
        read: impl FnOnce(Snapshot<'_>) -> T + Send + 'static,
    ) -> T {
        let shared = Arc::clone(&self.shared);
        let task = move || read(shared.take_snapshot(&query, clock::wall_ms()));
        match tokio::task::spawn_blocking(task).await {
            Ok(result) => result,
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            // The runtime is shutting down, and will drop the caller.
            Err(_) => std::future::pending().await,
        }
    }

    /// Returns the recorded periods, and the spans that match `query`.
    pub(crate) async fn query_history(&self, query: &HistoryQuery) -> ServerHistory {
        let limit = query.limit;
        self.read(query.clone(), move |it| it.collect(limit, |_| true))
            .await
    }

    /// Returns the reason why the history may be incomplete, if the store has a problem.
    pub(crate) fn find_problem(&self) -> Option<HistoryProblem> {
        lock(&self.shared.problem).clone()
    }

    /// Returns the origins whose shared Down has not ended, or `None` if that would have to wait.
    pub(crate) fn try_list_down_origins(&self) -> Option<Vec<Arc<str>>> {
        let log = self.shared.spans.try_lock().ok()?;
        let down = log
            .list_from("")
            .filter(|(key, it)| key.1 == SpanKind::Down && it.ended_ms.is_none());
        Some(down.map(|(key, _)| Arc::clone(&key.0)).collect())
    }

    /// Returns the memory that the transitions and the spans use, in bytes.
    pub(crate) fn allocated_bytes(&self) -> usize {
        let journal_bytes = self.shared.journal().allocated_bytes();
        journal_bytes + self.shared.spans().allocated_bytes()
    }

    pub(crate) fn labels(&self) -> &Labels {
        &self.shared.labels
    }

    /// Returns the queues of the network destinations, such as a webhook or NATS.
    pub(crate) fn delivery_queues(&self) -> &[Arc<DeliveryQueue>] {
        &self.shared.posts
    }

    /// Returns the number of messages dropped from the recorder's queue, and the number of events
    /// dropped from the buffer of the events file.
    pub(crate) fn dropped_counts(&self) -> (u64, u64) {
        let read = |count: &AtomicU64| count.load(Ordering::Relaxed);
        (read(&self.shared.lost), read(&self.shared.unwritten))
    }
}

impl Shared {
    fn journal(&self) -> MutexGuard<'_, Journal> {
        lock(&self.journal)
    }

    fn spans(&self) -> MutexGuard<'_, SpanLog> {
        lock(&self.spans)
    }

    fn damaged_path(&self) -> PathBuf {
        append_suffix(&self.store_path, ".damaged")
    }
}

struct RecorderWorker {
    shared: Arc<Shared>,
    /// Makes the other thread write the changes.
    write_signal: Sender<()>,
    /// The clocks and the number of lost messages when the current period was last extended.
    clocks: Clocks,
    known_lost: u64,
    history: RotatingFile,
    events: Option<(RotatingFile, bool)>,
    log_limiter: LogLimiter,
    /// The latest second opinions on each check, kept until the check's next transition.
    opinions: HashMap<CheckId, Vec<MemberVote>>,
    deliveries: Deliveries,
    /// The current minute, and the number of other members' first Up verdicts in it.
    first_verdicts: (u64, u32),
}

impl RecorderWorker {
    fn run(mut self, receiver: &Receiver<RecorderMessage>, quits: &Receiver<()>) {
        let mut next_heartbeat = clock::now();
        loop {
            let again = after(match self.is_flushed() {
                true => next_heartbeat.saturating_duration_since(clock::now()),
                false => FLUSH_INTERVAL,
            });
            let (first, last) = select! {
                recv(receiver) -> message => message.map_or((None, true), |it| (Some(it), false)),
                recv(quits) -> _ => (None, true),
                recv(again) -> _ => (None, false),
            };
            self.extend_period();
            // During a flood, the files are written between the batches.
            let count = if last {
                usize::MAX
            } else {
                16 * RECORDER_BATCH_MESSAGES
            };
            for message in first.into_iter().chain(receiver.try_iter().take(count)) {
                self.handle_message(message);
            }
            self.extend_period();
            let mut log = self.shared.spans();
            if let Some(period) = log.coverage.periods.last_mut() {
                period.interrupted = !last;
            }
            if std::mem::take(&mut log.has_changes) || last || clock::now() >= next_heartbeat {
                next_heartbeat = clock::now() + HISTORY_HEARTBEAT;
                self.shared.is_stopping.store(last, Ordering::Relaxed);
                // A full channel means that a write is already due.
                let _ = self.write_signal.try_send(());
            }
            drop(log);
            if !self.is_flushed() {
                self.flush();
            }
            if last {
                return;
            }
        }
    }

    fn extend_period(&mut self) {
        let (now, mut log) = (Clocks::read(), self.shared.spans());
        let before = std::mem::replace(&mut self.clocks, now);
        log.advance(before, now);
        let lost = self.shared.lost.load(Ordering::Relaxed);
        if std::mem::replace(&mut self.known_lost, lost) != lost {
            log.coverage
                .mark_incomplete(before.wall_ms.min(now.wall_ms), now.wall_ms);
        }
    }

    /// Returns whether all submitted records have been written and logged.
    fn is_flushed(&self) -> bool {
        self.log_limiter.has_no_suppressed_lines()
            && !self.history.has_unwritten()
            && !self.events.iter().any(|(events, _)| events.has_unwritten())
            && self.shared.posts.iter().all(|queue| queue.is_written())
    }

    fn handle_message(&mut self, message: RecorderMessage) {
        match message {
            RecorderMessage::Opinions(opinions) => {
                let (check, votes) = *opinions;
                if self.opinions.len() >= TRANSITIONS {
                    self.opinions.clear();
                }
                self.opinions.insert(check, votes);
            }
            RecorderMessage::Transition(transition) => self.record_transition(&transition),
            RecorderMessage::Span(change) => self.shared.spans().apply_change(change),
            // The requester may have stopped waiting.
            RecorderMessage::Barrier(reply) => drop(reply.send(())),
            RecorderMessage::Override(decided) => {
                for line in decided.to_json_lines() {
                    self.history.push(line);
                }
                self.shared.spans().push_override(decided);
            }
            RecorderMessage::TookOver(origins) => {
                for origin in &origins {
                    self.resend_unsent_events(origin, resend_window_start_ms());
                }
            }
            RecorderMessage::Delivered(origins) => {
                let now_ms = clock::wall_ms();
                for origin in origins {
                    self.resend_unsent_events(&origin, 0);
                    self.deliveries.record_delivery(origin, now_ms);
                }
            }
        }
    }

    fn record_transition(&mut self, transition: &Transition) {
        let mut opinions = self.opinions.remove(&transition.check).unwrap_or_default();
        if !transition.mine || transition.to != Verdict::Down {
            opinions.clear();
        }
        for origin in &transition.origins {
            let from = match transition.from {
                Some(from) if from != Verdict::Unknown => Some(from),
                // After a restart or a redefinition, the check reaches its verdict again. That is
                // only a transition if it differs from the last recorded verdict.
                _ => self.shared.journal().last_verdict(origin),
            };
            let from = from.unwrap_or_default();
            self.shared.spans().apply_verdict(origin, transition);
            let is_first = from == Verdict::Unknown;
            if from == transition.to || is_first && self.skips_first_verdict(transition) {
                continue;
            }
            let record = Record {
                id: packed::transition_id(transition.check, transition.since_ms, origin),
                at_ms: transition.at_ms,
                since_ms: transition.since_ms,
                origin: origin.to_string(),
                from: from.as_str().to_owned(),
                to: transition.to.as_str().to_owned(),
                reason: transition.reason.key().to_owned(),
                owner: transition.owner.clone(),
                latency_us: transition.latency_us,
                opinions: opinions.clone(),
                reported_by: transition.reported_by.clone(),
                detail: transition.detail.clone(),
            };
            self.log_transition(&record, transition);
            if let Some((events, all)) = &mut self.events
                && (transition.mine || *all)
            {
                events.push(self.shared.labels.label(&record).to_json_line() + "\n");
            }
            if transition.mine {
                self.resend_unsent_events(origin, resend_window_start_ms());
                for queue in &self.shared.posts {
                    queue.push(self.shared.labels.label(&record).to_json_line());
                }
            }
            self.history.push(record.to_json_line() + "\n");
            self.shared.journal().push(&record, transition.mine);
            // The verdict was decided before it arrived here, even if the owner's clock is ahead.
            let decided_ms = transition.since_ms.min(transition.at_ms);
            if self.deliveries.has_delivery_since(origin, decided_ms) {
                self.resend_unsent_events(origin, 0);
            }
        }
    }

    /// Returns whether `transition`, which is an origin's first verdict, exceeds
    /// [`FIRST_VERDICTS_PER_MINUTE`].
    fn skips_first_verdict(&mut self, transition: &Transition) -> bool {
        let is_exported = !self.shared.posts.is_empty() || matches!(self.events, Some((_, true)));
        if transition.mine || is_exported || transition.to != Verdict::Up {
            return false;
        }
        let (minute, count) = (transition.at_ms / 60_000, &mut self.first_verdicts);
        *count = (minute, if count.0 == minute { count.1 + 1 } else { 1 });
        count.1 > FIRST_VERDICTS_PER_MINUTE
    }

    /// Queues the transitions of `origin` that other members decided since `since_ms` and after
    /// this agent's last sent event. Their owner may have failed before delivering them, and
    /// destinations must receive events in order.
    fn resend_unsent_events(&mut self, origin: &str, since_ms: u64) {
        if self.shared.posts.is_empty() {
            return;
        }
        let missing = self.shared.journal().take_unsent(origin, since_ms);
        for record in missing {
            let mut event = self.shared.labels.label(&record).to_json_line();
            delivery::mark_as_possible_duplicate(&mut event);
            for queue in &self.shared.posts {
                queue.push(event.clone());
            }
        }
    }

    /// Logs a transition. Only the member that decided it logs above debug level, so the POP logs
    /// it once.
    fn log_transition(&mut self, record: &Record, transition: &Transition) {
        if !transition.mine {
            tracing::debug!(
                origin = record.origin,
                from = record.from,
                to = record.to,
                reason = record.reason,
                owner = record.owner,
                "verdict changed"
            );
            return;
        }
        let limiter = &mut self.log_limiter;
        if !limiter.admit_or_count(transition.at_ms, &record.to, &record.reason) {
            return;
        }
        let because = transition.reason.words();
        if transition.to == Verdict::Down {
            tracing::warn!(
                origin = record.origin, from = record.from, to = record.to,
                reason = record.reason, because, check = %transition.check,
                reported_by = record.reported_by, detail = transition.detail, "verdict changed"
            );
        } else {
            tracing::info!(
                origin = record.origin, from = record.from, to = record.to,
                reason = record.reason, because, check = %transition.check, "verdict changed"
            );
        }
    }

    fn flush(&mut self) {
        if let Some((count, causes)) = self.log_limiter.take_summary(clock::wall_ms()) {
            let said = "more verdicts changed, but the log rate limit suppressed their lines";
            match causes.contains("down ") {
                true => tracing::warn!(count, causes, "{said}"),
                false => tracing::info!(count, causes, "{said}"),
            }
        }
        if let Some((events, _)) = &mut self.events {
            events.flush();
            self.shared.unwritten.store(events.lost, Ordering::Relaxed);
        }
        for queue in &self.shared.posts {
            queue.flush();
        }
        // The history is written last, so that after a crash it implies that the events were
        // queued.
        let file = self.history.path.clone();
        crate::state::latency::measure(&file, || self.history.flush());
    }
}

/// Returns the Unix time, in milliseconds, of the oldest event that this agent sends again after it
/// takes over a check from a failed owner.
fn resend_window_start_ms() -> u64 {
    clock::wall_ms().saturating_sub(RESEND_WINDOW_MS)
}
