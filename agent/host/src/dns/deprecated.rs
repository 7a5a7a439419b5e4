//! Deprecated aliases for the released names of this module.

use std::net::SocketAddr;

use watchfire_probe_core::HostName;

use super::check_addresses::{CheckAddresses, ProbePolicy};
use super::resolve::{NameChange, NameTenants, PersistedAddresses, Resolution};
use crate::origins::change::{OriginChange, Origins};

#[deprecated(note = "renamed to `dns::check_addresses`")]
#[doc(hidden)]
pub mod book {
    use std::net::SocketAddr;

    use watchfire_probe_core::CheckSpec;

    pub use crate::dns::check_addresses::*;
    use crate::dns::resolve::Resolution;
    use crate::origins::change::Refusal;

    #[deprecated(note = "renamed to `CheckAddresses`")]
    #[doc(hidden)]
    pub type Book = CheckAddresses;

    #[deprecated(note = "renamed to `ProbePolicy`")]
    #[doc(hidden)]
    pub type Judge<'a> = ProbePolicy<'a>;

    #[deprecated(note = "renamed to `active_addresses`")]
    #[doc(hidden)]
    pub fn addresses_of(
        spec: &CheckSpec,
        known: Option<&Resolution>,
        judge: ProbePolicy<'_>,
    ) -> Result<Vec<SocketAddr>, Refusal> {
        active_addresses(spec, known, judge)
    }

    #[deprecated(note = "renamed to `format_address`")]
    #[doc(hidden)]
    #[must_use]
    pub fn shown(address: SocketAddr) -> String {
        format_address(address)
    }
}

impl CheckAddresses {
    #[deprecated(note = "renamed to `with_persisted_addresses`")]
    #[doc(hidden)]
    #[must_use]
    pub fn remembering(remembered: PersistedAddresses) -> Self {
        Self::with_persisted_addresses(remembered)
    }

    #[deprecated(note = "renamed to `load_origins`")]
    #[doc(hidden)]
    pub fn open(&mut self, origins: &mut Origins, judge: ProbePolicy<'_>) -> NameTenants {
        self.load_origins(origins, judge)
    }

    #[deprecated(note = "renamed to `apply_name_changes`")]
    #[doc(hidden)]
    pub fn hear(
        &mut self,
        news: Vec<NameChange>,
        origins: &mut Origins,
        judge: ProbePolicy<'_>,
    ) -> (Option<OriginChange>, Vec<String>) {
        self.apply_name_changes(news, origins, judge)
    }

    #[deprecated(note = "renamed to `reevaluate_egress_checks`")]
    #[doc(hidden)]
    pub fn look_at_ways(
        &mut self,
        origins: &mut Origins,
        judge: ProbePolicy<'_>,
    ) -> (Option<OriginChange>, Vec<String>) {
        self.reevaluate_egress_checks(origins, judge)
    }

    #[deprecated(note = "renamed to `reevaluate_all_checks`")]
    #[doc(hidden)]
    pub fn look_at_all(
        &mut self,
        origins: &mut Origins,
        judge: ProbePolicy<'_>,
    ) -> (Option<OriginChange>, Vec<String>) {
        self.reevaluate_all_checks(origins, judge)
    }

    #[deprecated(note = "renamed to `resolution`")]
    #[doc(hidden)]
    #[must_use]
    pub fn known(&self, name: &HostName) -> Resolution {
        self.resolution(name)
    }

    #[deprecated(note = "renamed to `resolved_addresses`")]
    #[doc(hidden)]
    pub fn addresses(&self) -> impl Iterator<Item = (&HostName, &[SocketAddr])> {
        self.resolved_addresses()
    }

    #[deprecated(note = "renamed to `host_names`")]
    #[doc(hidden)]
    pub fn names(&self) -> impl Iterator<Item = &HostName> {
        self.host_names()
    }
}
