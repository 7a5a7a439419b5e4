//! Warns when the proxy configuration from which an origins file was converted has changed.
//!
//! A comment at the top of such a *snapshot* names the source and holds hashes of its checks.

use std::collections::{BTreeMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use toml::Table;
use watchfire_config::followed::{Proxy, ProxyFiles};
use watchfire_config::generated::CONVERTED_FROM;
use watchfire_config::{OriginDefaults, StoredOrigins};
use watchfire_convert::{Checks, Converted, Program};
use xxhash_rust::xxh3::Xxh3;

use super::conversion::{Conversion, convert, proxy_of};
use super::origins::parse_origins;
use super::version::Stamps;
use crate::bridges::Bridges;
use crate::sources::briefing::{ConvertedFile, describe_check, find_effective_defaults};

/// The content of the comment.
#[derive(Deserialize, Serialize)]
struct Record {
    #[serde(flatten)]
    proxy: ProxyFiles,
    #[serde(flatten)]
    digest: Digest,
    /// The hash of the file's origins, unless it equals `digest.checks`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    origins: Option<String>,
}

/// Returns a hash of `origins` that equals [`Digest::checks`] if they are all servers of the source.
fn hash_origins(origins: &BTreeMap<String, Table>) -> String {
    let mut hash = Xxh3::new();
    origins
        .values()
        .for_each(|keys| hash.update(format!("{keys}false").as_bytes()));
    format!("{:016x}", hash.digest())
}

impl Record {
    /// Returns the checks of `content`, unless it was edited or its proxy keeps no checks of its own.
    fn find_converted(
        &self,
        content: &StoredOrigins,
        defaults: &OriginDefaults,
    ) -> Option<Arc<ConvertedFile>> {
        // Only these proxies keep their own checks, with which a conversion can be compared.
        if !matches!(self.proxy.kind, Proxy::Haproxy | Proxy::Varnish) {
            return None;
        }
        let origins = parse_origins(&content.text());
        // An edited snapshot may differ from the proxy's checks on purpose.
        if hash_origins(&origins) != *self.origins.as_ref().unwrap_or(&self.digest.checks) {
            return None;
        }
        let checks = origins.into_iter().map(|(name, keys)| {
            let additions = find_effective_defaults(&keys, defaults, content.path());
            (name.into(), describe_check(&keys, &additions))
        });
        Some(Arc::new(ConvertedFile {
            path: content.path().to_owned(),
            checks: checks.collect(),
            ..ConvertedFile::default()
        }))
    }
}

#[derive(Deserialize, Serialize)]
struct Digest {
    /// The hash of the servers' names and addresses.
    servers: String,
    /// The hash of all their keys.
    checks: String,
    /// The number of servers that the proxy checks itself.
    checked: usize,
}

impl Digest {
    fn new(conversion: &Conversion, proxy: Proxy) -> Self {
        let mut sorted = Vec::from_iter(&conversion.servers);
        sorted.sort_by_key(|it| &it.name);
        let (mut servers, mut checks) = (Xxh3::new(), Xxh3::new());
        for server in &sorted {
            let mut keys = server.keys.to_table();
            // The owner of a file can differ between servers.
            keys.remove("tenant");
            // This key comes from an option, and not from the source.
            keys.remove("avoid");
            // The snapshots of release 0.3.0 lack this key, which follows from the address.
            if proxy == Proxy::Varnish {
                keys.remove("addresses");
            }
            let address = keys.get("address").map(ToString::to_string);
            servers
                .update(format!("{}\n{}\n", server.name, address.unwrap_or_default()).as_bytes());
            checks.update(format!("{keys}{}", server.defect.is_some()).as_bytes());
        }
        Self {
            servers: format!("{:016x}", servers.digest()),
            checks: format!("{:016x}", checks.digest()),
            checked: sorted.iter().filter(|it| it.has_check).count(),
        }
    }

    /// Returns whether `now` has other servers or checks. Replacing the proxy's checks with
    /// Watchfire's module is no change.
    fn differs_from(&self, now: &Self) -> bool {
        self.servers != now.servers || self.checks != now.checks && now.checked >= self.checked
    }
}

/// Returns the origins file for `converted`, which was read from `paths`. It names its source, unless
/// that is a pipe.
pub(crate) fn render(
    converted: &Converted,
    program: Program,
    paths: &[PathBuf],
    first: &Path,
) -> String {
    let text = watchfire_convert::file(converted, program, first);
    let mut proxy = ProxyFiles::new(proxy_of(program), paths, converted.variables.clone());
    proxy.health_path.clone_from(&converted.health_path);
    proxy.mounts.clone_from(&converted.mounts);
    let record = || {
        super::are_files(paths).then_some(())?;
        let conversion = match proxy.kind {
            Proxy::Haproxy | Proxy::Nginx => Conversion::new(converted),
            _ => Conversion::new(&convert(&proxy, Checks::Optional).ok()?),
        };
        let digest = Digest::new(&conversion.ok()?, proxy.kind);
        let origins =
            Some(hash_origins(&parse_origins(&text))).filter(|hash| *hash != digest.checks);
        serde_json::to_string(&Record {
            proxy,
            digest,
            origins,
        })
        .ok()
    };
    match record() {
        // JSON does not escape DEL, which a TOML comment must not contain.
        Some(json) if !json.contains('\x7f') => {
            text.replacen('\n', &format!("\n{CONVERTED_FROM}{json}\n"), 1)
        }
        _ => text,
    }
}

/// Leaves each server of `snapshot` to the proxy if its check in `source` cannot be reproduced, which
/// an older release may have overlooked, or if it is on a local container bridge.
fn withdraw_unfaithful_checks(snapshot: &mut ConvertedFile, source: &Conversion, proxy: Proxy) {
    let bridges = Bridges::current();
    let unfaithful = source
        .servers
        .iter()
        .filter(|server| server.defect.is_some() || server.is_left_on(&bridges, proxy));
    let names: HashSet<&str> = unfaithful.map(|server| &*server.name).collect();
    for (name, check) in &mut snapshot.checks {
        check.is_unconfirmed = names.contains(&**name);
    }
    snapshot.with_init_state = source.list_with_init_state();
}

struct Snapshot {
    content: Arc<StoredOrigins>,
    converted: Option<Arc<ConvertedFile>>,
    record: Record,
    stamps: Stamps,
    warning: Option<String>,
}

/// The active snapshots.
#[derive(Default)]
pub(crate) struct Snapshots {
    files: Vec<Snapshot>,
    /// The agent's defaults, on which the descriptions of the checks depend.
    defaults: OriginDefaults,
    bridges: Bridges,
}

impl Snapshots {
    /// Replaces the list with `files`, each of which has its content and the text of its comment.
    pub(crate) fn set_files(
        &mut self,
        files: Vec<(Arc<StoredOrigins>, String)>,
        defaults: &OriginDefaults,
    ) {
        let mut known = std::mem::take(&mut self.files);
        if !self.defaults.entries().eq(defaults.entries()) {
            self.defaults = defaults.clone();
            known.clear();
        }
        for (content, comment) in files {
            if let Some(index) = known
                .iter()
                .position(|it| Arc::ptr_eq(&it.content, &content))
            {
                let mut snapshot = known.swap_remove(index);
                if snapshot.warning.is_some() {
                    snapshot.stamps = Stamps::default();
                }
                self.files.push(snapshot);
            } else if let Ok(record) = serde_json::from_str::<Record>(&comment)
                && !record.proxy.files.is_empty()
            {
                let (stamps, warning) = Default::default();
                self.files.push(Snapshot {
                    converted: record.find_converted(&content, defaults),
                    content,
                    record,
                    stamps,
                    warning,
                });
            }
        }
    }

    /// Examines each source that has changed, and logs the new warnings.
    pub(crate) fn compare_with_sources(&mut self) {
        let have_bridges_changed = self.bridges.update();
        for it in &mut self.files {
            let (proxy, path) = (&it.record.proxy, it.content.path().display());
            let modified = |path: &Path| path.metadata().and_then(|it| it.modified()).ok();
            let is_newer = || {
                proxy
                    .files
                    .iter()
                    .any(|file| modified(file) > modified(it.content.path()))
            };
            if !it.stamps.have_changed() && !have_bridges_changed {
                continue;
            }
            // A source that the agent's user cannot read is compared by its modification time.
            let change = match it.stamps.convert(proxy) {
                Ok((now, _)) => {
                    if let Some(converted) = &mut it.converted {
                        withdraw_unfaithful_checks(Arc::make_mut(converted), &now, proxy.kind);
                    }
                    let digest = Digest::new(&now, proxy.kind);
                    it.record.digest.differs_from(&digest).then(String::new)
                }
                Err(error) => {
                    is_newer().then(|| format!(" and cannot be compared ({})", error.what))
                }
            };
            let warning = change.map(|detail| {
                format!(
                    "the configuration of {proxy} has changed{detail}, so the checks in {path} may \
                     be outdated\n  help: replace that file with the output of `watchfire config \
                     convert`, or follow the configuration with [[origins.follow]]; if the checks \
                     should differ, delete the file's \"{}\" line",
                    CONVERTED_FROM.trim_end()
                )
            });
            if let Some(warning) = warning.as_ref().filter(|_| warning != it.warning) {
                tracing::warn!("{warning}");
            }
            it.warning = warning;
        }
    }

    /// Returns the checks of the snapshots that are still as the converter wrote them.
    pub(crate) fn unedited(&self) -> impl Iterator<Item = &Arc<ConvertedFile>> {
        self.files
            .iter()
            .filter_map(|snapshot| snapshot.converted.as_ref())
    }

    pub(crate) fn warnings(&self) -> Vec<String> {
        self.files
            .iter()
            .filter_map(|it| it.warning.clone())
            .collect()
    }
}
