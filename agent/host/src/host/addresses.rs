//! Passes the checks that differ between members to the POP core, and times their first probes.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use watchfire_core::io::Inherit;
use watchfire_probe_core::engine::Inherited;
use watchfire_probe_core::policy::{Denial, Policy};
use watchfire_table::Storage;
use watchfire_wire::{CheckId, First, Reason, Time};

use super::Host;
use super::convert::inherited_from_carried;
use crate::origins::addresses::AnnouncedCheck;
use crate::origins::change::OriginChange;

/// The checks that the policy denies because they probe a server of the POP itself. Each server denies
/// other ones, so the configuration digest includes them, or equal files would have different digests.
#[derive(Debug, Default)]
pub(super) struct OwnAddresses {
    policy: Policy,
    listed: BTreeSet<CheckId>,
}

impl<H: Storage> Host<H> {
    /// Sets the address policy from which the refusals of later changes come.
    pub fn set_policy(&mut self, policy: Policy) {
        self.own_addresses.policy = policy;
    }

    /// Removes the checks that `change` affects from the [`OwnAddresses`].
    fn unlist_own_addresses(&mut self, now: Time, change: &OriginChange) {
        let refused = change.refused.iter().map(|(check, _)| check);
        for check in refused
            .chain(&change.checks_removed)
            .chain(&change.accepted)
        {
            if self.own_addresses.listed.remove(check) {
                self.node.set_listed(now, *check, false);
            }
        }
    }

    /// Adds the checks that the applied `change` refuses to the [`OwnAddresses`], if they belong there.
    fn list_own_addresses(&mut self, now: Time, change: &OriginChange) {
        for &(check, _) in &change.refused {
            let record = self.catalogue().check_record(check);
            let judgement =
                record.map(|record| self.own_addresses.policy.verify(record.spec().target()));
            if let Some(Err(Denial::Member(_))) = judgement {
                self.own_addresses.listed.insert(check);
                self.node.set_listed(now, check, true);
            }
        }
    }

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
            .catalogue
            .expansion_mut()
            .set_announced(template, unroutable);
    }

    /// Applies `change` like [`configure_origins`](Self::configure_origins). Returns the checks
    /// that were removed, including the per-address checks of origins with `addresses = "each"`.
    pub fn apply_origin_change(&mut self, now: Time, change: &OriginChange) -> Vec<CheckId> {
        let expanded = self.publisher.catalogue.expand_templates(change);
        let change = expanded.as_ref().unwrap_or(change);
        let updates = self.publisher.catalogue.expansion_mut().take_updates();
        for (&check, &state) in &updates {
            if state != AnnouncedCheck::No {
                self.node.set_announced(now, check, true);
            }
            if self.publisher.view.findings(check).is_unroutable {
                self.set_unroutable(now, check, false);
            }
        }
        self.unlist_own_addresses(now, change);
        self.apply_expanded_change(now, change);
        self.list_own_addresses(now, change);
        for (check, state) in updates {
            match state {
                AnnouncedCheck::No => self.node.set_announced(now, check, false),
                AnnouncedCheck::Routable => {}
                AnnouncedCheck::Unroutable => self.set_unroutable(now, check, true),
            }
        }
        change.checks_removed.clone()
    }

    fn set_unroutable(&mut self, now: Time, check: CheckId, is_unroutable: bool) {
        self.publisher
            .update_findings(check, self.wall_ms(now), |findings| {
                findings.is_unroutable = is_unroutable;
            });
        self.set_local_down(now, check, is_unroutable.then_some(Reason::HostUnreachable));
    }

    /// Estimates the probes per hour with which other members check the addresses that only their
    /// proxies have announced. Their intervals are unknown, and assumed to equal those on this server.
    #[must_use]
    pub fn foreign_probes_per_hour(&self) -> u64 {
        let (count, _) = self.node.count_announced_checks();
        if count == 0 {
            return 0;
        }
        let own = self
            .catalogue()
            .sum_probes_per_hour(|check| self.node.is_announced(check));
        own * self.node.count_foreign_checks() as u64 / count as u64
    }

    /// Removes and returns the origins that have begun to lack address entries, because all origins
    /// together have reached [`ENTRIES_PER_AGENT`](crate::per_address::ENTRIES_PER_AGENT).
    pub fn take_truncated_origins(&mut self) -> Vec<Arc<str>> {
        self.publisher
            .catalogue
            .expansion_mut()
            .take_newly_truncated()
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
