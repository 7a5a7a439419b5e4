//! Loads the origins files. Each file is read separately, once it has stopped changing. While a
//! file is invalid or still being written, its last valid content stays active.
//!
//! These functions can block indefinitely on an unresponsive mount, so callers run them on a
//! separate thread and wait with a timeout. Their only side effects are on the cached file state
//! and on the persisted last valid content.

mod candidate;
mod deferred;
mod quota;
mod revise;
mod select;
mod watch;
mod writers;

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use watchfire_config::{
    AgentConfig, ConfigError, ConfigErrors, FileIndex, FileStamp, OriginDefaults, OriginSet,
    QuotaUsage, ReferencedFiles, Scope, Skipped, Source, StoredOrigins, format_skipped_line,
};
use watchfire_probe_core::check::CheckPacker;

use self::candidate::parse_text;
use self::revise::Baseline;
use self::select::Selection;
use self::watch::PatternWatch;
use self::writers::Writers;
pub use super::read::{HeldFile, ReadMode};
use super::source::{Generated, OriginSources};
use crate::file_list::ExaminedFiles;
use crate::limits::ORIGINS_FILES_POLLED;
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

/// The time for which a file without a final newline must stay unchanged, because its writer may only pause.
const UNTERMINATED_GRACE: Duration = Duration::from_secs(1);

/// The time after which a warning is logged about a file that is still being written.
const UNSTABLE_WARNING_DELAY: Duration = Duration::from_secs(10);

/// The result of reading the origins files.
pub struct Read {
    /// The merged origins of `scope`.
    pub origins: OriginSet,
    /// The origins that may differ from the previous read. The first read has all origins, unless
    /// the reader [defers some](OriginsFileReader::defer_unrelated_origins).
    pub(super) scope: Scope,
    /// The usage of the tenants' quotas by all origins.
    pub(super) usage: QuotaUsage,
    pub(super) files: ExaminedFiles,
    pub held: Vec<HeldFile>,
    /// The files that are still being written. They are read once they stop changing.
    pub(crate) waiting: Vec<PathBuf>,
    /// The active content of the origins files that the agent generates.
    pub generated: Generated,
}

/// The files that a poll examines, and the known files that no source lists any more.
type Paths = (Vec<PathBuf>, Vec<PathBuf>);

/// The cached state of one origins file.
#[derive(Debug, Default)]
struct FileState {
    /// The file's metadata stamp at the time it was last accepted or rejected.
    seen: Option<FileStamp>,
    /// The files that this file refers to, with their stamps at the time it was last read.
    named: ReferencedFiles,
    good: Option<Arc<StoredOrigins>>,
    held: Option<HeldFile>,
    /// Whether the quotas have changed since `good` was accepted, so that the file's next change must
    /// validate all of its origins.
    predates_quotas: bool,
    is_symlink: bool,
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
pub struct OriginsFileReader {
    last_good: Option<LastGood>,
    sources: OriginSources,
    known: BTreeMap<PathBuf, FileState>,
    /// The valid contents in `known`.
    index: FileIndex,
    /// The known files that are rejected, or that can change without an inotify event.
    unwatched: BTreeSet<PathBuf>,
    /// The source of each known file that was converted from a proxy's configuration.
    converted: BTreeMap<PathBuf, String>,
    pending: BTreeMap<PathBuf, PendingChange>,
    writers: Writers,
    skipped: Vec<Skipped>,
    /// The `[defaults]` with which the cached contents were parsed.
    defaults: OriginDefaults,
    /// Whether the directory of some pattern was missing in the last scan.
    has_missing_directory: bool,
    /// `None` if the next read must examine all origins.
    baseline: Option<Baseline>,
    /// Whether the next read may leave origins to [`load_deferred`](Self::load_deferred).
    defers: bool,
    watch: Option<PatternWatch>,
    packer: CheckPacker,
}

impl OriginsFileReader {
    /// Creates a reader whose cache holds only the contents persisted in `last_good`.
    pub fn new(agent: &AgentConfig, sources: OriginSources, last_good: Option<LastGood>) -> Self {
        let (mut known, mut packer) = (BTreeMap::new(), CheckPacker::default());
        let mut index = FileIndex::default();
        for (path, text) in last_good.as_ref().map(LastGood::load).unwrap_or_default() {
            // Skip a persisted copy that no longer parses.
            if let Ok(good) = parse_text(&path, text, &agent.defaults, &mut packer) {
                index.replace(None, Some(&good));
                let file = FileState {
                    named: good.referenced_files().clone(),
                    good: Some(good),
                    ..FileState::default()
                };
                known.insert(path, file);
            }
        }
        Self {
            last_good,
            sources,
            known,
            index,
            unwatched: BTreeSet::new(),
            converted: BTreeMap::new(),
            pending: BTreeMap::new(),
            writers: Writers::new(),
            skipped: Vec::new(),
            defaults: agent.defaults.clone(),
            has_missing_directory: false,
            baseline: None,
            defers: false,
            watch: None,
            packer,
        }
    }

    /// Reads the files that have changed and are stable. Returns `None` if a background poll found
    /// nothing to apply.
    ///
    /// # Errors
    ///
    /// Fails without applying anything if a pattern is invalid, if changed `[defaults]` make a
    /// valid file invalid, or if no file is valid at startup.
    pub fn read(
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
            // An operator's request does not rely on inotify.
            let scans_all = polls == 1 && !matches!(mode, ReadMode::Poll | ReadMode::GeneratedFile);
            let paths = match self.list_touched_paths(agent).filter(|_| !scans_all) {
                Some(paths) => (paths, Vec::new()),
                None => match self.list_paths(agent, mode)? {
                    Some(paths) => paths,
                    None => return Ok(None),
                },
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
            std::thread::sleep(REPOLL_INTERVAL);
        };
        if !is_requested {
            self.warn_about_unstable_files(&waiting);
            if stable.is_empty() {
                return Ok(None);
            }
        }
        let changed = self.parse_changes(stable, reparsed, agent);
        let allow_removals = matches!(mode, ReadMode::Reload { allow_removals } if allow_removals);
        let (selection, scope) = self.select_changes(changed, agent, allow_removals);
        self.defers = false;
        if mode == ReadMode::Start {
            require_any_valid_file(&selection, &self.sources.select_generated(agent, true))?;
        }
        let held = self.held_files(&selection.candidates);
        // The first read leaves origins to `load_deferred`, but its caller needs all files.
        let is_complete = scope.is_everything() || self.baseline.is_none();
        if mode == ReadMode::DryRun {
            // The dry run has consumed the events of the files that are still to be applied.
            self.watch = None;
        } else {
            self.commit_selection(&selection, agent);
        }
        let content_of = |path: &Path| self.content_of(path);
        let generated = (self.sources).pair_generated_files(agent, &selection.set, content_of);
        if mode != ReadMode::DryRun {
            generated.notify_sources(&selection.totals.usage);
        }
        Ok(Some(Read {
            generated,
            files: self.examined_files(&selection, is_complete),
            origins: selection.set,
            scope,
            usage: selection.totals.usage,
            held,
            waiting,
        }))
    }

    /// Makes the next read examine all origins, because the caller has not applied the last one.
    pub(crate) fn discard_baseline(&mut self) {
        (self.baseline, self.watch) = (None, None);
    }

    /// Returns the active origins files that were converted from a proxy's configuration, each with
    /// the description of that configuration.
    pub(crate) fn converted_files(&self) -> Vec<(Arc<StoredOrigins>, String)> {
        let files = self.converted.iter();
        let files = files.filter_map(|(path, from)| Some((self.content_of(path)?, from.clone())));
        files.collect()
    }

    /// Returns whether a detected change has not been applied yet, or a directory is missing.
    pub(crate) fn has_pending_changes(&self) -> bool {
        !self.pending.is_empty() || self.has_missing_directory
    }

    /// Parses all valid contents again if `defaults` have changed.
    fn reparse_with_defaults(
        &mut self,
        defaults: &OriginDefaults,
    ) -> Result<BTreeMap<PathBuf, Arc<StoredOrigins>>, ConfigErrors> {
        let mut all = BTreeMap::new();
        if *defaults == self.defaults {
            return Ok(all);
        }
        for (path, known) in &self.known {
            if let Some(old) = &known.good {
                let new = parse_text(path, old.text(), defaults, &mut self.packer);
                all.insert(path.clone(), new.map_err(ConfigErrors)?);
            }
        }
        Ok(all)
    }

    /// Returns the files that may have changed, or `None` if all files must be listed.
    fn list_touched_paths(&mut self, agent: &AgentConfig) -> Option<Vec<PathBuf>> {
        let Some(mut paths) = self.watch.as_ref().and_then(|it| it.take_touched(agent)) else {
            let is_large = self.known.len() > ORIGINS_FILES_POLLED;
            self.watch = is_large
                .then(|| PatternWatch::start(agent, self.known.len()))
                .flatten();
            return None;
        };
        paths.extend(self.unwatched.iter().chain(self.pending.keys()).cloned());
        let generated = self.sources.generated_files(agent);
        paths.extend(generated.iter().cloned());
        paths.sort();
        paths.dedup();
        paths.retain(|it| {
            self.known.contains_key(it) || self.pending.contains_key(it) || it.exists()
        });
        // Only a listing decides whether a file is added or removed.
        let is_listed = |path: &PathBuf| match self.pending.get(path) {
            Some(pending) => pending.source.is_some(),
            None => (self.known.get(path)).is_some_and(|it| it.seen != Some(FileStamp::Missing)),
        };
        paths
            .iter()
            .all(|it| (is_listed(it) || generated.contains(it)) && it.is_file())
            .then_some(paths)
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
    ) -> Result<Option<Paths>, ConfigErrors> {
        let listing = self.sources.list_files(agent);
        let (mut paths, skipped) = (listing.files, listing.skipped);
        let is_lost = !listing.failed.is_empty();
        for (pattern, error) in listing.failed {
            let folder = parent_directory(&pattern);
            let before = paths.len();
            let is_in_folder = |path: &&PathBuf| parent_directory(path) == folder;
            paths.extend(self.known.keys().filter(is_in_folder).cloned());
            if mode != ReadMode::Poll && paths.len() == before {
                return Err(error.into());
            }
        }
        let was_lost = std::mem::replace(&mut self.has_missing_directory, is_lost);
        if mode == ReadMode::Poll && is_lost && !was_lost {
            return Ok(None);
        }
        if skipped != self.skipped {
            if let Some(line) = format_skipped_line(&skipped) {
                tracing::warn!(
                    "skipping paths that match origins.files but are not origins files: {line}"
                );
            }
            self.skipped = skipped;
        }
        let mut listed = HashSet::with_capacity(paths.len());
        paths.retain(|path| listed.insert(path.clone()));
        (self.pending).retain(|path, _| listed.contains(path) || self.known.contains_key(path));
        let gone = self.known.keys().filter(|path| !listed.contains(*path));
        Ok(Some((paths, gone.cloned().collect())))
    }

    /// Reads each file whose stamp has changed, and records it as a pending change. With
    /// `include_rejected`, it also reads rejected files and files that refer to other files.
    fn scan_for_changes(&mut self, (paths, gone): &Paths, include_rejected: bool) {
        self.writers.process_events();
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
            (self.writers).watch_parent_directories(named.paths().chain([path.as_path()]));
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
        let stable = self.pending.extract_if(.., |path, pending| {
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
            let is_unterminated =
                matches!(&pending.source, Some(Ok(source)) if source.is_unterminated());
            let may_grow = is_unterminated
                && mode != ReadMode::Start
                && !is_known
                && pending.since.elapsed() < UNTERMINATED_GRACE;
            never_was || looked_twice && !may_return && !may_grow && !is_written
        });
        let stable = stable.collect();
        (stable, self.pending.keys().cloned().collect())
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

    fn active_files(&self) -> Vec<Arc<StoredOrigins>> {
        let known = self.known.values();
        known.filter_map(|known| known.good.clone()).collect()
    }

    fn examined_files(&self, selection: &Selection, is_complete: bool) -> ExaminedFiles {
        let with_content = |path: &PathBuf| (path.clone(), self.content_of(path));
        let files = match is_complete {
            true => self.known.keys().map(with_content).collect(),
            false => (selection.candidates.iter())
                .map(|file| with_content(&file.path))
                .collect(),
        };
        ExaminedFiles { files, is_complete }
    }

    fn content_of(&self, path: &Path) -> Option<Arc<StoredOrigins>> {
        self.known.get(path)?.good.clone()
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
    let has_content = candidates.iter().any(|it| it.selected_content().is_some());
    let held = candidates.iter().filter_map(|one| one.held.as_ref());
    let held = held.filter(|held| !polled.contains(&held.file));
    let errors: Vec<_> = held.flat_map(|held| held.errors.clone()).collect();
    if has_content || errors.is_empty() {
        return Ok(());
    }
    Err(ConfigErrors(errors))
}

#[cfg(test)]
mod tests;
