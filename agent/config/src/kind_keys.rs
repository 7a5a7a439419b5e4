//! The kinds of checks, and the keys that each kind accepts.

use watchfire_probe_core::kind::KINDS;
use watchfire_probe_core::{ProxyHeader, TlsSpec};

/// Returns the names of all check kinds in double quotes, for error messages.
pub(super) fn quoted_kind_names() -> Vec<String> {
    KINDS
        .iter()
        .flat_map(|about| about.names)
        .map(|name| format!("\"{name}\""))
        .collect()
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
