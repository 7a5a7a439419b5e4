//! Describes the converted origins to the proxies' integrations.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use toml::{Table, Value};
use watchfire_config::generated::GeneratedFile;
use watchfire_config::{OriginDefaults, OriginSet};
use watchfire_table::link::{ConvertedCheck, append_record};
use xxhash_rust::xxh3::xxh3_64;

use super::read::HeldFile;
use crate::dns::Subscription;

/// The keys that cannot change the result of a probe or of a series of probes.
const NEUTRAL_KEYS: [&str; 5] = [
    "avoid",
    "interval",
    "fast_interval",
    "down_interval",
    "tenant",
];

/// The keys with which an operator asks for other results than those of the proxy's own check. Any other
/// key only changes how the probe is sent, so a different result is an accident.
const DELIBERATE_KEYS: &str = "body ca_file check combine degraded_status down_at_once_headers \
    down_at_once_status expect expect_answer expect_body expect_body_regex expect_headers expect_json \
    fall headers headers_file host initial kind method path query query_type rcode recipe rise \
    server_name service silence starttls steps threshold timeout tls_min_version use user verify \
    verify_as verify_depth verify_name window";

/// The time for a vote and for gossip, in addition to the probes that change a verdict.
const VERDICT_DELAY: Duration = Duration::from_secs(2);

/// The origins of one file that were converted from the own checks of HAProxy or Varnish.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ConvertedFile {
    pub(super) path: PathBuf,
    pub(super) checks: Vec<(Arc<str>, ConvertedCheck)>,
    /// The servers whose check may have changed since this file was converted, if it is a snapshot.
    pub(super) changed: Vec<Arc<str>>,
    /// The servers that have their own check, but no origin in this file.
    pub(super) skipped: Vec<Arc<str>>,
    /// The servers of nginx whose check the operator has defined, and which may therefore select a role.
    pub(super) adjusted: Vec<Arc<str>>,
    /// The servers that have HAProxy's `init-state`.
    pub(super) with_init_state: Vec<String>,
    /// The connect timeout of each pool's requests in milliseconds, if it is known.
    pub(super) connect_timeouts_ms: BTreeMap<String, u64>,
    /// The assumptions about the proxy's environment.
    pub(super) assumptions: Vec<String>,
    /// The servers that have a host name, in any followed proxy.
    pub(super) subscriptions: Arc<[Subscription]>,
}

/// Returns the `defaults` that take effect for the origin with `keys` in the file at `path`.
///
/// A default has no effect if the origin sets the key, if its kind of check ignores the key, or if
/// the value is the built-in one. Validating the origin without the default covers all three cases.
pub(super) fn find_effective_defaults(
    keys: &Table,
    defaults: &OriginDefaults,
    path: &Path,
) -> Table {
    let validate =
        |defaults: &OriginDefaults| GeneratedFile::new(path, defaults).validate(keys).ok();
    let with_all = LazyCell::new(|| validate(defaults));
    let mut effective = Table::new();
    for (key, value) in defaults.entries().filter(|it| !keys.contains_key(it.0)) {
        let takes_effect = NEUTRAL_KEYS.contains(&key) || {
            let without = validate(&defaults.without(key));
            !matches!((&*with_all, &without), (Some(a), Some(b)) if a.has_checks_of(b))
        };
        if takes_effect {
            effective.insert(key.to_owned(), value.clone());
        }
    }
    effective
}

/// Describes the origin that has the converted `keys`. `settings` are the operator's additions,
/// which are the settings of its pool and the defaults that take effect.
pub(super) fn describe_check(keys: &Table, settings: &Table) -> ConvertedCheck {
    let duration =
        |table: &Table, key: &str| humantime::parse_duration(table.get(key)?.as_str()?).ok();
    let effective = |key| {
        duration(settings, key)
            .or_else(|| duration(keys, key))
            .unwrap_or_default()
    };
    let count = |key| {
        [settings, keys]
            .into_iter()
            .find_map(|table| table.get(key).or_else(|| table.get("window")))
            .and_then(Value::as_integer)
            .unwrap_or(3) as u32
    };
    let to_ms = |time: Duration| u32::try_from(time.as_millis()).unwrap_or(u32::MAX);
    let interval = effective("interval").max(effective("fast_interval"));
    let mut adjustments = settings.clone();
    adjustments.retain(|key, _| !NEUTRAL_KEYS.contains(&key));

    let mut check = ConvertedCheck::default();
    check.fingerprint = hash_table(keys) ^ hash_table(&adjustments).rotate_left(1);
    check.interval_ms = duration(keys, "interval").map_or(0, to_ms);
    check.down_interval_ms = duration(keys, "down_interval").map_or(check.interval_ms, to_ms);
    check.rise_ms = to_ms(
        interval.max(effective("down_interval")) * count("rise")
            + effective("timeout")
            + VERDICT_DELAY,
    );
    check.fall_ms = to_ms((interval + effective("timeout")) * count("fall") + VERDICT_DELAY);
    let is_deliberate = |key: &str| DELIBERATE_KEYS.split(' ').any(|known| known == key);
    check.is_adjusted = adjustments
        .iter()
        .any(|(key, value)| is_deliberate(key) && keys.get(key) != Some(value));
    check
}

/// Returns a hash of `keys` that ignores their order, the addresses and the tenant.
fn hash_table(keys: &Table) -> u64 {
    fn hash_value(seed: u64, value: &Value) -> u64 {
        let hash = |bytes: &[u8]| xxhash_rust::xxh3::xxh3_64_with_seed(bytes, seed);
        match value {
            Value::String(text) => hash(text.as_bytes()),
            Value::Integer(number) => hash(&number.to_le_bytes()),
            Value::Array(values) => values.iter().fold(seed, hash_value),
            Value::Table(table) => hash(&hash_table(table).to_le_bytes()),
            other => hash(other.to_string().as_bytes()),
        }
    }
    let relevant = keys
        .iter()
        .filter(|(key, _)| !["address", "addresses", "tenant"].contains(&key.as_str()));
    relevant
        .map(|(key, value)| hash_value(xxh3_64(key.as_bytes()), value))
        .fold(0, u64::wrapping_add)
}

/// Everything from which the integrations' view of the checks is derived.
#[derive(Clone, Default, PartialEq)]
pub struct Briefing {
    pub(super) files: Vec<Arc<ConvertedFile>>,
    /// The start of each reported load that `files` account for.
    pub(super) loads: Vec<u64>,
    /// The files whose new checks are not active.
    rejected: Vec<PathBuf>,
    shadowed: Vec<(PathBuf, Arc<str>)>,
    /// The names that tenants have defined, and that a skipped server could match.
    taken_names: Vec<Arc<str>>,
}

impl Briefing {
    pub(super) fn subscriptions(&self) -> Vec<Arc<[Subscription]>> {
        self.files
            .iter()
            .map(|file| Arc::clone(&file.subscriptions))
            .collect()
    }

    /// Returns the servers that have their own check, but no origin.
    pub(crate) fn list_skipped(&self) -> BTreeSet<Arc<str>> {
        let skipped = self.files.iter().flat_map(|file| &file.skipped);
        skipped.cloned().collect()
    }

    pub(super) fn list_adjusted(&self) -> BTreeSet<Arc<str>> {
        let adjusted = self.files.iter().flat_map(|file| &file.adjusted);
        adjusted.cloned().collect()
    }

    /// Returns the known connect timeouts of the followed pools.
    pub(super) fn list_connect_timeouts(&self) -> BTreeMap<String, Duration> {
        let pools = self.files.iter().flat_map(|file| &file.connect_timeouts_ms);
        pools
            .map(|(pool, ms)| (pool.clone(), Duration::from_millis(*ms)))
            .collect()
    }

    /// Returns each server that is left to the proxy's own check because that check may have changed since the
    /// server's snapshot, with the path of that snapshot.
    pub fn list_changed_servers(&self) -> impl Iterator<Item = (&Path, &str)> {
        self.files
            .iter()
            .flat_map(|file| file.changed.iter().map(|name| (&*file.path, &**name)))
    }

    /// Records the outcome of reading the origins files.
    pub(super) fn record_read(&mut self, held: &[HeldFile], origins: &OriginSet) {
        let rejected = held.iter().filter(|file| !file.only_delays_removals);
        self.rejected = rejected.map(|file| file.file.clone()).collect();
        self.shadowed = origins
            .shadowed
            .iter()
            .map(|entry| (entry.file.clone(), entry.name.clone()))
            .collect();
    }

    /// Finds the tenants' names in `sets` that a skipped server could match. Returns whether they have
    /// changed.
    pub(super) fn find_taken_names(&mut self, sets: &[&OriginSet]) -> bool {
        // A proxy also looks up the server POOL/NAME as POOL/NAME/ADDRESS, POOL/ADDRESS and ADDRESS.
        let mut names = HashSet::new();
        let mut stems = HashSet::new();
        for name in self.files.iter().flat_map(|file| &file.skipped) {
            names.insert(&**name);
            let pool = name.rsplit_once('/').map_or("", |(pool, _)| pool);
            stems.extend([&**name, pool, ""]);
        }
        let is_taken = |name: &&Arc<str>| {
            let (stem, last) = name.rsplit_once('/').unwrap_or(("", name));
            names.contains(&***name) || stems.contains(stem) && last.parse::<SocketAddr>().is_ok()
        };
        let of_tenants = sets.iter().flat_map(|set| &*set.names_of_tenants);
        let taken = Vec::from_iter(of_tenants.filter(is_taken).cloned());
        std::mem::replace(&mut self.taken_names, taken) != self.taken_names
    }

    /// Returns the message for the integrations, and the origins whose verdicts are not current.
    pub(super) fn render(&self) -> (Arc<str>, BTreeSet<Arc<str>>) {
        let mut message = String::new();
        let mut unconfirmed = BTreeSet::new();
        append_record(&mut message, "checks", "", "");
        for file in &self.files {
            let shadowed = self.shadowed.iter().filter(|(path, _)| *path == file.path);
            let shadowed: HashSet<_> = shadowed.map(|(_, name)| name).collect();
            let is_rejected = self.rejected.contains(&file.path);
            let active = file.checks.iter().filter(|it| !shadowed.contains(&it.0));
            for &(ref name, mut check) in active {
                check.is_unconfirmed |= is_rejected && check.is_followed;
                if check.is_unconfirmed {
                    unconfirmed.insert(Arc::clone(name));
                }
                append_record(&mut message, "check", name, check);
            }
        }
        // A tenant must not steer such a server by defining its name.
        for name in &self.taken_names {
            let check = ConvertedCheck {
                is_unconfirmed: true,
                ..ConvertedCheck::default()
            };
            append_record(&mut message, "check", name, check);
        }
        for name in self.files.iter().flat_map(|file| &file.with_init_state) {
            append_record(&mut message, "init-state", name, "");
        }
        for assumption in self.files.iter().flat_map(|file| &file.assumptions) {
            append_record(&mut message, "variable", assumption, "");
        }
        (message.into(), unconfirmed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONVERTED: &str =
        "address = '192.0.2.1:80'\ninterval = '2s'\ntimeout = '1s'\nrise = 2\nfall = 3\n";

    fn describe(kind: &str, defaults: &str) -> ConvertedCheck {
        let keys = format!("{CONVERTED}kind = '{kind}'").parse().unwrap();
        let defaults = toml::from_str(defaults).unwrap();
        describe_check(
            &keys,
            &find_effective_defaults(&keys, &defaults, Path::new("a.toml")),
        )
    }

    /// A new key must be added to one of the three lists.
    #[test]
    fn every_key_is_classified() {
        const INCIDENTAL: &str = "address addresses alpn client_certificate client_key close \
            connect_timeout connection degraded_after degraded_headers dscp half_open interface mark \
            name proxy_protocol sni source_address tls_hybrid_first tls_resumption url version";
        let mut classified = Vec::from(NEUTRAL_KEYS);
        classified.extend(DELIBERATE_KEYS.split(' ').chain(INCIDENTAL.split(' ')));
        classified.sort_unstable();
        assert_eq!(classified, watchfire_config::generated::origin_keys());
    }

    #[test]
    fn a_default_for_the_transport_needs_a_new_agreement() {
        for default in [
            "connection = 'reuse'",
            "dscp = 10",
            "source_address = '192.0.2.9'",
            "connect_timeout = '500ms'",
            "degraded_after = '500ms'",
        ] {
            let check = describe("http", default);
            assert!(!check.is_adjusted, "{default}");
            assert_ne!(check.fingerprint, describe("http", "").fingerprint);
        }
    }

    #[test]
    fn only_a_default_that_changes_the_check_adjusts_it() {
        let plain = describe("http", "");
        let adjusted = describe("http", "expect_body = 'ok'");
        assert!(adjusted.is_adjusted && adjusted.fingerprint != plain.fingerprint);
        for (kind, defaults) in [
            ("tcp", "expect_body = 'ok'"),
            ("http", "timeout = '5s'\nfall = 1"),
            ("http", "method = 'GET'"),
            (
                "http",
                "avoid = true\nfast_interval = '200ms'\ndown_interval = '500ms'",
            ),
        ] {
            let check = describe(kind, defaults);
            assert!(!check.is_adjusted, "{defaults}");
            assert_eq!(
                check.fingerprint,
                describe(kind, "").fingerprint,
                "{defaults}"
            );
        }
        assert_eq!(
            describe("http", "down_interval = '10s'").rise_ms,
            plain.rise_ms + 16_000
        );
    }
}
