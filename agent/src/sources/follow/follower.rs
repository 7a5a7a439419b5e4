//! Keeps the origins file of one followed configuration up to date.

use std::path::{Path, PathBuf};

use watchfire_api::SourceStatus;
use watchfire_config::followed::Followed;
use watchfire_config::{ConfigError, ConfigErrors, OriginDefaults};

use super::origins::{parse_origins, render};
use super::version::Versions;
use crate::clock::wall_ms;
use crate::limits::NOTICES_PER_SOURCE;
use crate::sources::files::{HeldFile, ReadMode};
use crate::sources::notices::Notices;
use crate::sources::source::Refreshed;
use crate::state::write_atomically;

const STAGED: &str = "the files differ from the version that the proxy is known to have loaded; \
                      reload the proxy, and run `watchfire reload` if this warning remains";

pub(super) struct Follower {
    origins_file: PathBuf,
    /// The file with the conversion of the loaded version.
    loaded_file: PathBuf,
    versions: Versions,
    /// The last known time at which the proxy loaded its files, in Unix milliseconds.
    loaded_ms: u64,
    /// The last time at which the origins were known to describe the loaded version.
    verified_ms: Option<u64>,
    is_staged: bool,
    notices: Notices,
    /// The reason why the loaded version is not active.
    pub(super) held: Option<HeldFile>,
}

impl Follower {
    pub(super) fn new(origins_file: &Path) -> Self {
        Self {
            origins_file: origins_file.to_owned(),
            loaded_file: origins_file.with_extension("json"),
            versions: Versions::default(),
            loaded_ms: 0,
            verified_ms: None,
            is_staged: false,
            notices: Notices::default(),
            held: None,
        }
    }

    /// Rewrites the origins file if the proxy has loaded another version, or if `mode` is a request.
    /// `is_reported` means that the proxy reports every load, the last of which was at `loaded_ms`.
    pub(super) fn refresh(
        &mut self,
        followed: &Followed,
        defaults: &OriginDefaults,
        mode: ReadMode,
        (loaded_ms, is_reported): (u64, bool),
    ) {
        let is_reload = matches!(mode, ReadMode::Reload { .. });
        let is_forced = is_reload || mode == ReadMode::Start || loaded_ms > self.loaded_ms;
        if self.versions.update(&followed.proxy, is_forced) {
            self.loaded_ms = self.loaded_ms.max(loaded_ms);
            if self.applies_current_version(is_reload, is_reported) {
                self.loaded_ms = wall_ms();
            }
            let result = self.write_files(followed, defaults, is_forced);
            self.record_result(result.err());
        }
        if self.held.is_none() {
            self.verified_ms = Some(wall_ms());
        }
    }

    /// Returns whether the files count as loaded now. They do at first, and at a reload unless the
    /// proxy reports its loads. After an error, a reload is the operator's way to retry.
    fn applies_current_version(&self, is_reload: bool, is_reported: bool) -> bool {
        !self.loaded_file.exists() || is_reload && (!is_reported || self.held.is_some())
    }

    /// Deletes the saved conversion, so that it cannot apply if the section returns.
    pub(super) fn discard(&self) {
        // The file is absent if no version was ever valid.
        let _ = std::fs::remove_file(&self.loaded_file);
    }

    /// Adds the changes that a reload would make to `refreshed`.
    pub(super) fn plan(
        &self,
        followed: &Followed,
        defaults: &OriginDefaults,
        (_, is_reported): (u64, bool),
        refreshed: &mut Refreshed,
    ) {
        let mut versions = Versions::default();
        let applies = self.applies_current_version(true, is_reported);
        let json = match applies && versions.update(&followed.proxy, true) {
            true => versions.current.map(|it| Ok(it.json?.decompress())),
            false => std::fs::read(&self.loaded_file).ok().map(Ok),
        };
        let rendered = json.map(|json| self.render(&json?, followed, defaults));
        let new = match rendered {
            Some(Ok((text, _))) => parse_origins(&text),
            Some(Err(error)) => return refreshed.held.push(self.to_held(error, wall_ms())),
            None => return,
        };
        let mut old =
            parse_origins(&std::fs::read_to_string(&self.origins_file).unwrap_or_default());
        for (name, keys) in new {
            match old.remove(&name) {
                None => refreshed.unwritten.added.push(name),
                Some(before) if before != keys => refreshed.unwritten.changed.push(name),
                Some(_) => {}
            }
        }
        refreshed.unwritten.removed.extend(old.into_keys());
    }

    fn render(
        &self,
        json: &[u8],
        followed: &Followed,
        defaults: &OriginDefaults,
    ) -> Result<(String, Notices), ConfigError> {
        let conversion = serde_json::from_slice(json).map_err(|error| {
            let what = format!("failed to parse the saved conversion: {error}");
            ConfigError::for_file(&self.loaded_file, what, "run `watchfire reload`")
        })?;
        Ok(render(&conversion, followed, &self.origins_file, defaults))
    }

    fn write_files(
        &mut self,
        followed: &Followed,
        defaults: &OriginDefaults,
        is_forced: bool,
    ) -> Result<(), ConfigError> {
        let mut json = std::fs::read(&self.loaded_file).unwrap_or_default();
        let (mut is_new, mut result) = (false, Ok(()));
        match self
            .versions
            .at(self.loaded_ms)
            .map(|it| (&it.json, &it.remarks))
        {
            Some((Ok(loaded), remarks)) if !loaded.equals(&json) => {
                (json, is_new) = (loaded.decompress(), true);
                write_if_changed(&self.loaded_file, &json)?;
                let remarks = remarks.iter().take(NOTICES_PER_SOURCE);
                remarks.for_each(|remark| tracing::warn!("{remark}"));
            }
            Some((Err(error), _)) => result = Err(error.clone()),
            Some(_) => {}
            // The error of a version that is no longer known lasts until the next load.
            None => {
                result = self
                    .held
                    .as_ref()
                    .map_or(Ok(()), |it| Err(it.errors[0].clone()))
            }
        }
        let current = self.versions.current.as_ref().map(|it| &it.json);
        let is_staged = result.is_ok() && !matches!(current, Some(Ok(it)) if it.equals(&json));
        if !std::mem::replace(&mut self.is_staged, is_staged) && is_staged {
            tracing::info!("{}: {STAGED}", followed.proxy);
        }
        if (is_new || is_forced) && !json.is_empty() {
            let (text, notices) = self.render(&json, followed, defaults)?;
            write_if_changed(&self.origins_file, text.as_bytes())?;
            let is_new = |line: &&String| self.notices.lines().all(|old| old != *line);
            for line in notices.lines().filter(is_new) {
                tracing::warn!("{}: {line}", followed.proxy);
            }
            self.notices = notices;
        }
        result
    }

    fn record_result(&mut self, error: Option<ConfigError>) {
        let before = self.held.take();
        let since_ms = before.as_ref().map_or_else(wall_ms, |it| it.since_ms);
        self.held = error.map(|error| self.to_held(error, since_ms));
        self.is_staged &= self.held.is_none();
        if let Some(held) = &self.held
            && before.is_none_or(|it| it.errors != held.errors)
        {
            let error = ConfigErrors(held.errors.clone());
            tracing::error!("failed to follow the proxy's configuration: {error}");
        }
    }

    fn to_held(&self, error: ConfigError, since_ms: u64) -> HeldFile {
        HeldFile {
            file: error.file.clone(),
            errors: vec![error],
            since_ms,
            has_last_good: self.origins_file.exists(),
        }
    }

    pub(super) fn status(&self, followed: &Followed) -> SourceStatus {
        let staged = self.is_staged.then(|| STAGED.to_owned());
        SourceStatus {
            kind: "file".to_owned(),
            source: followed.proxy.to_string(),
            origins: 0,
            answered_ms: self.verified_ms,
            skipped: self.notices.skipped_count,
            notices: self.notices.lines().cloned().chain(staged).collect(),
        }
    }
}

/// Writes `content` unless `path` has it already, because a write causes a reload.
fn write_if_changed(path: &Path, content: &[u8]) -> Result<(), ConfigError> {
    if std::fs::read(path).is_ok_and(|old| old == content) {
        return Ok(());
    }
    write_atomically(path, content).map_err(|error| {
        let hint =
            "check that the agent's user can write to node.state_dir, then run `watchfire reload`";
        ConfigError::for_file(path, format!("failed to write the file: {error}"), hint)
    })
}
