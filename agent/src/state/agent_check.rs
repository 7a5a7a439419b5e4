//! Persists the names of the origins that the agent-check listener reported to HAProxy as draining
//! or down, so that a later instance of the agent can revert those states. Each file has one name
//! per line.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use watchfire_config::AgentConfig;
use watchfire_haproxy::agent_check::SentStore;
use watchfire_table::agentcheck::SentStates;
use watchfire_table::{Reader, TableVerdict};

use super::write_atomically;

/// Minimum interval between attempts to write a file after a write has failed.
const WRITE_RETRY: Duration = Duration::from_secs(1);

pub(crate) struct SentFiles {
    drains: NamesFile,
    downs: NamesFile,
    /// The origins that are Down in the previous agent instance's table. That instance may have
    /// reported them to HAProxy without persisting their names, because it ran an earlier release
    /// or its disk was full.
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
        let sent = SentStates::again(self.drains.read()).with_down_names(self.downs.read());
        (self.drains.count, self.downs.count) = (sent.drained().len(), sent.down_names().len());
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
struct NamesFile {
    path: PathBuf,
    /// Whether each append is synced to disk.
    sync: bool,
    /// The number of names that were written successfully.
    count: usize,
    /// Whether appending is safe, because this process wrote the whole file and its last line is
    /// therefore complete.
    can_append: bool,
    /// The time of the last write, if it failed.
    failed_at: Option<Instant>,
}

impl NamesFile {
    const fn new(path: PathBuf, sync: bool) -> Self {
        Self {
            path,
            sync,
            count: 0,
            can_append: false,
            failed_at: None,
        }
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

    /// Persists `names` if the set has grown. `newest` is the name that was added last, if known.
    fn persist_if_grown<'a>(
        &mut self,
        names: impl ExactSizeIterator<Item = &'a [u8]>,
        newest: Option<&[u8]>,
    ) {
        let count = names.len();
        if count == self.count || self.failed_at.is_some_and(|at| at.elapsed() < WRITE_RETRY) {
            return;
        }
        let result = match newest {
            Some(name) if self.can_append && self.append(name).is_ok() => Ok(()),
            _ => {
                let lines: Vec<u8> = names.flat_map(|name| [name, b"\n"].concat()).collect();
                write_atomically(&self.path, lines)
            }
        };
        self.can_append = result.is_ok();
        match result {
            Ok(()) => (self.count, self.failed_at) = (count, None),
            Err(error) if self.failed_at.replace(Instant::now()).is_none() => tracing::warn!(
                file = %self.path.display(), %error,
                "failed to persist the states that were sent to HAProxy; if this agent restarts, \
                 a server can remain down or keep weight 0 until you reload HAProxy; check that \
                 node.state_dir is writable and has free space"
            ),
            Err(_) => {}
        }
    }

    fn append(&self, name: &[u8]) -> io::Result<()> {
        let mut file = File::options().append(true).open(&self.path)?;
        file.write_all(&[name, b"\n"].concat())?;
        if self.sync { file.sync_data() } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAMES: [&[u8]; 4] = [b"a", b"b", b"c", b"d"];

    fn persist_first_names(file: &mut NamesFile, count: usize) {
        file.persist_if_grown(NAMES[..count].iter().copied(), Some(NAMES[count - 1]));
    }

    #[test]
    fn an_incomplete_line_or_a_deleted_file_loses_no_name() {
        let dir = tempfile::tempdir().unwrap();
        let mut file = NamesFile::new(dir.path().join("n.downs"), false);
        fs::write(&file.path, "a").unwrap();
        file.count = file.read().len();
        persist_first_names(&mut file, 2);
        persist_first_names(&mut file, 3);
        assert_eq!(file.read(), NAMES[..3]);
        fs::remove_file(&file.path).unwrap();
        persist_first_names(&mut file, 4);
        assert_eq!(file.read(), NAMES);
    }

    #[test]
    fn a_failed_write_is_retried() {
        let dir = tempfile::tempdir().unwrap();
        let mut file = NamesFile::new(dir.path().join("n.downs"), false);
        fs::create_dir(&file.path).unwrap();
        persist_first_names(&mut file, 1);
        fs::remove_dir(&file.path).unwrap();
        file.failed_at = file.failed_at.map(|at| at - WRITE_RETRY);
        persist_first_names(&mut file, 1);
        assert_eq!(file.read(), NAMES[..1]);
    }
}
