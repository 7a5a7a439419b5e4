//! Defines the checks and the table names of origins with `addresses = "each"`.
//!
//! The configuration of such an origin contains a *template*: a check that has a host name and
//! never has an address. No member probes a template. The resolver lists the permitted addresses
//! of the name as the template's [alternates](crate::Origins::alternates), and the host expands the
//! template into one fixed-address check and one *address entry* per address.
//!
//! The collections of checks have separate methods for templates and for the checks that can be
//! probed, so that their callers need not distinguish the two.

use std::net::SocketAddr;
use std::sync::Arc;

use watchfire_probe_core::check::{Addresses, SpecError};
use watchfire_probe_core::{CheckDraft, CheckSpec};
use watchfire_table::EntryName;
use watchfire_wire::CheckId;

use crate::origins::change::{OriginChange, Origins};

/// Maximum number of address entries of one origin. The agent uses the lowest addresses of the
/// preferred SRV priority first, and further addresses have no entry.
pub const ENTRIES: usize = 64;

/// Maximum number of address entries of all origins together. At the limit, an origin keeps as many
/// entries as it has and gets at least one, and the agent logs a warning that names it.
pub const ENTRIES_PER_AGENT: usize = 500_000;

/// Maximum length of the `/ADDRESS` suffix in the name of a per-address table entry, in bytes.
pub const SUFFIX_BYTES: usize = "/[ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff]:65535".len();

/// The [encoding](AddressMode::encode) of `addresses = "each"`. The per-address checks of `all` and
/// `any` use the values 2 and 3, so a template never has the ID of a check that is probed.
pub(crate) const TEMPLATE: Addresses = Addresses::This(4);

const ANNOUNCED_TEMPLATE: Addresses = Addresses::This(6);

/// The value of the key `addresses`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AddressMode {
    /// One address is probed, and the others are tried before a Down.
    #[default]
    First,
    /// All probed addresses must pass.
    All,
    /// One address must pass.
    Any,
    /// Each address has its own verdict.
    Each,
    /// Each address that the local proxy announces has its own verdict.
    Announced,
}

impl AddressMode {
    /// Returns the mode of `spec`.
    #[must_use]
    pub fn of(spec: &CheckSpec) -> Self {
        match &spec.addresses {
            Addresses::All(_) => Self::All,
            Addresses::Any(_) => Self::Any,
            encoded if *encoded == TEMPLATE => Self::Each,
            encoded if *encoded == ANNOUNCED_TEMPLATE => Self::Announced,
            _ => Self::First,
        }
    }

    /// Returns the mode as a check without addresses stores it. The value is part of the check's ID.
    #[must_use]
    pub fn encode(self) -> Addresses {
        match self {
            Self::First => Addresses::First,
            Self::All => Addresses::All([].into()),
            Self::Any => Addresses::Any([].into()),
            Self::Each => TEMPLATE,
            Self::Announced => ANNOUNCED_TEMPLATE,
        }
    }
}

/// Returns whether `spec` is a template, which is never probed itself but is expanded into one
/// check per address.
#[must_use]
pub fn is_template(spec: &CheckSpec) -> bool {
    matches!(
        AddressMode::of(spec),
        AddressMode::Each | AddressMode::Announced
    )
}

/// Returns whether two checks can belong to one origin: either neither is a template, or both are
/// expanded to the same addresses.
#[must_use]
pub fn have_same_expansion(one: &CheckSpec, other: &CheckSpec) -> bool {
    !is_template(one) && !is_template(other)
        || AddressMode::of(one) == AddressMode::of(other) && one.name == other.name
}

impl Origins {
    /// Returns the checks that can be probed, which are all but the templates.
    pub(crate) fn probeable_checks(&self) -> impl Iterator<Item = (&CheckId, &Arc<CheckSpec>)> {
        self.checks.iter().filter(|(_, spec)| !is_template(spec))
    }

    /// Returns the templates.
    pub fn templates(&self) -> impl Iterator<Item = (&CheckId, &Arc<CheckSpec>)> {
        self.checks.iter().filter(|(_, spec)| is_template(spec))
    }

    /// Returns the template `id`, or `None` if `id` is any other check.
    #[must_use]
    pub fn template(&self, id: CheckId) -> Option<&Arc<CheckSpec>> {
        self.checks.get(&id).filter(|spec| is_template(spec))
    }

    /// Returns whether the origin `name` exists and has an entry for each of its addresses.
    #[must_use]
    pub fn is_per_address(&self, name: &str) -> bool {
        let first = self.names.get(name).and_then(|checks| checks.ids().first());
        first.is_some_and(|id| self.template(*id).is_some())
    }
}

impl OriginChange {
    pub(crate) fn added_templates(&self) -> impl Iterator<Item = &(CheckId, Arc<CheckSpec>)> {
        self.checks_added
            .iter()
            .filter(|(_, spec)| is_template(spec))
    }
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
        ..template.with_target(address)
    };
    draft.build()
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
    EntryName::new(origin, address).to_string()
}

/// Splits a table entry name of the form `ORIGIN/ADDRESS`. Returns `None` for any other name.
#[must_use]
pub fn split_entry_name(name: &str) -> Option<(&str, SocketAddr)> {
    EntryName::parse(name).map(|entry| (entry.origin, entry.address))
}
