//! Persists the names of the origins that the agent-check listener reported to HAProxy as draining
//! or down, so that a later instance of the agent can revert those states. Each file has one name
//! per line.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use watchfire_config::AgentConfig;
use watchfire_haproxy::agent_check::{SentStates, SentStore};
use watchfire_table::{Reader, TableVerdict};

use super::{background, write_atomically};

/// Minimum interval between attempts to write a file after a write has failed.
const WRITE_RETRY: Duration = Duration::from_secs(1);

pub(crate) struct SentFiles {
    drains: NamesFile,
    downs: NamesFile,
    /// The origins that are Down in the previous agent instance's table. That instance may have
    /// reported them to HAProxy without persisting their names, because its disk was full.
    inherited_downs: Vec<Vec<u8>>,
}

impl SentFiles {
    /// Creates the store, and reads the Down origins from the previous agent instance's table. Call
    /// this before the new instance starts to write to that table.
    pub(crate) fn new(config: &AgentConfig) -> Self {
        let file = |suffix| config.state_dir.join(format!("{}.{suffix}", config.name));
        let entries = Reader::open(&config.table.path).map(|table| table.entries());
        let entries = entries.unwrap_or_default().into_iter();
        let down = entries.filter(|(_, entry)| entry.verdict == TableVerdict::Down);
        Self {
            // Nothing else restores a weight, so drains must also survive a power failure. Downs
            // come in bursts of thousands, which must not wait for the disk.
            drains: NamesFile::new(file("drains"), true),
            downs: NamesFile::new(file("downs"), false),
            inherited_downs: down.map(|(name, _)| name).collect(),
        }
    }
}

impl SentStore for SentFiles {
    fn load(&mut self) -> SentStates {
        let sent = SentStates::from_drained(self.drains.read()).with_down_names(self.downs.read());
        self.drains.adopt(sent.drained());
        self.downs.adopt(sent.down_names());
        let sent = sent.with_down_names(std::mem::take(&mut self.inherited_downs));
        self.downs.persist_if_grown(sent.down_names(), None);
        sent
    }

    fn store(&mut self, sent: &SentStates, name: &[u8]) {
        self.drains.persist_if_grown(sent.drained(), Some(name));
        self.downs.persist_if_grown(sent.down_names(), Some(name));
    }
}

/// A file that persists a set of origin names, one per line. Names are added but never removed.
#[derive(Clone)]
struct NamesFile {
    path: Arc<Path>,
    /// Whether each append is synced to disk.
    sync: bool,
    /// The lock is never held during IO.
    lines: Arc<Mutex<Lines>>,
}

/// The intended content of a [`NamesFile`].
#[derive(Default)]
struct Lines {
    text: Vec<u8>,
    count: usize,
    /// The number of bytes of `text` that this process has written. Appending is safe only if it is
    /// not 0, because the last line may otherwise be incomplete.
    written: usize,
    /// The time of the last attempt, if writing has failed.
    failed_at: Option<Instant>,
}

impl NamesFile {
    fn new(path: PathBuf, sync: bool) -> Self {
        Self {
            path: path.into(),
            sync,
            lines: Arc::default(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Lines> {
        self.lines.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn read(&self) -> Vec<Vec<u8>> {
        let content = fs::read(&self.path).unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(
                    file = %self.path.display(), %error,
                    "failed to read the states that were sent to HAProxy; a server can remain \
                     down or keep weight 0 until you reload HAProxy; check the file's permissions"
                );
            }
            Vec::new()
        });
        let lines = content.split(|byte| *byte == b'\n');
        let names = lines.filter(|name| !name.is_empty());
        names.map(<[u8]>::to_vec).collect()
    }

    /// Sets the intended content to `names`, without writing it.
    fn adopt<'a>(&self, names: impl ExactSizeIterator<Item = &'a [u8]>) {
        *self.lock() = Lines {
            count: names.len(),
            text: names.flat_map(|name| [name, b"\n"].concat()).collect(),
            ..Lines::default()
        };
    }

    /// Queues a write if the set `names` has grown, or a failed write is due for a retry. `newest`
    /// is the only name that can be new, or `None` before the first write.
    fn persist_if_grown<'a>(
        &self,
        names: impl ExactSizeIterator<Item = &'a [u8]>,
        newest: Option<&[u8]>,
    ) {
        let has_grown = names.len() != self.lock().count;
        match newest {
            _ if !has_grown => {}
            Some(name) => {
                let mut lines = self.lock();
                lines.count = names.len();
                lines.text.extend([name, b"\n"].concat());
            }
            None => self.adopt(names),
        }
        let is_due = match &mut self.lock().failed_at {
            Some(at) if at.elapsed() >= WRITE_RETRY => {
                *at = Instant::now();
                true
            }
            failed_at => has_grown && failed_at.is_none(),
        };
        if is_due {
            let file = self.clone();
            background::update(&self.path, move || file.write_new_lines());
        }
    }

    fn write_new_lines(&self) {
        let copy_from = |start: usize| self.lock().text[start..].to_vec();
        let written = self.lock().written;
        let new = copy_from(written);
        let result = if written > 0 && self.append(&new).is_ok() {
            Ok(written + new.len())
        } else {
            let all = copy_from(0);
            write_atomically(&self.path, &all).map(|()| all.len())
        };
        let mut lines = self.lock();
        lines.written = *result.as_ref().unwrap_or(&0);
        match result {
            Ok(_) => lines.failed_at = None,
            Err(error) if lines.failed_at.replace(Instant::now()).is_none() => tracing::warn!(
                file = %self.path.display(), %error,
                "failed to persist the states that were sent to HAProxy; if this agent restarts, \
                 a server can remain down or keep weight 0 until you reload HAProxy; check that \
                 node.state_dir is writable and has free space"
            ),
            Err(_) => {}
        }
    }

    fn append(&self, lines: &[u8]) -> io::Result<()> {
        let mut file = File::options().append(true).open(&self.path)?;
        file.write_all(lines)?;
        if self.sync { file.sync_data() } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAMES: [&[u8]; 4] = [b"a", b"b", b"c", b"d"];

    fn persist_first_names(file: &NamesFile, count: usize) {
        file.persist_if_grown(NAMES[..count].iter().copied(), Some(NAMES[count - 1]));
    }

    #[test]
    fn an_incomplete_line_or_a_deleted_file_loses_no_name() {
        let dir = tempfile::tempdir().unwrap();
        let file = NamesFile::new(dir.path().join("n.downs"), false);
        fs::write(&file.path, "a").unwrap();
        file.adopt(NAMES[..1].iter().copied());
        persist_first_names(&file, 2);
        persist_first_names(&file, 3);
        assert_eq!(file.read(), NAMES[..3]);
        fs::remove_file(&file.path).unwrap();
        persist_first_names(&file, 4);
        assert_eq!(file.read(), NAMES);
    }

    #[test]
    fn a_failed_write_is_retried() {
        let dir = tempfile::tempdir().unwrap();
        let file = NamesFile::new(dir.path().join("n.downs"), false);
        fs::create_dir(&file.path).unwrap();
        persist_first_names(&file, 1);
        fs::remove_dir(&file.path).unwrap();
        *file.lock().failed_at.as_mut().unwrap() -= WRITE_RETRY;
        persist_first_names(&file, 1);
        assert_eq!(file.read(), NAMES[..1]);
    }
}
