//! The flight recorder. It stores the transitions and overrides of the whole POP for later
//! queries, writes and delivers events, and logs transitions.
//!
//! The gossip thread passes its observations through a bounded queue and never waits. The
//! recorder's own thread does all blocking work. Observations that do not fit in the queue are
//! dropped and counted.

pub(crate) mod batch;
mod deliveries;
mod delivery;
mod journal;
mod lines;
mod log_limiter;
mod overrides;
mod packed;
mod probes;

use std::collections::{BTreeSet, HashMap};
use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crossbeam::channel::{Receiver, Sender, at, bounded, never, unbounded};
use crossbeam::select;
use smallvec::SmallVec;
use tokio::sync::oneshot;
use watchfire_api::{Record, Said};
use watchfire_config::EventsConfig;
use watchfire_wire::{Cause, CheckId, Verdict};

use self::deliveries::Deliveries;
use self::delivery::{Post, Posting};
pub(crate) use self::journal::{Journal, Query};
use self::lines::Lines;
use self::log_limiter::LogLimiter;
pub(crate) use self::overrides::{DecisionHistory, DecisionRecord};
pub(crate) use self::probes::told;
use crate::clock;
use crate::limits::{HAPPENINGS, HISTORY_BYTES, RETOLD_MS, TRANSITIONS};

/// How often it is tried again to write what waits, and to say the log's summary.
const EVERY: Duration = Duration::from_millis(250);

/// What the gossip thread saw.
#[derive(Debug)]
pub(crate) enum Happening {
    /// What the POP holds of a check changed its verdict.
    Turned(Turned),
    /// This agent is at these origins' check now, for who was has died.
    TookOver(Vec<Arc<str>>),
    /// Events of these origins were delivered, at once or late.
    Arrived(BTreeSet<String>),
    /// An operator decided, here or at another member.
    Decided(DecisionRecord),
    /// A round of second opinions is over.
    Opinions(Box<(CheckId, Vec<Said>)>),
    /// Nothing happened: somebody waits until all that came before is in the journal.
    Barrier(oneshot::Sender<()>),
}

impl Happening {
    const fn is_anothers_verdict(&self) -> bool {
        matches!(self, Self::Turned(turned) if !turned.mine)
    }
}

/// A change of verdict.
#[derive(Debug)]
pub(crate) struct Turned {
    pub(crate) at_ms: u64,
    pub(crate) check: CheckId,
    pub(crate) origins: SmallVec<[Arc<str>; 1]>,
    /// What it was; nothing if this agent saw it for the first time since its start
    /// or the check's definition. Then, and where it was unknown, history may know more.
    pub(crate) from: Option<Verdict>,
    pub(crate) to: Verdict,
    pub(crate) reason: Cause,
    pub(crate) since_ms: u64,
    pub(crate) latency_us: u32,
    pub(crate) owner: String,
    /// This agent decided it.
    pub(crate) mine: bool,
    /// See [`Record::reported_by`].
    pub(crate) reported_by: Option<String>,
}

/// A handle for submitting transitions to the recorder and for querying its history.
#[derive(Clone, Debug)]
pub(crate) struct Recorder {
    sender: Sender<Happening>,
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    journal: Mutex<Journal>,
    decisions: Mutex<DecisionHistory>,
    /// What found no room on its way to the thread.
    lost: AtomicU64,
    /// Events that found no room to wait for the file.
    unwritten: AtomicU64,
    /// Those that take events over the network.
    posts: Vec<Post>,
}

/// The thread; dropping it ends it, with all that was told written.
pub(crate) struct Recording {
    quit: Sender<()>,
    thread: Option<JoinHandle<()>>,
    /// They end after it.
    _postings: Vec<Posting>,
}

impl Drop for Recording {
    fn drop(&mut self) {
        let _ = self.quit.try_send(());
        if let Some(thread) = self.thread.take() {
            // Its panic was printed when it happened.
            let _ = thread.join();
        }
    }
}

impl Recorder {
    /// Reads what an earlier start of this node left in its state folder, and goes on
    /// from there.
    pub(crate) fn start(
        node: &str,
        state_dir: &Path,
        events: &EventsConfig,
    ) -> std::io::Result<(Self, Recording)> {
        let history = state_dir.join(format!("{node}.history"));
        // Bounded by `tell`: one that is bounded by itself takes its 4 MB at once.
        let (sender, receiver) = unbounded();
        let arrived = {
            let sender = sender.clone();
            // Nobody listens any more once the agent ends.
            move |origins| drop(sender.send(Happening::Arrived(origins)))
        };
        let (posts, postings) = delivery::start(node, state_dir, events, &arrived)?;
        let shared = Arc::new(Shared {
            posts,
            ..Shared::default()
        });
        let (quit, quits) = bounded(1);
        let mut thread = Thread {
            shared: Arc::clone(&shared),
            history: Lines::new(&history, HISTORY_BYTES, 1),
            events: events.file.as_ref().map(|file| {
                let lines = Lines::new(&file.path, file.max_bytes, file.keep);
                (lines, file.all)
            }),
            node: node.to_owned(),
            told: LogLimiter::default(),
            urgent: false,
            opinions: HashMap::new(),
            deliveries: Deliveries::default(),
        };
        let thread = std::thread::Builder::new()
            .name("recorder".into())
            .spawn(move || {
                thread.load(&history);
                thread.run(&receiver, &quits);
            })?;
        let recording = Recording {
            quit,
            thread: Some(thread),
            _postings: postings,
        };
        Ok((Self { sender, shared }, recording))
    }

    /// Takes what happened, or counts it as lost.
    pub(crate) fn tell(&self, happening: Happening) {
        let is_news = !matches!(happening, Happening::Barrier(_));
        if self.sender.len() >= HAPPENINGS || self.sender.send(happening).is_err() {
            self.shared
                .lost
                .fetch_add(is_news.into(), Ordering::Relaxed);
        }
    }

    /// What is kept.
    pub(crate) fn journal(&self) -> MutexGuard<'_, Journal> {
        self.shared.journal()
    }

    /// What operators decided.
    pub(crate) fn decisions(&self) -> MutexGuard<'_, DecisionHistory> {
        self.shared.decisions()
    }

    /// Those that take events over the network.
    pub(crate) fn posts(&self) -> &[Post] {
        &self.shared.posts
    }

    /// What found no room: on its way here, and on its way to the file.
    pub(crate) fn lost(&self) -> (u64, u64) {
        let read = |count: &AtomicU64| count.load(Ordering::Relaxed);
        (read(&self.shared.lost), read(&self.shared.unwritten))
    }
}

impl Shared {
    fn journal(&self) -> MutexGuard<'_, Journal> {
        self.journal.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn decisions(&self) -> MutexGuard<'_, DecisionHistory> {
        let decisions = self.decisions.lock();
        decisions.unwrap_or_else(PoisonError::into_inner)
    }
}

struct Thread {
    node: String,
    shared: Arc<Shared>,
    history: Lines,
    events: Option<(Lines, bool)>,
    told: LogLimiter,
    /// Something is to be written at once. What others decided, and only history gets, waits a
    /// moment: it is still on its way to other members.
    urgent: bool,
    /// What was said of checks that have not turned since.
    opinions: HashMap<CheckId, Vec<Said>>,
    deliveries: Deliveries,
}

impl Thread {
    /// Takes up what an earlier start wrote. A line that cannot be read is one that
    /// a crash cut, or of another version: the others count.
    fn load(&self, history: &Path) {
        let mut older = history.as_os_str().to_owned();
        older.push(".1");
        let mut journal = self.shared.journal();
        for file in [Path::new(&older), history] {
            let text = fs::read_to_string(file).unwrap_or_default();
            for line in text.lines() {
                if let Ok(record) = serde_json::from_str::<Record>(line) {
                    journal.push(&record, record.owner == self.node);
                } else if let Ok(decided) = serde_json::from_str(line) {
                    self.shared.decisions().push(decided);
                }
            }
        }
    }

    fn run(&mut self, receiver: &Receiver<Happening>, quits: &Receiver<()>) {
        let mut due: Option<Instant> = None;
        loop {
            // Nothing wakes an agent at which nothing happens.
            let again = if self.is_done() {
                never()
            } else {
                at(*due.get_or_insert_with(|| Instant::now() + EVERY))
            };
            let mut last = false;
            select! {
                recv(receiver) -> happening => match happening {
                    Ok(happening) => self.take(happening),
                    Err(_) => last = true,
                },
                recv(quits) -> _ => last = true,
                recv(again) -> _ => {}
            }
            while let Ok(happening) = receiver.try_recv() {
                self.take(happening);
            }
            let is_due = due.take_if(|due| *due <= Instant::now()).is_some();
            if std::mem::take(&mut self.urgent) || is_due || last {
                self.flush();
            }
            if last {
                return;
            }
        }
    }

    /// Whether all that was told is written and said.
    fn is_done(&self) -> bool {
        let written = |lines: &Lines| !lines.has_waiting();
        self.told.is_said()
            && written(&self.history)
            && self
                .events
                .as_ref()
                .is_none_or(|(events, _)| written(events))
            && self.shared.posts.iter().all(Post::is_written)
    }

    fn take(&mut self, happening: Happening) {
        let all = self.events.as_ref().is_some_and(|(_, all)| *all);
        self.urgent |= all || !happening.is_anothers_verdict();
        match happening {
            Happening::Opinions(opinions) => {
                let (check, said) = *opinions;
                if self.opinions.len() >= TRANSITIONS {
                    self.opinions.clear();
                }
                self.opinions.insert(check, said);
            }
            Happening::Turned(turned) => self.turned(&turned),
            // Whoever waited may have given up.
            Happening::Barrier(reply) => drop(reply.send(())),
            Happening::Decided(decided) => {
                for line in decided.lines() {
                    self.history.push(line);
                }
                self.shared.decisions().push(decided);
            }
            Happening::TookOver(origins) => {
                for origin in &origins {
                    self.send_missing(origin, lately());
                }
            }
            Happening::Arrived(origins) => {
                let now_ms = clock::wall_ms();
                for origin in origins {
                    self.send_missing(&origin, 0);
                    self.deliveries.note(origin, now_ms);
                }
            }
        }
    }

    fn turned(&mut self, turned: &Turned) {
        let mut opinions = self.opinions.remove(&turned.check).unwrap_or_default();
        if !turned.mine || turned.to != Verdict::Down {
            opinions.clear();
        }
        for origin in &turned.origins {
            let from = match turned.from {
                Some(from) if from != Verdict::Unknown => from,
                // After a start, and under a new definition, it is measured anew: that it is
                // still what it was is no news.
                _ => self.shared.journal().verdict_of(origin).unwrap_or_default(),
            };
            if from == turned.to {
                continue;
            }
            let record = Record {
                id: packed::id(turned.check, turned.since_ms, origin),
                at_ms: turned.at_ms,
                since_ms: turned.since_ms,
                origin: origin.to_string(),
                from: from.as_str().to_owned(),
                to: turned.to.as_str().to_owned(),
                reason: turned.reason.key().to_owned(),
                owner: turned.owner.clone(),
                latency_us: turned.latency_us,
                opinions: opinions.clone(),
                reported_by: turned.reported_by.clone(),
            };
            self.log(&record, turned);
            let line = record.json() + "\n";
            if let Some((events, all)) = &mut self.events
                && (turned.mine || *all)
            {
                events.push(line.clone());
            }
            if turned.mine {
                self.send_missing(origin, lately());
                for post in &self.shared.posts {
                    post.push(line.trim_end().to_owned());
                }
            }
            self.history.push(line);
            self.shared.journal().push(&record, turned.mine);
            // Whatever its owner's clock says, it was decided before it was heard here.
            let decided_ms = turned.since_ms.min(turned.at_ms);
            if self.deliveries.any_since(origin, decided_ms) {
                self.send_missing(origin, 0);
            }
        }
    }

    /// Sends what others decided of an origin since then, after what this agent last sent:
    /// they may have died before they did, and whoever is told shall hear of it in order.
    fn send_missing(&mut self, origin: &str, since_ms: u64) {
        if self.shared.posts.is_empty() {
            return;
        }
        let missing = self.shared.journal().take_unsent(origin, since_ms);
        for record in missing {
            let mut event = record.json();
            delivery::mark_again(&mut event);
            for post in &self.shared.posts {
                post.push(event.clone());
            }
        }
    }

    /// Who decided says it for the POP.
    fn log(&mut self, record: &Record, turned: &Turned) {
        if !turned.mine {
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
        if !self.told.has_line(turned.at_ms, &record.to, &record.reason) {
            return;
        }
        let because = turned.reason.words();
        if turned.to == Verdict::Down {
            tracing::warn!(
                origin = record.origin, from = record.from, to = record.to,
                reason = record.reason, because, check = %turned.check,
                reported_by = record.reported_by, "verdict changed"
            );
        } else {
            tracing::info!(
                origin = record.origin, from = record.from, to = record.to,
                reason = record.reason, because, check = %turned.check, "verdict changed"
            );
        }
    }

    fn flush(&mut self) {
        if let Some((count, causes)) = self.told.summary(clock::wall_ms()) {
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
        for post in &self.shared.posts {
            post.flush();
        }
        // Last: what a killed agent finds in its history it has sent.
        self.history.flush();
    }
}

/// From when on a member that has gone may not have sent what it decided.
fn lately() -> u64 {
    clock::wall_ms().saturating_sub(RETOLD_MS)
}
