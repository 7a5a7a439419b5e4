//! The keys that an origin can have, and the errors for other keys.

use std::ops::Range;

use watchfire_probe_core::kind::KINDS;
use watchfire_probe_core::{Egress, ProxyHeader, TlsSpec};

use super::keyed::KeyTable;
use super::kind_keys::kinds_accepting_key;
use super::source::{ConfigError, Source};
use super::url_key::URL;

/// The origin keys that every kind of check accepts, in addition to `name` and `address`.
const COMMON: &[&str] = &[
    "addresses",
    "kind",
    "interval",
    "timeout",
    "connect_timeout",
    "fast_interval",
    "down_interval",
    "rise",
    "fall",
    "window",
    "threshold",
    "initial",
    "avoid",
    "tenant",
];

/// The keys that specify what is probed. `[defaults]` cannot set them.
pub(super) const TARGET: [&str; 2] = ["address", URL];

/// The origin key that selects a named check.
pub(super) const USE: &str = "use";

/// The keys that apply to an origin as a whole and not to its checks.
pub(super) const ORIGIN_LEVEL_KEYS: [&str; 4] = ["name", "tenant", "combine", USE];

pub(super) fn is_known_check_key(key: &str) -> bool {
    COMMON.contains(&key) || Egress::KEYS.contains(&key) || !kinds_accepting_key(key).is_empty()
}

/// Returns every key that an `[[origin]]` can have, in sorted order.
pub(super) fn all_keys() -> Vec<&'static str> {
    let mut keys = vec!["address", URL, "check", ProxyHeader::KEY];
    keys.extend(
        [
            COMMON,
            &ORIGIN_LEVEL_KEYS,
            Egress::KEYS,
            TlsSpec::KEYS,
            TlsSpec::MORE_KEYS,
        ]
        .concat(),
    );
    keys.extend(KINDS.iter().flat_map(|kind| kind.keys.concat()));
    keys.sort_unstable();
    keys.dedup();
    keys
}

/// Returns an error for the first key in `table` that neither an origin nor a check can have.
pub(super) fn find_unknown_key_error(source: &Source, table: &KeyTable) -> Option<ConfigError> {
    let is_one = |key: &str| {
        is_known_check_key(key) || TARGET.contains(&key) || ORIGIN_LEVEL_KEYS.contains(&key)
    };
    let mut keys = table.keys();
    let key = keys.find(|key| !is_one(key.get_ref()))?;
    Some(unknown_key_error(source, key.span(), key.get_ref()))
}

pub(super) fn unknown_key_error(source: &Source, span: Range<usize>, key: &str) -> ConfigError {
    source.error(
        span,
        format!("unknown field `{key}`"),
        "remove the setting, or correct its spelling; the valid keys are listed in \
         /usr/share/doc/watchfire/reference/origin-keys.md",
    )
}
