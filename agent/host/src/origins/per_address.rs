//! Defines the checks and the table names of origins with `addresses = "each"`.
//!
//! The configuration of such an origin contains a *template*: a check that has a host name and
//! never has an address. No member probes a template. The resolver lists the permitted addresses
//! of the name as the template's [alternates](crate::Origins::alternates), and the host expands the
//! template into one fixed-address check and one *address entry* per address.

use std::net::SocketAddr;

use watchfire_probe_core::check::{Addresses, SpecError};
use watchfire_probe_core::{CheckDraft, CheckSpec};

/// Maximum number of address entries of one origin. The agent uses the lowest addresses of the
/// preferred SRV priority first, and further addresses have no entry.
pub const ENTRIES: usize = 64;

/// Maximum number of address entries of all origins together. At the limit, an origin keeps as many
/// entries as it has and gets at least one, and the agent logs a warning that names it.
pub const ENTRIES_PER_AGENT: usize = 500_000;

/// Maximum length of the `/ADDRESS` suffix in the name of a per-address table entry, in bytes.
pub const SUFFIX_BYTES: usize = "/[ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff]:65535".len();

/// The `addresses` value that marks a check as a template (`addresses = "each"`). The per-address
/// checks of `all` and `any` use the values 2 and 3, so a template never has the same check ID as a
/// check that is probed.
pub const TEMPLATE: Addresses = Addresses::This(4);

/// Returns whether `spec` is a template, which is never probed itself but is expanded into one
/// check per address.
#[must_use]
pub fn is_template(spec: &CheckSpec) -> bool {
    spec.addresses == TEMPLATE
}

/// Returns the check that `template` defines for `address`. It keeps the `Host` header and the TLS
/// server name of the template.
///
/// # Errors
///
/// Fails if `address` is not a valid probe target.
pub fn check_for_address(
    template: &CheckSpec,
    address: SocketAddr,
) -> Result<CheckSpec, SpecError> {
    let draft = CheckDraft {
        name: None,
        addresses: Addresses::First,
        ..template.at(address)
    };
    template.rebuild(draft)
}

/// Expands the `templates` of one origin into one list of checks per address. Each template is
/// paired with its permitted addresses.
///
/// The result covers only the addresses that all templates permit, in the order of the first
/// template's addresses.
#[must_use]
pub fn expand_templates(templates: &[(&CheckSpec, &[SocketAddr])]) -> Vec<Vec<CheckSpec>> {
    let checks_at = |address: &SocketAddr| {
        let checks = templates.iter().map(|(template, permitted)| {
            // The checks of a host name may use different ports, but an SRV target includes one.
            let is_same = |other: &&SocketAddr| match template.service() {
                Some(_) => *other == address,
                None => other.ip() == address.ip(),
            };
            check_for_address(template, *permitted.iter().find(is_same)?).ok()
        });
        checks.collect::<Option<Vec<_>>>()
    };
    let addresses = templates.first().map_or(&[][..], |(_, all)| all);
    addresses.iter().filter_map(checks_at).collect()
}

/// Returns the name of the table entry for one `address` of `origin`, as `ORIGIN/ADDRESS`.
#[must_use]
pub fn entry_name(origin: &str, address: SocketAddr) -> String {
    format!("{origin}/{address}")
}

/// Splits a table entry name of the form `ORIGIN/ADDRESS`. Returns `None` for any other name.
#[must_use]
pub fn split_entry_name(name: &str) -> Option<(&str, SocketAddr)> {
    let (origin, address) = name.rsplit_once('/')?;
    Some((origin, address.parse().ok()?))
}
