//! Stores the spans, the overrides and the coverage in the SQLite database `NODE.db`.
//!
//! One thread writes, and each query has its own connection. With a write-ahead log, a query never waits for a write,
//! and a committed transaction survives the end of the process.

use std::path::Path;
use std::sync::Arc;

use rusqlite::config::DbConfig;
use rusqlite::{Connection, ErrorCode, OpenFlags, OptionalExtension as _, Row, params};
use watchfire_api::SpanKind;

use super::OverrideRecord;
use super::coverage::Coverage;
use super::spans::{Changes, Key, Notes, Span};

const FORMAT: u32 = 1;

/// The stored kind of a span is its index here. The order is that of [`SpanKind`].
const KINDS: [SpanKind; 4] = [
    SpanKind::Down,
    SpanKind::LocalDown,
    SpanKind::Avoided,
    SpanKind::Braked,
];

/// The rows that one transaction examines for expiry, which limits the size of the log.
const EXPIRY_ROWS: u32 = 10_000;

const SCHEMA: &str = "
    CREATE TABLE spans (
        origin TEXT, kind INT, began_ms INT, ended_ms INT, first_failure_ms INT,
        reason TEXT, detail TEXT, decided_by TEXT, is_local INT,
        PRIMARY KEY (origin, kind, began_ms)) WITHOUT ROWID;
    CREATE INDEX open_spans ON spans (ended_ms) WHERE ended_ms IS NULL;
    CREATE TABLE overrides (
        origin TEXT, at_ms INT, op TEXT, until_ms INT, author TEXT, reason TEXT,
        PRIMARY KEY (origin, at_ms, op)) WITHOUT ROWID;
    CREATE TABLE coverage (id INTEGER PRIMARY KEY, json TEXT);";

/// A span can be written again from a source that knows less, such as the files of an earlier release.
const WRITE_SPAN: &str = "
    INSERT INTO spans VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?) ON CONFLICT DO UPDATE SET
        ended_ms = coalesce(max(ended_ms, excluded.ended_ms), excluded.ended_ms),
        first_failure_ms = coalesce(first_failure_ms, excluded.first_failure_ms),
        detail = coalesce(excluded.detail, detail)";

#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error(transparent)]
    Sqlite(#[from] rusqlite::Error),
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error("its coverage is invalid: {0}")]
    Coverage(#[from] serde_json::Error),
    #[error("it has format {0}, which a later release has written")]
    Format(u32),
    #[error("its file system is almost full")]
    NoSpace,
}

impl Error {
    pub(super) fn is_damage(&self) -> bool {
        use rusqlite::Error::{IntegralValueOutOfRange, InvalidColumnType, Utf8Error};
        match self {
            Self::Sqlite(IntegralValueOutOfRange(..) | InvalidColumnType(..) | Utf8Error(..))
            | Self::Coverage(_) => true,
            _ => matches!(
                self.code(),
                Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase)
            ),
        }
    }

    pub(super) fn code(&self) -> Option<ErrorCode> {
        match self {
            Self::Sqlite(error) => error.sqlite_error_code(),
            _ => None,
        }
    }
}

pub(super) type Result<T> = std::result::Result<T, Error>;

/// The first and the last origin of a query.
pub(super) type Names<'a> = (&'a str, &'a str);

#[derive(Debug)]
pub(super) struct Store(Connection);

/// Converts a time for SQLite, whose integers are signed. Another member may send any value.
fn to_sql(ms: u64) -> i64 {
    ms.try_into().unwrap_or(i64::MAX)
}

fn read_time(row: &Row<'_>, column: usize) -> rusqlite::Result<Option<u64>> {
    Ok(row.get::<_, Option<i64>>(column)?.map(i64::unsigned_abs))
}

fn read_span(row: &Row<'_>) -> rusqlite::Result<(Key, Span)> {
    let index = usize::from(row.get::<_, u8>(1)?);
    let kind = KINDS.get(index).copied().unwrap_or_default();
    let notes = Notes {
        kind,
        reason: row.get(5)?,
        detail: row.get(6)?,
        decided_by: row.get(7)?,
        is_local: row.get(8)?,
    };
    let span = Span {
        notes: Arc::new(notes),
        ended_ms: read_time(row, 3)?,
        first_failure_ms: read_time(row, 4)?,
    };
    Ok(((row.get(0)?, kind, read_time(row, 2)?.unwrap_or(0)), span))
}

fn read_override(row: &Row<'_>) -> rusqlite::Result<OverrideRecord> {
    Ok(OverrideRecord {
        names: vec![row.get(0)?],
        at_ms: read_time(row, 1)?.unwrap_or(0),
        op: row.get(2)?,
        until_ms: read_time(row, 3)?,
        author: row.get(4)?,
        reason: row.get(5)?,
    })
}

impl Store {
    /// Opens or creates the database for writing. This call waits for no sync, so a slow disk does not delay it.
    pub(super) fn open(path: &Path, max_bytes: u64) -> Result<Self> {
        let connection = Connection::open(path)?;
        // The log stays, so that neither a stop needs a sync nor a start needs free space.
        connection.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)?;
        connection.execute_batch("PRAGMA synchronous = OFF; PRAGMA journal_mode = WAL")?;
        match connection.query_one("PRAGMA user_version", [], |row| row.get(0))? {
            0 => connection.execute_batch(&format!(
                "BEGIN; {SCHEMA} PRAGMA user_version = {FORMAT}; COMMIT"
            ))?,
            FORMAT => {}
            later => return Err(Error::Format(later)),
        }
        // The log gets a sixteenth of the space.
        let (log_pages, log_bytes) = ((max_bytes / 32 / 4_096).min(1_000), max_bytes / 16);
        connection.execute_batch(&format!(
            "PRAGMA synchronous = NORMAL; PRAGMA max_page_count = {};
             PRAGMA wal_autocheckpoint = {log_pages}; PRAGMA journal_size_limit = {log_bytes}",
            (max_bytes - log_bytes) / 4_096
        ))?;
        Ok(Self(connection))
    }

    /// Opens a snapshot, which does not change after its first read.
    pub(super) fn open_snapshot(path: &Path) -> Result<Self> {
        Self::open_read_only(path, "PRAGMA cache_size = 32; BEGIN")
    }

    fn open_read_only(path: &Path, settings: &str) -> Result<Self> {
        let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_NO_MUTEX;
        let connection = Connection::open_with_flags(path, flags)?;
        connection.execute_batch(settings)?;
        Ok(Self(connection))
    }

    pub(super) fn read_coverage(&self) -> Result<Coverage> {
        let query = "SELECT json FROM coverage";
        let json: Option<String> = self.0.query_one(query, [], |row| row.get(0)).optional()?;
        Ok(serde_json::from_str(json.as_deref().unwrap_or("{}"))?)
    }

    pub(super) fn read_open_spans(&self) -> Result<Vec<(Key, Span)>> {
        let query = "SELECT * FROM spans WHERE ended_ms IS NULL";
        let mut statement = self.0.prepare(query)?;
        let spans = statement.query_map([], read_span)?;
        Ok(spans.collect::<rusqlite::Result<_>>()?)
    }

    /// Calls `visit` for each span of the origins that `is_wanted` selects among `names`, if it overlaps `period_ms`. The
    /// order is that of the keys.
    pub(super) fn scan_spans(
        &self,
        (first, last): Names<'_>,
        is_wanted: impl Fn(&str) -> bool,
        period_ms: (u64, u64),
        mut visit: impl FnMut(Key, Span),
    ) -> Result<()> {
        let mut statement = self.0.prepare_cached(
            "SELECT * FROM spans WHERE origin BETWEEN ? AND ? AND (ended_ms IS NULL OR ended_ms >= ?) AND began_ms <= ?
             ORDER BY origin, kind, began_ms",
        )?;
        let mut rows = statement.query((first, last, to_sql(period_ms.0), to_sql(period_ms.1)))?;
        while let Some(row) = rows.next()? {
            if row.get_ref(0)?.as_str().map_or(true, &is_wanted) {
                let (key, span) = read_span(row)?;
                visit(key, span);
            }
        }
        Ok(())
    }

    /// Calls `visit` for each override of `names` that may apply after `since_ms`, with one name each.
    pub(super) fn scan_overrides(
        &self,
        (first, last): Names<'_>,
        since_ms: u64,
        mut visit: impl FnMut(OverrideRecord),
    ) -> Result<()> {
        let mut statement = self.0.prepare_cached(
            "SELECT * FROM overrides AS this WHERE origin BETWEEN ? AND ? AND NOT EXISTS
             (SELECT 1 FROM overrides WHERE origin = this.origin AND at_ms > this.at_ms AND at_ms < ?)",
        )?;
        for decided in statement.query_map((first, last, to_sql(since_ms)), read_override)? {
            visit(decided?);
        }
        Ok(())
    }

    pub(super) fn write(&self, changes: &Changes) -> Result<()> {
        let transaction = self.0.unchecked_transaction()?;
        for step in &changes.steps {
            self.0.execute(
                "UPDATE OR REPLACE spans SET began_ms = began_ms + ?1, ended_ms = ended_ms + ?1,
                 first_failure_ms = first_failure_ms + ?1 WHERE began_ms BETWEEN ?2 AND ?3",
                (step.delta_ms, to_sql(step.from_ms), to_sql(step.to_ms)),
            )?;
        }
        for (key, span) in &changes.spans {
            self.write_span(key, span)?;
        }
        for decided in &changes.overrides {
            self.write_override(decided)?;
        }
        let json = serde_json::to_string(&changes.coverage)?;
        self.0.execute(
            "INSERT INTO coverage VALUES (1, ?1) ON CONFLICT DO UPDATE SET json = ?1",
            [json],
        )?;
        Ok(transaction.commit()?)
    }

    fn write_span(&self, (origin, kind, began_ms): &Key, span: &Span) -> Result<()> {
        let (notes, index) = (&span.notes, KINDS.iter().position(|it| it == kind));
        self.0.prepare_cached(WRITE_SPAN)?.execute(params![
            origin,
            index.unwrap_or(KINDS.len()) as u8,
            to_sql(*began_ms),
            span.ended_ms.map(to_sql),
            span.first_failure_ms.map(to_sql),
            notes.reason,
            notes.detail,
            notes.decided_by,
            notes.is_local,
        ])?;
        Ok(())
    }

    fn write_override(&self, decided: &OverrideRecord) -> Result<()> {
        let query = "INSERT OR IGNORE INTO overrides VALUES (?, ?, ?, ?, ?, ?)";
        let mut statement = self.0.prepare_cached(query)?;
        let (at_ms, until_ms) = (to_sql(decided.at_ms), decided.until_ms.map(to_sql));
        let (op, author, reason) = (&decided.op, &decided.author, &decided.reason);
        for name in &decided.names {
            statement.execute((name, at_ms, op, until_ms, author, reason))?;
        }
        Ok(())
    }

    /// Moves the log into the database, and frees its space.
    pub(super) fn truncate_log(&self) -> Result<()> {
        Ok(self.0.execute_batch("PRAGMA wal_checkpoint(TRUNCATE)")?)
    }

    /// Returns the time by which an eighth of the ended spans had ended, and whether that refers only to the
    /// avoidances. It does if those are the majority, so that they displace no Down.
    pub(super) fn find_oldest_eighth(&self) -> Result<Option<(u64, bool)>> {
        let mut statement = self.0.prepare(
            "SELECT ended_ms, kind = 2 FROM spans WHERE ended_ms IS NOT NULL AND random() % 32 = 0
             UNION ALL SELECT at_ms, 0 FROM overrides WHERE random() % 32 = 0",
        )?;
        let sample =
            statement.query_map([], |row| Ok((read_time(row, 0)?.unwrap_or(0), row.get(1)?)))?;
        let mut sample: Vec<(u64, bool)> = sample.collect::<rusqlite::Result<_>>()?;
        let only_avoidances = 2 * sample.iter().filter(|it| it.1).count() > sample.len();
        sample.retain(|it| it.1 || !only_avoidances);
        sample.sort_unstable();
        Ok(sample
            .get(sample.len() / 8)
            .map(|it| (it.0, only_avoidances)))
    }

    /// Deletes the records that have ended by `cutoff_ms`. This reads every span, so it also detects damage.
    pub(super) fn delete_until(&self, cutoff_ms: u64, only_avoidances: bool) -> Result<()> {
        let (cutoff_ms, mut first) = (to_sql(cutoff_ms), Some(String::new()));
        while let Some(from) = first {
            let next = "SELECT origin FROM spans WHERE origin > ? ORDER BY origin LIMIT 1 OFFSET ?";
            first = self
                .0
                .query_one(next, (&from, EXPIRY_ROWS), |row| row.get(0))
                .optional()?;
            self.0.execute(
                "DELETE FROM spans WHERE origin BETWEEN ? AND coalesce(?, x'') AND ended_ms <= ? AND (kind = 2 OR NOT ?)",
                (&from, &first, cutoff_ms, only_avoidances),
            )?;
        }
        // An override lasts until it expires, or until the next one of its origin.
        self.0.execute(
            "DELETE FROM overrides AS this WHERE NOT ?2 AND at_ms <= ?1 AND (op = 'auto' OR until_ms <= ?1 OR EXISTS
             (SELECT 1 FROM overrides WHERE origin = this.origin AND at_ms > this.at_ms AND at_ms <= ?1))",
            (cutoff_ms, only_avoidances),
        )?;
        Ok(())
    }

    /// Copies the readable records of the `damaged` database, and returns its coverage if that is readable too. Open spans
    /// are copied only if `keeps_open`. Each table is read from both ends, up to its damaged pages.
    pub(super) fn salvage(&self, damaged: &Path, keeps_open: bool) -> Result<Option<Coverage>> {
        // With this setting, SQLite reads a file that has lost its end.
        let Ok(old) = Self::open_read_only(damaged, "PRAGMA writable_schema = ON") else {
            return Ok(None);
        };
        for order in ["ASC", "DESC"] {
            let transaction = self.0.unchecked_transaction()?;
            let select = |table| {
                old.0
                    .prepare(&format!("SELECT * FROM {table} ORDER BY origin {order}"))
            };
            if let Ok(mut statement) = select("spans") {
                for (key, span) in statement.query_map([], read_span)?.map_while(|it| it.ok()) {
                    if keeps_open || span.ended_ms.is_some() {
                        self.write_span(&key, &span)?;
                    }
                }
            }
            if let Ok(mut statement) = select("overrides") {
                for decided in statement
                    .query_map([], read_override)?
                    .map_while(|it| it.ok())
                {
                    self.write_override(&decided)?;
                }
            }
            transaction.commit()?;
        }
        Ok(old.read_coverage().ok())
    }
}
