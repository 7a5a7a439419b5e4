//! Persists overrides, freezes and evictions across restarts.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use watchfire_core::overrides::{Op, Override, OverrideId, PersistedOverrides};
use watchfire_wire::message::overrides as wire;
use watchfire_wire::{Actor, NodeId};

use super::{WriteFailures, background, write_atomically};

/// The file that persists the overrides known to one agent.
#[derive(Clone, Debug)]
pub(crate) struct OverridesFile {
    path: PathBuf,
    failures: WriteFailures,
}

/// The result of the latest attempt to persist the overrides.
#[derive(Clone, Debug, Default)]
pub(crate) struct PersistResult {
    /// The version of the overrides that the attempt tried to write.
    pub(crate) version: u64,
    /// The error, if the attempt failed.
    pub(crate) error: Option<String>,
}

/// The JSON structure of the overrides file.
#[derive(Debug, Deserialize, Serialize)]
struct Content {
    version: u32,
    counter: u64,
    decisions: Vec<Row>,
}

#[derive(Debug, Deserialize, Serialize)]
struct Row {
    counter: u64,
    node: u64,
    epoch: u64,
    boot: u64,
    op: String,
    at_ms: u64,
    until_ms: Option<u64>,
    #[serde(rename = "who")]
    author: String,
    #[serde(rename = "why")]
    reason: String,
    names: Vec<String>,
}

const VERSION: u32 = 1;

impl OverridesFile {
    pub(crate) fn new(state_dir: &Path, node: &str) -> Self {
        Self {
            path: state_dir.join(format!("{node}.overrides")),
            failures: WriteFailures::default(),
        }
    }

    /// Loads the overrides that the previous run persisted. If that fails, logs the error and
    /// returns none, because other members still have them. An invalid file is renamed to
    /// `.overrides.bad`.
    pub(crate) fn load(&self) -> PersistedOverrides {
        self.try_load().unwrap_or_else(|error| {
            tracing::error!(
                file = %self.path.display(), error,
                "failed to load the persisted overrides; this agent will recover only those that \
                 other members still have"
            );
            PersistedOverrides::default()
        })
    }

    fn try_load(&self) -> Result<PersistedOverrides, String> {
        let bytes = match fs::read(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Default::default()),
            result => result.map_err(|error| error.to_string())?,
        };
        // Invalid UTF-8 is left to the JSON parser.
        parse_overrides(&String::from_utf8_lossy(&bytes)).map_err(|error| {
            let aside = self.path.with_extension("overrides.bad");
            // If the rename fails, the next write replaces the file.
            let _ = fs::rename(&self.path, &aside);
            format!("{error}; the file was renamed to {}", aside.display())
        })
    }

    /// Queues a write of the overrides in `kept`, which sends its result to `results`.
    pub(crate) fn queue_write(
        &self,
        kept: Arc<PersistedOverrides>,
        results: &watch::Sender<PersistResult>,
    ) {
        let (file, results) = (self.clone(), results.clone());
        background::update(&self.path, move || {
            drop(results.send_replace(file.store(&kept)))
        });
    }

    /// Atomically replaces the file with the overrides in `kept`, and returns the result.
    fn store(&self, kept: &PersistedOverrides) -> PersistResult {
        let error = self.try_store(kept).err().map(|error| error.to_string());
        if let Some(error) = self.failures.take_first(error.as_ref()) {
            tracing::error!(
                file = %self.path.display(), error,
                "failed to persist overrides for the next start; check that node.state_dir is \
                 writable and has free space"
            );
        }
        PersistResult {
            version: kept.version,
            error,
        }
    }

    fn try_store(&self, kept: &PersistedOverrides) -> io::Result<()> {
        write_atomically(&self.path, serde_json::to_vec(&to_file_content(kept))?)?;
        // Sync the directory, so that the rename survives a power failure.
        fs::File::open(self.path.parent().unwrap_or(Path::new(".")))?.sync_all()
    }
}

fn to_file_content(kept: &PersistedOverrides) -> Content {
    let row = |(decision, names): &(Arc<Override>, Vec<Arc<str>>)| Row {
        counter: decision.id.counter,
        node: decision.id.by.node.0,
        epoch: decision.id.by.epoch,
        boot: decision.id.by.boot,
        op: decision.op.as_str().to_owned(),
        at_ms: decision.at_ms,
        until_ms: decision.until_ms,
        author: decision.author.to_string(),
        reason: decision.reason.to_string(),
        names: names.iter().map(ToString::to_string).collect(),
    };
    Content {
        version: VERSION,
        counter: kept.counter,
        decisions: kept.records.iter().map(row).collect(),
    }
}

fn parse_overrides(text: &str) -> Result<PersistedOverrides, String> {
    let content: Content = serde_json::from_str(text).map_err(|error| error.to_string())?;
    if content.version != VERSION {
        return Err(format!(
            "the file has format version {}, but this agent supports only version {VERSION}",
            content.version
        ));
    }
    let mut kept = PersistedOverrides {
        counter: content.counter,
        ..PersistedOverrides::default()
    };
    for row in content.decisions {
        let wire_decision = wire::Override {
            counter: row.counter,
            by: Actor {
                node: NodeId(row.node),
                epoch: row.epoch,
                boot: row.boot,
            },
            op: Op::parse(&row.op)
                .ok_or_else(|| format!("unknown override operation \"{}\"", row.op))?,
            at_ms: row.at_ms,
            until_ms: row.until_ms.unwrap_or(0),
            author: row.author,
            reason: row.reason,
            names: Vec::new(),
        };
        let decision = Override::from_wire(&wire_decision)
            .ok_or_else(|| format!("override record {} is invalid", row.counter))?;
        debug_assert_eq!(
            decision.id,
            OverrideId {
                counter: wire_decision.counter,
                by: wire_decision.by
            }
        );
        let names = row.names.iter().map(|name| name.as_str().into()).collect();
        kept.records.push((Arc::new(decision), names));
    }
    Ok(kept)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_overrides() -> PersistedOverrides {
        let decision = Override {
            id: OverrideId {
                counter: 7,
                by: Actor {
                    node: NodeId(u64::MAX),
                    epoch: 2,
                    boot: 3,
                },
            },
            op: Op::Drain,
            at_ms: 4,
            until_ms: Some(5),
            author: "root@a".into(),
            reason: "a \"reason\"".into(),
        };
        PersistedOverrides {
            version: 1,
            counter: 9,
            records: vec![(Arc::new(decision), vec!["".into(), "shöp".into()])],
        }
    }

    #[test]
    fn stored_overrides_are_loaded_again() {
        let dir = tempfile::tempdir().unwrap();
        let file = OverridesFile::new(&dir.path().join("state"), "a");
        assert_eq!(file.load(), PersistedOverrides::default());
        let stored = file.store(&sample_overrides());
        assert_eq!((stored.version, stored.error), (1, None));
        let loaded = file.load();
        assert_eq!(loaded.counter, 9);
        assert_eq!(loaded.records, sample_overrides().records);
    }

    #[test]
    fn a_broken_file_is_set_aside() {
        for broken in ["", "{}", "{\"version\":2,\"counter\":1,\"decisions\":[]}"] {
            let dir = tempfile::tempdir().unwrap();
            let file = OverridesFile::new(dir.path(), "a");
            fs::write(dir.path().join("a.overrides"), broken).unwrap();
            assert_eq!(file.load(), PersistedOverrides::default());
            assert!(dir.path().join("a.overrides.bad").exists());
        }
    }

    #[test]
    fn an_unwritable_directory_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let blocked = dir.path().join("no-folder");
        fs::write(&blocked, "").unwrap();
        let file = OverridesFile::new(&blocked, "a");
        assert!(file.store(&sample_overrides()).error.is_some());
    }
}
