//! Loads all configuration files: `agent.toml`, the origins files, the gossip key file and the CA
//! certificates that checks trust.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::time::Instant;

use crossbeam::channel::{Receiver, RecvTimeoutError};
use watchfire_config::{AgentConfig, ConfigError, ConfigErrors, FileStamp};
use watchfire_core::gate::Sealing;
use watchfire_probe::Trust;

use super::files::{Files, HeldFile, How, Read};
use super::registry::all_sources;
use super::source::OriginSources;
use crate::credentials::gossip_key;
use crate::limits::{ORIGINS_SETTLE, ORIGINS_WATCH};
use crate::state::last_good::LastGood;

/// One reading of what has changed.
pub(crate) struct Reading {
    /// The agent's own file, which is read when somebody asks.
    pub(crate) agent: AgentConfig,
    /// The origins files, if any was taken.
    pub(crate) read: Option<Read>,
    /// The keys, if their file was read.
    pub(crate) keys: Option<Sealing>,
    /// The trusted certificates, if their file was read.
    pub(crate) trust: Option<Trust>,
    /// Files beside the origins files that do not count as they are.
    pub(crate) held: Vec<HeldFile>,
}

/// The files, and what they looked like.
pub(crate) struct Sources {
    origin_sources: OriginSources,
    files: Files,
    key: Single,
    roots: Single,
    /// The last reading was refused, so that it is news if the next is not.
    refused: bool,
    /// From when the pause before the next look counts. A reading that somebody asked for puts
    /// that off only if it saw a change going on.
    looked: Instant,
}

impl Sources {
    /// Reads everything for the first time, beside what is kept of an earlier
    /// life, or for somebody who only wants to know.
    ///
    /// # Errors
    ///
    /// Returns `errors`, which the caller found, and every other error that prevents a start.
    pub(crate) fn start(
        agent: AgentConfig,
        kept: Option<LastGood>,
        mut errors: Vec<ConfigError>,
    ) -> Result<(Self, Reading), ConfigErrors> {
        let origin_sources = all_sources(&agent);
        let mut sources = Self {
            files: Files::new(&agent, origin_sources.clone(), kept),
            origin_sources,
            key: Single::default(),
            roots: Single::default(),
            refused: false,
            looked: Instant::now(),
        };
        sources.key.take(agent.gossip.key_file.as_deref());
        sources.roots.take(Trust::file(&agent.probe).as_deref());
        let keys = gossip_key::load(agent.gossip.key_file.as_deref());
        let trust = trust(&agent);
        let read = sources.files.read(&agent, How::Start);
        let keys = keys.map_err(|error| errors.push(error)).ok();
        let trust = trust.map_err(|error| errors.push(error)).ok();
        let read = read.map_err(|more| errors.extend(more.0)).ok().flatten();
        if !errors.is_empty() {
            // Whoever mends the one mends the others in the same go.
            let held = read.iter().flat_map(|read| &read.held);
            errors.extend(held.flat_map(|held| held.errors.clone()));
            return Err(ConfigErrors(errors));
        }
        let reading = Reading {
            agent,
            read,
            keys,
            trust,
            held: Vec::new(),
        };
        Ok((sources, reading))
    }

    pub(crate) fn origin_sources(&self) -> &OriginSources {
        &self.origin_sources
    }

    /// Looks at the files again and again, until there is news of them, or with nothing when the
    /// other end of `interrupt` is dropped. A look that finds nothing wakes no other thread.
    pub(crate) fn watch(
        &mut self,
        agent: &AgentConfig,
        interrupt: &Receiver<()>,
    ) -> Option<Result<Reading, ConfigErrors>> {
        loop {
            let pause = if self.are_changing() {
                ORIGINS_SETTLE
            } else {
                ORIGINS_WATCH
            };
            if interrupt.recv_deadline(self.looked + pause) != Err(RecvTimeoutError::Timeout) {
                return None;
            }
            let before = (self.refused, self.key.seen, self.roots.seen);
            let result = self.read_or_keep(agent, How::Look);
            let same = before == (self.refused, self.key.seen, self.roots.seen);
            let nothing =
                |it: &Reading| it.read.is_none() && it.keys.is_none() && it.trust.is_none();
            if !(same && result.as_ref().is_ok_and(nothing)) {
                return Some(result);
            }
        }
    }

    fn are_changing(&self) -> bool {
        self.files.are_changing() || self.key.fresh.is_some() || self.roots.fresh.is_some()
    }

    /// The same as [`read`](Self::read), but whatever lies in a folder is no ground to end:
    /// where that panics the old configuration stays in force.
    ///
    /// # Errors
    ///
    /// Those of it, and that it panicked.
    pub(crate) fn read_or_keep(
        &mut self,
        agent: &AgentConfig,
        how: How,
    ) -> Result<Reading, ConfigErrors> {
        let reading = AssertUnwindSafe(|| self.read(agent, how));
        let result = catch_unwind(reading).unwrap_or_else(|_| {
            let error = ConfigError::of_file(
                &agent.file,
                "internal error: the agent panicked while reading the configuration",
                "the previous configuration stays active; report this bug, and include the panic \
                 message from the log",
            );
            Err(error.into())
        });
        self.refused = result.is_err() || self.refused && how == How::Plan;
        // Two looks in one instant would take a file that is half written for one at rest.
        if how == How::Look || self.are_changing() {
            self.looked = Instant::now();
        }
        result
    }

    /// Reads what has changed.
    ///
    /// # Errors
    ///
    /// The agent's own file is refused, or the origins cannot be looked at.
    /// Nothing has changed.
    pub(crate) fn read(&mut self, old: &AgentConfig, how: How) -> Result<Reading, ConfigErrors> {
        let asked = !matches!(how, How::Look | How::Told);
        let agent = if asked {
            let before = FileStamp::of(&old.file);
            let agent = old.reload()?;
            let read = self.files.read(&agent, how)?;
            if before != FileStamp::of(&old.file) {
                return Err(being_written(&old.file).into());
            }
            (agent, read)
        } else {
            (old.clone(), self.files.read(old, how)?)
        };
        let (agent, read) = agent;
        let mut held = Vec::new();
        let key_file = agent.gossip.key_file.as_deref();
        if how == How::Plan {
            let keys = gossip_key::load(key_file).map(drop).err();
            let trust = trust(&agent).map(drop).err();
            let errors = keys.into_iter().chain(trust);
            held.extend(errors.map(|error| HeldFile {
                file: error.file.clone(),
                errors: vec![error],
                since_ms: crate::clock::wall_ms(),
                has_last_good: true,
            }));
            return Ok(Reading {
                agent,
                read,
                keys: None,
                trust: None,
                held,
            });
        }
        let keys = self
            .key
            .read(key_file, asked, || gossip_key::load(key_file));
        held.extend(self.key.held.clone());
        let roots = Trust::file(&agent.probe);
        let trust = self.roots.read(roots.as_deref(), asked, || trust(&agent));
        held.extend(self.roots.held.clone());
        Ok(Reading {
            agent,
            read,
            keys,
            trust,
            held,
        })
    }
}

fn being_written(file: &Path) -> ConfigError {
    ConfigError::of_file(
        file,
        "the file changed while the agent was reading it",
        "wait until the file is completely written, then reload again",
    )
}

fn trust(agent: &AgentConfig) -> Result<Trust, ConfigError> {
    Trust::read(&agent.probe).map_err(|error| {
        ConfigError::of_file(
            &agent.file,
            error.to_string(),
            "correct probe.tls_roots, or remove the setting to trust the system's CA certificates",
        )
    })
}

/// One file whose content counts when it has looked the same twice.
#[derive(Debug, Default)]
struct Single {
    path: Option<PathBuf>,
    seen: Option<FileStamp>,
    fresh: Option<FileStamp>,
    held: Option<HeldFile>,
}

impl Single {
    /// What it looks like now is what was read.
    fn take(&mut self, path: Option<&Path>) {
        self.path = path.map(Path::to_owned);
        self.seen = path.map(FileStamp::of);
        self.fresh = None;
    }

    /// Reads it if it has changed and is at rest, or if somebody asked. What is
    /// wrong with it is remembered until it changes; the old content stays.
    fn read<T>(
        &mut self,
        path: Option<&Path>,
        asked: bool,
        load: impl FnOnce() -> Result<T, ConfigError>,
    ) -> Option<T> {
        let look = path.map(FileStamp::of);
        let same = self.seen == look && self.path.as_deref() == path;
        if !asked && same {
            self.fresh = None;
            return None;
        }
        if !asked && self.fresh != look {
            self.fresh = look;
            return None;
        }
        self.take(path);
        match load() {
            Ok(value) => {
                self.held = None;
                Some(value)
            }
            Err(error) => {
                let errors = vec![error];
                if self.held.as_ref().is_none_or(|held| held.errors != errors) {
                    let error = ConfigErrors(errors.clone());
                    tracing::error!(
                        "failed to reload a key or certificate file; its previous content stays \
                         active: {error}"
                    );
                    self.held = Some(HeldFile {
                        file: path.map(Path::to_owned).unwrap_or_default(),
                        since_ms: crate::clock::wall_ms(),
                        has_last_good: true,
                        errors,
                    });
                }
                None
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::Write as _;

    use super::*;

    #[test]
    fn a_change_that_was_just_seen_gets_its_time_to_come_to_rest() {
        let dir = tempfile::tempdir_in("/dev/shm").unwrap();
        let (file, origins) = (dir.path().join("agent.toml"), dir.path().join("o.toml"));
        let text = "[node]\nname = \"a\"\nstate_dir = \".\"\n[gossip]\nbind = \"127.0.0.1:7946\"\n\
                    [table]\npath = \"t\"\n[origins]\nfiles = [\"o.toml\"]\n";
        fs::write(&file, text).unwrap();
        fs::write(&origins, "").unwrap();
        let (mut sources, Reading { agent, .. }) =
            Sources::start(AgentConfig::load(&file).unwrap(), None, Vec::new()).unwrap();

        let mut half_written = fs::File::create(&origins).unwrap();
        half_written.write_all(b"[[origin]]\n").unwrap();
        let asked = Instant::now();
        sources.read_or_keep(&agent, How::Told).unwrap();
        assert!(sources.are_changing());
        assert!(
            sources.looked >= asked,
            "the next look would follow at once"
        );
    }
}
