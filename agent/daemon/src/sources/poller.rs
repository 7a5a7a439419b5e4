//! Polls a provider of origins on a dedicated thread, and writes each response to an origins file
//! in the state directory, which is loaded like any other.
//!
//! If a request fails, the file is unchanged, so the last valid content stays active, even across
//! restarts. No other thread waits for a request.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use watchfire_api::{SourceStatus, Status};
use watchfire_config::generated::GeneratedFile;
use watchfire_config::limits::FILE_BYTES;
use watchfire_config::{ConfigError, ConfigErrors, OriginDefaults};

use super::files::HeldFile;
use super::notices::Notices;
use super::source::{ActiveFile, lock};
use crate::state::write_promptly;

/// A client that fetches origins from one kind of provider, such as a control plane or a proxy.
pub(super) trait Fetcher: Default + 'static {
    /// The section of `agent.toml` that configures the provider.
    type Settings: Clone + Send + 'static;

    /// The name of the polling thread.
    const THREAD: &'static str;

    /// The phrase by which log messages refer to the provider, such as "the control plane".
    const PROVIDER: &'static str;

    /// Returns the provider's kind and its address without credentials.
    fn kind_and_address(settings: &Self::Settings) -> (&'static str, String);

    /// Returns the interval between requests.
    fn poll_interval(settings: &Self::Settings) -> Duration;

    /// Returns the time until the next request is allowed, if the provider requested a delay, and
    /// zero otherwise.
    fn remaining_retry_delay(&self, _settings: &Self::Settings) -> Duration {
        Duration::ZERO
    }

    /// Makes the next [`fetch`](Self::fetch) convert the response even if it is unchanged.
    fn invalidate_cache(&mut self);

    /// Sends one request to the provider, and adds the origins in the response to `file`. Returns
    /// `None` if the response has not changed since the previous call.
    fn fetch(
        &mut self,
        settings: &Self::Settings,
        file: &mut GeneratedFile<'_>,
    ) -> Result<Option<Notices>, FetchError>;
}

/// The cause of a failed fetch and its remedy.
#[derive(Debug, PartialEq)]
pub(super) struct FetchError {
    pub(super) message: String,
    pub(super) hint: String,
}

impl FetchError {
    pub(super) fn new(message: impl Into<String>, hint: impl Into<String>) -> Self {
        let (message, hint) = (message.into(), hint.into());
        Self { message, hint }
    }
}

/// A handle to the thread that polls one control plane or proxy for origins.
pub(super) struct Poller<F: Fetcher>(Arc<Shared<F::Settings>>);

struct Shared<S> {
    file: PathBuf,
    state: Mutex<State<S>>,
    reconfigured: Condvar,
}

struct State<S> {
    /// The active settings, or `None` if the provider is not configured.
    settings: Option<(S, OriginDefaults)>,
    /// The number of calls to [`Poller::configure`]. The result of a fetch is discarded if this
    /// number changed during the fetch.
    revision: u64,
    has_thread: bool,
    progress: Progress,
}

/// The outcome of the latest fetches from a provider. It is reset when the provider's address
/// changes.
#[derive(Default)]
struct Progress {
    kind: &'static str,
    label: String,
    /// The time of the last successful fetch, in Unix milliseconds.
    answered_ms: Option<u64>,
    /// The error of the last fetch, if it failed.
    held: Option<HeldFile>,
    notices: Notices,
}

impl<F: Fetcher> Poller<F> {
    /// Creates an idle poller that will write the fetched origins to `file`.
    pub(super) fn new(file: PathBuf) -> Self {
        Self(Arc::new(Shared {
            file,
            state: Mutex::new(State {
                settings: None,
                revision: 0,
                has_thread: false,
                progress: Progress::default(),
            }),
            reconfigured: Condvar::new(),
        }))
    }

    pub(super) fn output_path(&self) -> &Path {
        &self.0.file
    }

    /// Applies `settings` and triggers an immediate fetch. `None` stops the polling.
    ///
    /// # Errors
    ///
    /// Fails if the polling thread cannot be started.
    pub(super) fn configure(
        &self,
        settings: Option<&F::Settings>,
        defaults: &OriginDefaults,
    ) -> io::Result<()> {
        let mut state = lock(&self.0.state);
        let (kind, label) = settings.map(F::kind_and_address).unwrap_or_default();
        if state.progress.label != label {
            state.progress = Progress {
                kind,
                label,
                ..Progress::default()
            };
        }
        state.settings = settings.map(|it| (it.clone(), defaults.clone()));
        state.revision += 1;
        self.0.reconfigured.notify_all();
        if settings.is_some() && !state.has_thread {
            let poller = Self(Arc::clone(&self.0));
            let thread = std::thread::Builder::new().name(F::THREAD.to_owned());
            thread.spawn(move || poller.run_poll_loop())?;
            state.has_thread = true;
        }
        Ok(())
    }

    /// Returns the provider's address, if one is configured.
    pub(super) fn provider_address(&self) -> Option<String> {
        let state = lock(&self.0.state);
        state.settings.as_ref()?;
        Some(state.progress.label.clone())
    }

    /// Adds the provider's state to `status`, and returns that state.
    pub(super) fn add_to_status<'a>(
        &self,
        active: &ActiveFile,
        status: &'a mut Status,
    ) -> Option<&'a SourceStatus> {
        let state = lock(&self.0.state);
        state.settings.as_ref()?;
        let progress = &state.progress;
        let held = progress.held.as_ref();
        status.files_held.extend(held.map(Into::into));
        let notices = progress.notices.lines().chain(active.notices.lines());
        status.origin_sources.push(SourceStatus {
            kind: progress.kind.to_owned(),
            source: progress.label.clone(),
            origins: active.origins,
            answered_ms: progress.answered_ms,
            skipped: progress.notices.skipped_count,
            notices: notices.cloned().collect(),
        });
        status.origin_sources.last()
    }

    fn run_poll_loop(&self) {
        let (mut fetcher, mut previous_revision) = (F::default(), 0);
        let mut state = lock(&self.0.state);
        while let Some((settings, defaults)) = state.settings.clone() {
            let revision = state.revision;
            drop(state);
            if std::mem::replace(&mut previous_revision, revision) != revision
                || !self.0.file.exists()
            {
                fetcher.invalidate_cache();
            }
            // A reload does not shorten the delay that the provider requested.
            let mut pause = fetcher.remaining_retry_delay(&settings);
            if pause.is_zero() {
                let outcome =
                    self.fetch_and_write_file(&mut fetcher, &settings, &defaults, revision);
                self.record_fetch_outcome(outcome, revision);
                pause = F::poll_interval(&settings);
            }
            let is_current = |state: &mut State<_>| state.revision == revision;
            let wait =
                (self.0.reconfigured).wait_timeout_while(lock(&self.0.state), pause, is_current);
            state = wait.unwrap_or_else(PoisonError::into_inner).0;
        }
        state.has_thread = false;
    }

    /// Fetches the origins once, and rewrites the generated origins file if they have changed.
    fn fetch_and_write_file(
        &self,
        fetcher: &mut F,
        settings: &F::Settings,
        defaults: &OriginDefaults,
        revision: u64,
    ) -> Result<Option<Notices>, FetchError> {
        let path = &self.0.file;
        let mut file = GeneratedFile::new(path, defaults);
        let notices = fetcher.fetch(settings, &mut file)?;
        if notices.is_none() || lock(&self.0.state).revision != revision {
            return Ok(None);
        }
        let text = file.render(&F::kind_and_address(settings).1);
        if text.len() as u64 > FILE_BYTES {
            fetcher.invalidate_cache();
            let message = format!("its origins need more than {} MiB", FILE_BYTES >> 20);
            let hint = "list fewer servers, or move long values to [defaults] in agent.toml";
            return Err(FetchError::new(message, hint));
        }
        // Rewriting an unchanged file would cause a reload.
        if !std::fs::read_to_string(path).is_ok_and(|old| old == text) {
            write_promptly(path, &text).map_err(|error| {
                fetcher.invalidate_cache();
                FetchError::new(
                    format!("failed to write {}: {error}", path.display()),
                    "check that the agent's user can write to node.state_dir",
                )
            })?;
        }
        Ok(notices)
    }

    /// Records the outcome of a fetch, and logs what differs from the previous outcome.
    fn record_fetch_outcome(&self, outcome: Result<Option<Notices>, FetchError>, revision: u64) {
        let has_last_good = self.0.file.exists();
        let mut state = lock(&self.0.state);
        if state.revision != revision {
            return;
        }
        let progress = &mut state.progress;
        let source = progress.label.as_str();
        match outcome {
            Ok(notices) => {
                progress.answered_ms = Some(crate::clock::wall_ms());
                if progress.held.take().is_some() {
                    let provider = F::PROVIDER;
                    tracing::info!(
                        url = source,
                        "fetching origins from {provider} succeeds again"
                    );
                }
                if let Some(notices) = notices {
                    progress.notices.replace(notices, source);
                }
            }
            Err(FetchError { message, hint }) => {
                let hint =
                    format!("{hint}; the previous list stays active and the request is retried");
                let errors = vec![ConfigError::for_file(Path::new(source), message, hint)];
                let before = progress.held.take();
                if before.as_ref().is_none_or(|held| held.errors != errors) {
                    let error = ConfigErrors(errors.clone());
                    tracing::error!("failed to fetch origins from {error}");
                }
                let held = HeldFile::new(Path::new(source), errors, has_last_good, before.as_ref());
                progress.held = Some(held);
            }
        }
    }
}
