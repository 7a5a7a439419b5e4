//! The released constructor of a [`Candidate`], which the integrations have replaced with `classify`.

use super::{Candidate, Found};
use crate::connection::link::Link;
use crate::{AddressMatch, ServerMatch};

impl Candidate {
    /// Describes the server `name`, which includes its pool and has matched `found`. Returns `None` if
    /// the origin was not converted.
    #[must_use]
    pub fn new(link: &Link, name: &[u8], found: &ServerMatch) -> Option<Self> {
        // The caller of this function applies the address and the overrides itself.
        let mut found = Found::new(found, Some(link));
        found.address = AddressMatch::Same;
        let mut candidate = Self::classify(name, Some(&found), true);
        candidate.pinned = None;
        found.check.and(Some(candidate))
    }
}
