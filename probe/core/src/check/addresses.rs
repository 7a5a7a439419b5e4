//! A name with several addresses: which of them a check is about.

use core::fmt;
use core::net::SocketAddr;
use std::sync::Arc;

/// Which addresses of a name are probed. Of a check without a name nothing but its target.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub enum Addresses {
    /// One address at a time. The agent tries the others before it reports Down.
    #[default]
    First,
    /// Each of these, which are as little part of what the check is as the target. It is
    /// Up if all pass.
    All(Arc<[SocketAddr]>),
    /// The same, and it is Up if one passes.
    Any(Arc<[SocketAddr]>),
    /// The target alone and for ever, which is part of what the check is: what is probed
    /// of a check of several addresses. The number tells which kind of those it is of, for
    /// two checks share no parts.
    This(u8),
}

impl Addresses {
    /// Tells the way in which a name is meant in canonical bytes, where addresses begin
    /// with 4 or 6.
    pub(super) const fn number(&self) -> u8 {
        match self {
            Self::First => 1,
            Self::All(_) => 2,
            Self::Any(_) => 3,
            Self::This(_) => 5,
        }
    }

    /// The addresses of a check of several.
    #[must_use]
    pub const fn several(&self) -> Option<&Arc<[SocketAddr]>> {
        match self {
            Self::All(all) | Self::Any(all) => Some(all),
            Self::First | Self::This(_) => None,
        }
    }
}

impl fmt::Display for Addresses {
    /// As it is written in a configuration.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::First => "first",
            Self::All(_) => "all",
            Self::Any(_) => "any",
            Self::This(_) => "this",
        })
    }
}
