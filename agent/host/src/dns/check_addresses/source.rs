//! Replaces DNS with the addresses that a proxy has announced.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use watchfire_probe_core::{CheckSpec, HostName};
use watchfire_wire::{CheckId, Unmeasured};

use super::selection::{new_refusal, select_permitted};
use super::{AddressSelection, CheckAddresses, ProbePolicy};
use crate::dns::AddressFamily;
use crate::origins::change::{OriginChange, Origins, Refusal};

/// The knowledge about the addresses that the local proxy uses for a template.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AddressSource {
    /// The announced addresses by descending priority, or `None` if DNS supplies the addresses.
    pub announced: Option<Arc<[SocketAddr]>>,
    /// The announced addresses to which this server has no route.
    pub unroutable: Box<[IpAddr]>,
    /// Whether DNS queries wait for an imminent announcement.
    pub is_awaited: bool,
    /// The addresses that the proxy would use from a DNS answer.
    pub family: AddressFamily,
}

impl AddressSource {
    pub(super) fn select_announced(
        &self,
        spec: &CheckSpec,
        policy: ProbePolicy<'_>,
    ) -> Option<Result<AddressSelection, Refusal>> {
        // The proxy uses an address without an entry, so an unroutable one needs an entry too.
        let policy = |check: &CheckSpec| {
            policy(check).filter(|refusal| {
                refusal.reason == Unmeasured::Denied
                    || !self.unroutable.contains(&check.target.ip())
            })
        };
        let selection = select_permitted(spec, [self.announced.as_ref()?, &[]], &policy);
        Some(selection.and_then(|selection| {
            let because = || "the proxy has no address for this name".to_owned();
            let mut selection =
                selection.ok_or_else(|| new_refusal(Unmeasured::NameNotFound, because()))?;
            selection.alternates.sort_unstable();
            Ok(selection)
        }))
    }
}

impl CheckAddresses {
    /// Sets or clears the source of `template`, and returns the previous one. It applies when the
    /// template is next loaded or [reassigned](Self::reassign).
    pub fn replace_source(
        &mut self,
        template: CheckId,
        source: Option<AddressSource>,
    ) -> Option<AddressSource> {
        match source {
            Some(source) => self.sources.insert(template, source),
            None => self.sources.remove(&template),
        }
    }

    /// Returns the source of `template`, if a proxy may announce its addresses.
    #[must_use]
    pub fn source(&self, template: CheckId) -> Option<&AddressSource> {
        self.sources.get(&template)
    }

    /// Applies the sources of `templates`, which must be in `origins`. Returns the resulting change, if
    /// any, and the lines to log.
    pub fn reassign(
        &mut self,
        templates: &[CheckId],
        origins: &mut Origins,
        policy: ProbePolicy<'_>,
    ) -> (Option<OriginChange>, Vec<String>) {
        for name in templates.iter().flat_map(|id| &origins.checks[id].name) {
            if self.is_announced(name) {
                self.known.remove(name);
                self.failing.remove(name);
            }
        }
        let mut lines = Vec::new();
        (
            self.assign_addresses_and_diff(templates, origins, policy, &mut lines),
            lines,
        )
    }

    /// Returns whether all checks of `name` have announced addresses.
    #[must_use]
    pub fn is_announced(&self, name: &HostName) -> bool {
        self.sources_of(name)
            .all(|source| source.is_some_and(|source| source.announced.is_some()))
    }

    /// Returns the family in which `name` must be resolved, or `None` if it needs no query.
    #[must_use]
    pub fn family_to_resolve(&self, name: &HostName) -> Option<AddressFamily> {
        let families = self.sources_of(name).filter_map(|source| match source {
            Some(source) => {
                (source.announced.is_none() && !source.is_awaited).then_some(source.family)
            }
            None => Some(AddressFamily::Any),
        });
        if self.left_out.contains(name) {
            return None;
        }
        families.reduce(AddressFamily::union)
    }

    fn sources_of(&self, name: &HostName) -> impl Iterator<Item = Option<&AddressSource>> {
        self.checks
            .get(name)
            .into_iter()
            .flatten()
            .map(|id| self.sources.get(id))
    }
}
