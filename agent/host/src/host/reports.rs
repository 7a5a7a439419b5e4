//! Maps a proxy's failure reports to checks, and passes them to the POP core and to this server's view.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use watchfire_core::io::Input;
use watchfire_probe_core::Tenant;
use watchfire_table::Storage;
use watchfire_wire::{CheckId, Finding, Severity, Time};

use super::Host;
use crate::limits::CHECKS_PER_REPORT;
use crate::view::suspect::Event;
use crate::view::trigger_quota::TriggerQuota;

/// The kind of failure that a proxy reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum FailureKind {
    /// The origin sent an error response, or the kind is unknown. A client can provoke this.
    Response,
    /// The proxy failed to connect to the origin.
    Connection,
}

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
        let findings = reports.into_iter().map(|(name, kind)| match kind {
            FailureKind::Response => (name, Finding::of_responses(Severity::Uncounted)),
            FailureKind::Connection => (name, Finding::of_connections(Severity::Uncounted)),
        });
        self.report_findings(now, findings);
    }

    /// Handles `reports` like [`report_failures`](Self::report_failures), each with the proxy's finding.
    pub fn report_findings<'a>(
        &mut self,
        now: Time,
        reports: impl IntoIterator<Item = (&'a str, Finding)>,
    ) {
        let mut checks: Vec<CheckId> = Vec::new();
        for (name, finding) in reports {
            let known = self.catalogue().checks_of(name).into_iter();
            checks.extend(known.flat_map(|checks| checks.ids().iter().take(CHECKS_PER_REPORT)));
            for check in checks.drain(..) {
                let shows_fault = self.node.report_finding(now, check, finding);
                // Without counts, a background looks like an origin that blocks this server.
                if finding.severity == Severity::Uncounted
                    || shows_fault && !self.node.is_background(now, check, finding)
                {
                    self.report_to_local_check(now, check, finding);
                }
                if shows_fault && (self.node.is_probing(check) || !self.publisher.view.is_disabled)
                {
                    self.notify_suspect(now, check, Event::Report);
                }
            }
        }
        self.handle(now, Input::Failures(&[]));
    }

    /// Records the `count` of all probes that this agent has sent. Call it about once a second.
    pub fn record_probe_count(&mut self, now: Time, count: u64) {
        self.node.record_probe_count(now, count);
        self.handle(now, Input::Failures(&[]));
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
