//! The interface of a source of origins.

use std::collections::{BTreeSet, HashSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use watchfire_api::{Diff, Status};
use watchfire_config::{AgentConfig, ConfigError, OriginSet, QuotaUsage, Skipped, StoredOrigins};
use watchfire_table::Reader;

use super::briefing::ConvertedFile;
use super::notices::Notices;
use super::read::{HeldFile, ReadMode};
use crate::sync_monitor::SyncMonitor;

/// A provider of origins files. Only [`refresh`](Self::refresh) and
/// [`list_files`](Self::list_files) may block.
pub(crate) trait OriginSource: Send + Sync {
    /// Returns the key that identifies this kind of source, such as `files` or `remote`.
    fn kind_key(&self) -> &'static str;

    /// Rewrites the files that this source derives from other local files, before they are read. A
    /// dry run writes nothing.
    fn refresh(&self, _agent: &AgentConfig, _mode: ReadMode, _refreshed: &mut Refreshed) {}

    /// Appends the files that this source currently provides to `listing`.
    fn list_files(&self, agent: &AgentConfig, listing: &mut Listing) {
        let files = self.generated_files(agent).into_iter();
        listing.files.extend(files.filter(|file| file.exists()));
    }

    /// Returns the paths of the origins files that this source generates under the configuration
    /// `agent`.
    fn generated_files(&self, _agent: &AgentConfig) -> Vec<PathBuf> {
        Vec::new()
    }

    /// Returns whether this source generates its files by polling a control plane or a proxy. Any other
    /// generated file loses an origin only when an operator requests that by name, and such removals do not
    /// count towards `origins.removals_max_percent`.
    fn is_polled(&self) -> bool {
        true
    }

    /// Starts the source's background work, or applies a reloaded `agent.toml` to it. Commands that
    /// only read the configuration skip this.
    fn configure(&self, _agent: &AgentConfig) -> io::Result<()> {
        Ok(())
    }

    /// Receives the `content` of a generated file that has become active, and the `usage` of the quotas
    /// by all active origins.
    fn set_active(&self, _content: Option<&Arc<StoredOrigins>>, _usage: &QuotaUsage) {}

    /// Returns the label that `watchfire why` shows as the source of the origins in the generated
    /// `file`.
    fn source_label(&self, _file: &Path) -> Option<String> {
        None
    }

    /// Adds the state of one generated file, whose content is `active`, to `status`.
    fn add_to_status(&self, _active: &ActiveFile, _status: &mut Status) {}

    /// Returns the reason why `origin` in the generated `file` cannot have early avoidance, if this
    /// source knows one.
    fn find_avoidance_obstacle(&self, _file: &Path, _origin: &str) -> Option<String> {
        None
    }

    /// Adds the servers that `table` covers to the proxy in `status` that the file `active` follows.
    /// The cost is proportional to the number of servers.
    fn add_coverage(
        &self,
        _active: &ActiveFile,
        _table: &Reader,
        _redirected: &HashSet<&str>,
        _status: &mut Status,
    ) {
    }
}

/// The result of [`OriginSource::refresh`].
#[derive(Default)]
pub(crate) struct Refreshed {
    /// The inputs that were rejected.
    pub(crate) held: Vec<HeldFile>,
    /// The changes that a dry run has not written.
    pub(crate) unwritten: Diff,
    pub(crate) converted: Vec<Arc<ConvertedFile>>,
    /// The start of each reported load that the files account for.
    pub(crate) loads: Vec<u64>,
    /// Whether a file was rewritten, which must be read without delay.
    pub(crate) has_written: bool,
}

/// The paths of the origins files that all sources provide, and the problems in listing them.
#[derive(Default)]
pub(crate) struct Listing {
    pub(crate) files: Vec<PathBuf>,
    /// Paths that match a pattern but are not origins files.
    pub(crate) skipped: Vec<Skipped>,
    /// Patterns that could not be expanded, each with the cause.
    pub(crate) failed: Vec<(PathBuf, ConfigError)>,
}

/// All sources from which the agent obtains origins files.
#[derive(Clone)]
pub struct OriginSources {
    pub(super) all: Vec<Arc<dyn OriginSource>>,
    /// The heartbeats from which a source learns that HAProxy has loaded its configuration.
    pub(crate) sync_monitor: SyncMonitor,
}

impl OriginSources {
    pub(super) fn refresh(&self, agent: &AgentConfig, mode: ReadMode) -> Refreshed {
        let mut refreshed = Refreshed::default();
        for source in &self.all {
            source.refresh(agent, mode, &mut refreshed);
        }
        refreshed
    }

    pub(crate) fn start(&self, agent: &AgentConfig) -> io::Result<()> {
        self.all
            .iter()
            .try_for_each(|source| source.configure(agent))
    }

    pub(super) fn reconfigure(&self, agent: &AgentConfig) {
        self.sync_monitor.links.configure(agent);
        for source in &self.all {
            if let Err(error) = source.configure(agent) {
                tracing::error!(
                    "failed to start a thread for [origins.{}]: {error}; check the agent's limit \
                     on tasks, then reload again",
                    source.kind_key()
                );
            }
        }
    }

    pub(super) fn list_files(&self, agent: &AgentConfig) -> Listing {
        let mut listing = Listing::default();
        for source in &self.all {
            source.list_files(agent, &mut listing);
        }
        listing
    }

    /// Returns the paths at which the agent generates origins files.
    pub(super) fn generated_files(&self, agent: &AgentConfig) -> Vec<PathBuf> {
        self.all
            .iter()
            .flat_map(|it| it.generated_files(agent))
            .collect()
    }

    /// Returns the generated files of the sources for which [`OriginSource::is_polled`] equals `is_polled`.
    pub(super) fn select_generated(&self, agent: &AgentConfig, is_polled: bool) -> Vec<PathBuf> {
        let sources = self.all.iter().filter(|it| it.is_polled() == is_polled);
        sources.flat_map(|it| it.generated_files(agent)).collect()
    }

    /// Pairs each generated file with its source. `content_of` returns a file's active
    /// content, and `set` is a merge that includes every shadowed name.
    pub(super) fn pair_generated_files(
        &self,
        agent: &AgentConfig,
        set: &OriginSet,
        content_of: impl Fn(&Path) -> Option<Arc<StoredOrigins>>,
    ) -> Generated {
        let mut files = Vec::new();
        for source in &self.all {
            for path in source.generated_files(agent) {
                let active = ActiveFile::new(content_of(&path), path, set);
                files.push((Arc::new(active), Arc::clone(source)));
            }
        }
        Generated(files)
    }
}

/// A summary of the active content of an origins file that the agent generates.
pub(crate) struct ActiveFile {
    pub(super) path: PathBuf,
    /// The number of origins that the file defines.
    pub(super) origins: usize,
    /// One warning for each origin name in `shadowed`.
    pub(super) notices: Notices,
    content: Option<Arc<StoredOrigins>>,
    /// The origin names in this file that are ignored because another file takes precedence.
    shadowed: Vec<Arc<str>>,
}

impl ActiveFile {
    fn new(content: Option<Arc<StoredOrigins>>, path: PathBuf, set: &OriginSet) -> Self {
        let shadowed = set.shadowed.iter().filter(|it| it.file == path);
        let shadowed: Vec<_> = shadowed.map(|it| Arc::clone(&it.name)).collect();
        let mut notices = Notices::default();
        for name in &shadowed {
            notices.record_warning(&format!(
                "the name {name:?} is not available to this source; if another source defines it, \
                 that definition applies"
            ));
        }
        Self {
            path,
            origins: content.as_ref().map_or(0, |content| content.origin_count()),
            notices,
            content,
            shadowed,
        }
    }

    fn provides_origin(&self, name: &str) -> bool {
        self.content.as_ref().is_some_and(|it| it.defines(name))
            && self.shadowed.iter().all(|it| **it != *name)
    }
}

/// The origins files that the agent generates, each with its active content and the source that
/// writes it.
#[derive(Clone, Default)]
pub struct Generated(Vec<(Arc<ActiveFile>, Arc<dyn OriginSource>)>);

impl Generated {
    /// Notifies each source that its files are active. `usage` covers all active origins.
    pub(super) fn notify_sources(&self, usage: &QuotaUsage) {
        for (file, source) in &self.0 {
            source.set_active(file.content.as_ref(), usage);
        }
    }

    /// Returns the origins that are kept only because they were Down or had an override when they left
    /// a polled list.
    pub(super) fn list_departed(&self) -> BTreeSet<Arc<str>> {
        let names = self.0.iter().flat_map(|(file, _)| {
            let departed = file.content.iter().filter_map(|content| content.departed());
            let names = departed.flatten().map(|(name, _)| Arc::from(&**name));
            names.filter(|name| !file.shadowed.contains(name))
        });
        names.collect()
    }

    /// Returns the label of the source that generated `origin`, or `None` if no generated file
    /// provides that origin.
    pub(crate) fn source_label_for(&self, origin: &str) -> Option<String> {
        let mut files = self.0.iter().rev();
        files.find_map(|(file, source)| {
            file.provides_origin(origin)
                .then(|| source.source_label(&file.path))?
        })
    }

    fn files_of(&self, kind_key: &str) -> impl Iterator<Item = &Arc<ActiveFile>> {
        let files = self.0.iter().filter(move |it| it.1.kind_key() == kind_key);
        files.map(|(file, _)| file)
    }

    /// Returns whether the last release has written the saved response of the control plane.
    pub fn has_list_of_last_release(&self) -> bool {
        let mut lists = self.files_of("remote").filter_map(|it| it.content.as_ref());
        lists.any(|content| content.departed().is_none())
    }

    /// Returns whether a source of the kind `kind_key` provides `origin`.
    pub fn is_from(&self, kind_key: &str, origin: &str) -> bool {
        self.files_of(kind_key).any(|it| it.provides_origin(origin))
    }

    /// Returns the reason why the generated `origin` cannot have early avoidance, if there is one.
    pub(crate) fn find_avoidance_obstacle(&self, origin: &str) -> Option<String> {
        let (file, source) = self.0.iter().rfind(|it| it.0.provides_origin(origin))?;
        source.find_avoidance_obstacle(&file.path, origin)
    }

    /// Returns the number of active origins that the source with this `kind_key` generated.
    pub fn origin_count_for_source(&self, key: &str) -> usize {
        self.files_of(key).map(|file| file.origins).sum()
    }

    /// Adds the coverage of every followed proxy to `status`. `redirected` has the origins whose last probe
    /// is known to have got a 3xx status.
    pub(crate) fn add_coverage(
        &self,
        table: &Reader,
        redirected: &HashSet<&str>,
        status: &mut Status,
    ) {
        for (file, source) in &self.0 {
            source.add_coverage(file, table, redirected, status);
        }
    }

    /// Adds the state of every source to `status`.
    pub(super) fn add_to_status(&self, status: &mut Status) {
        for (file, source) in &self.0 {
            source.add_to_status(file, status);
        }
    }
}

/// Locks the state of a source, which stays usable after a panic during a read.
pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
