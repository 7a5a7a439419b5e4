//! Maps a proxy's failure reports to checks, and passes them to the POP core and to this server's view.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use smallvec::SmallVec;
use watchfire_probe_core::Tenant;
use watchfire_table::Storage;
use watchfire_wire::{Finding, Severity, Time};

use super::Host;
use crate::limits::CHECKS_PER_REPORT;
use crate::view::suspect::Event;
use crate::view::trigger_quota::TriggerQuota;

impl<H: Storage> Host<H> {
    /// Handles the local proxy's `finding` about the origin `name`, unless that is not configured.
    /// Call [`flush`](Self::flush) after a batch of reports.
    pub fn report_failure(&mut self, now: Time, name: &str, finding: Finding) {
        let Some(checks) = self.catalogue().checks_of(name) else {
            return;
        };
        let checks = checks.ids().iter().take(CHECKS_PER_REPORT).copied();
        for check in checks.collect::<SmallVec<_, CHECKS_PER_REPORT>>() {
            let shows_fault = self.node.report_finding(now, check, finding);
            // Without counts, a background looks like an origin that blocks this server.
            if finding.severity == Severity::Uncounted
                || shows_fault && !self.node.is_background(now, check, finding)
            {
                self.report_to_local_check(now, check, finding);
            }
            if shows_fault && (self.node.is_probing(check) || !self.publisher.view.is_disabled) {
                self.notify_suspect(now, check, Event::Report);
            }
        }
    }

    /// Records the `count` of all probes that this agent has sent. Call it about once a second.
    pub fn record_probe_count(&mut self, now: Time, count: u64) {
        self.node.record_probe_count(now, count);
        self.flush(now);
    }

    /// Sets the `origins` for which the local proxy may have loaded another check. Their entries are
    /// not current.
    pub fn set_unconfirmed_origins(&mut self, origins: BTreeSet<Arc<str>>) {
        self.publisher.set_unconfirmed(origins);
    }

    /// Sets the `names` of the servers whose checks stay with the local proxy, so that overrides apply
    /// to them without an origin. The first call must precede the first change of the origins.
    pub fn set_unprobed_servers(&mut self, now: Time, names: BTreeSet<Arc<str>>) {
        self.publisher.set_unprobed(names, self.wall_ms(now));
    }

    /// Sets each tenant's quota for probes that failure reports trigger. A tenant that is not
    /// listed is not limited.
    pub fn set_trigger_quotas(&mut self, quotas: BTreeMap<Tenant, TriggerQuota>) {
        self.publisher.view.admission.tenants.replace_quotas(quotas);
    }
}
