//! The interface of a source of origins.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use watchfire_api::Status;
use watchfire_config::{AgentConfig, ConfigError, OriginSet, Skipped};

use super::name_set::NameSet;
use super::notices::Notices;

/// A provider of origins files. Only [`list_files`](Self::list_files) may block.
pub(crate) trait OriginSource: Send + Sync {
    /// Returns the identifier of this kind of source.
    fn kind_key(&self) -> &'static str;

    /// Appends the files that this source currently provides to `listing`.
    fn list_files(&self, agent: &AgentConfig, listing: &mut Listing) {
        let files = self.generated_files(agent).into_iter();
        listing.files.extend(files.filter(|file| file.exists()));
    }

    /// Returns the files that this source writes with the configuration `agent`.
    fn generated_files(&self, _agent: &AgentConfig) -> Vec<PathBuf> {
        Vec::new()
    }

    /// Returns whether every removal is an explicit request for one origin. Such removals do not
    /// count towards `origins.removals_max_percent`.
    fn removes_by_name(&self) -> bool {
        false
    }

    /// Returns whether the source replaces its files with the responses of a provider.
    fn is_polled(&self) -> bool {
        false
    }

    /// Starts the source's background work, or applies a reloaded `agent.toml` to it. Commands that
    /// only read the configuration skip this.
    fn configure(&self, _agent: &AgentConfig) -> io::Result<()> {
        Ok(())
    }

    /// Returns the name that `why` shows as the source of the origins in the generated `file`.
    fn source_label(&self, _file: &Path) -> Option<String> {
        None
    }

    /// Adds the state of one generated file, whose content is `active`, to `status`.
    fn add_to_status(&self, _active: &ActiveFile, _status: &mut Status) {}
}

/// The files that the sources provide.
#[derive(Default)]
pub(crate) struct Listing {
    pub(crate) files: Vec<PathBuf>,
    /// Paths that match a pattern but are not origins files.
    pub(crate) skipped: Vec<Skipped>,
    /// Patterns that could not be expanded, each with the cause.
    pub(crate) failed: Vec<(PathBuf, ConfigError)>,
}

/// All sources of one agent.
#[derive(Clone)]
pub(crate) struct OriginSources(Vec<Arc<dyn OriginSource>>);

impl OriginSources {
    pub(super) fn new(sources: Vec<Arc<dyn OriginSource>>) -> Self {
        Self(sources)
    }

    pub(crate) fn start(&self, agent: &AgentConfig) -> io::Result<()> {
        self.0.iter().try_for_each(|source| source.configure(agent))
    }

    pub(super) fn reconfigure(&self, agent: &AgentConfig) {
        for source in &self.0 {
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
        for source in &self.0 {
            source.list_files(agent, &mut listing);
        }
        listing
    }

    /// Returns the files of the sources that remove origins by name.
    pub(super) fn files_with_explicit_removals(&self, agent: &AgentConfig) -> Vec<PathBuf> {
        let sources = self.0.iter().filter(|it| it.removes_by_name());
        sources.flat_map(|it| it.generated_files(agent)).collect()
    }

    /// Returns the files that hold the responses of polled providers.
    pub(super) fn polled_files(&self, agent: &AgentConfig) -> Vec<PathBuf> {
        let sources = self.0.iter().filter(|it| it.is_polled());
        sources.flat_map(|it| it.generated_files(agent)).collect()
    }

    /// Pairs each generated file with its source. `names_of` returns the names in a file's active
    /// content, and `set` is the result of merging all files.
    pub(super) fn pair_generated_files(
        &self,
        agent: &AgentConfig,
        set: &OriginSet,
        names_of: impl Fn(&Path) -> Option<Arc<NameSet>>,
    ) -> Generated {
        let mut files = Vec::new();
        for source in &self.0 {
            for path in source.generated_files(agent) {
                let active = ActiveFile::new(names_of(&path), path, set);
                files.push((Arc::new(active), Arc::clone(source)));
            }
        }
        Generated(files)
    }
}

/// The active content of a generated file.
pub(crate) struct ActiveFile {
    pub(super) path: PathBuf,
    /// The number of origins that the file defines.
    pub(super) origins: usize,
    /// The warnings about `shadowed`.
    pub(super) notices: Notices,
    names: Option<Arc<NameSet>>,
    /// The names for which another file takes precedence.
    shadowed: Vec<Arc<str>>,
}

impl ActiveFile {
    fn new(names: Option<Arc<NameSet>>, path: PathBuf, set: &OriginSet) -> Self {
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
            origins: names.as_ref().map_or(0, |names| names.origin_count()),
            notices,
            names,
            shadowed,
        }
    }

    fn provides_origin(&self, name: &str) -> bool {
        self.names.as_ref().is_some_and(|it| it.contains(name))
            && self.shadowed.iter().all(|it| **it != *name)
    }
}

/// The active content of each generated file, with its source.
#[derive(Clone, Default)]
pub(crate) struct Generated(Vec<(Arc<ActiveFile>, Arc<dyn OriginSource>)>);

impl Generated {
    /// Returns the label of the source that provides `origin`, unless it is in an operator's file.
    pub(crate) fn source_label_for(&self, origin: &str) -> Option<String> {
        let mut files = self.0.iter().rev();
        files.find_map(|(file, source)| {
            file.provides_origin(origin)
                .then(|| source.source_label(&file.path))?
        })
    }

    /// Returns the number of active origins that the source with this `kind_key` generated.
    pub(crate) fn origin_count_for_source(&self, key: &str) -> usize {
        let of_source = self.0.iter().filter(|(_, source)| source.kind_key() == key);
        of_source.map(|(file, _)| file.origins).sum()
    }

    /// Adds the state of every source to `status`.
    pub(super) fn add_to_status(&self, status: &mut Status) {
        for (file, source) in &self.0 {
            source.add_to_status(file, status);
        }
    }
}
