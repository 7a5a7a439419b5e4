//! The keys that an origin and each kind of check can have, and the errors for other keys.

use toml::Spanned;
use watchfire_probe_core::kind::KINDS;
use watchfire_probe_core::{Egress, ProxyHeader, TlsSpec};

use super::keyed::KeyTable;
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

/// Returns whether an origin or one of its checks can have `key`.
pub(super) fn is_origin_key(key: &str) -> bool {
    is_known_check_key(key) || TARGET.contains(&key) || ORIGIN_LEVEL_KEYS.contains(&key)
}

/// Returns every key that an `[[origin]]` can have, in sorted order.
pub fn origin_keys() -> Vec<&'static str> {
    let mut keys = vec!["address", URL, "check", ProxyHeader::KEY];
    keys.extend([COMMON, &ORIGIN_LEVEL_KEYS, Egress::KEYS].concat());
    keys.extend([TlsSpec::KEYS, TlsSpec::MORE_KEYS].concat());
    keys.extend(KINDS.iter().flat_map(|kind| kind.keys.concat()));
    keys.sort_unstable();
    keys.dedup();
    keys
}

/// Returns the hint for an invalid check kind, which lists all kinds.
pub(super) fn kind_hint() -> String {
    let names = KINDS.iter().flat_map(|about| about.names);
    let quoted = Vec::from_iter(names.map(|name| format!("\"{name}\"")));
    format!("use one of {}", quoted.join(", "))
}

/// Returns the names of the check kinds that accept `key`.
pub(super) fn kinds_accepting_key(key: &str) -> Vec<&'static str> {
    let in_tls = TlsSpec::KEYS.contains(&key)
        || TlsSpec::MORE_KEYS.contains(&key)
        || key == ProxyHeader::KEY;
    let on_bytes = key == ProxyHeader::KEY || key == "connect_timeout";
    KINDS
        .iter()
        .flat_map(|about| {
            let own = about.keys.iter().any(|group| group.contains(&key))
                || on_bytes && about.carries_bytes;
            let has_it = move |(place, name): (usize, &&'static str)| {
                (own || in_tls && place > 0).then_some(*name)
            };
            about.names.iter().enumerate().filter_map(has_it)
        })
        .collect()
}

/// Returns an error for the first key in `table` that `is_valid` rejects.
pub(super) fn find_unknown_key(
    source: &Source,
    table: &KeyTable,
    is_valid: fn(&str) -> bool,
) -> Option<ConfigError> {
    let key = table.keys().find(|key| !is_valid(key.get_ref()))?;
    Some(unknown_key_error(source, key))
}

pub(super) fn unknown_key_error(source: &Source, key: &Spanned<String>) -> ConfigError {
    source.error(
        key.span(),
        format!("unknown field `{}`", key.get_ref()),
        "remove the setting, or correct its spelling; the valid keys are listed in \
         /usr/share/doc/watchfire/reference/origin-keys.md",
    )
}
