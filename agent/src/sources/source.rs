//! The interface of a source of origins.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use watchfire_api::Status;
use watchfire_config::{AgentConfig, ConfigError, Skipped};

use super::name_set::NameSet;

/// A provider of origins files. Only [`list`](Self::list) may block.
pub(crate) trait OriginSource: Send + Sync {
    /// Returns the identifier of this kind of source.
    fn key(&self) -> &'static str;

    /// Appends the files that this source currently provides to `listing`.
    fn list(&self, agent: &AgentConfig, listing: &mut Listing);

    /// Returns the file that this source writes, if it generates one.
    fn generated_file(&self) -> Option<&Path> {
        None
    }

    /// Returns whether every removal is an explicit request for one origin. Such removals do not
    /// count towards `origins.removals_max_percent`.
    fn removes_by_name(&self) -> bool {
        false
    }

    /// Starts the source's background work. Commands that only read the configuration skip this.
    fn start(&self, _agent: &AgentConfig) -> io::Result<()> {
        Ok(())
    }

    /// Applies a reloaded `agent.toml`.
    fn reconfigure(&self, _agent: &AgentConfig) {}

    /// Returns the name that `why` shows as the source of the origins in the generated file.
    fn label(&self) -> Option<String> {
        None
    }

    /// Adds the source's state to `status`. Its generated file has `active_origins` origins.
    fn report(&self, _active_origins: usize, _status: &mut Status) {}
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
        self.0.iter().try_for_each(|source| source.start(agent))
    }

    pub(super) fn reconfigure(&self, agent: &AgentConfig) {
        self.0.iter().for_each(|source| source.reconfigure(agent));
    }

    pub(super) fn list(&self, agent: &AgentConfig) -> Listing {
        let mut listing = Listing::default();
        for source in &self.0 {
            source.list(agent, &mut listing);
        }
        listing
    }

    /// Returns whether `file` belongs to a source that removes origins by name.
    pub(super) fn removes_by_name(&self, file: &Path) -> bool {
        let mut sources = self.0.iter();
        sources.any(|source| source.removes_by_name() && source.generated_file() == Some(file))
    }

    /// Pairs each source with the content that `active` returns for its generated file.
    pub(super) fn generated(&self, active: impl Fn(&Path) -> Option<Arc<NameSet>>) -> Generated {
        let sources = self.0.iter().cloned();
        let pairs = sources.map(|source| (source.generated_file().and_then(&active), source));
        Generated(pairs.collect())
    }
}

/// The active content of each source's generated file.
#[derive(Clone, Default)]
pub(crate) struct Generated(Vec<SourceContent>);

/// The active content of a source's generated file, if any, and the source.
type SourceContent = (Option<Arc<NameSet>>, Arc<dyn OriginSource>);

impl Generated {
    /// Returns the label of the source that provides `origin`, unless it is in an operator's file.
    pub(crate) fn label_of(&self, origin: &str) -> Option<String> {
        self.0
            .iter()
            .rev()
            .find_map(|(file, source)| file.as_ref()?.contains(origin).then(|| source.label())?)
    }

    /// Returns the number of active origins that the source with this `key` generated.
    pub(crate) fn count(&self, key: &str) -> usize {
        let of_source = self.0.iter().filter(|(_, source)| source.key() == key);
        let files = of_source.filter_map(|(file, _)| file.as_ref());
        files.map(|file| file.len()).sum()
    }

    /// Adds the state of every source to `status`.
    pub(super) fn report(&self, status: &mut Status) {
        for (file, source) in &self.0 {
            source.report(file.as_ref().map_or(0, |it| it.len()), status);
        }
    }
}
