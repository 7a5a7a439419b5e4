//! Keeps the origins file of one followed configuration up to date.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use watchfire_api::{FollowedProxy, SourceStatus};
use watchfire_config::followed::{Followed, Proxy};
use watchfire_config::{AgentConfig, ConfigError, ConfigErrors, OriginDefaults};
use watchfire_table::link::ConvertedCheck;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::conversion::{Conversion, differ_only_by_release};
use super::coverage::Inventory;
use super::loaded::{Evidence, Loaded, Reporting, UncertainPart};
use super::origins::{Rendered, parse_origins, render_within_quotas};
use super::render_cache::RenderCache;
use super::retained::Retained;
use super::version::{Version, Versions};
use crate::bridges::Bridges;
use crate::clock::wall_ms;
use crate::limits::NOTICES_PER_SOURCE;
use crate::sources::briefing::ConvertedFile;
use crate::sources::files::{HeldFile, ReadMode};
use crate::sources::notices::Notices;
use crate::sources::source::Refreshed;
use crate::state::{background, write_promptly};

const STAGED: &str = "the files differ from the version that the proxy is known to have loaded; \
                      reload the proxy, and run `watchfire reload` if this warning remains";

#[derive(Default)]
pub(super) struct Follower {
    origins_file: PathBuf,
    /// The file with the conversion of the loaded version.
    loaded_file: PathBuf,
    versions: Versions,
    memo: RenderCache,
    /// The defaults with which the origins in `memo` were validated.
    memo_defaults: OriginDefaults,
    loaded: Loaded,
    retained: Retained,
    reporting: Reporting,
    bridges: Bridges,
    /// The main file of the last load, which remains that load's file after an edit has replaced it.
    pub(super) file_id: Option<[u64; 2]>,
    /// The last time at which the origins were known to describe the loaded version.
    verified_ms: Option<u64>,
    /// The time since which the files have differed from the loaded version.
    pub(super) staged_ms: Option<u64>,
    /// Whether the proxy reads the files only when it starts.
    pub(super) is_bootstrap: bool,
    /// Whether a server's conversion has failed, possibly for a missing certificate.
    has_defects: bool,
    notices: Notices,
    /// The servers of the loaded version.
    pub(super) inventory: Option<Arc<Inventory>>,
    pub(super) converted: Arc<ConvertedFile>,
    /// The reason why the loaded version is not active.
    error: Option<ConfigError>,
    /// The reasons why the parts of some tenants are not active.
    rejections: Vec<ConfigError>,
    pub(super) held: Option<HeldFile>,
}

impl Follower {
    pub(super) fn new(origins_file: &Path) -> Self {
        let loaded_file = origins_file.with_extension("json");
        let retained = std::fs::read(origins_file.with_extension("retained")).unwrap_or_default();
        Self {
            origins_file: origins_file.to_owned(),
            retained: serde_json::from_slice(&retained).unwrap_or_default(),
            loaded: Loaded::read(&origins_file.with_extension("load"), &loaded_file),
            loaded_file,
            ..Self::default()
        }
    }

    /// Updates the origins file if the proxy has loaded another version, or if `mode` is a request.
    /// Returns whether the file has changed.
    pub(super) fn refresh(
        &mut self,
        followed: &Followed,
        agent: &AgentConfig,
        mode: ReadMode,
        evidence: &Evidence,
    ) -> bool {
        let before = self.loaded.clone();
        let is_reporting = self.reporting.update(&self.loaded, evidence);
        if mode == ReadMode::Start {
            // No integration can connect until the start is complete.
            self.reporting = Reporting::default();
        }
        let mut is_new_load = self.loaded.update(evidence, is_reporting);
        let is_reload = matches!(mode, ReadMode::Reload { .. });
        let find_uses = |pool: &str| evidence.links.find_pool_uses(followed.proxy.kind, pool);
        if let Some(load) = &evidence.reported {
            self.file_id = load.file_id;
        }
        let have_bridges_changed = self.bridges.update();
        let is_forced = self.retained.update(Instant::now(), find_uses)
            || have_bridges_changed
            || is_reload
            || mode == ReadMode::Start
            || is_new_load && (self.has_defects || self.error.is_some());
        if self.memo_defaults != agent.defaults {
            (self.memo, self.memo_defaults) = (RenderCache::default(), agent.defaults.clone());
        }
        let mut has_written = false;
        if self.versions.update(&followed.proxy, is_forced) || self.loaded != before {
            if !is_reporting && (is_reload || !self.loaded_file.exists()) {
                self.loaded.begin(wall_ms(), wall_ms(), false);
                is_new_load = true;
            }
            let (json, is_new) = self.save_loaded_version(followed, mode, is_new_load, evidence);
            if (is_new || is_forced || !self.loaded.has_doubts_of(&before)) && !json.is_empty() {
                match self.write_origins(&json, followed, agent) {
                    Ok(has_changed) => has_written = has_changed,
                    Err(error) => self.record_write_failure(error),
                }
            }
            let record = serde_json::to_vec(&self.loaded).expect("all map keys are strings");
            // Without this record, the next start only doubts a load that it cannot date.
            let file = self.origins_file.with_extension("load");
            if !background::read(&file).is_ok_and(|old| old == record) {
                background::write(&file, record, drop);
            }
            self.update_held();
        }
        if self.error.is_none() {
            self.verified_ms = Some(wall_ms());
        }
        has_written
    }

    /// Deletes the saved conversion, so that it cannot apply if the section returns.
    pub(super) fn discard(&self) {
        // The files are absent if no version was ever valid.
        let _ = std::fs::remove_file(&self.loaded_file);
        let _ = std::fs::remove_file(self.origins_file.with_extension("retained"));
        let record = self.origins_file.with_extension("load");
        background::update(&record.clone(), move || drop(std::fs::remove_file(record)));
    }

    /// Adds the changes that a reload would make to `refreshed`.
    pub(super) fn plan(
        &self,
        followed: &Followed,
        agent: &AgentConfig,
        evidence: &Evidence,
        refreshed: &mut Refreshed,
    ) {
        let mut versions = Versions::default();
        let applies = evidence.reported.is_none() || !self.loaded_file.exists();
        let json = if applies && versions.update(&followed.proxy, true) {
            versions.current.map(|it| Ok(it.json?.decompress()))
        } else if let Some(error) = &self.error {
            Some(Err(error.clone()))
        } else {
            std::fs::read(&self.loaded_file).ok().map(Ok)
        };
        let Some(json) = json else { return };
        let memo = &mut RenderCache::default();
        let rendered = match json.and_then(|json| self.render(&json, followed, agent, memo)) {
            Ok((_, rendered)) => rendered,
            Err(error) => return refreshed.held.extend(self.to_held(vec![error], None)),
        };
        let held = self.to_held(rendered.rejections, None);
        refreshed.held.extend(held);
        let mut old =
            parse_origins(&std::fs::read_to_string(&self.origins_file).unwrap_or_default());
        for (name, keys) in parse_origins(&rendered.text) {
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
        agent: &AgentConfig,
        memo: &mut RenderCache,
    ) -> Result<(Conversion, Rendered), ConfigError> {
        let mut conversion = serde_json::from_slice(json).map_err(|error| {
            let message = format!("failed to parse the saved conversion: {error}");
            ConfigError::for_file(&self.loaded_file, message, "run `watchfire reload`")
        })?;
        self.retained.merge_into(&mut conversion);
        let rendered = render_within_quotas(&conversion, followed, &self.origins_file, agent, memo);
        Ok((conversion, rendered))
    }

    /// Saves the conversion of the loaded version, if that is known and valid. Returns the saved
    /// conversion, and whether it has changed.
    fn save_loaded_version(
        &mut self,
        followed: &Followed,
        mode: ReadMode,
        is_new_load: bool,
        evidence: &Evidence,
    ) -> (Vec<u8>, bool) {
        let mut json = std::fs::read(&self.loaded_file).unwrap_or_default();
        let mut is_new = false;
        let is_haproxy = followed.proxy.kind == Proxy::Haproxy;
        let selected = self.loaded.select(&self.versions, is_new_load, is_haproxy);
        // The error of a version that is no longer known lasts until the next load.
        self.error.take_if(|_| is_new_load);
        let replaces_saved = |current: &&Version| {
            json.is_empty()
                || mode == ReadMode::Start
                    && (current.json.as_ref())
                        .is_ok_and(|it| differ_only_by_release(&json, &it.decompress()))
        };
        if let Some(version) =
            selected.or_else(|| self.versions.current.as_ref().filter(replaces_saved))
        {
            self.error = match &version.json {
                Ok(loaded) if !loaded.equals(&json) => {
                    let replaced = std::mem::replace(&mut json, loaded.decompress());
                    let parse = serde_json::from_slice::<Conversion>;
                    if followed.proxy.kind == Proxy::Envoy
                        && let (Ok(old), Ok(new)) = (parse(&replaced), parse(&json))
                    {
                        let find_uses =
                            |pool: &str| evidence.links.find_pool_uses(Proxy::Envoy, pool);
                        self.retained.replace(&old, &new, find_uses);
                    }
                    is_new = true;
                    for remark in version.remarks.iter().take(NOTICES_PER_SOURCE) {
                        tracing::warn!("{remark}");
                    }
                    write_if_changed(&self.loaded_file, &json).err()
                }
                other => other.as_ref().err().cloned(),
            };
        }
        if self.error.is_some() {
            self.loaded.uncertain_part = UncertainPart::All;
        }
        let current = self.versions.current.as_ref().map(|it| &it.json);
        let is_staged =
            self.error.is_none() && !matches!(current, Some(Ok(it)) if it.equals(&json));
        if !is_staged || self.inventory.is_none() {
            self.inventory.clone_from(&self.versions.stamps.inventory);
        }
        if !is_staged {
            self.staged_ms = None;
        } else if self.staged_ms.is_none() {
            self.staged_ms = Some(wall_ms());
            tracing::info!("{}: {STAGED}", followed.proxy);
        }
        (json, is_new)
    }

    /// Writes the origins file for the conversion `json`, and returns whether it has changed.
    fn write_origins(
        &mut self,
        json: &[u8],
        followed: &Followed,
        agent: &AgentConfig,
    ) -> Result<bool, ConfigError> {
        let mut memo = std::mem::take(&mut self.memo);
        let (conversion, mut rendered) = self.render(json, followed, agent, &mut memo)?;
        self.memo = memo;
        let has_changed = write_if_changed(&self.origins_file, rendered.text.as_bytes())?;
        if followed.proxy.kind == Proxy::Envoy {
            let retained = serde_json::to_vec(&self.retained).expect("all map keys are strings");
            write_if_changed(&self.origins_file.with_extension("retained"), &retained)?;
        }
        let key_of = |index: usize, check: &ConvertedCheck| {
            xxh3_64_with_seed(conversion.servers[index].pool.as_bytes(), check.fingerprint)
        };
        self.loaded.agreed_paths.get_or_insert_with(|| {
            let with_path = rendered.checks.iter().filter(|it| !it.1.is_followed);
            with_path.map(|(at, check)| key_of(*at, check)).collect()
        });
        let env = &followed.proxy.env;
        let checks = rendered.checks.into_iter().map(|(index, mut check)| {
            let server = &conversion.servers[index];
            let agreed = self.loaded.agreed_paths.as_ref();
            check.is_agreed = agreed.is_some_and(|keys| keys.contains(&key_of(index, &check)));
            check.has_fallback = server.has_fallback;
            check.signature = server.probe_signature.unwrap_or(0);
            let period_ms = server.resolution.as_ref().map_or(0, |it| it.period_ms);
            check.runs_while_down = period_ms > check.down_interval_ms;
            if check.is_followed
                && let Some(cause) = self.loaded.doubt_about(server, &conversion, env)
            {
                check.is_unconfirmed = true;
                let warning = format!("the proxy's own checks run, because {cause}");
                rendered.notices.record_warning(&warning);
            }
            (server.name.as_str().into(), check)
        });
        self.converted = Arc::new(ConvertedFile {
            path: self.origins_file.clone(),
            checks: checks.collect(),
            changed: Vec::new(),
            skipped: rendered.skipped,
            adjusted: rendered.adjusted,
            with_init_state: conversion.list_with_init_state(),
            connect_timeouts_ms: conversion.connect_timeouts_ms,
            subscriptions: rendered.subscriptions.into(),
            assumptions: conversion.assumptions.into_values().collect(),
        });
        self.is_bootstrap = conversion.is_bootstrap;
        self.has_defects = rendered.notices.skipped_count > 0;
        self.notices.replace(rendered.notices, &followed.proxy);
        self.rejections = rendered.rejections;
        Ok(has_changed)
    }

    /// Records that the origins file still has the checks of an earlier load.
    fn record_write_failure(&mut self, error: ConfigError) {
        self.error = Some(error);
        self.loaded.uncertain_part = UncertainPart::All;
        for (_, check) in &mut Arc::make_mut(&mut self.converted).checks {
            check.is_unconfirmed = check.is_followed;
        }
    }

    fn update_held(&mut self) {
        let before = self.held.take();
        let errors = self.error.iter().chain(&self.rejections).cloned().collect();
        self.held = self.to_held(errors, before.as_ref());
        if let Some(held) = &self.held
            && before.is_none_or(|it| it.errors != held.errors)
        {
            let error = ConfigErrors(held.errors.clone());
            tracing::error!("failed to follow the proxy's configuration: {error}");
        }
    }

    fn to_held(&self, errors: Vec<ConfigError>, before: Option<&HeldFile>) -> Option<HeldFile> {
        let (file, has_last_good) = (errors.first()?.file.clone(), self.origins_file.exists());
        Some(HeldFile::new(&file, errors, has_last_good, before))
    }

    /// Describes the proxy as if it had neither an integration nor an active origin.
    pub(super) fn describe_proxy(&self, followed: &Followed, agent: &AgentConfig) -> FollowedProxy {
        let mut proxy = FollowedProxy {
            kind: followed.proxy.kind.key().into(),
            source: followed.proxy.to_string(),
            uses_module: self.versions.stamps.uses_module,
            uncovered: self.versions.stamps.servers,
            staged_ms: self.staged_ms,
            ..FollowedProxy::default()
        };
        proxy.state = match followed.proxy.kind {
            Proxy::Haproxy if agent.agent_check_listen.is_some() => "steering",
            Proxy::Nginx | Proxy::Envoy if !proxy.uses_module => "trial",
            _ => "absent",
        }
        .into();
        proxy
    }

    pub(super) fn status(&self, followed: &Followed) -> SourceStatus {
        let staged = self.staged_ms.map(|_| STAGED.to_owned());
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

/// Writes `content` unless `path` has it already, because a write causes a reload. Returns whether it
/// has written the file.
fn write_if_changed(path: &Path, content: &[u8]) -> Result<bool, ConfigError> {
    if std::fs::read(path).is_ok_and(|old| old == content) {
        return Ok(false);
    }
    write_promptly(path, content).map(|()| true).map_err(|error| {
        let hint =
            "check that the agent's user can write to node.state_dir, then run `watchfire reload`";
        ConfigError::for_file(path, format!("failed to write the file: {error}"), hint)
    })
}
