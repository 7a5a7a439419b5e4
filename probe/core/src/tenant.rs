//! Identifies the tenant that a check belongs to.

use watchfire_wire::CheckId;

/// A tenant's numeric id, by which checks share concurrency slots and rate limits.
///
/// The id is a truncated cryptographic hash of the tenant's name, so that a tenant cannot choose a
/// name that uses another tenant's share.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Tenant(u64);

impl Tenant {
    /// The id for checks that belong to no particular tenant.
    pub const NOBODY: Self = Self(0);

    /// Returns the id of the tenant called `name`.
    #[must_use]
    pub fn from_name(name: &str) -> Self {
        Self(CheckId::from_canonical_bytes(name.as_bytes()).prefix())
    }
}
