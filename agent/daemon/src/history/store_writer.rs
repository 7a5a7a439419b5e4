//! Writes the changes of the history to the store, keeps that within its limits, and replaces it after damage.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use crossbeam::channel::Receiver;
use rusqlite::ErrorCode;
use watchfire_api::HistoryProblem;
use watchfire_config::HistoryConfig;

use super::spans::{Changes, Key};
use super::store::{Error, Result, Store};
use super::{Shared, migration};
use crate::clock;
use crate::limits::{
    HISTORY_EXPIRY_INTERVAL, HISTORY_RESERVE_BYTES, HISTORY_WRITE_GAP, SPANS_PER_TRANSACTION,
};
use crate::overview::describe_history_problem;
use crate::threads::lock;

/// The number of times that one write drops the oldest records to make room.
const EVICTIONS_PER_WRITE: usize = 8;

/// Returns `path` with `suffix` at its end.
pub(super) fn append_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut text = path.as_os_str().to_owned();
    text.push(suffix);
    text.into()
}

pub(super) struct StoreWriter {
    shared: Arc<Shared>,
    config: HistoryConfig,
    store: Option<Store>,
    /// Whether the store's coverage and open spans are in memory.
    is_loaded: bool,
    next_expiry: Instant,
}

impl StoreWriter {
    /// Opens the store, and loads its coverage and its open spans. After an error, each write tries that again.
    pub(super) fn open(shared: Arc<Shared>, config: HistoryConfig) -> Self {
        let mut writer = Self {
            shared,
            config,
            store: None,
            is_loaded: false,
            next_expiry: Instant::now(),
        };
        let result = writer.retry_after_damage(Self::connect);
        writer.publish(result);
        writer
    }

    /// Writes the changes after each of `signals`, until their sender is dropped.
    pub(super) fn run(mut self, signals: &Receiver<()>) {
        for () in signals {
            let result = self.write();
            self.publish(result);
            if !self.shared.is_stopping.load(Relaxed) {
                std::thread::sleep(HISTORY_WRITE_GAP);
            }
        }
    }

    pub(super) fn write(&mut self) -> Result<()> {
        if self.shared.is_damaged.swap(false, Relaxed)
            || self.store.is_some() && !self.shared.store_path.exists()
        {
            self.replace_store()?;
        }
        self.retry_after_damage(|writer| {
            writer.connect()?;
            writer.write_changes()?;
            writer.expire()
        })
    }

    fn retry_after_damage(&mut self, operation: impl Fn(&mut Self) -> Result<()>) -> Result<()> {
        match operation(self) {
            Err(error) if error.is_damage() => self.replace_store().and_then(|()| operation(self)),
            result => result,
        }
    }

    fn connect(&mut self) -> Result<()> {
        if self.store.is_some() {
            return Ok(());
        }
        fs::create_dir_all(self.shared.store_path.parent().unwrap_or(Path::new("")))?;
        let store = Store::open(&self.shared.store_path, self.config.max_bytes)?;
        if !self.is_loaded {
            let (coverage, open) = (store.read_coverage()?, store.read_open_spans()?);
            let mut log = self.shared.spans();
            // If the agent is already recording, it has missed the end of a span that it does not know.
            let ended_ms = (!log.coverage.periods.is_empty()).then(|| coverage.ended_ms());
            for (key, mut span) in open {
                if log.get(&key).is_none() {
                    span.ended_ms = ended_ms.map(|it| it.max(key.2));
                    log.insert(key, span, ended_ms.is_none());
                }
            }
            log.coverage.prepend(coverage);
        }
        (self.store, self.is_loaded) = (Some(store), true);
        Ok(())
    }

    /// Moves a damaged store aside, and creates one with the readable records and with those of the transitions.
    fn replace_store(&mut self) -> Result<()> {
        self.store = None;
        let (path, damaged) = (&self.shared.store_path, &self.shared.damaged_path());
        for suffix in ["", "-wal", "-shm"] {
            // Any of these files may be missing.
            let _ = fs::remove_file(append_suffix(damaged, suffix));
            let _ = fs::rename(append_suffix(path, suffix), append_suffix(damaged, suffix));
        }
        self.shared.spans().mark_all_changed();
        let store = Store::open(path, self.config.max_bytes)?;
        let coverage = store.salvage(damaged, !self.is_loaded)?;
        let mut restored = migration::restore(&self.shared.history_path);
        // The agent's memory knows best whether these have ended.
        let mut log = self.shared.spans();
        restored.spans.retain(|(key, _)| log.get(key).is_none());
        restored.coverage = coverage.unwrap_or_default();
        for coverage in [&mut restored.coverage, &mut log.coverage] {
            coverage.mark_incomplete(0, clock::wall_ms());
        }
        drop(log);
        store.write(&restored)
    }

    fn write_changes(&self) -> Result<()> {
        let Some(store) = &self.store else {
            return Ok(());
        };
        let mut after: Option<Key> = None;
        loop {
            if !self.has_space()? && (store.truncate_log().is_err() || !self.has_space()?) {
                return Err(Error::NoSpace);
            }
            let changes = self
                .shared
                .spans()
                .begin_write(after.as_ref(), SPANS_PER_TRANSACTION);
            let result = self.write_within_limit(store, &changes);
            self.shared.spans().finish_write(&changes, result.is_ok());
            result?;
            match changes.spans.get(SPANS_PER_TRANSACTION - 1) {
                Some((last, _)) => after = Some(last.clone()),
                None => return Ok(()),
            }
        }
    }

    /// Returns whether the file system has more than the space that the history leaves to the other state files.
    fn has_space(&self) -> Result<bool> {
        let space = rustix::fs::statvfs(&self.shared.store_path).map_err(std::io::Error::from)?;
        let [available, total] =
            [space.f_bavail, space.f_blocks].map(|it| it.saturating_mul(space.f_frsize));
        Ok(available >= HISTORY_RESERVE_BYTES.min(total / 4))
    }

    fn write_within_limit(&self, store: &Store, changes: &Changes) -> Result<()> {
        let write =
            || crate::state::latency::measure(&self.shared.store_path, || store.write(changes));
        for _ in 0..EVICTIONS_PER_WRITE {
            match write() {
                Err(error) if error.code() == Some(ErrorCode::DiskFull) && self.has_space()? => {
                    let (cutoff_ms, only_avoidances) = store.find_oldest_eighth()?.ok_or(error)?;
                    let mut log = self.shared.spans();
                    if !only_avoidances {
                        log.coverage.forget_before(cutoff_ms);
                    }
                    log.coverage.mark_incomplete(0, cutoff_ms);
                    drop(log);
                    store.delete_until(cutoff_ms, only_avoidances)?;
                }
                result => return result,
            }
        }
        write()
    }

    fn expire(&mut self) -> Result<()> {
        let is_due = Instant::now() >= self.next_expiry && !self.shared.is_stopping.load(Relaxed);
        let Some(store) = self.store.as_ref().filter(|_| is_due) else {
            return Ok(());
        };
        self.next_expiry = Instant::now() + HISTORY_EXPIRY_INTERVAL;
        let retention = Duration::from_hours(24 * u64::from(self.config.days));
        let mut log = self.shared.spans();
        let cutoff_ms = log.coverage.find_expiry(retention.as_millis() as u64);
        cutoff_ms.inspect(|it| log.coverage.forget_before(*it));
        drop(log);
        store.delete_until(cutoff_ms.unwrap_or(0), false)
    }

    /// Logs a change of the store's problem, and shares that with `status`.
    fn publish(&self, result: Result<()>) {
        let damaged = self.shared.damaged_path();
        let problem = match result {
            Err(error) => Some((self.shared.store_path.clone(), Some(error.to_string()))),
            Ok(()) => damaged.exists().then_some((damaged, None)),
        };
        let problem = problem.map(|(file, error)| HistoryProblem {
            file: file.display().to_string(),
            error,
        });
        self.shared.is_loaded.store(self.is_loaded, Relaxed);
        if std::mem::replace(&mut *lock(&self.shared.problem), problem.clone()) != problem {
            match problem.as_ref().map(describe_history_problem) {
                Some((text, remedy)) => tracing::warn!("{text}; {remedy}"),
                None => tracing::info!("the history is written without a problem again"),
            }
        }
    }
}
