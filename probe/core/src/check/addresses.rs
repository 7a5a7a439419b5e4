//! Selects which addresses of a host name a check probes.

use core::fmt;
use core::net::SocketAddr;
use std::sync::Arc;

/// Selects which addresses of a host name are probed. A check without a host name probes only its
/// target.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub enum Addresses {
    /// One address is probed at a time. The agent tries the other addresses before it reports Down.
    #[default]
    First,
    /// Every listed address is probed, and the check is Up if all of them pass. The addresses do
    /// not affect the check id.
    All(Arc<[SocketAddr]>),
    /// Every listed address is probed, and the check is Up if at least one passes. The addresses do
    /// not affect the check id.
    Any(Arc<[SocketAddr]>),
    /// The check probes one fixed address on behalf of a parent `All` or `Any` check, and that
    /// address is part of the check id. The number identifies the parent's variant, so that an
    /// `All` and an `Any` parent never share a per-address check.
    This(u8),
}

impl Addresses {
    /// Returns the byte that identifies this variant in a check's canonical encoding. The values 4
    /// and 6 are reserved for checks with a literal IP address.
    pub(super) const fn canonical_tag(&self) -> u8 {
        match self {
            Self::First => 1,
            Self::All(_) => 2,
            Self::Any(_) => 3,
            Self::This(_) => 5,
        }
    }

    /// Returns the addresses of an `All` or `Any` check, or `None` for the other variants.
    #[must_use]
    pub const fn several(&self) -> Option<&Arc<[SocketAddr]>> {
        match self {
            Self::All(all) | Self::Any(all) => Some(all),
            Self::First | Self::This(_) => None,
        }
    }
}

impl fmt::Display for Addresses {
    /// Formats the variant as the value of the `addresses` key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::First => "first",
            Self::All(_) => "all",
            Self::Any(_) => "any",
            Self::This(_) => "this",
        })
    }
}
