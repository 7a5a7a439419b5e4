//! The names of the table entries that describe one address of an origin.

use std::fmt;
use std::net::SocketAddr;
use std::num::NonZeroU32;

/// The name `ORIGIN/ADDRESS:PORT`, such as `shop/web1/192.0.2.10:80`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryName<'a> {
    /// The name of the origin.
    pub origin: &'a str,
    /// The probed address.
    pub address: SocketAddr,
}

impl<'a> EntryName<'a> {
    /// Returns the name of the entry for `address` of `origin`.
    #[must_use]
    pub const fn new(origin: &'a str, address: SocketAddr) -> Self {
        Self { origin, address }
    }

    /// Splits `name`. Returns `None` unless it ends with a slash and an address.
    #[must_use]
    pub fn parse(name: &'a (impl AsRef<[u8]> + ?Sized)) -> Option<Self> {
        let (origin, address) = split_last(name.as_ref())?;
        Some(Self::new(origin, address.parse().ok()?))
    }
}

impl EntryName<'_> {
    /// Returns the name of a further entry for this address, which a second declared check has.
    #[must_use]
    pub fn tagged(&self, tag: NonZeroU32) -> String {
        format!("{self}#{tag:08x}")
    }

    /// Returns `name` without its [tag](Self::tagged), or `None` if it has none.
    #[must_use]
    pub fn strip_tag(name: &str) -> Option<&str> {
        let (plain, tag) = name.split_at_checked(name.len().checked_sub(TAG_BYTES)?)?;
        let digits = tag.strip_prefix('#')?;
        let is_tag = digits.bytes().all(|byte| byte.is_ascii_hexdigit());
        (is_tag && EntryName::parse(plain).is_some()).then_some(plain)
    }
}

/// The length that a [tag](EntryName::tagged) adds to a name.
pub const TAG_BYTES: usize = 9;

/// Splits `name` at its last slash.
pub(crate) fn split_last(name: &[u8]) -> Option<(&str, &str)> {
    str::from_utf8(name).ok()?.rsplit_once('/')
}

impl fmt::Display for EntryName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.origin, self.address)
    }
}
