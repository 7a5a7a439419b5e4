//! Formats the warnings about checks that a per-destination rate limit slows down.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use watchfire_probe::{Tenant, ThrottledDestinations};

use crate::limits::RATE_LIMIT_WARNINGS_MAX;

/// Returns a warning for each destination and tenant whose checks the rate limits in
/// `throttled_destinations` slow down, with the longest interval first.
pub(super) fn format_warnings<'a>(
    throttled_destinations: &ThrottledDestinations,
    tenants: impl Iterator<Item = &'a Arc<str>>,
) -> Vec<String> {
    let names: BTreeSet<&Arc<str>> = tenants.collect();
    let names: HashMap<Tenant, &Arc<str>> = names
        .into_iter()
        .map(|name| (Tenant::from_name(name), name))
        .collect();
    let mut all: Vec<_> = throttled_destinations.iter().collect();
    all.sort_by_key(|&(addr, tenant, gap)| (Reverse(gap), addr, tenant));
    let more = all.len().saturating_sub(RATE_LIMIT_WARNINGS_MAX);
    let one = |(addr, tenant, gap): (IpAddr, Tenant, Duration)| {
        let tenant_name = names.get(&tenant).map_or("nobody", |name| name);
        format!(
            "the checks for {addr} exceed the POP's probe rate limit for that destination, so \
             each check of tenant \"{}\" is probed at most once every {gap:?}",
            tenant_name.escape_debug()
        )
    };
    let mut lines: Vec<_> = all
        .into_iter()
        .take(RATE_LIMIT_WARNINGS_MAX)
        .map(one)
        .collect();
    if more > 0 {
        lines.push(format!(
            "probe rate limits also slow down the checks of {more} more combinations of \
             destination and tenant"
        ));
    }
    lines
}
