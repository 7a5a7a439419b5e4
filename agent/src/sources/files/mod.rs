//! Loads the origins files. Each file is read separately, once it has stopped changing. While a
//! file is invalid or still being written, its last valid content stays active.
//!
//! These functions can block indefinitely on an unresponsive mount, so callers run them on a
//! separate thread and wait with a timeout. Their only side effects are on the cached file state
//! and on the persisted last valid content.

mod candidate;
mod content;
mod quota;
mod select;
mod stored;
mod writers;

use std::collections::{BTreeMap, HashSet};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use watchfire_config::{
    AgentConfig, ConfigError, ConfigErrors, FileStamp, OriginDefaults, OriginSet, ReferencedFiles,
    Skipped, Source, skipped_line,
};

use self::candidate::Candidate;
pub(crate) use self::content::HeldFile;
use self::content::ValidContent;
use self::select::Selection;
pub(super) use self::stored::StoredFile;
use self::writers::Writers;
use super::source::{Generated, Listing, OriginSources};
use crate::state::last_good::LastGood;

/// The interval at which a reload or diff polls the origins files while it waits for them to stop
/// changing.
const REPOLL_INTERVAL: Duration = Duration::from_millis(50);

/// The maximum time that a reload or diff waits for origins files to stop changing.
const STABLE_TIMEOUT: Duration = Duration::from_secs(2);

/// The time for which polling ignores a deleted file. The file may reappear, because deployments
/// often swap or recopy whole directories.
const DELETION_GRACE: Duration = Duration::from_millis(1_500);

/// The time since its last modification after which a file counts as completely written at startup,
/// without a second poll.
const STABLE_AGE: Duration = Duration::from_secs(2);

/// The time after which a warning is logged about a file that is still being written.
const UNSTABLE_WARNING_DELAY: Duration = Duration::from_secs(10);

/// The reason for reading the origins files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadMode {
    /// The agent is starting, so the only previous content is the persisted last valid content.
    Start,
    /// The agent is polling for changes in the background.
    Poll,
    /// An operator requested the diff of a reload. Nothing is applied.
    DryRun,
    /// The agent has rewritten one of its generated files, and no full reload was requested.
    GeneratedFile,
    /// An operator requested a reload.
    Reload {
        /// Whether to apply the reload even if it exceeds `origins.removals_max_percent`.
        allow_removals: bool,
    },
}

/// The result of reading the origins files.
pub(crate) struct Read {
    pub(crate) origins: OriginSet,
    /// The active files, in the order in which they are merged.
    pub(super) files: Vec<Arc<StoredFile>>,
    pub(crate) held: Vec<HeldFile>,
    /// The files that are still being written. They are read once they stop changing.
    pub(crate) waiting: Vec<PathBuf>,
    /// The active content of the origins files that the agent generates.
    pub(crate) generated: Generated,
}

/// The cached state of one origins file.
#[derive(Debug, Default)]
struct FileState {
    /// The file's metadata stamp at the time it was last accepted or rejected.
    seen: Option<FileStamp>,
    /// The files that this file refers to, with their stamps at the time it was last read.
    named: ReferencedFiles,
    good: Option<Arc<StoredFile>>,
    held: Option<HeldFile>,
}

impl FileState {
    /// Returns whether a reload must read the file even if it is unchanged. The operator may have
    /// fixed the cause of its rejection, or replaced a file that it refers to.
    fn needs_reread_on_reload(&self) -> bool {
        self.held.is_some() || !self.named.is_empty()
    }

    fn is_unchanged(&self, stamp: FileStamp, named: &ReferencedFiles) -> bool {
        self.seen == Some(stamp) && self.named == *named
    }
}

/// A change of an origins file that was detected but not yet applied, because the file may still be
/// changing.
struct PendingChange {
    stamp: FileStamp,
    /// The files that this file referred to when it was last read, with their current stamps.
    named: ReferencedFiles,
    /// The result of reading the file, or `None` if no source lists the file any more.
    source: Option<Result<Source, ConfigError>>,
    since: Instant,
    polls: u32,
    has_warned: bool,
}

impl PendingChange {
    fn has_same_content(&self, other: &Self) -> bool {
        let same_content = match (&self.source, &other.source) {
            (Some(Ok(one)), Some(Ok(other))) => one.text() == other.text(),
            (Some(Err(one)), Some(Err(other))) => one == other,
            (None, None) => true,
            _ => false,
        };
        self.stamp == other.stamp && self.named == other.named && same_content
    }
}

/// Reads the origins files, and caches their state between reads.
pub(crate) struct OriginsFileReader {
    last_good: Option<LastGood>,
    sources: OriginSources,
    known: BTreeMap<PathBuf, FileState>,
    pending: BTreeMap<PathBuf, PendingChange>,
    writers: Writers,
    skipped: Vec<Skipped>,
    /// The `[defaults]` with which the cached contents were parsed.
    defaults: OriginDefaults,
    /// Whether the directory of some pattern was missing in the last scan.
    has_missing_directory: bool,
}

impl OriginsFileReader {
    /// Creates a reader whose cache holds only the contents persisted in `last_good`.
    pub(crate) fn new(
        agent: &AgentConfig,
        sources: OriginSources,
        last_good: Option<LastGood>,
    ) -> Self {
        let mut known = BTreeMap::new();
        for (path, text) in last_good.as_ref().map(LastGood::load).unwrap_or_default() {
            // Skip a persisted copy that no longer parses.
            if let Ok(good) = ValidContent::parse_text(&path, text.into(), &agent.defaults) {
                known.insert(
                    path,
                    FileState {
                        named: good.stored.named.clone(),
                        good: Some(good.stored),
                        ..FileState::default()
                    },
                );
            }
        }
        Self {
            last_good,
            sources,
            known,
            pending: BTreeMap::new(),
            writers: Writers::new(),
            skipped: Vec::new(),
            defaults: agent.defaults.clone(),
            has_missing_directory: false,
        }
    }

    /// Reads the files that have changed and are stable. Returns `None` if a background poll found
    /// nothing to apply.
    ///
    /// # Errors
    ///
    /// Fails without applying anything if a pattern is invalid, if changed `[defaults]` make a
    /// valid file invalid, or if no file is valid at startup.
    pub(crate) fn read(
        &mut self,
        agent: &AgentConfig,
        mode: ReadMode,
    ) -> Result<Option<Read>, ConfigErrors> {
        let reparsed = self.reparse_with_defaults(&agent.defaults)?;
        let deadline = Instant::now() + STABLE_TIMEOUT;
        let is_requested = mode != ReadMode::Poll;
        let mut polls = 0;
        let (stable, waiting) = loop {
            polls += 1;
            let Some(paths) = self.list_paths(agent, mode)? else {
                return Ok(None);
            };
            self.scan_for_changes(&paths, is_requested);
            let (stable, waiting) = self.take_stable_changes(mode);
            if !is_requested && !stable.is_empty() {
                // The change may have resolved the conflict of a rejected file, so retry those too.
                self.scan_for_changes(&paths, true);
                let (held, waiting) = self.take_stable_changes(mode);
                break (stable.into_iter().chain(held).collect(), waiting);
            }
            // Always poll twice, because a busy machine can delay the second poll past the
            // deadline.
            let is_late = polls > 1 && Instant::now() >= deadline;
            if !is_requested || waiting.is_empty() || is_late {
                break (stable, waiting);
            }
            // Poll the stable files again too, so that all changes are applied together.
            self.pending.extend(stable);
            // The wait is long enough to decompress the active files, which are needed next.
            let next_poll = Instant::now() + REPOLL_INTERVAL;
            self.active_files()
                .iter()
                .for_each(|file| drop(file.origins()));
            std::thread::sleep(next_poll.saturating_duration_since(Instant::now()));
        };
        if !is_requested {
            self.warn_about_unstable_files(&waiting);
            if stable.is_empty() {
                return Ok(None);
            }
        }
        let candidates = self.build_candidates(stable, reparsed.as_ref(), agent);
        let allow_removals = mode
            == ReadMode::Reload {
                allow_removals: true,
            };
        let decided =
            select::select_contents(candidates, agent, allow_removals, &agent.refusal_checker());
        if mode == ReadMode::Start {
            require_any_valid_file(&decided, &self.sources.polled_files(agent))?;
        }
        if mode == ReadMode::DryRun {
            let candidates = decided.candidates.into_iter();
            return Ok(Some(Read {
                generated: self.active_generated_files(agent, &decided.set),
                origins: decided.set,
                files: self.active_files(),
                held: candidates.filter_map(|one| one.held).collect(),
                waiting,
            }));
        }
        self.defaults = agent.defaults.clone();
        Ok(Some(self.commit_selection(decided, waiting, agent)))
    }

    /// Returns whether a detected change has not been applied yet, or a directory is missing.
    pub(crate) fn has_pending_changes(&self) -> bool {
        !self.pending.is_empty() || self.has_missing_directory
    }

    /// Parses all valid contents again with `defaults`. Returns `None` if the defaults are
    /// unchanged.
    fn reparse_with_defaults(
        &self,
        defaults: &OriginDefaults,
    ) -> Result<Option<BTreeMap<PathBuf, ValidContent>>, ConfigErrors> {
        if *defaults == self.defaults {
            return Ok(None);
        }
        let mut all = BTreeMap::new();
        for (path, known) in &self.known {
            if let Some(old) = &known.good {
                let new =
                    ValidContent::parse_text(path, old.text(), defaults).map_err(ConfigErrors)?;
                all.insert(path.clone(), new);
            }
        }
        Ok(Some(all))
    }

    /// Returns the paths of all origins files, or `None` if a background poll finds that a
    /// directory has just disappeared, because it may be in the middle of a swap.
    ///
    /// If a directory stays missing, or is not mounted yet at startup, its known files are still
    /// listed. Each is then rejected individually and does not block other files.
    fn list_paths(
        &mut self,
        agent: &AgentConfig,
        mode: ReadMode,
    ) -> Result<Option<Vec<PathBuf>>, ConfigErrors> {
        let Listing {
            files: mut paths,
            skipped,
            failed,
        } = self.sources.list_files(agent);
        let is_lost = !failed.is_empty();
        for (pattern, error) in failed {
            let folder = parent_directory(&pattern);
            let before = paths.len();
            let known = self.known.keys();
            paths.extend(
                known
                    .filter(|path| parent_directory(path) == folder)
                    .cloned(),
            );
            if mode != ReadMode::Poll && paths.len() == before {
                return Err(error.into());
            }
        }
        let was_lost = std::mem::replace(&mut self.has_missing_directory, is_lost);
        if mode == ReadMode::Poll && is_lost && !was_lost {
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

    /// Reads each file whose stamp has changed, and records it as a pending change. With
    /// `include_rejected`, it also reads rejected files and files that refer to other files.
    fn scan_for_changes(&mut self, paths: &[PathBuf], include_rejected: bool) {
        let named = self.known.values().flat_map(|known| known.named.paths());
        self.writers
            .watch_parent_directories(paths.iter().map(PathBuf::as_path).chain(named));
        self.writers.process_events();
        let named: HashSet<_> = paths.iter().collect();
        let known = self.known.keys().filter(|path| !named.contains(path));
        let gone: Vec<_> = known.cloned().collect();
        self.pending
            .retain(|path, _| named.contains(path) || self.known.contains_key(path));
        let named = paths.iter().map(|path| (path, true));
        let all = named.chain(gone.iter().map(|path| (path, false)));
        for (path, is_named) in all {
            let stamp = if is_named {
                FileStamp::read_from_path(path)
            } else {
                FileStamp::Missing
            };
            let known = self.known.get(path);
            let named = known
                .map(|known| known.named.with_current_stamps())
                .unwrap_or_default();
            if let Some(known) = known
                && known.is_unchanged(stamp, &named)
                && !(include_rejected && known.needs_reread_on_reload())
            {
                self.pending.remove(path);
                continue;
            }
            let new = PendingChange {
                stamp,
                named,
                source: is_named.then(|| Source::read(path)),
                since: Instant::now(),
                polls: 1,
                has_warned: false,
            };
            match self.pending.get_mut(path) {
                Some(old) if old.has_same_content(&new) => old.polls += 1,
                _ => drop(self.pending.insert(path.clone(), new)),
            }
        }
    }

    /// Removes and returns the pending changes that are stable, along with the paths that are still
    /// changing.
    fn take_stable_changes(
        &mut self,
        mode: ReadMode,
    ) -> (Vec<(PathBuf, PendingChange)>, Vec<PathBuf>) {
        let wall = crate::clock::since_unix_epoch();
        let (mut stable, mut waiting) = (Vec::new(), Vec::new());
        for (path, pending) in &self.pending {
            let known = self.known.get(path);
            let is_known =
                known.is_some_and(|known| known.is_unchanged(pending.stamp, &pending.named));
            let is_old = mode == ReadMode::Start && pending.stamp.is_older_than(STABLE_AGE, wall);
            let looked_twice = pending.polls >= 2 || is_known || is_old;
            let is_gone = pending.source.is_none() && !is_known;
            let may_return =
                is_gone && mode == ReadMode::Poll && pending.since.elapsed() < DELETION_GRACE;
            // Startup does not wait for a missing file, because the agent has no configuration to
            // run on in the meantime.
            let never_was = mode == ReadMode::Start && pending.stamp == FileStamp::Missing;
            let mut all = std::iter::once(path.as_path()).chain(pending.named.paths());
            let is_written = all.any(|path| self.writers.is_writing(path));
            if never_was || looked_twice && !may_return && !is_written {
                stable.push(path.clone());
            } else {
                waiting.push(path.clone());
            }
        }
        let stable = stable
            .into_iter()
            .filter_map(|path| self.pending.remove_entry(&path))
            .collect();
        (stable, waiting)
    }

    fn warn_about_unstable_files(&mut self, waiting: &[PathBuf]) {
        for path in waiting {
            if let Some(pending) = self.pending.get_mut(path)
                && pending.since.elapsed() >= UNSTABLE_WARNING_DELAY
                && !pending.has_warned
            {
                pending.has_warned = true;
                tracing::warn!(
                    file = %path.display(),
                    "an origins file is still open for writing; the agent will load the file \
                     after the writer closes it"
                );
            }
        }
    }

    /// Builds a candidate for every known or changed file, parsing the `stable` changes.
    fn build_candidates(
        &self,
        stable: Vec<(PathBuf, PendingChange)>,
        reparsed: Option<&BTreeMap<PathBuf, ValidContent>>,
        agent: &AgentConfig,
    ) -> Vec<Candidate> {
        let mut changed: BTreeMap<_, _> = stable.into_iter().collect();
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
                .or_else(|| known?.good.as_ref().map(ValidContent::from_stored));
            let held = known.and_then(|known| known.held.clone());
            let mut candidate = Candidate::unchanged(path.clone(), old, held);
            candidate.has_explicit_removals = by_name.contains(&path);
            let Some(pending) = changed.remove(&path) else {
                return candidate;
            };
            candidate.seen = Some(pending.stamp);
            candidate.held = None;
            match pending.source {
                None => candidate.gone = true,
                Some(Err(error)) => candidate.reject(vec![error]),
                Some(Ok(source)) => {
                    // At startup, most files equal their persisted copy and need no second parse.
                    let same = candidate.old.as_ref();
                    let same = same.filter(|old| old.is_equivalent_to_text(source.text()));
                    let read = || {
                        ValidContent::parse_source(&source, source.text().into(), &agent.defaults)
                    };
                    match same.map_or_else(read, |old| Ok(old.clone())) {
                        Ok(good) => candidate.new = Some(good),
                        Err(errors) => candidate.reject(errors),
                    }
                    candidate.named = Some(source.referenced_files());
                }
            }
            candidate
        };
        paths.into_iter().map(&mut candidate).collect()
    }

    /// Stores the selection `decided` in the cache, persists the valid contents and logs
    /// rejections.
    fn commit_selection(
        &mut self,
        decided: Selection,
        waiting: Vec<PathBuf>,
        agent: &AgentConfig,
    ) -> Read {
        let mut held = Vec::new();
        for candidate in decided.candidates {
            let path = candidate.path.clone();
            let before = self.known.remove(&path).unwrap_or_default();
            log_rejection_change(&candidate, before.held.as_ref());
            let active_content = candidate
                .selected_content()
                .map(|good| Arc::clone(&good.stored));
            if let Some(last_good) = &mut self.last_good {
                match (&active_content, &before.good) {
                    (Some(new), Some(old))
                        if Arc::ptr_eq(new, old) || old.has_text(&new.text()) => {}
                    (Some(new), _) => last_good.store(&path, &new.text()),
                    (None, Some(_)) => last_good.remove(&path),
                    (None, None) => {}
                }
            }
            held.extend(candidate.held.clone());
            if candidate.gone && candidate.held.is_none() {
                continue;
            }
            // Changed defaults can change the referenced files of a file that was not read again.
            let of_good = active_content.as_ref().filter(|_| candidate.held.is_none());
            let named = of_good.map_or(before.named, |good| good.named.clone());
            let known = FileState {
                seen: candidate.seen.or(before.seen),
                named: candidate.named.unwrap_or(named),
                good: active_content,
                held: candidate.held,
            };
            self.known.insert(path, known);
        }
        Read {
            generated: self.active_generated_files(agent, &decided.set),
            origins: decided.set,
            files: self.active_files(),
            held,
            waiting,
        }
    }

    fn active_files(&self) -> Vec<Arc<StoredFile>> {
        let known = self.known.values();
        known.filter_map(|known| known.good.clone()).collect()
    }

    /// Returns the active content of the origins files that the agent generates.
    fn active_generated_files(&self, agent: &AgentConfig, set: &OriginSet) -> Generated {
        self.sources
            .pair_generated_files(agent, set, |path: &Path| {
                let good = self.known.get(path)?.good.as_ref()?;
                Some(good.names())
            })
    }
}

/// Returns the directory of a file or pattern, without `.` components.
fn parent_directory(path: &Path) -> PathBuf {
    let folder = path.parent().unwrap_or(path).components();
    folder.filter(|part| *part != Component::CurDir).collect()
}

/// Returns the errors of the rejected origins files if no file has usable content. Ignores errors
/// in the `polled` files, which come from a control plane or proxy, because only a running agent
/// can replace them.
fn require_any_valid_file(decided: &Selection, polled: &[PathBuf]) -> Result<(), ConfigErrors> {
    let candidates = &decided.candidates;
    if candidates
        .iter()
        .any(|one| one.selected_content().is_some())
    {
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

/// Logs if the file was newly rejected, has different errors than `before`, or was corrected.
fn log_rejection_change(candidate: &Candidate, before: Option<&HeldFile>) {
    match (&candidate.held, before) {
        (Some(held), before) => {
            if before.is_some_and(|before| before.errors == held.errors) {
                return;
            }
            let errors = ConfigErrors(held.errors.clone());
            if candidate.new.is_some() {
                tracing::error!("kept origins that an origins file no longer has: {errors}");
            } else if held.has_last_good {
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
