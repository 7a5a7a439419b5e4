//! Tracks the versions of a proxy's configuration, and selects the one that the proxy has loaded.

use std::collections::HashMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use watchfire_config::followed::ProxyFiles;
use watchfire_config::{Compressed, ConfigError, FileStamp, is_operators_file};
use watchfire_convert::Checks;

use super::conversion::{Conversion, convert, label};
use super::coverage::Inventory;
use crate::clock::wall_ms;

/// The maximum lag of a file's timestamps behind the wall clock, in milliseconds.
const TIMESTAMP_LAG_MS: u64 = 20;

/// The files and directories that a conversion has read, with their stamps.
#[derive(Default)]
pub(super) struct Stamps {
    files: Vec<(PathBuf, FileStamp)>,
    /// Whether no file changed while the conversion ran.
    is_settled: bool,
    /// Whether the last valid version enables Watchfire's module.
    pub(super) uses_module: bool,
    /// The number of its servers, with or without an origin.
    pub(super) servers: usize,
    pub(super) inventory: Option<Arc<Inventory>>,
}

impl Stamps {
    pub(super) fn have_changed(&self) -> bool {
        let has_changed = |it: &(PathBuf, _)| FileStamp::read_from_path(&it.0) != it.1;
        !self.is_settled || self.files.iter().any(has_changed)
    }

    /// Converts `proxy`, and records the stamps of its files. Also returns the remarks.
    pub(super) fn convert(
        &mut self,
        proxy: &ProxyFiles,
    ) -> Result<(Conversion, Vec<String>), ConfigError> {
        let (started_ms, converted) = (wall_ms(), convert(proxy, Checks::Optional));
        let mut paths = proxy.files.clone();
        match &converted {
            Ok(converted) => paths.extend(converted.dependencies.iter().map(|it| it.path.clone())),
            // The error can be in an included file.
            Err(error) => paths.extend(self.paths().chain([&*error.file]).map(Path::to_owned)),
        }
        paths.sort();
        paths.dedup();
        let stamp = |path: PathBuf| (path.clone(), FileStamp::read_from_path(&path));
        self.files = paths.into_iter().map(stamp).collect();
        let during = started_ms.saturating_sub(TIMESTAMP_LAG_MS)..=wall_ms();
        let is_settled = !self.paths().any(|it| during.contains(&changed_ms(it)));
        self.is_settled = is_settled;
        let converted = converted?;
        self.uses_module = converted.uses_module;
        self.servers = converted.origins.len() + converted.uncovered.len();
        let remarks = converted.findings.iter().map(|it| {
            let file = it.file.as_ref().unwrap_or(&proxy.files[0]);
            format!("{}:{}: {}", file.display(), it.line, it.message)
        });
        let conversion = Conversion::new(&converted)?;
        self.inventory = Some(Arc::new(Inventory::new(&converted)));
        Ok((conversion, remarks.collect()))
    }

    pub(super) fn paths(&self) -> impl Iterator<Item = &Path> {
        self.files.iter().map(|it| &*it.0)
    }
}

/// Returns the last time at which `path` or a symlink on the way to it changed, in Unix milliseconds.
fn changed_ms(path: &Path) -> u64 {
    let links = path.ancestors().filter_map(|it| it.symlink_metadata().ok());
    let all = links.filter(|it| it.is_symlink()).chain(path.metadata());
    let latest = all
        .map(|it| it.ctime() * 1_000 + it.ctime_nsec() / 1_000_000)
        .max();
    latest.map_or(0, |ms| ms.try_into().unwrap_or(0))
}

/// One content of a proxy's configuration.
pub(super) struct Version {
    /// The [`Conversion`] as JSON.
    pub(super) json: Result<Compressed, ConfigError>,
    pub(super) remarks: Vec<String>,
    /// The earliest time at which the files can have had this content, in Unix milliseconds.
    since_ms: u64,
    /// The last time at which the files were seen with this content.
    seen_ms: u64,
}

/// Returns the properties of a file that a change of its mode or owner preserves.
fn identify_content(path: &Path) -> Option<ContentId> {
    let file = path.metadata().ok()?;
    Some((file.ino(), file.len(), file.mtime(), file.mtime_nsec()))
}

type ContentId = (u64, u64, i64, i64);

/// The current version of a configuration, and the one before it. The proxy can have loaded that one
/// just before an edit.
#[derive(Default)]
pub(super) struct Versions {
    pub(super) stamps: Stamps,
    pub(super) current: Option<Version>,
    previous: Option<Version>,
    /// While the conversion fails, the time since which each file has had its content.
    unreadable: HashMap<ContentId, u64>,
}

impl Versions {
    /// Converts the files if they have changed or if `is_forced` is set, and returns whether it did.
    pub(super) fn update(&mut self, proxy: &ProxyFiles, is_forced: bool) -> bool {
        let seen_ms = wall_ms();
        let is_edited = self.stamps.have_changed();
        if !is_edited
            && !is_forced
            && let Some(current) = &mut self.current
        {
            current.seen_ms = seen_ms;
            return false;
        }
        let (json, remarks) = match self.stamps.convert(proxy) {
            Ok((conversion, remarks)) => (
                Ok(serde_json::to_vec(&conversion).expect("all map keys are strings")),
                remarks,
            ),
            Err(error) => (Err(error), Vec::new()),
        };
        let is_same = |old: &Version| match (&old.json, &json) {
            (Ok(old), Ok(new)) => old.equals(new),
            (old, new) => old.as_ref().err() == new.as_ref().err(),
        };
        // Making a file readable does not change the age of its content.
        let content_ms = |path: &Path| {
            let known = identify_content(path).and_then(|id| self.unreadable.get(&id).copied());
            known.unwrap_or_else(|| changed_ms(path))
        };
        let since_ms = match self.current.take() {
            Some(old) if !is_edited || is_same(&old) => old.since_ms,
            old => {
                // An editor's temporary files change a directory too, so its time counts only if
                // there is no earlier observation.
                let earliest_ms = old
                    .as_ref()
                    .filter(|it| it.json.is_ok())
                    .map(|it| it.seen_ms);
                let counts = |path: &&Path| earliest_ms.is_none() || !path.is_dir();
                let paths = self.stamps.paths().filter(counts);
                self.previous = old;
                paths
                    .map(content_ms)
                    .fold(earliest_ms.unwrap_or(0), u64::max)
                    .min(wall_ms())
            }
        };
        self.unreadable = match json {
            Ok(_) => Default::default(),
            Err(_) => self
                .stamps
                .paths()
                .filter_map(|path| Some((identify_content(path)?, content_ms(path))))
                .collect(),
        };
        self.current = Some(Version {
            json: json.map(|json| Compressed::new(&json)),
            remarks,
            since_ms,
            seen_ms,
        });
        true
    }

    /// Returns the version that the files most probably had at `time_ms`.
    pub(super) fn at(&self, time_ms: u64) -> Option<&Version> {
        let mut versions = self.current.iter().chain(&self.previous);
        versions.find(|it| it.since_ms <= time_ms)
    }

    /// Returns the version that the files are known to have had from `began_ms` to `ended_ms`.
    pub(super) fn version_during(&self, began_ms: u64, ended_ms: u64) -> Option<&Version> {
        self.at(began_ms)
            .filter(|version| ended_ms <= version.seen_ms)
    }

    /// Returns the files that have changed after `time_ms`, if there are any and all are tenants'.
    pub(super) fn tenants_changed_after(&self, time_ms: u64) -> Option<Vec<String>> {
        let is_late = |path: &&Path| !path.is_dir() && changed_ms(path) > time_ms;
        let late = Vec::from_iter(self.stamps.paths().filter(is_late));
        let are_tenants = !late.is_empty() && !late.iter().any(|path| is_operators_file(path));
        are_tenants.then(|| late.into_iter().map(label).collect())
    }
}
