//! Compares each *snapshot*, an origins file that was converted once, with the configuration that it came from.
//!
//! A comment at the top of a snapshot names that source and holds hashes of its checks. Any change of the source's
//! checks causes a warning. In HAProxy and Varnish, each affected server also returns to the proxy's own check.

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use toml::{Table, Value};
use watchfire_config::followed::{Proxy, ProxyFiles};
use watchfire_config::generated::CONVERTED_FROM;
use watchfire_config::{OriginDefaults, StoredOrigins};
use watchfire_convert::{Checks, Converted, Program};
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use super::conversion::{Conversion, Server, convert, proxy_of, remove_hello_size};
use super::coverage::Inventory;
use super::origins::{list_origins, parse_origins};
use super::version::Stamps;
use crate::bridges::Bridges;
use crate::phrases::count_with_noun;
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
    /// The hash of the file's named checks, if it has any. Releases before 0.8.0 do not record it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    named_checks: Option<String>,
    /// Whether the source is nginx's, and the converter makes probes verify its certificates, as it does from 0.8.0.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    verifies_certificates: bool,
}

/// Returns the `[check.NAME]` tables of the origins file `text`.
fn parse_named_checks(text: &str) -> Option<Value> {
    // Few snapshots have any, and the others need not be parsed again.
    if !text.contains("\n[check.") {
        return None;
    }
    text.parse::<Table>().ok()?.remove("check")
}

fn hash_named_checks(checks: &Value) -> String {
    format!("{:016x}", xxh3_64(checks.to_string().as_bytes()))
}

/// Returns a hash of `origins` that equals [`Digest::checks`] if they are all servers of the source.
fn hash_origins(origins: &BTreeMap<String, Table>) -> String {
    hash_definitions(origins.values().map(ToString::to_string))
}

/// Returns [`hash_origins`] for the converter's unedited `text`, which can be parsed in parts because
/// each of its values has one line.
fn hash_converted_origins(text: &str) -> String {
    const HEADER: &str = "\n[[origin]]";
    let mut blocks = text.split(HEADER);
    let head = blocks.next().unwrap_or_default().parse::<Table>();
    let defaults = head.ok().and_then(|mut head| head.remove("defaults"));
    let origins = blocks.flat_map(|block| {
        let file = format!("{HEADER}{block}").parse().unwrap_or_default();
        list_origins(file, defaults.as_ref())
    });
    let origins = BTreeMap::from_iter(origins.map(|(name, keys)| (name, keys.to_string())));
    hash_definitions(origins.into_values())
}

fn hash_definitions(definitions: impl Iterator<Item = String>) -> String {
    let mut hash = Xxh3::new();
    definitions.for_each(|keys| hash.update((keys + "false").as_bytes()));
    format!("{:016x}", hash.digest())
}

/// Removes the `keys` that do not describe the check in the configuration of `proxy`.
fn remove_incidental_keys(keys: &mut Table, proxy: Proxy) {
    // The owner of a file can differ between servers.
    keys.remove("tenant");
    // This key comes from an option, and not from the source.
    keys.remove("avoid");
    remove_hello_size(keys);
    // The snapshots of release 0.3.0 lack this key, which follows from the address.
    if proxy == Proxy::Varnish {
        keys.remove("addresses");
    }
}

/// Returns a hash of the check that `keys` define for a server of `proxy`.
fn hash_check(mut keys: Table, proxy: Proxy) -> u64 {
    remove_incidental_keys(&mut keys, proxy);
    xxh3_64(keys.to_string().as_bytes())
}

/// The checks of a snapshot of HAProxy or Varnish that is still as the converter wrote it.
struct UneditedChecks {
    file: Arc<ConvertedFile>,
    /// The result of [`hash_check`] for each check in `file`.
    hashes: Vec<u64>,
}

/// Returns `keys` together with those of the check in `named` that they use.
fn expand_named_check(mut keys: Table, named: Option<&Value>) -> Table {
    if let Some(Value::String(used)) = keys.remove("use")
        && let Some(Value::Table(shared)) = named.and_then(|named| named.get(used))
    {
        keys.extend(shared.clone());
    }
    keys
}

impl Record {
    /// Returns the origins and the named checks in the snapshot `text`, unless the operator has edited them.
    fn parse_unedited(&self, text: &str) -> Option<(BTreeMap<String, Table>, Option<Value>)> {
        let origins = parse_origins(text);
        let named = parse_named_checks(text);
        if hash_origins(&origins) != *self.origins.as_ref().unwrap_or(&self.digest.checks)
            || self.named_checks.is_some()
                && self.named_checks != named.as_ref().map(hash_named_checks)
        {
            return None;
        }
        Some((origins, named))
    }

    /// Returns the checks of `content`, unless it was edited or its proxy keeps no checks of its own.
    fn find_unedited(
        &self,
        content: &StoredOrigins,
        defaults: &OriginDefaults,
    ) -> Option<UneditedChecks> {
        // Only these proxies keep their own checks, with which a conversion can be compared.
        if !matches!(self.proxy.kind, Proxy::Haproxy | Proxy::Varnish) {
            return None;
        }
        // An edited snapshot may differ from the proxy's checks on purpose.
        let (origins, named) = self.parse_unedited(&content.text())?;
        let mut file = ConvertedFile {
            path: content.path().to_owned(),
            ..ConvertedFile::default()
        };
        let mut hashes = Vec::new();
        for (name, keys) in origins {
            let additions = find_effective_defaults(&keys, defaults, content.path());
            file.checks
                .push((name.into(), describe_check(&keys, &additions)));
            let keys = expand_named_check(keys, named.as_ref());
            hashes.push(hash_check(keys, self.proxy.kind));
        }
        let file = Arc::new(file);
        Some(UneditedChecks { file, hashes })
    }

    /// Returns whether `source`, whose digest is `digest`, has changed since the snapshot `text` was converted from it.
    fn is_outdated(&self, text: &str, source: &Conversion, digest: &Digest) -> bool {
        let verifies = |server: &Server| server.keys.json().contains("\"verify\":true");
        if !self.digest.differs_from(digest) {
            return false;
        } else if self.proxy.kind != Proxy::Nginx
            || self.verifies_certificates
            || self.digest.servers != digest.servers
            || !source.servers.iter().any(verifies)
        {
            return true;
        }
        // The converter has gained verification since, so only an unedited file can still reveal a changed check.
        let Some((mut origins, named)) = self.parse_unedited(text) else {
            return false;
        };
        source.servers.iter().any(|server| {
            let Some(old) = origins.remove(&server.name) else {
                return false;
            };
            let mut old = expand_named_check(old, named.as_ref());
            let mut new = server.keys.to_table();
            for keys in [&mut old, &mut new] {
                remove_incidental_keys(keys, Proxy::Nginx);
                // The file has only the differences of each check from its origin.
                keys.remove("check");
            }
            if verifies(server) {
                let is_connection = old.get("kind") == Some(&"tcp".into());
                old.retain(|key, _| !matches!(key, "verify" | "server_name"));
                if is_connection && new.get("kind") == Some(&"tls".into()) {
                    old.remove("kind");
                }
                new.retain(|key, _| old.contains_key(key));
            }
            old != new
        })
    }
}

impl UneditedChecks {
    /// Leaves a server to the proxy if `source` no longer has its check, if that check cannot be reproduced, which
    /// an older release may have overlooked, or if the server is on a local container bridge. `has_changed` is
    /// whether any check in `source` differs from the recorded ones.
    fn compare(&mut self, source: &Conversion, proxy: Proxy, has_changed: bool) {
        let bridges = Bridges::current();
        let servers = source.servers.iter().map(|server| (&*server.name, server));
        let servers: HashMap<&str, &Server> = servers.collect();
        let file = Arc::make_mut(&mut self.file);
        file.changed.clear();
        for ((name, check), hash) in file.checks.iter_mut().zip(&self.hashes) {
            let Some(server) = servers.get(&**name) else {
                check.is_unconfirmed = has_changed;
                continue;
            };
            // A backend whose probe was deleted relies on its origin.
            let is_changed = has_changed
                && server.has_check
                && hash_check(server.keys.to_table(), proxy) != *hash;
            if is_changed {
                file.changed.push(Arc::clone(name));
            }
            check.is_unconfirmed =
                is_changed || server.defect.is_some() || server.is_left_on(&bridges, proxy);
        }
        file.with_init_state = source.list_with_init_state();
    }

    /// Leaves all servers to the proxy if a source that cannot be compared `has_changed`, and otherwise none.
    fn assume(&mut self, has_changed: bool) {
        let file = Arc::make_mut(&mut self.file);
        file.changed.clear();
        for (name, check) in &mut file.checks {
            check.is_unconfirmed = has_changed;
            if has_changed {
                file.changed.push(Arc::clone(name));
            }
        }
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
            remove_incidental_keys(&mut keys, proxy);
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
pub fn render(converted: &Converted, program: Program, paths: &[PathBuf], first: &Path) -> String {
    let text = watchfire_convert::file(converted, program, first);
    let mut proxy = ProxyFiles::new(proxy_of(program), paths, converted.variables.clone());
    proxy.health_path.clone_from(&converted.health_path);
    proxy.mounts.clone_from(&converted.mounts);
    let record = || {
        super::are_files(paths).then_some(())?;
        let conversion = match proxy.kind {
            Proxy::Envoy | Proxy::Varnish if converted.lacks_checks => {
                Conversion::new(&convert(&proxy, Checks::Optional).ok()?)
            }
            _ => Conversion::new(converted),
        };
        let verifies_certificates = proxy.kind == Proxy::Nginx;
        let digest = Digest::new(&conversion.ok()?, proxy.kind);
        let origins = Some(hash_converted_origins(&text)).filter(|hash| *hash != digest.checks);
        serde_json::to_string(&Record {
            proxy,
            digest,
            origins,
            named_checks: parse_named_checks(&text).as_ref().map(hash_named_checks),
            verifies_certificates,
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

/// Returns whether the snapshots `old` and `new` were converted from the same source, and that source still has the
/// checks from which `old` was converted. The operator may have edited `old`, and another release may have written it.
pub fn has_same_source(old: &str, new: &str) -> bool {
    let parse = |text: &str| {
        let comment = text
            .lines()
            .find_map(|line| line.strip_prefix(CONVERTED_FROM))?;
        serde_json::from_str::<Record>(comment).ok()
    };
    let (Some(record), Some(new)) = (parse(old), parse(new)) else {
        return false;
    };
    record.proxy == new.proxy
        && convert(&record.proxy, Checks::Optional)
            .and_then(|converted| Conversion::new(&converted))
            .is_ok_and(|source| {
                !record.is_outdated(old, &source, &Digest::new(&source, record.proxy.kind))
            })
}

struct Snapshot {
    content: Arc<StoredOrigins>,
    unedited: Option<UneditedChecks>,
    record: Record,
    stamps: Stamps,
    warning: Option<String>,
}

impl Snapshot {
    /// Converts the source, and leaves the servers whose checks have changed to the proxy. Returns a warning if the
    /// snapshot is outdated.
    fn compare_with_source(&mut self) -> Option<String> {
        let proxy = &self.record.proxy;
        let mut detail = String::new();
        let is_outdated = match self.stamps.convert(proxy) {
            Ok((source, _)) => {
                let digest = Digest::new(&source, proxy.kind);
                if let Some(unedited) = &mut self.unedited {
                    let has_changed = digest.checks != self.record.digest.checks;
                    unedited.compare(&source, proxy.kind, has_changed);
                }
                self.record
                    .is_outdated(&self.content.text(), &source, &digest)
            }
            // A source that the agent's user cannot convert is compared by its modification time.
            Err(error) => {
                let modified = |path: &Path| path.metadata().and_then(|file| file.modified()).ok();
                let written = modified(self.content.path());
                let is_newer = self.stamps.paths().any(|path| modified(path) > written);
                if let Some(unedited) = &mut self.unedited {
                    unedited.assume(is_newer);
                }
                detail = format!(" and cannot be compared ({})", error.message);
                is_newer
            }
        };
        let changed = self.unedited.as_ref().map(|it| &*it.file.changed);
        let effect = match changed.unwrap_or_default() {
            [] if !is_outdated => return None,
            [] => String::new(),
            changed @ [first, ..] => format!(
                "; the proxy's own check decides for {}, such as {first:?}",
                count_with_noun(changed.len(), "server")
            ),
        };
        Some(format!(
            "the configuration of {proxy} has changed{detail}, so the checks in {} may be outdated{effect}\n  \
             help: replace that file with the output of `watchfire config convert`, or follow the \
             configuration with [[origins.follow]]; if the checks should differ, delete the file's \"{}\" line",
            self.content.path().display(),
            CONVERTED_FROM.trim_end()
        ))
    }
}

/// The results of comparing the snapshots with their sources, for the agent's status.
#[derive(Clone, Default, PartialEq)]
pub(crate) struct Comparison {
    /// One warning for each snapshot whose source has changed.
    pub(crate) warnings: Vec<String>,
    /// The hosts of each source in which Envoy's module has replaced a check.
    pub(crate) envoy_hosts: Vec<Arc<Inventory>>,
}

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
            let is_same = |it: &Snapshot| Arc::ptr_eq(&it.content, &content);
            if let Some(index) = known.iter().position(is_same) {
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
                    unedited: record.find_unedited(&content, defaults),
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
        for snapshot in &mut self.files {
            if !snapshot.stamps.have_changed() && !have_bridges_changed {
                continue;
            }
            let warning = snapshot.compare_with_source();
            if warning != snapshot.warning
                && let Some(warning) = &warning
            {
                tracing::warn!("{warning}");
            }
            snapshot.warning = warning;
        }
    }

    /// Returns the checks of the snapshots that are still as the converter wrote them.
    pub(crate) fn unedited(&self) -> impl Iterator<Item = &Arc<ConvertedFile>> {
        self.files
            .iter()
            .filter_map(|snapshot| Some(&snapshot.unedited.as_ref()?.file))
    }

    pub(crate) fn comparison(&self) -> Comparison {
        let mut comparison = Comparison::default();
        for snapshot in &self.files {
            let stamps = &snapshot.stamps;
            comparison.warnings.extend(snapshot.warning.clone());
            if snapshot.record.proxy.kind == Proxy::Envoy && stamps.uses_module {
                comparison.envoy_hosts.extend(stamps.inventory.clone());
            }
        }
        comparison
    }
}
