//! Loads all configuration files: `agent.toml`, the origins files, the gossip key file and the CA
//! certificates that checks trust.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::time::Instant;

use crossbeam::channel::{Receiver, at, never, select_biased};
use watchfire_api::Diff;
use watchfire_config::{AgentConfig, ConfigError, ConfigErrors, FileStamp};
use watchfire_core::gate::Sealing;
use watchfire_probe::TrustedRoots;

use super::briefing::Briefing;
use super::files::{HeldFile, OriginsFileReader, Read, ReadMode};
use super::follow::snapshot::{Comparison, Snapshots};
use super::registry::all_sources;
use super::source::{OriginSources, Refreshed};
use crate::credentials::gossip_key;
use crate::limits::{ORIGINS_CHANGING_POLL_INTERVAL, ORIGINS_POLL_INTERVAL};
use crate::state::last_good::LastGood;

/// The result of one read of the configuration files.
pub struct Reading {
    /// The content of `agent.toml`, which is read again only on an operator's request.
    pub agent: AgentConfig,
    /// The result of reading the origins files, or `None` if there was nothing to apply.
    pub read: Option<Read>,
    /// The gossip keys, if the key file was read.
    pub keys: Option<Sealing>,
    /// The trusted CA certificates, if their file was read.
    pub(crate) trust: Option<TrustedRoots>,
    /// The key, certificate or followed files whose current content was rejected.
    pub held: Vec<HeldFile>,
    /// The changes of followed files that a dry run has left out of `read`.
    pub unwritten: Diff,
    pub(crate) snapshots: Comparison,
    pub briefing: Briefing,
}

impl Reading {
    /// Returns the files that the configuration names, directly or through an origins file.
    pub(crate) fn files(&self) -> Vec<PathBuf> {
        let mut files = Vec::from_iter(self.agent.gossip.key_file.clone());
        files.extend(TrustedRoots::file(&self.agent.probe));
        for followed in &self.agent.followed {
            files.extend_from_slice(&followed.proxy.files);
        }
        for (path, content) in self.read.iter().flat_map(|read| &read.files.files) {
            let referenced = content
                .iter()
                .flat_map(|file| file.referenced_files().paths());
            files.extend(referenced.chain([&**path]).map(Path::to_owned));
        }
        files
    }
}

/// Reads all configuration files, and tracks their state to detect changes.
pub struct Sources {
    origin_sources: OriginSources,
    pub(super) files: OriginsFileReader,
    key: WatchedFile,
    roots: WatchedFile,
    /// The followed files that the last read rejected.
    held_followed: Vec<HeldFile>,
    snapshots: Snapshots,
    briefing: Briefing,
    /// Whether the last read failed, so that the next successful one must be reported.
    refused: bool,
    /// Whether a read has failed since a followed file was rewritten, so that its load is not applied.
    has_unread_file: bool,
    /// The time from which the delay until the next background poll is measured. A reload or diff
    /// resets this time only if it found a file that was still changing.
    last_poll: Instant,
}

impl Sources {
    /// Reads all files for the first time. `last_good` holds the contents that a previous run
    /// persisted, and is `None` for commands that only validate the configuration. Other callers
    /// receive most origins from [`OriginsFileReader::load_deferred`].
    ///
    /// # Errors
    ///
    /// Returns the caller's `errors` together with every other error that prevents the agent from
    /// starting.
    pub fn load_initial(
        agent: AgentConfig,
        last_good: Option<LastGood>,
        mut errors: Vec<ConfigError>,
    ) -> Result<(Self, Reading), ConfigErrors> {
        let origin_sources = all_sources(&agent);
        let is_agent = last_good.is_some();
        let mut files = OriginsFileReader::new(&agent, origin_sources.clone(), last_good);
        let mode = if is_agent {
            files.defer_unrelated_origins();
            ReadMode::Start
        } else {
            ReadMode::DryRun
        };
        let refreshed = origin_sources.refresh(&agent, mode);
        let mut sources = Self {
            held_followed: refreshed.held.clone(),
            snapshots: Snapshots::default(),
            briefing: Briefing::default(),
            files,
            origin_sources,
            key: WatchedFile::new(agent.gossip.key_file.as_deref()),
            roots: WatchedFile::new(TrustedRoots::file(&agent.probe).as_deref()),
            refused: false,
            has_unread_file: false,
            last_poll: Instant::now(),
        };
        let keys = gossip_key::load_key_file(agent.gossip.key_file.as_deref());
        let trust = load_trusted_roots(&agent);
        let read = sources.files.read(&agent, ReadMode::Start);
        let keys = keys.map_err(|error| errors.push(error)).ok();
        let trust = trust.map_err(|error| errors.push(error)).ok();
        let read = read.map_err(|more| errors.extend(more.0)).ok().flatten();
        if !errors.is_empty() {
            // Report the errors of rejected files too, so that the operator can fix all at once.
            let held = read.iter().flat_map(|read| &read.held);
            errors.extend(held.flat_map(|held| held.errors.clone()));
            return Err(ConfigErrors(errors));
        }
        sources.update_briefing(&agent, &refreshed, read.as_ref());
        let mut reading = sources.to_reading(agent, read, refreshed);
        (reading.keys, reading.trust) = (keys, trust);
        Ok((sources, reading))
    }

    fn update_briefing(&mut self, agent: &AgentConfig, refreshed: &Refreshed, read: Option<&Read>) {
        if let Some(read) = read {
            self.snapshots
                .set_files(self.files.converted_files(), &agent.defaults);
            self.briefing.record_read(&read.held, &read.origins);
        }
        self.snapshots.compare_with_sources();
        let files = self.snapshots.unedited().chain(&refreshed.converted);
        self.briefing.files = files.cloned().collect();
        self.briefing.loads.clone_from(&refreshed.loads);
    }

    pub(crate) fn origin_sources(&self) -> &OriginSources {
        &self.origin_sources
    }

    /// Polls the files until something changes, and returns the result of that read. Returns `None`
    /// when the sender of `interrupt` is dropped. A poll that finds no change wakes no other
    /// thread.
    pub(crate) fn poll_until_changed(
        &mut self,
        agent: &AgentConfig,
        interrupt: &Receiver<()>,
    ) -> Option<Result<Reading, ConfigErrors>> {
        loop {
            let pause = if self.has_pending_changes() {
                ORIGINS_CHANGING_POLL_INTERVAL
            } else {
                ORIGINS_POLL_INTERVAL
            };
            let timer = if agent.watch_origins {
                at(self.last_poll + pause)
            } else {
                never()
            };
            let mode = select_biased! {
                recv(interrupt) -> _ => return None,
                recv(timer) -> _ => ReadMode::Poll,
                recv(self.origin_sources.sync_monitor.links.load_events) -> _ => ReadMode::Load,
            };
            let state = |it: &Self| {
                let followed = (
                    it.held_followed.clone(),
                    it.snapshots.comparison(),
                    it.briefing.clone(),
                );
                (it.refused, it.key.seen, it.roots.seen, followed)
            };
            let before = state(self);
            let result = self.read_catching_panics(agent, mode);
            let same = before == state(self);
            let nothing =
                |it: &Reading| it.read.is_none() && it.keys.is_none() && it.trust.is_none();
            if !(same && result.as_ref().is_ok_and(nothing)) {
                return Some(result);
            }
        }
    }

    fn has_pending_changes(&self) -> bool {
        self.files.has_pending_changes()
            || self.key.pending.is_some()
            || self.roots.pending.is_some()
    }

    /// Calls [`read_changes`](Self::read_changes) and converts a panic into an error, so that no
    /// file content can crash the agent. The previous configuration then stays active.
    ///
    /// # Errors
    ///
    /// Fails if the read fails or panics.
    pub(crate) fn read_catching_panics(
        &mut self,
        agent: &AgentConfig,
        mode: ReadMode,
    ) -> Result<Reading, ConfigErrors> {
        let reading = AssertUnwindSafe(|| self.read_changes(agent, mode));
        let result = catch_unwind(reading).unwrap_or_else(|_| {
            let error = ConfigError::for_file(
                &agent.file,
                "internal error: the agent panicked while reading the configuration",
                "the previous configuration stays active; report this bug, and include the panic \
                 message from the log",
            );
            Err(error.into())
        });
        if result.is_err() {
            self.files.discard_baseline();
        }
        self.refused = result.is_err() || self.refused && mode == ReadMode::DryRun;
        // Two polls in quick succession would mistake a half-written file for a stable one.
        if mode == ReadMode::Poll || self.has_pending_changes() {
            self.last_poll = Instant::now();
        }
        result
    }

    /// Reads the configuration files that have changed.
    ///
    /// # Errors
    ///
    /// Fails without applying anything if `agent.toml` is rejected or the origins files cannot be
    /// listed.
    pub(crate) fn read_changes(
        &mut self,
        old: &AgentConfig,
        mode: ReadMode,
    ) -> Result<Reading, ConfigErrors> {
        let is_requested = !matches!(
            mode,
            ReadMode::Poll | ReadMode::Load | ReadMode::GeneratedFile
        );
        let before = is_requested.then(|| FileStamp::read_from_path(&old.file));
        let agent = if is_requested {
            old.reload()?
        } else {
            old.clone()
        };
        let refreshed = self.origin_sources.refresh(&agent, mode);
        self.has_unread_file |= refreshed.has_written;
        let read = match mode {
            ReadMode::Poll | ReadMode::Load if refreshed.has_written => {
                self.files.read(&agent, ReadMode::GeneratedFile)?
            }
            ReadMode::Load => None,
            _ => self.files.read(&agent, mode)?,
        };
        self.has_unread_file &= read.is_none() || mode == ReadMode::DryRun;
        if mode != ReadMode::DryRun && !self.has_unread_file {
            self.update_briefing(&agent, &refreshed, read.as_ref());
        }
        if before.is_some_and(|it| it != FileStamp::read_from_path(&old.file)) {
            let message = "the file changed while the agent was reading it";
            let hint = "wait until the file is completely written, then reload again";
            return Err(ConfigError::for_file(&old.file, message, hint).into());
        }
        let mut reading = self.to_reading(agent, read, refreshed);
        let key_file = reading.agent.gossip.key_file.as_deref();
        let load_keys = || gossip_key::load_key_file(key_file);
        let load_roots = || load_trusted_roots(&reading.agent);
        if mode == ReadMode::DryRun {
            for error in load_keys().err().into_iter().chain(load_roots().err()) {
                let held = HeldFile::new(&error.file, vec![error.clone()], true, None);
                reading.held.push(held);
            }
            return Ok(reading);
        }
        self.held_followed.clone_from(&reading.held);
        reading.keys = self
            .key
            .reload_if_changed(key_file, is_requested, load_keys);
        let roots = TrustedRoots::file(&reading.agent.probe);
        reading.trust = (self.roots).reload_if_changed(roots.as_deref(), is_requested, load_roots);
        reading.held.extend(self.key.held.clone());
        reading.held.extend(self.roots.held.clone());
        Ok(reading)
    }

    /// Returns a reading without keys and certificates.
    fn to_reading(&self, agent: AgentConfig, read: Option<Read>, refreshed: Refreshed) -> Reading {
        Reading {
            agent,
            read,
            keys: None,
            trust: None,
            held: refreshed.held,
            unwritten: refreshed.unwritten,
            snapshots: self.snapshots.comparison(),
            briefing: self.briefing.clone(),
        }
    }
}

fn load_trusted_roots(agent: &AgentConfig) -> Result<TrustedRoots, ConfigError> {
    TrustedRoots::read(&agent.probe).map_err(|error| {
        let hint =
            "correct probe.tls_roots, or remove the setting to trust the system's CA certificates";
        ConfigError::for_file(&agent.file, error.to_string(), hint)
    })
}

/// A key or certificate file that is reloaded once two consecutive polls see the same new stamp.
#[derive(Debug, Default)]
struct WatchedFile {
    path: Option<PathBuf>,
    seen: Option<FileStamp>,
    pending: Option<FileStamp>,
    held: Option<HeldFile>,
}

impl WatchedFile {
    /// Records the current stamp of `path` as the version that was read.
    fn new(path: Option<&Path>) -> Self {
        Self {
            path: path.map(Path::to_owned),
            seen: path.map(FileStamp::read_from_path),
            ..Self::default()
        }
    }

    /// Calls `load` if the file has changed and is stable, or if `is_requested` is set. If loading
    /// fails, the error is kept until a later load succeeds, and the previous content stays active.
    fn reload_if_changed<T>(
        &mut self,
        path: Option<&Path>,
        is_requested: bool,
        load: impl FnOnce() -> Result<T, ConfigError>,
    ) -> Option<T> {
        let stamp = path.map(FileStamp::read_from_path);
        let same = self.seen == stamp && self.path.as_deref() == path;
        if !is_requested && same {
            self.pending = None;
            return None;
        }
        if !is_requested && self.pending != stamp {
            self.pending = stamp;
            return None;
        }
        let previous = std::mem::replace(self, Self::new(path)).held;
        let errors = match load() {
            Ok(value) => return Some(value),
            Err(error) => vec![error],
        };
        let same = previous.filter(|held| held.errors == errors);
        self.held = same.or_else(|| {
            tracing::error!(
                "failed to reload a key or certificate file; its previous content stays active: {}",
                ConfigErrors(errors.clone())
            );
            let file = path.unwrap_or(Path::new(""));
            Some(HeldFile::new(file, errors, true, None))
        });
        None
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::Write as _;

    use super::*;

    #[test]
    fn a_newly_seen_change_delays_the_next_poll() {
        let dir = tempfile::tempdir_in("/dev/shm").unwrap();
        let (file, origins) = (dir.path().join("agent.toml"), dir.path().join("o.toml"));
        let text = "[node]\nname = \"a\"\nstate_dir = \".\"\n[gossip]\nbind = \"127.0.0.1:7946\"\n\
                    [table]\npath = \"t\"\n[origins]\nfiles = [\"o.toml\"]\n";
        fs::write(&file, text).unwrap();
        fs::write(&origins, "").unwrap();
        let (mut sources, Reading { agent, .. }) =
            Sources::load_initial(AgentConfig::load(&file).unwrap(), None, Vec::new()).unwrap();

        let mut half_written = fs::File::create(&origins).unwrap();
        half_written.write_all(b"[[origin]]\n").unwrap();
        let asked = Instant::now();
        sources
            .read_catching_panics(&agent, ReadMode::GeneratedFile)
            .unwrap();
        assert!(sources.has_pending_changes());
        assert!(
            sources.last_poll >= asked,
            "the next poll must not follow immediately"
        );
    }
}
