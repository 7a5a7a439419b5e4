//! Reports the resolution state of host names for `watchfire status` and `watchfire why`.

use std::net::SocketAddr;

use watchfire_api::{AddressStatus, NameStatus, NamesStatus};
use watchfire_host::dns::check_addresses::{CheckAddresses, NAMES_SHOWN, format_address};
use watchfire_probe_core::CheckSpec;
use watchfire_wire::Time;

use crate::clock;

/// Returns the DNS resolution state of the host name in `spec`, or `None` if the check has no host
/// name. The callback `last` supplies the reason key of the latest probe of each address.
pub(crate) fn name_status(
    address_cache: &CheckAddresses,
    spec: &CheckSpec,
    last: impl Fn(&CheckSpec) -> Option<String>,
) -> Option<NameStatus> {
    let name = spec.name.as_ref()?;
    let known = address_cache.resolution(name);
    let zero_ms = clock::wall_clock_at_monotonic_zero().at_zero_ms;
    let wall = |at: Time| zero_ms.saturating_add(at.as_millis());
    let format_all = |all: &[SocketAddr]| all.iter().copied().map(format_address).collect();
    let parts = spec.parts().map(|part| AddressStatus {
        address: format_target(spec, part.target),
        reason: last(&part),
    });
    Some(NameStatus {
        name: name.to_string(),
        address: spec.has_address().then(|| format_target(spec, spec.target)),
        counts: spec.addresses.to_string(),
        probed: parts.collect(),
        addresses: format_all(&known.addresses),
        backups: format_all(&known.backups),
        source: known.source.as_deref().map(str::to_owned),
        unresolved_target: known.unresolved_target.as_deref().map(str::to_owned),
        left_out: known.left_out,
        since_ms: if known.addresses.is_empty() {
            0
        } else {
            wall(known.since)
        },
        missing_since_ms: known.missing.map(wall),
        failing: known.failing.map(|why| why.to_string()),
    })
}

/// Returns the DNS resolution state for an origin with `addresses = "each"`. `template` is the
/// check that has the host name. `check` is either the check derived from it for one address, or
/// `template` itself.
pub(crate) fn address_entry_name_status(
    address_cache: &CheckAddresses,
    template: &CheckSpec,
    check: &CheckSpec,
) -> Option<NameStatus> {
    let at_address = template.with_target(check.target).build().ok()?;
    let mut status = name_status(address_cache, &at_address, |_| None)?;
    "each".clone_into(&mut status.counts);
    if let Some(announced) = address_cache
        .source(template.id())
        .and_then(|source| source.announced.as_ref())
    {
        let format = |address: &SocketAddr| format_target(template, *address);
        status.addresses = announced.iter().map(format).collect();
        status.backups.clear();
        status.source = Some("the proxy, which announces its addresses".to_owned());
    }
    Some(status)
}

/// Formats `target` with its port only if `spec` has an SRV name.
fn format_target(spec: &CheckSpec, target: SocketAddr) -> String {
    match spec.service() {
        Some(_) => target.to_string(),
        None => target.ip().to_string(),
    }
}

/// Summarizes the resolution state of all host names.
pub(crate) fn summarize_names(address_cache: &CheckAddresses) -> NamesStatus {
    let mut status = NamesStatus::default();
    // Both iterators are sorted by name.
    let mut resolutions = address_cache.resolutions().peekable();
    for name in address_cache.host_names() {
        status.names += 1;
        let known = resolutions.next_if(|(it, _)| *it == name).map(|it| it.1);
        if address_cache.is_announced(name) {
            continue;
        }
        if known.is_some_and(|known| known.is_idle) {
            status.idle += 1;
            continue;
        }
        let lacks_address = known.is_none_or(|known| known.addresses.is_empty());
        let is_failing = known.is_some_and(|known| known.failing.is_some());
        status.without_address += usize::from(lacks_address);
        status.failing += usize::from(is_failing);
        if (lacks_address || is_failing) && status.shown.len() < NAMES_SHOWN {
            status.shown.push(name.to_string());
        }
    }
    status
}
