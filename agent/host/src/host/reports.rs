//! Maps a proxy's failure reports to checks, and applies the tenants' quotas to the probes that the
//! reports trigger.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use watchfire_core::io::Input;
use watchfire_probe_core::Tenant;
use watchfire_table::Storage;
use watchfire_wire::{CheckId, Time};

use super::Host;
use crate::effect::{Effect, ProbeEffect};
use crate::limits::CHECKS_PER_REPORT;
use crate::local::FailureKind;
use crate::probing::trigger_quota::TriggerQuota;

impl<H: Storage> Host<H> {
    /// Handles the local proxy's reports of failed requests to the origins in `names`. A name that
    /// is no longer configured is ignored.
    pub fn report_failures<'a>(&mut self, now: Time, names: impl IntoIterator<Item = &'a str>) {
        let reports = names.into_iter().map(|name| (name, FailureKind::Response));
        self.report_failures_by_kind(now, reports);
    }

    /// Handles `reports` like [`report_failures`](Self::report_failures), each with the kind of its
    /// failure.
    pub fn report_failures_by_kind<'a>(
        &mut self,
        now: Time,
        reports: impl IntoIterator<Item = (&'a str, FailureKind)>,
    ) {
        let mut checks = Vec::new();
        for (name, kind) in reports {
            let first = checks.len();
            let known = self.catalogue().checks_of(name).into_iter();
            checks.extend(known.flat_map(|it| it.ids().iter().take(CHECKS_PER_REPORT)));
            for check in &checks[first..] {
                self.report_to_local_check(now, *check, kind);
                if self.node.is_probing(*check) || !self.local.is_disabled {
                    self.observe_report(now, *check);
                }
            }
        }
        self.handle(now, Input::Failures(&checks));
    }

    /// Sets the `origins` for which the local proxy may have loaded another check. Their entries are
    /// not current.
    pub fn set_unconfirmed_origins(&mut self, origins: BTreeSet<Arc<str>>) {
        self.publisher.set_unconfirmed(origins);
    }

    /// Sets each tenant's quota for probes that failure reports trigger. A tenant that is not
    /// listed is not limited.
    pub fn set_trigger_quotas(&mut self, quotas: BTreeMap<Tenant, TriggerQuota>) {
        self.probes.trigger_quotas.replace_quotas(quotas);
    }

    /// Returns the command that brings the next probe of `check` forward, or `None` if that would
    /// exceed the tenant's quota.
    pub(super) fn expedite_within_quota(&mut self, now: Time, check: CheckId) -> Option<Effect> {
        let (tenant, members) = (self.tenant_of(check), self.node.live_member_count());
        let is_allowed = self.probes.trigger_quotas.try_acquire(now, tenant, members);
        is_allowed.then_some(Effect::Probe(ProbeEffect::Expedite(check)))
    }
}
