//! Loads the origins files. Each file is read separately, once it has stopped changing. While a
//! file is invalid or still being written, its last valid content stays active.
//!
//! These functions can block indefinitely on an unresponsive mount, so callers run them on a
//! separate thread and wait with a timeout. Their only side effects are on the cached file state
//! and on the persisted last valid content.

mod candidate;
mod content;
mod decide;
mod quota;
mod stored;
mod writers;

use std::collections::{BTreeMap, HashSet};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use watchfire_config::{
    AgentConfig, ConfigError, ConfigErrors, FileStamp, Named, OriginDefaults, OriginSet, Skipped,
    Source, skipped_line,
};

use self::candidate::Candidate;
use self::content::Good;
pub(crate) use self::content::HeldFile;
use self::decide::Selection;
pub(super) use self::stored::StoredFile;
use self::writers::Writers;
use super::source::{Generated, Listing, OriginSources};
use crate::state::last_good::LastGood;

/// From one look to the next when somebody asked and waits.
const LOOK_AGAIN: Duration = Duration::from_millis(50);

/// A file that is not at rest for so long is not waited for by who asked.
const REST_PATIENCE: Duration = Duration::from_secs(2);

/// A file that is gone for less may be about to come back: folders are swapped
/// and copied anew.
const GONE_PATIENCE: Duration = Duration::from_millis(1_500);

/// What has looked the same for so long at the start is at rest.
const AT_REST: Duration = Duration::from_secs(2);

/// A file that is waited for is told of after this.
const TELL_WAITING: Duration = Duration::from_secs(10);

/// Why the files are read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum How {
    /// The agent starts: there is no old set but the one kept on disk.
    Start,
    /// Now and then, for changes.
    Look,
    /// Somebody wants to know what a reload would do; nothing is remembered.
    Plan,
    /// The agent wrote one of its own files; nothing else was asked for.
    Told,
    /// Somebody asked.
    Reload {
        /// Origins may leave, however many.
        allow_removals: bool,
    },
}

/// What was read.
pub(crate) struct Read {
    pub(crate) origins: OriginSet,
    /// The active files, in the order in which they are merged.
    pub(super) files: Vec<Arc<StoredFile>>,
    pub(crate) held: Vec<HeldFile>,
    /// Files that somebody is writing: they are read when they are at rest.
    pub(crate) waiting: Vec<PathBuf>,
    /// What is in force of the agent's own files.
    pub(crate) generated: Generated,
}

/// What is remembered of a file.
#[derive(Debug, Default)]
struct Known {
    /// What it looked like when it was last taken or refused.
    seen: Option<FileStamp>,
    /// What it names, as that looked when it was last read.
    named: Named,
    good: Option<Arc<StoredFile>>,
    held: Option<HeldFile>,
}

impl Known {
    /// Whoever asks for a reload may have mended what held it, or renewed a file
    /// that it names.
    fn is_to_be_read_again(&self) -> bool {
        self.held.is_some() || !self.named.is_empty()
    }

    fn is_as_seen(&self, look: FileStamp, named: &Named) -> bool {
        self.seen == Some(look) && self.named == *named
    }
}

/// A change that was seen and may not be at its end.
struct Fresh {
    look: FileStamp,
    /// What it named when it was last read, as that looks now.
    named: Named,
    /// Nothing for a file that no pattern names any more.
    source: Option<Result<Source, ConfigError>>,
    since: Instant,
    looks: u32,
    told: bool,
}

impl Fresh {
    fn is_like(&self, other: &Self) -> bool {
        let same_content = match (&self.source, &other.source) {
            (Some(Ok(one)), Some(Ok(other))) => one.text() == other.text(),
            (Some(Err(one)), Some(Err(other))) => one == other,
            (None, None) => true,
            _ => false,
        };
        self.look == other.look && self.named == other.named && same_content
    }
}

/// Reads origins files, and remembers them.
pub(crate) struct Files {
    kept: Option<LastGood>,
    sources: OriginSources,
    known: BTreeMap<PathBuf, Known>,
    fresh: BTreeMap<PathBuf, Fresh>,
    writers: Writers,
    skipped: Vec<Skipped>,
    /// By which the good ones were parsed.
    defaults: OriginDefaults,
    /// Not every pattern's folder was there, the last time.
    lost_sight: bool,
}

impl Files {
    /// Knows no file yet but those that are kept.
    pub(crate) fn new(agent: &AgentConfig, sources: OriginSources, kept: Option<LastGood>) -> Self {
        let mut known = BTreeMap::new();
        for (path, text) in kept.as_ref().map(LastGood::load).unwrap_or_default() {
            // One that no longer reads as it did is no help.
            if let Ok(good) = Good::of_text(&path, text.into(), &agent.defaults) {
                known.insert(
                    path,
                    Known {
                        named: good.stored.named.clone(),
                        good: Some(good.stored),
                        ..Known::default()
                    },
                );
            }
        }
        Self {
            kept,
            sources,
            known,
            fresh: BTreeMap::new(),
            writers: Writers::new(),
            skipped: Vec::new(),
            defaults: agent.defaults.clone(),
            lost_sight: false,
        }
    }

    /// Reads what has changed and is at rest. Nothing, when somebody only
    /// looked and nothing is to be taken.
    ///
    /// # Errors
    ///
    /// The patterns are broken; `[defaults]` have changed so that a good file no
    /// longer is; or, at the start, no file is any good. Nothing was taken.
    pub(crate) fn read(
        &mut self,
        agent: &AgentConfig,
        how: How,
    ) -> Result<Option<Read>, ConfigErrors> {
        let reparsed = self.reparse(&agent.defaults)?;
        let deadline = Instant::now() + REST_PATIENCE;
        let asked = how != How::Look;
        let mut looks = 0;
        let (settled, waiting) = loop {
            looks += 1;
            let Some(paths) = self.paths(agent, how)? else {
                return Ok(None);
            };
            self.gather(&paths, asked);
            let (settled, waiting) = self.settled(how);
            if !asked && !settled.is_empty() {
                // What is held may stand in nobody's way any more.
                self.gather(&paths, true);
                let (held, waiting) = self.settled(how);
                break (settled.into_iter().chain(held).collect(), waiting);
            }
            // On a busy machine the second look itself may come late.
            let is_late = looks > 1 && Instant::now() >= deadline;
            if !asked || waiting.is_empty() || is_late {
                break (settled, waiting);
            }
            // Those at rest are looked at again too: all are taken together.
            self.fresh.extend(settled);
            // The wait is long enough to decompress the active files, which are needed next.
            let next_poll = Instant::now() + LOOK_AGAIN;
            self.active().iter().for_each(|file| drop(file.origins()));
            std::thread::sleep(next_poll.saturating_duration_since(Instant::now()));
        };
        if !asked {
            self.tell_waiting(&waiting);
            if settled.is_empty() {
                return Ok(None);
            }
        }
        let candidates = self.candidates(settled, reparsed.as_ref(), agent);
        let allow_removals = how
            == How::Reload {
                allow_removals: true,
            };
        let decided = decide::decide(candidates, agent, allow_removals, &agent.judge());
        if how == How::Start {
            refuse_without_any_good(&decided, &self.sources.polled_files(agent))?;
        }
        if how == How::Plan {
            let candidates = decided.candidates.into_iter();
            return Ok(Some(Read {
                generated: self.generated(agent, &decided.set),
                origins: decided.set,
                files: self.active(),
                held: candidates.filter_map(|one| one.held).collect(),
                waiting,
            }));
        }
        self.defaults = agent.defaults.clone();
        Ok(Some(self.take(decided, waiting, agent)))
    }

    /// A change was seen that is not taken yet.
    pub(crate) fn are_changing(&self) -> bool {
        !self.fresh.is_empty() || self.lost_sight
    }

    /// The good contents under other defaults.
    fn reparse(
        &self,
        defaults: &OriginDefaults,
    ) -> Result<Option<BTreeMap<PathBuf, Good>>, ConfigErrors> {
        if *defaults == self.defaults {
            return Ok(None);
        }
        let mut all = BTreeMap::new();
        for (path, known) in &self.known {
            if let Some(old) = &known.good {
                let new = Good::of_text(path, old.text(), defaults).map_err(ConfigErrors)?;
                all.insert(path.clone(), new);
            }
        }
        Ok(Some(all))
    }

    /// The files that the patterns name; nothing if that cannot be told just
    /// now, for a folder may be about to be swapped. Where a folder stays away, or is not
    /// mounted yet at the start, the files known there are named all the same: each is held
    /// for itself, and no other waits for it.
    fn paths(
        &mut self,
        agent: &AgentConfig,
        how: How,
    ) -> Result<Option<Vec<PathBuf>>, ConfigErrors> {
        let Listing {
            files: mut paths,
            skipped,
            failed,
        } = self.sources.list(agent);
        let is_lost = !failed.is_empty();
        for (pattern, error) in failed {
            let folder = folder_of(&pattern);
            let before = paths.len();
            let known = self.known.keys();
            paths.extend(known.filter(|path| folder_of(path) == folder).cloned());
            if how != How::Look && paths.len() == before {
                return Err(error.into());
            }
        }
        let was_lost = std::mem::replace(&mut self.lost_sight, is_lost);
        if how == How::Look && is_lost && !was_lost {
            return Ok(None);
        }
        if skipped != self.skipped {
            if let Some(line) = skipped_line(&skipped) {
                tracing::warn!(
                    "skipping paths that match origins.files but are not origins files: {line}"
                );
            }
            self.skipped = skipped;
        }
        let mut seen = HashSet::new();
        paths.retain(|path| seen.insert(path.clone()));
        Ok(Some(paths))
    }

    /// Looks at every file, and reads those that look different from what was
    /// taken; those that are held too, if they are to be tried again.
    fn gather(&mut self, paths: &[PathBuf], held_too: bool) {
        let named = self.known.values().flat_map(|known| known.named.paths());
        self.writers
            .watch(paths.iter().map(PathBuf::as_path).chain(named));
        self.writers.update();
        let named: HashSet<_> = paths.iter().collect();
        let known = self.known.keys().filter(|path| !named.contains(path));
        let gone: Vec<_> = known.cloned().collect();
        self.fresh
            .retain(|path, _| named.contains(path) || self.known.contains_key(path));
        let named = paths.iter().map(|path| (path, true));
        let all = named.chain(gone.iter().map(|path| (path, false)));
        for (path, is_named) in all {
            let look = if is_named {
                FileStamp::of(path)
            } else {
                FileStamp::Missing
            };
            let known = self.known.get(path);
            let named = known.map(|known| known.named.now()).unwrap_or_default();
            if let Some(known) = known
                && known.is_as_seen(look, &named)
                && !(held_too && known.is_to_be_read_again())
            {
                self.fresh.remove(path);
                continue;
            }
            let new = Fresh {
                look,
                named,
                source: is_named.then(|| Source::read(path)),
                since: Instant::now(),
                looks: 1,
                told: false,
            };
            match self.fresh.get_mut(path) {
                Some(old) if old.is_like(&new) => old.looks += 1,
                _ => drop(self.fresh.insert(path.clone(), new)),
            }
        }
    }

    /// The changes that are at rest, and those that are not.
    fn settled(&mut self, how: How) -> (Vec<(PathBuf, Fresh)>, Vec<PathBuf>) {
        let wall = crate::clock::wall();
        let (mut settled, mut waiting) = (Vec::new(), Vec::new());
        for (path, fresh) in &self.fresh {
            let known = self.known.get(path);
            let is_known = known.is_some_and(|known| known.is_as_seen(fresh.look, &fresh.named));
            let is_old = how == How::Start && fresh.look.is_older_than(AT_REST, wall);
            let looked_twice = fresh.looks >= 2 || is_known || is_old;
            let is_gone = fresh.source.is_none() && !is_known;
            let may_return = is_gone && how == How::Look && fresh.since.elapsed() < GONE_PATIENCE;
            // At the start what is not there is not waited for: there is
            // nothing to go on with meanwhile.
            let never_was = how == How::Start && fresh.look == FileStamp::Missing;
            let mut all = std::iter::once(path.as_path()).chain(fresh.named.paths());
            let is_written = all.any(|path| self.writers.is_writing(path));
            if never_was || looked_twice && !may_return && !is_written {
                settled.push(path.clone());
            } else {
                waiting.push(path.clone());
            }
        }
        let settled = settled
            .into_iter()
            .filter_map(|path| self.fresh.remove_entry(&path))
            .collect();
        (settled, waiting)
    }

    fn tell_waiting(&mut self, waiting: &[PathBuf]) {
        for path in waiting {
            if let Some(fresh) = self.fresh.get_mut(path)
                && fresh.since.elapsed() >= TELL_WAITING
                && !fresh.told
            {
                fresh.told = true;
                tracing::warn!(
                    file = %path.display(),
                    "an origins file is still open for writing; the agent will load the file \
                     after the writer closes it"
                );
            }
        }
    }

    /// What may be in force of each file, new and old.
    fn candidates(
        &self,
        settled: Vec<(PathBuf, Fresh)>,
        reparsed: Option<&BTreeMap<PathBuf, Good>>,
        agent: &AgentConfig,
    ) -> Vec<Candidate> {
        let mut changed: BTreeMap<_, _> = settled.into_iter().collect();
        let mut paths: Vec<_> = self.known.keys().cloned().collect();
        paths.extend(
            changed
                .keys()
                .filter(|path| !self.known.contains_key(*path))
                .cloned(),
        );
        paths.sort();
        let by_name = self.sources.files_with_explicit_removals(agent);
        let mut candidate = |path: PathBuf| {
            let known = self.known.get(&path);
            let old = reparsed
                .and_then(|all| all.get(&path))
                .cloned()
                .or_else(|| known?.good.as_ref().map(Good::of_stored));
            let held = known.and_then(|known| known.held.clone());
            let mut candidate = Candidate::unchanged(path.clone(), old, held);
            candidate.by_name = by_name.contains(&path);
            let Some(fresh) = changed.remove(&path) else {
                return candidate;
            };
            candidate.seen = Some(fresh.look);
            candidate.held = None;
            match fresh.source {
                None => candidate.gone = true,
                Some(Err(error)) => candidate.hold(vec![error]),
                Some(Ok(source)) => {
                    // After a start most files say what was kept of them.
                    let same = candidate.old.as_ref();
                    let same = same.filter(|old| old.is_all_of(source.text()));
                    let read = || Good::of(&source, source.text().into(), &agent.defaults);
                    match same.map_or_else(read, |old| Ok(old.clone())) {
                        Ok(good) => candidate.new = Some(good),
                        Err(errors) => candidate.hold(errors),
                    }
                    candidate.named = Some(source.named());
                }
            }
            candidate
        };
        paths.into_iter().map(&mut candidate).collect()
    }

    /// Remembers what was decided, keeps what is good, and says what is not.
    fn take(&mut self, decided: Selection, waiting: Vec<PathBuf>, agent: &AgentConfig) -> Read {
        let mut held = Vec::new();
        for candidate in decided.candidates {
            let path = candidate.path.clone();
            let before = self.known.remove(&path).unwrap_or_default();
            log(&candidate, before.held.as_ref());
            let in_force = candidate.in_force().map(|good| Arc::clone(&good.stored));
            if let Some(kept) = &mut self.kept {
                match (&in_force, &before.good) {
                    (Some(new), Some(old))
                        if Arc::ptr_eq(new, old) || old.has_text(&new.text()) => {}
                    (Some(new), _) => kept.store(&path, &new.text()),
                    (None, Some(_)) => kept.remove(&path),
                    (None, None) => {}
                }
            }
            held.extend(candidate.held.clone());
            if candidate.gone && candidate.held.is_none() {
                continue;
            }
            // Other defaults may name other files where nothing was read anew.
            let of_good = in_force.as_ref().filter(|_| candidate.held.is_none());
            let named = of_good.map_or(before.named, |good| good.named.clone());
            let known = Known {
                seen: candidate.seen.or(before.seen),
                named: candidate.named.unwrap_or(named),
                good: in_force,
                held: candidate.held,
            };
            self.known.insert(path, known);
        }
        Read {
            generated: self.generated(agent, &decided.set),
            origins: decided.set,
            files: self.active(),
            held,
            waiting,
        }
    }

    fn active(&self) -> Vec<Arc<StoredFile>> {
        let known = self.known.values();
        known.filter_map(|known| known.good.clone()).collect()
    }

    /// What is in force of the agent's own files.
    fn generated(&self, agent: &AgentConfig, set: &OriginSet) -> Generated {
        self.sources.generated(agent, set, |path: &Path| {
            let good = self.known.get(path)?.good.as_ref()?;
            Some(good.names())
        })
    }
}

/// Where a file or a pattern is, however it was written.
fn folder_of(path: &Path) -> PathBuf {
    let folder = path.parent().unwrap_or(path).components();
    folder.filter(|part| *part != Component::CurDir).collect()
}

/// Fails if no file is valid. The `polled` files are exempt, because only a running agent can
/// replace them.
fn refuse_without_any_good(decided: &Selection, polled: &[PathBuf]) -> Result<(), ConfigErrors> {
    let candidates = &decided.candidates;
    if candidates.iter().any(|one| one.in_force().is_some()) {
        return Ok(());
    }
    let held = candidates.iter().filter_map(|one| one.held.as_ref());
    let held = held.filter(|held| !polled.contains(&held.file));
    let errors: Vec<_> = held.flat_map(|held| held.errors.clone()).collect();
    if errors.is_empty() {
        return Ok(());
    }
    Err(ConfigErrors(errors))
}

/// Says what is news about a file.
fn log(candidate: &Candidate, before: Option<&HeldFile>) {
    match (&candidate.held, before) {
        (Some(held), before) => {
            if before.is_some_and(|before| before.errors == held.errors) {
                return;
            }
            let errors = ConfigErrors(held.errors.clone());
            if held.has_last_good {
                tracing::error!(
                    "rejected an origins file and kept its last valid content: {errors}"
                );
            } else {
                tracing::error!(
                    "skipped an invalid origins file; no earlier valid content can replace it: \
                     {errors}"
                );
            }
        }
        (None, Some(_)) => {
            tracing::info!(
                file = %candidate.path.display(),
                "a previously rejected origins file has been corrected or removed"
            );
        }
        (None, None) => {}
    }
}

#[cfg(test)]
mod tests;
