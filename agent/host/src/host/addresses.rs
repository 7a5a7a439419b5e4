//! Passes the checks of address entries to the POP core, and times their first probes.

use std::net::IpAddr;
use std::sync::Arc;

use watchfire_core::io::Inherit;
use watchfire_probe_core::engine::Inherited;
use watchfire_table::Storage;
use watchfire_wire::{CheckId, First, Reason, Time};

use super::Host;
use super::convert::inherited_from_carried;
use crate::origins::addresses::AnnouncedCheck;
use crate::origins::change::OriginChange;

impl<H: Storage> Host<H> {
    /// Marks `template` as one whose addresses the local proxy may announce, so that they can differ
    /// between members. Its `unroutable` addresses are Down on this server. `None` removes the mark.
    ///
    /// The call takes effect with the next change that adds the template or lists its addresses.
    pub fn set_announced(
        &mut self,
        now: Time,
        template: CheckId,
        unroutable: Option<Box<[IpAddr]>>,
    ) {
        self.node
            .set_announced_template(now, template, unroutable.is_some());
        self.publisher
            .expansion_mut()
            .set_announced(template, unroutable);
    }

    /// Applies `change` like [`configure_origins`](Self::configure_origins). Returns the checks
    /// that were removed, including the per-address checks of origins with `addresses = "each"`.
    pub fn apply_origin_change(&mut self, now: Time, change: &OriginChange) -> Vec<CheckId> {
        let expanded = self.publisher.expand_templates(change);
        let change = expanded.as_ref().unwrap_or(change);
        let updates = self.publisher.expansion_mut().take_updates();
        for (&check, &state) in &updates {
            if state != AnnouncedCheck::No {
                self.node.set_announced(now, check, true);
            }
            if self.unroutable.remove(&check) {
                self.set_local_down(now, check, None);
            }
        }
        self.apply_expanded_change(now, change);
        for (check, state) in updates {
            match state {
                AnnouncedCheck::No => self.node.set_announced(now, check, false),
                AnnouncedCheck::Routable => {}
                AnnouncedCheck::Unroutable => {
                    self.unroutable.insert(check);
                    self.set_local_down(now, check, Some(Reason::HostUnreachable));
                }
            }
        }
        change.checks_removed.clone()
    }

    /// Removes and returns the origins that have begun to lack address entries, because all origins
    /// together have reached [`ENTRIES_PER_AGENT`](crate::per_address::ENTRIES_PER_AGENT).
    pub fn take_truncated_origins(&mut self) -> Vec<Arc<str>> {
        self.publisher.expansion_mut().take_newly_truncated()
    }

    /// Returns the state from which the probing of `check` starts, and the time of its first probe,
    /// given the core's values.
    pub(super) fn plan_start(
        &self,
        now: Time,
        check: CheckId,
        inherit: Option<Inherit>,
        first: First,
    ) -> (Option<Inherited>, First) {
        let known = inherit.map(|Inherit { verdict, contrary }| Inherited {
            verdict,
            contrary,
            passing: false,
        });
        match known.or_else(|| {
            self.publisher
                .oldest_carried_verdict(check)
                .map(inherited_from_carried)
        }) {
            None if self.node.is_announced(check) => (Some(Inherited::NEW_ADDRESS), first),
            None if self.has_name_moved(check) => (None, First::At(now)),
            known => (known, first),
        }
    }

    /// Returns whether `check` probes an address of a name whose verdict comes from former addresses.
    fn has_name_moved(&self, check: CheckId) -> bool {
        let catalogue = self.catalogue();
        let mut origins = catalogue.origins_using_check(check);
        origins.any(|name| {
            catalogue.templates_of(name).is_some() && self.publisher.carried_entry(name).is_some()
        })
    }
}
