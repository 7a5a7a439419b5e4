//! A reader for a proxy that can start before its agent.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use crate::limits::OPEN_RETRY_NS;
use crate::routing::reader::Reader;
use crate::routing::rule::{self, StalePolicy, Usage};
use crate::routing::strain::ReturnReason;
use crate::storage::error::TableError;

type Observer = Box<dyn Fn(Option<&TableError>) + Send + Sync>;

/// The number of each pool's returned servers, the reason, and the time until which heartbeats list the pool.
type Returns = BTreeMap<String, (usize, ReturnReason, u64)>;

/// Opens a table at its first use, and retries while the table is missing or unreadable. Share it
/// between threads by reference.
pub struct LazyReader {
    path: PathBuf,
    reader: OnceLock<Reader>,
    next_attempt_ns: AtomicU64,
    /// The error of the last attempt. The thread that makes an attempt holds this lock.
    error: Mutex<Option<TableError>>,
    observer: Option<Observer>,
    returns: Mutex<Returns>,
}

impl LazyReader {
    /// Creates a reader for the table at `path`, without accessing the file.
    #[must_use]
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self {
            path: path.into(),
            reader: OnceLock::new(),
            next_attempt_ns: AtomicU64::new(0),
            error: Mutex::new(None),
            observer: None,
            returns: Mutex::default(),
        }
    }

    /// Sets a function for logging. It receives each error that differs from the previous one, and
    /// `None` when the table opens. Calls never overlap, and must not use this reader.
    #[must_use]
    pub fn with_observer(
        mut self,
        observer: impl Fn(Option<&TableError>) + Send + Sync + 'static,
    ) -> Self {
        self.observer = Some(Box::new(observer));
        self
    }

    /// Returns the table, or `None` while it cannot be opened. A failed attempt is repeated after
    /// half a second, and concurrent calls wait for an attempt to end.
    #[inline]
    #[must_use]
    pub fn table(&self, now_ns: u64) -> Option<&Reader> {
        self.opened().or_else(|| self.open_if_due(now_ns))
    }

    /// Returns the table if it is already open.
    #[inline]
    #[must_use]
    pub fn opened(&self) -> Option<&Reader> {
        self.reader.get()
    }

    /// Returns whether to use the origin `name`. Without a table, every origin is used. In a stale
    /// table, an origin that is Down is tried last.
    #[inline]
    #[must_use]
    pub fn usage(&self, name: &[u8], now_ns: u64) -> Usage {
        let found = self.table(now_ns).map(|table| table.get(name, now_ns));
        rule::usage(found.as_ref(), StalePolicy::default())
    }

    /// Returns the error of the last attempt to open the table, if that attempt failed.
    #[must_use]
    pub fn error(&self) -> Option<TableError> {
        self.lock_error().clone()
    }

    /// Returns the path of the table.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    #[cold]
    fn open_if_due(&self, now_ns: u64) -> Option<&Reader> {
        let is_due = || now_ns >= self.next_attempt_ns.load(Ordering::Relaxed);
        let mut last_error = is_due().then(|| self.lock_error())?;
        if self.opened().is_none() && is_due() {
            let opened = Reader::open(&self.path).map(|it| self.reader.get_or_init(|| it));
            let error = opened.err();
            if error.is_some() {
                let next_ns = now_ns.saturating_add(OPEN_RETRY_NS);
                self.next_attempt_ns.store(next_ns, Ordering::Relaxed);
            }
            if let Some(observer) = &self.observer
                && (error.is_none() || error != *last_error)
            {
                observer(error.as_ref());
            }
            *last_error = error;
        }
        self.opened()
    }

    pub(crate) fn lock_returns(&self) -> MutexGuard<'_, Returns> {
        self.returns.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock_error(&self) -> MutexGuard<'_, Option<TableError>> {
        self.error.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for LazyReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LazyReader")
            .field("path", &self.path)
            .field("reader", &self.reader)
            .finish_non_exhaustive()
    }
}
