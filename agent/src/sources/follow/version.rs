//! Tracks the versions of a proxy's configuration, and selects the one that the proxy has loaded.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use watchfire_config::followed::ProxyFiles;
use watchfire_config::{Compressed, ConfigError, FileStamp};
use watchfire_convert::Checks;

use super::conversion::{Conversion, convert};
use crate::clock::wall_ms;

/// The maximum lag of a file's timestamps behind the wall clock, in milliseconds.
const TIMESTAMP_LAG_MS: u64 = 20;

/// The files and directories that a conversion has read, with their stamps.
#[derive(Default)]
pub(super) struct Stamps {
    files: Vec<(PathBuf, FileStamp)>,
    /// Whether no file changed while the conversion ran.
    is_settled: bool,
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
        let remarks = converted.remarks.iter().map(|it| {
            let file = it.file.as_ref().unwrap_or(&proxy.files[0]);
            format!("{}:{}: {}", file.display(), it.line, it.what)
        });
        Ok((Conversion::new(&converted)?, remarks.collect()))
    }

    fn paths(&self) -> impl Iterator<Item = &Path> {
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
}

/// The current version of a configuration, and the one before it. The proxy can have loaded that one
/// just before an edit.
#[derive(Default)]
pub(super) struct Versions {
    stamps: Stamps,
    pub(super) current: Option<Version>,
    previous: Option<Version>,
    /// The last time at which the files had the `current` content, in Unix milliseconds.
    seen_ms: u64,
}

impl Versions {
    /// Converts the files if they have changed or if `is_forced` is set, and returns whether it did.
    pub(super) fn update(&mut self, proxy: &ProxyFiles, is_forced: bool) -> bool {
        let (now_ms, is_edited) = (wall_ms(), self.stamps.have_changed());
        if !is_edited && !is_forced {
            self.seen_ms = now_ms;
            return false;
        }
        let converted = self.stamps.convert(proxy);
        let remarks = converted
            .as_ref()
            .map(|it| it.1.clone())
            .unwrap_or_default();
        let json = converted.map(|it| serde_json::to_vec(&it.0).expect("all map keys are strings"));
        let is_same = |old: &&Version| match (&old.json, &json) {
            (Ok(old), Ok(new)) => old.equals(new),
            (old, new) => old.as_ref().err() == new.as_ref().err(),
        };
        let unchanged = self.current.as_ref().filter(|it| !is_edited || is_same(it));
        let since_ms = unchanged.map(|it| it.since_ms).unwrap_or_else(|| {
            // An editor's temporary files change a directory too, so its time counts only if there
            // is no earlier observation.
            let paths = self
                .stamps
                .paths()
                .filter(|it| self.seen_ms == 0 || !it.is_dir());
            let since_ms = paths.map(changed_ms).fold(self.seen_ms, u64::max);
            since_ms.min(wall_ms())
        });
        let (is_new, json) = (unchanged.is_none(), json.map(|it| Compressed::new(&it)));
        let replaced = self.current.replace(Version {
            json,
            remarks,
            since_ms,
        });
        if is_new {
            self.previous = replaced;
        }
        self.seen_ms = now_ms;
        true
    }

    /// Returns the version that the files had at `time_ms`, if it is known.
    pub(super) fn at(&self, time_ms: u64) -> Option<&Version> {
        let mut versions = self.current.iter().chain(&self.previous);
        versions.find(|it| it.since_ms <= time_ms)
    }
}
